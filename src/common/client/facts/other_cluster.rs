//! Keeps a diagnosis from taking another cluster's broker for one of this cluster.

use super::{gaps, soon};
use crate::{Address, Client, ClientError, Link, shown};
use dohle_explain::running::{MEMBERSHIP_TAG, Membership, is_other_cluster};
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

/// This cluster's running brokers, of which there is at least one, and its cluster mark.
pub(super) struct Running {
    pub ids: Vec<i32>,
    pub mark: Option<u64>,
}

/// The cluster id at the other end of `link`, if that is known to be another cluster. Without `running`, only the ids are compared.
pub(super) async fn other_cluster_id(
    client: &Client,
    link: &mut Link,
    running: Option<&Running>,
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
    let is_separate = match running.filter(|_| theirs.as_ref() == Some(&own)) {
        Some(Running { ids, mark }) => {
            let mut listed = response.brokers.iter().map(|broker| broker.node_id.0);
            let lists_none = !response.brokers.is_empty() && !listed.any(|id| ids.contains(&id));
            is_other_cluster(*mark, membership(link).await, lists_none)
        }
        None => false,
    };
    Ok(theirs.filter(|id| !id.is_empty() && (*id != own || is_separate)))
}

async fn membership(link: &mut Link) -> Option<Membership> {
    let version = link.version::<DescribeClusterRequest>().ok()?;
    let request = DescribeClusterRequest::default()
        .with_unknown_tagged_field(MEMBERSHIP_TAG, Vec::new().into());
    let response = link.connection.call(&request, version).await.ok()?;
    serde_json::from_slice(response.unknown_tagged_fields.get(&MEMBERSHIP_TAG)?).ok()
}
