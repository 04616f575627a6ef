//! Asks brokers for their damaged replicas.

use std::collections::BTreeSet;

use futures_util::future::BoxFuture;

use super::query_report;
use crate::{Client, To};
use dohle_base::cold::join_all;
use dohle_base::types::TopicPartition;
use dohle_explain::broker::{BrokerFacts, State};
use dohle_explain::damage::{DamagedReplica, TAG};
use dohle_explain::partition::PartitionFacts;

pub async fn damage_on_brokers(client: &Client, brokers: &[BrokerFacts]) -> Vec<DamagedReplica> {
    let alive = brokers.iter().filter(|facts| facts.state == State::Alive);
    let ids = alive.map(|facts| facts.id).collect();
    query_brokers(client, ids).await
}

pub async fn damage_in_partitions(
    client: &Client,
    partitions: &[PartitionFacts],
) -> Vec<DamagedReplica> {
    let (mut ids, mut names) = (BTreeSet::new(), BTreeSet::new());
    for facts in partitions {
        ids.extend(
            facts
                .replicas
                .iter()
                .filter(|id| facts.alive.contains(id))
                .copied(),
        );
        names.insert(facts.partition.clone());
    }
    let mut replicas = query_brokers(client, ids).await;
    replicas.retain(|replica| {
        names.contains(&TopicPartition::new(
            replica.topic.as_str(),
            replica.partition,
        ))
    });
    replicas
}

fn query_brokers(client: &Client, brokers: BTreeSet<i32>) -> BoxFuture<'_, Vec<DamagedReplica>> {
    Box::pin(async move {
        let responses = join_all(
            brokers
                .into_iter()
                .map(|id| query_report::<Vec<DamagedReplica>>(client, To::Broker(id), TAG)),
        )
        .await;
        responses.into_iter().flatten().flatten().collect()
    })
}
