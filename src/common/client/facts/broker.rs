//! Collects the state, replica counts and health of brokers.

use std::collections::BTreeMap;

use futures_util::future::{BoxFuture, join};

use super::gaps::recorded;
use super::query_diagnostics;
use crate::{Client, ClientError, To};
use dohle_base::cold::join_all;
use dohle_explain::broker::{BrokerFacts, State};
use dohle_explain::diagnostics::Question;

/// All brokers that are alive, are fenced, or hold replicas.
pub fn brokers(client: &Client) -> BoxFuture<'_, Result<Vec<BrokerFacts>, ClientError>> {
    Box::pin(async move {
        let mut found: BTreeMap<i32, BrokerFacts> = BTreeMap::new();
        for broker in client.describe_cluster().await?.brokers {
            let state = if broker.is_fenced {
                State::Fenced
            } else {
                State::Alive
            };
            let id = broker.broker_id.0;
            let facts = BrokerFacts {
                id,
                state,
                ..BrokerFacts::default()
            };
            found.insert(id, facts);
        }
        for topic in client.metadata(None, false).await?.topics {
            for state in topic.partitions {
                for replica in &state.replica_nodes {
                    let facts = found.entry(replica.0).or_insert(BrokerFacts {
                        id: replica.0,
                        state: State::Gone,
                        ..BrokerFacts::default()
                    });
                    facts.holds += 1;
                    facts.leads += usize::from(state.leader_id == *replica);
                    facts.lacking += usize::from(!state.isr_nodes.contains(replica));
                    facts.leaderless += usize::from(state.leader_id.0 < 0);
                    facts.stranded +=
                        usize::from(state.leader_id.0 < 0 && !state.isr_nodes.contains(replica));
                }
            }
        }
        Ok(query_brokers(client, found.into_values().collect()).await)
    })
}

/// Adds the health report of each broker that should be alive, and marks those that do not respond. Also adds each broker's moves.
pub fn query_brokers(
    client: &Client,
    brokers: Vec<BrokerFacts>,
) -> BoxFuture<'_, Vec<BrokerFacts>> {
    Box::pin(async move {
        let requests = brokers.into_iter().map(|mut facts| async move {
            if facts.state == State::Alive {
                match query_diagnostics(client, To::Broker(facts.id), &Question::Health).await {
                    Ok(health) => facts.health = health,
                    Err(_) => facts.state = State::Silent,
                }
            }
            facts
        });
        let (mut brokers, mut moves) =
            join(join_all(requests), super::moves::query(client, "")).await;
        for facts in &mut brokers {
            facts.moves = moves.brokers.remove(&facts.id);
        }
        brokers
    })
}

/// The facts about one broker.
pub async fn broker(client: &Client, id: i32) -> Result<BrokerFacts, ClientError> {
    let found = brokers(client)
        .await?
        .into_iter()
        .find(|facts| facts.id == id);
    found.ok_or(ClientError::NoBroker(id))
}

/// The absent brokers for which every partition has a leader to copy from and a live broker to copy to.
pub async fn drainable(client: &Client, brokers: &[BrokerFacts]) -> Vec<i32> {
    let absent: Vec<i32> = brokers
        .iter()
        .filter(|facts| facts.state != State::Alive)
        .map(|facts| facts.id)
        .collect();
    if absent.is_empty() {
        return absent;
    }
    let Some(metadata) = recorded(
        "the metadata",
        super::soon(client.metadata(None, false)).await,
    ) else {
        return Vec::new();
    };
    let mut drainable = absent.clone();
    for state in metadata.topics.iter().flat_map(|topic| &topic.partitions) {
        let has_replica = |id: i32| state.replica_nodes.iter().any(|replica| replica.0 == id);
        let mut listed = metadata.brokers.iter().map(|broker| broker.node_id.0);
        if state.leader_id.0 < 0 || listed.all(|id| has_replica(id) || absent.contains(&id)) {
            drainable.retain(|id| !has_replica(*id));
        }
    }
    drainable
}
