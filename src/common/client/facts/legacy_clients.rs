//! Asks the brokers which clients use request versions that Apache Kafka 4.0 removed.

use super::gaps::recorded;
use super::query_report;
use crate::{Client, To};
use dohle_base::cold::join_all;
use dohle_explain::Finding;
use dohle_explain::broker::{BrokerFacts, State};
use dohle_explain::legacy_clients::{TAG, Usage, explain};

/// The finding for all clients, or for one client id.
pub async fn legacy_clients(client: &Client, client_id: Option<&str>) -> Option<Finding> {
    let brokers = recorded("the metadata", client.live_brokers().await)?;
    let ids = brokers.iter().map(|broker| broker.node_id.0).collect();
    let mut usages = query_brokers(client, ids).await;
    usages.retain(|usage| client_id.is_none_or(|id| id == usage.client_id));
    explain(&usages)
}

/// Like `legacy_clients`, but skips the brokers that are known not to respond.
pub async fn legacy_clients_on(client: &Client, brokers: &[BrokerFacts]) -> Option<Finding> {
    let ids = brokers
        .iter()
        .filter(|facts| facts.state == State::Alive)
        .map(|facts| facts.id)
        .collect();
    explain(&query_brokers(client, ids).await)
}

async fn query_brokers(client: &Client, ids: Vec<i32>) -> Vec<Usage> {
    let responses = join_all(
        ids.into_iter()
            .map(|id| query_report::<Vec<Usage>>(client, To::Broker(id), TAG)),
    )
    .await;
    responses.into_iter().flatten().flatten().collect()
}
