//! Keeps a diagnosis from taking another cluster's broker for one of this cluster.

use super::{gaps, soon};
use crate::{Address, Client, ClientError, Link, shown};
use dohle_explain::running::MARK_TAG;
use dohle_protocol::messages::{DescribeClusterRequest, MetadataRequest};

/// Connects to a broker. During a diagnosis, fails if another cluster responds, so that no probe uses the connection.
pub(crate) async fn connect(client: &Client, address: &Address) -> Result<Link, ClientError> {
    let mut link = client.connect(address).await?;
    if gaps::is_diagnosing()
        && let Some(other) = other_cluster_id(client, &mut link, None).await?
    {
        return Err(ClientError::Other(format!(
            "{}: the address belongs to a broker of another cluster, {other}",
            shown(address)
        )));
    }
    Ok(link)
}

/// The cluster id at the other end of `link`, if that is known to be another cluster. Two clusters can have the same `cluster.id`, but not the same
/// cluster mark.
pub(super) async fn other_cluster_id(
    client: &Client,
    link: &mut Link,
    own_mark: Option<u64>,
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
    let theirs = response.await?.cluster_id.as_deref().map(str::to_owned);
    let has_other_mark = match own_mark.filter(|_| theirs.as_ref() == Some(&own)) {
        Some(own) => mark(link).await.is_some_and(|theirs| theirs != own),
        None => false,
    };
    Ok(theirs.filter(|id| !id.is_empty() && (*id != own || has_other_mark)))
}

async fn mark(link: &mut Link) -> Option<u64> {
    let version = link.version::<DescribeClusterRequest>().ok()?;
    let request =
        DescribeClusterRequest::default().with_unknown_tagged_field(MARK_TAG, Vec::new().into());
    let response = link.connection.call(&request, version).await.ok()?;
    serde_json::from_slice(response.unknown_tagged_fields.get(&MARK_TAG)?).ok()
}
