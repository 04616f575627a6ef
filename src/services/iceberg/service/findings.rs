//! Requests the statuses of Iceberg tables. One broker gathers them from the committers.

use std::collections::BTreeMap;

use bytes::Bytes;
use futures_util::future::BoxFuture;

use super::soon;
use crate::{Client, To};
use dohle_explain::tables::{TAG, TableStatus};
use dohle_protocol::messages::DescribeClusterRequest;

/// The tables of one topic, or of all. Empty if the broker runs Apache Kafka or an earlier dohle release.
pub fn tables<'a>(client: &'a Client, topic: Option<&'a str>) -> BoxFuture<'a, Vec<TableStatus>> {
    Box::pin(async move { query_broker(client, topic).await.unwrap_or_default() })
}

async fn query_broker(client: &Client, topic: Option<&str>) -> Option<Vec<TableStatus>> {
    let topic = Bytes::from(topic.unwrap_or_default().to_owned());
    let request = DescribeClusterRequest::default()
        .with_unknown_tagged_fields(BTreeMap::from([(TAG, topic)]));
    let response = soon(client.call(To::Any, &request)).await.ok()?;
    serde_json::from_slice(response.unknown_tagged_fields.get(&TAG)?).ok()
}
