//! Collects the leader, replicas and ISR of partitions, and which of those brokers are alive.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::BoxFuture;

use super::gaps::{in_time, recorded};
use super::running::connection_error;
use super::{failed_probe, number, send_query, soon, topic_configs};
use crate::{Client, ClientError, Refusal, To, When};
use dohle_base::cold::{CollectMap, join_all};
use dohle_base::error::ErrorCode;
use dohle_base::types::TopicPartition;
use dohle_explain::partition::PartitionFacts;
use dohle_explain::probes::FailedProbe;
use dohle_explain::refusals::{RefusingLeader, TAG};
use dohle_protocol::messages::BrokerId;

/// Short, because the report is useful without the reasons of a hanging broker.
const REASONS_TIMEOUT: Duration = Duration::from_secs(1);

/// Why a broker refuses clients of a partition that it leads.
type Reasons = BTreeMap<(TopicPartition, i32), String>;

type Probed = (Vec<PartitionFacts>, Vec<FailedProbe>);
/// The errors that leaders return instead of end offsets.
type Refusals = BTreeMap<TopicPartition, String>;

fn ids(brokers: &[BrokerId]) -> Vec<i32> {
    brokers.iter().map(|id| id.0).collect()
}

/// `orders` selects all partitions of a topic. `orders-0` selects one partition, unless a topic has that name.
pub fn partitions<'a>(
    client: &'a Client,
    name: &'a str,
) -> BoxFuture<'a, Result<Vec<PartitionFacts>, ClientError>> {
    Box::pin(async move { Ok(probe_partitions(client, name).await?.0) })
}

/// Like `partitions`, but also returns the leaders that could not be queried.
pub fn probe_partitions<'a>(
    client: &'a Client,
    name: &'a str,
) -> BoxFuture<'a, Result<Probed, ClientError>> {
    Box::pin(async move {
        let one = name.rsplit_once('-');
        let one = one.and_then(|(topic, index)| Some((topic, index.parse::<i32>().ok()?)));
        let (topic, index) = match (client.topic(name, false).await, one) {
            (Ok(_), _) => (name, None),
            (Err(_), Some((topic, index))) => (topic, Some(index)),
            (Err(error), None) => return Err(error),
        };
        let mut found = of_topics(client, &[topic]).await?;
        found.retain(|facts| index.is_none_or(|index| index == facts.partition.partition.0));
        match found.is_empty() {
            true => {
                let refusal = Refusal {
                    code: ErrorCode::UnknownTopicOrPartition,
                    told: None,
                };
                Err(refusal.about(format!("partition {name}")))
            }
            false => Ok(query_leaders(client, topic, found).await),
        }
    })
}

/// Queries each partition's leader, because the metadata does not show every reason why a leader cannot serve requests.
async fn query_leaders(client: &Client, topic: &str, mut found: Vec<PartitionFacts>) -> Probed {
    let leaders = found
        .iter()
        .filter_map(|facts| Some((facts.partition.clone(), facts.leader?)));
    let leaders: BTreeMap<TopicPartition, i32> = leaders.collect_map();
    let (mut refusals, failed) = probe_leaders(client, &leaders).await;
    for facts in &mut found {
        facts.refusal = refusals.remove(&facts.partition);
    }
    let reasons = query_reasons(client, leaders.into_values().collect(), topic).await;
    (with_reasons(found, reasons), failed)
}

/// Requests the end offsets from each leader separately, so that one failure hides no other result. Skips partitions without a leader.
pub(super) async fn probe_leaders(
    client: &Client,
    leaders: &BTreeMap<TopicPartition, i32>,
) -> (Refusals, Vec<FailedProbe>) {
    let mut by_leader: BTreeMap<i32, BTreeMap<TopicPartition, i32>> = BTreeMap::new();
    for (partition, &id) in leaders {
        if id >= 0 {
            by_leader
                .entry(id)
                .or_default()
                .insert(partition.clone(), id);
        }
    }
    let mut probes = Vec::new();
    for (id, led) in by_leader {
        probes.push(async move { (id, soon(probe_leader(client, id, &led)).await) });
    }
    let (mut refusals, mut failed) = (Refusals::new(), Vec::new());
    for (id, response) in join_all(probes).await {
        match response {
            Ok(found) => refusals.extend(found),
            Err(error) => failed.push(failed_probe(id, &error)),
        }
    }
    (refusals, failed)
}

