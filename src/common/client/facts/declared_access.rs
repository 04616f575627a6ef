//! Asks a broker whether the voters declare the same users, ACLs and quotas.

use std::collections::BTreeMap;

use bytes::Bytes;
use futures_util::future::BoxFuture;

use super::soon;
use crate::{Client, To};
use dohle_explain::Finding;
use dohle_explain::declared_access::{Disagreement, TAG, explain};
use dohle_protocol::messages::DescribeClusterRequest;

pub fn differing_declarations(client: &Client) -> BoxFuture<'_, Vec<Finding>> {
    Box::pin(async move {
        query_broker(client)
            .await
            .iter()
            .flatten()
            .map(explain)
            .collect()
    })
}

async fn query_broker(client: &Client) -> Option<Vec<Disagreement>> {
    let request = DescribeClusterRequest::default()
        .with_unknown_tagged_fields(BTreeMap::from([(TAG, Bytes::new())]));
    let response = soon(client.call(To::Any, &request)).await.ok()?;
    serde_json::from_slice(response.unknown_tagged_fields.get(&TAG)?).ok()
}
