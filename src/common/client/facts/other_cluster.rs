//! Keeps a diagnosis from taking another cluster's broker for one of this cluster.

use super::{gaps, soon};
use crate::{Address, Client, ClientError, Link, shown};
use dohle_protocol::messages::MetadataRequest;

/// Connects to a broker. During a diagnosis, fails if another cluster responds, so that no probe uses the connection.
pub(crate) async fn connect(client: &Client, address: &Address) -> Result<Link, ClientError> {
    let mut link = client.connect(address).await?;
    if gaps::is_diagnosing()
        && let Some(other) = other_cluster_id(client, &mut link, &[]).await?
    {
        return Err(ClientError::Other(format!(
            "{}: the address belongs to a broker of another cluster, {other}",
            shown(address)
        )));
    }
    Ok(link)
}

/// The cluster id at the other end of `link`, if both ids are known and differ. Two clusters can have the same `cluster.id`, so a cluster is also
/// another one if it lists brokers, but none of those that are `running` here.
pub(super) async fn other_cluster_id(
    client: &Client,
    link: &mut Link,
    running: &[i32],
) -> Result<Option<String>, ClientError> {
    let own = client.brokers.lock().cluster_id.clone();
    let own = own.filter(|id| !id.is_empty());
    let (Some(own), Ok(version)) = (own, link.version::<MetadataRequest>()) else {
        return Ok(None);
    };
    let request = MetadataRequest::default().with_topics(Some(Vec::new()));
    let response = soon(async {
        let response = link.connection.call(&request, version).await;
        response.map_err(|error| link.failed(error))
    });
    let response = response.await?;
    let theirs = response.cluster_id.as_deref().map(str::to_owned);
    let mut listed = response.brokers.iter().map(|broker| broker.node_id.0);
    let is_separate = !running.is_empty()
        && !response.brokers.is_empty()
        && !listed.any(|id| running.contains(&id));
    Ok(theirs.filter(|id| !id.is_empty() && (*id != own || is_separate)))
}
