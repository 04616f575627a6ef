//! Asks a broker for the internal topics that lack replicas.

use std::collections::BTreeMap;

use bytes::Bytes;
use futures_util::future::BoxFuture;

use super::soon;
use crate::{Client, To};
use dohle_explain::Finding;
use dohle_explain::internal_topics::{MissingReplicas, TAG, explain};
use dohle_protocol::messages::DescribeClusterRequest;

/// The findings for one topic, or for all.
pub fn missing_replicas<'a>(
    client: &'a Client,
    topic: Option<&'a str>,
) -> BoxFuture<'a, Vec<Finding>> {
    Box::pin(async move {
        let mut missing = query_broker(client).await.unwrap_or_default();
        missing.retain(|entry| topic.is_none_or(|topic| entry.topic == topic));
        missing.iter().map(explain).collect()
    })
}

/// Returns `None` if the broker runs Apache Kafka or an earlier dohle release.
async fn query_broker(client: &Client) -> Option<Vec<MissingReplicas>> {
    let request = DescribeClusterRequest::default()
        .with_unknown_tagged_fields(BTreeMap::from([(TAG, Bytes::new())]));
    let response = soon(client.call(To::Any, &request)).await.ok()?;
    serde_json::from_slice(response.unknown_tagged_fields.get(&TAG)?).ok()
}
