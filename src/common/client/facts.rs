//! Collects the facts that `explain` analyzes, using a Kafka client. It works with any Kafka cluster; dohle brokers report more.
//!
//! This module draws no conclusions. Facts that only dohle brokers report (`common/explain/diagnostics.rs`) are omitted when unavailable.

mod broker;
mod client_totals;
mod clocks;
mod damage;
mod dead_letters;
mod declared_access;
mod delivery;
mod disk;
mod gaps;
mod group;
mod hanging;
mod internal_topics;
mod legacy_clients;
mod low_space;
mod memory;
mod moves;
mod next_records;
mod options;
pub(crate) mod other_cluster;
mod partition;
pub mod recent_commits;
mod replication_limits;
mod retention;
mod retention_change;
mod retention_hold;
mod running;
pub mod services;
mod slow_replicas;
mod slow_settings;
mod snapshot;
mod stalled_disk;
mod storage;
mod suspects;
pub mod tiers;

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use serde::de::DeserializeOwned;

pub use broker::{broker, brokers, drainable, query_brokers};
pub use client_totals::client_totals;
pub use clocks::with_clocks;
pub use damage::{damage_in_partitions, damage_on_brokers};
pub use dead_letters::dead_letters;
pub use declared_access::differing_declarations;
pub use delivery::blocking_records;
pub use disk::disk_summary;
pub use disk::{disks, probe_disks, probe_troubled_disks};
pub use gaps::with_gaps;
pub use group::{LOOK_FOR, any_group, group, with_offset_errors};
pub use hanging::{hanging_transactions, with_hanging_in_group};
pub use internal_topics::missing_replicas;
pub use legacy_clients::{legacy_clients, legacy_clients_on};
pub use low_space::with_low_space;
pub use memory::{memory, with_admin_only, with_memory};
pub use moves::with_moves;
pub use options::with_option_differences;
pub use partition::{partitions, probe_partitions, troubled};
pub use replication_limits::with_replication_limits;
pub use retention::retention;
pub use retention_change::{Deletion, deletions};
pub use retention_hold::{expiries, is_retention_held, with_retention_hold};
pub use running::with_running_nodes;
pub use slow_replicas::{slow_replicas, slow_replicas_in};
pub use slow_settings::check_slow_settings;
pub use snapshot::{GroupSnapshot, Snapshot, snapshot};
pub use stalled_disk::with_stalled_disks;
pub use storage::with_storage;
pub use suspects::{with_notices, with_suspects};
pub use tiers::{offloading_topics, tier_usages};

use crate::configs::TOPIC;
use crate::{Client, ClientError, To};
use dohle_base::cold::{CollectMap, join_all};
use dohle_base::error::ErrorCode;
use dohle_explain::diagnostics::{ClientActivity, Health, Question, TAG, merged};
use dohle_explain::probes::FailedProbe;
use dohle_protocol::messages::DescribeClusterRequest;

/// A hanging broker must not block the report on the others.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

/// Times out after a few seconds.
pub async fn soon<T>(
    request: impl Future<Output = Result<T, ClientError>>,
) -> Result<T, ClientError> {
    let response = tokio::time::timeout(RESPONSE_TIMEOUT, request).await;
    response.map_err(|_| timed_out())?
}

fn timed_out() -> ClientError {
    ClientError::Other("timed out waiting for a broker to respond".to_owned())
}

fn failed_probe(broker: i32, error: &ClientError) -> FailedProbe {
    FailedProbe {
        broker,
        error: match error {
            // A wrong advertised address is refused too.
            ClientError::Down { address, .. } => format!("{address}: connection refused"),
            other => other.to_string(),
        },
        is_denied: error.code() == Some(ErrorCode::ClusterAuthorizationFailed),
    }
}

/// Sends a query (`server/node/peer_requests.rs`). `None` if the broker denies it, or runs Apache Kafka or a release without the query.
pub async fn send_query<T: DeserializeOwned>(
    client: &Client,
    to: To,
    tag: i32,
    body: Vec<u8>,
) -> Result<Option<T>, ClientError> {
    let json = query_json(client, to, tag, body).await?;
    Ok(json.and_then(|json| serde_json::from_slice(&json).ok()))
}

