//! Collects the state, replica counts and health of brokers.

use std::collections::BTreeMap;

use futures_util::future::{BoxFuture, join_all};

use super::query_diagnostics;
use crate::{Client, ClientError, To};
use dohle_explain::broker::{BrokerFacts, State};
use dohle_explain::diagnostics::Question;
use dohle_protocol::messages::DescribeClusterRequest;

/// All brokers that are alive, are fenced, or hold replicas.
pub fn brokers(client: &Client) -> BoxFuture<'_, Result<Vec<BrokerFacts>, ClientError>> {
    Box::pin(async move {
        let mut found: BTreeMap<i32, BrokerFacts> = BTreeMap::new();
        let request = DescribeClusterRequest::default().with_include_fenced_brokers(true);
        let described = match client.call(To::Any, &request).await {
            // Brokers before 4.0 cannot include fenced brokers.
            Err(_) => {
                client
                    .call(To::Any, &DescribeClusterRequest::default())
                    .await?
            }
            Ok(described) => described,
        };
        for broker in described.brokers {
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
                }
            }
        }
        Ok(query_brokers(client, found.into_values().collect()).await)
    })
}

/// Adds the health report of each broker that should be alive, and marks those that do not respond.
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
        join_all(requests).await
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