async fn probe_leader(
    client: &Client,
    id: i32,
    led: &BTreeMap<TopicPartition, i32>,
) -> Result<Refusals, ClientError> {
    let (mut refusals, mut may_be_unreachable) = (Refusals::new(), false);
    for (partition, end) in client.offsets(led, When::End, false).await? {
        if let Err(refusal) = end {
            // `offsets` also reports a refused connection with this code.
            may_be_unreachable |= refusal.code == ErrorCode::LeaderNotAvailable;
            refusals.insert(partition, refusal.to_string());
        }
    }
    if may_be_unreachable && let Some((_, error)) = connection_error(client, id).await {
        return Err(error);
    }
    Ok(refusals)
}

/// An empty `topic` selects all topics. Omits brokers that run Apache Kafka.
async fn query_reasons(client: &Client, brokers: BTreeSet<i32>, topic: &str) -> Reasons {
    let queries = brokers.into_iter().map(|id| async move {
        let query = send_query::<Vec<RefusingLeader>>(client, To::Broker(id), TAG, topic.into());
        Some((
            id,
            in_time(To::Broker(id), REASONS_TIMEOUT, query)
                .await?
                .ok()??,
        ))
    });
    let mut reasons = Reasons::new();
    for (id, leaders) in join_all(queries).await.into_iter().flatten() {
        for leader in leaders {
            let partition = TopicPartition::new(leader.topic.as_str(), leader.partition);
            reasons.insert((partition, id), leader.to_string());
        }
    }
    reasons
}

fn with_reasons(mut found: Vec<PartitionFacts>, mut reasons: Reasons) -> Vec<PartitionFacts> {
    for facts in &mut found {
        let key = facts.leader.map(|leader| (facts.partition.clone(), leader));
        if let Some(reason) = key.and_then(|key| reasons.remove(&key)) {
            facts.refusal = Some(reason);
        }
    }
    found
}

async fn of_topics(client: &Client, topics: &[&str]) -> Result<Vec<PartitionFacts>, ClientError> {
    let brokers = client.live_brokers().await?;
    let alive: Vec<i32> = brokers.iter().map(|broker| broker.node_id.0).collect();
    let mut facts = Vec::new();
    for topic in client.describe_topics(topics).await? {
        let configs = recorded(
            "the options of a topic",
            topic_configs(client, &topic.name).await,
        )
        .unwrap_or_default();
        let min_in_sync = usize::try_from(number(&configs, "min.insync.replicas", 1));
        facts.extend(topic.partitions.iter().map(|metadata| {
            PartitionFacts {
                partition: TopicPartition::new(topic.name.as_str(), metadata.partition_index),
                leader: (metadata.leader_id.0 >= 0).then_some(metadata.leader_id.0),
                replicas: ids(&metadata.replica_nodes),
                in_sync: ids(&metadata.isr_nodes),
                eligible: ids(metadata
                    .eligible_leader_replicas
                    .as_deref()
                    .unwrap_or_default()),
                offline: ids(&metadata.offline_replicas),
                alive: alive.clone(),
                min_in_sync: min_in_sync.unwrap_or(1),
                refusal: None,
            }
        }));
    }
    Ok(facts)
}

/// The cluster's leaderless, under-replicated and unserved partitions, from at most `topics` of the topics that the user may describe.
pub fn troubled(
    client: &Client,
    topics: usize,
) -> BoxFuture<'_, Result<Vec<PartitionFacts>, ClientError>> {
    Box::pin(async move {
        let found = client.metadata(None, false).await?.topics;
        let leaders = found.iter().flat_map(|topic| &topic.partitions);
        let leaders = leaders.map(|state| state.leader_id.0).filter(|id| *id >= 0);
        let reasons = query_reasons(client, leaders.collect(), "").await;
        let troubled = found.iter().filter(|topic| {
            let mut states = topic.partitions.iter();
            states.any(|state| {
                state.leader_id.0 < 0 || state.isr_nodes.len() < state.replica_nodes.len()
            })
        });
        let names = troubled.filter_map(|topic| Some(topic.name.as_ref()?.as_str()));
        let names = names.chain(reasons.keys().map(|(partition, _)| &*partition.topic));
        let names = names.filter(|name| client.user_may_describe(name));
        let names: BTreeSet<&str> = names.collect();
        let names: Vec<&str> = names.into_iter().take(topics).collect();
        let found = of_topics(client, &names).await?;
        Ok(with_reasons(found, reasons))
    })
}