fn query_json(
    client: &Client,
    to: To,
    tag: i32,
    body: Vec<u8>,
) -> BoxFuture<'_, Result<Option<Bytes>, ClientError>> {
    Box::pin(async move {
        let mut request =
            DescribeClusterRequest::default().with_unknown_tagged_field(tag, Bytes::from(body));
        request.unknown_tagged_fields.extend(client.user_field());
        let response = soon(client.call(to, &request)).await;
        let response = response.inspect_err(|error| gaps::record(&gaps::target(to), error))?;
        Ok(response.unknown_tagged_fields.get(&tag).cloned())
    })
}

/// Like `send_query`, for a query without parameters. Also `None` if the broker does not respond; `with_gaps` returns the error.
pub async fn query_report<T: DeserializeOwned>(client: &Client, to: To, tag: i32) -> Option<T> {
    send_query(client, to, tag, Vec::new()).await.ok()?
}

/// Sends a query without parameters to every live broker. A broker's report is `None` if it does not respond in time, or does not serve the query.
async fn query_all<T: DeserializeOwned + Send>(client: &Client, tag: i32) -> Vec<(i32, Option<T>)> {
    /// Short, because a hanging broker has already delayed the diagnosis.
    const TIMEOUT: Duration = Duration::from_secs(2);
    let brokers = gaps::in_time(To::Any, TIMEOUT, client.live_brokers()).await;
    let brokers = brokers.and_then(|brokers| gaps::recorded("the metadata", brokers));
    let mut queries = Vec::new();
    for broker in brokers.unwrap_or_default() {
        let id = broker.node_id.0;
        queries.push(async move {
            let query = query_report(client, To::Broker(id), tag);
            (
                id,
                gaps::in_time(To::Broker(id), TIMEOUT, query)
                    .await
                    .flatten(),
            )
        });
    }
    join_all(queries).await
}

async fn query_diagnostics<T: DeserializeOwned>(
    client: &Client,
    to: To,
    question: &Question,
) -> Result<Option<T>, ClientError> {
    let body = serde_json::to_vec(question).unwrap_or_default();
    send_query(client, to, TAG, body).await
}

/// The health of the first broker that the client reaches.
pub fn health(client: &Client) -> BoxFuture<'_, Option<Health>> {
    Box::pin(async move {
        query_diagnostics(client, To::Any, &Question::Health)
            .await
            .ok()?
    })
}

#[derive(Debug)]
pub struct ClientReports {
    /// `None` if no broker reports its clients.
    pub clients: Option<Vec<ClientActivity>>,
    /// The brokers that did not report their clients.
    pub silent_brokers: Vec<i32>,
}

pub fn client_reports(client: &Client) -> BoxFuture<'_, Result<ClientReports, ClientError>> {
    Box::pin(async move {
        let brokers = client.live_brokers().await?;
        let ids: Vec<i32> = brokers.iter().map(|broker| broker.node_id.0).collect();
        let requests = ids.into_iter().map(|id| async move {
            let response: Result<Option<Vec<ClientActivity>>, ClientError> =
                query_diagnostics(client, To::Broker(id), &Question::Clients).await;
            (id, response)
        });
        let (mut reports, mut silent_brokers) = (Vec::new(), Vec::new());
        for (id, response) in join_all(requests).await {
            match response {
                Ok(report) => reports.extend(report),
                Err(_) => silent_brokers.push(id),
            }
        }
        Ok(ClientReports {
            clients: (!reports.is_empty()).then(|| merged(reports.into_iter().flatten())),
            silent_brokers,
        })
    })
}

/// A topic's configs by name.
async fn topic_configs(
    client: &Client,
    topic: &str,
) -> Result<BTreeMap<String, String>, ClientError> {
    options(client, To::Any, TOPIC, topic).await
}

async fn options(
    client: &Client,
    to: To,
    kind: i8,
    name: &str,
) -> Result<BTreeMap<String, String>, ClientError> {
    let configs = client.configs(to, (kind, name)).await?.into_iter();
    let configs =
        configs.filter_map(|config| Some((config.name.to_string(), config.value?.to_string())));
    Ok(configs.collect_map())
}

fn number(configs: &BTreeMap<String, String>, name: &str, otherwise: i64) -> i64 {
    let value = configs.get(name).and_then(|value| value.parse().ok());
    value.unwrap_or(otherwise)
}
