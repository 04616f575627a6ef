//! Asks a broker whether the voters declare the same users, ACLs and quotas.

use futures_util::future::BoxFuture;

use super::query_report;
use crate::{Client, To};
use dohle_explain::Finding;
use dohle_explain::declared_access::{Disagreement, TAG, explain};

pub fn differing_declarations(client: &Client) -> BoxFuture<'_, Vec<Finding>> {
    Box::pin(async move {
        query_report::<Vec<Disagreement>>(client, To::Any, TAG)
            .await
            .iter()
            .flatten()
            .map(explain)
            .collect()
    })
}
