//! Finds and moves the leaders of partitions, and with them the coordinators. A move is a reassignment followed by a preferred election.

use dohle_base::cold::ColdSort;
use dohle_base::internal_topics::{CONSUMER_OFFSETS, TRANSACTION_STATE};
use dohle_base::types::{PartitionId, TopicPartition};
use dohle_client::{Client, To, reassignments};
use dohle_protocol::messages::elect_leaders_request::TopicPartitions;
use dohle_protocol::messages::{ElectLeadersRequest, FindCoordinatorRequest, StrBytes, TopicName};

use crate::control::Incomplete::{self, Failed, Pending};
use crate::{Control, EmbeddedError};

/// Identifies a coordinator.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub enum Coordinator<'a> {
    /// The coordinator of the group with this id.
    Group(&'a str),
    /// The coordinator of this transactional id.
    Transaction(&'a str),
}

impl Control {
    /// Returns the leader of a partition. If the leader is stopped or paused, waits for the election of another one.
    pub fn leader(&self, topic: &str, partition: i32) -> Result<i32, EmbeddedError> {
        self.retry(&format!("a leader of {topic}-{partition}"), async |_| {
            self.agreed_leader(topic, partition)
        })
    }

    /// Makes the broker `to`, or any other broker, the leader of a partition, and returns its id. A broker without a replica
    /// takes over the replica of another broker.
    pub fn move_leader(
        &self,
        topic: &str,
        partition: i32,
        to: Option<i32>,
    ) -> Result<i32, EmbeddedError> {
        to.map_or(Ok(()), |id| self.check_broker(id))?;
        let (from, mut to) = (self.leader(topic, partition)?, to);
        let name = TopicPartition::new(topic, partition);
        self.retry(&format!("the leader of {name} to move"), async |client| {
            let leader = self.agreed_leader(topic, partition)?;
            let image = self.any_node()?.metadata();
            let state = image
                .partition(topic, name.partition)
                .ok_or_else(|| Failed(format!("{name} was deleted")))?;
            let mut replicas: Vec<i32> = state.replicas.iter().map(|id| id.0).collect();
            let candidates = [replicas.clone(), self.brokers.lock().ids.clone()].concat();
            to = to.or_else(|| {
                candidates
                    .into_iter()
                    .find(|id| *id != from && self.is_responsive(*id))
            });
            let target = to.ok_or_else(|| {
                Failed(format!(
                    "cannot move the leader of {name}: no other broker is running"
                ))
            })?;
            if !self.is_responsive(target) {
                return Err(Failed(format!(
                    "cannot move the leader of {name}: broker {target} is stopped or paused"
                )));
            }
            if leader == target {
                return Ok(target);
            }
            if replicas.first() == Some(&target) {
                elect_preferred(client, &name).await?;
            } else if !state.is_reassigned() {
                replicas.retain(|id| *id != target);
                replicas.cold_sort_by_key(|id| !self.is_responsive(*id));
                replicas.insert(0, target);
                replicas.truncate(state.replicas.len());
                let mut assignment = reassignments::Assignments::new();
                assignment.insert(name.clone(), Some(replicas));
                let refused = reassignments::alter(client, &assignment, true).await?;
                if let Some(refusal) = refused.into_values().next() {
                    return Err(refusal.about(&name).into());
                }
            }
            Err(Pending(format!("broker {leader} is still the leader")))
        })
    }

    /// Like [`leader`](Self::leader), for a coordinator.
    pub fn coordinator(&self, of: Coordinator<'_>) -> Result<i32, EmbeddedError> {
        let (topic, partition) = self.partition_of(of)?;
        self.leader(topic, partition.0)
    }

    /// Like [`move_leader`](Self::move_leader), for a coordinator. Other ids in the same partition of the internal topic move too.
    pub fn move_coordinator(
        &self,
        of: Coordinator<'_>,
        to: Option<i32>,
    ) -> Result<i32, EmbeddedError> {
        let (topic, partition) = self.partition_of(of)?;
        self.move_leader(topic, partition.0, to)
    }

    /// Waits until all replicas are in sync, except those on stopped or paused brokers.
    pub fn wait_until_in_sync(&self) -> Result<(), EmbeddedError> {
        self.retry("all replicas to be in sync", async |_| {
            let nodes = self.responsive();
            for image in nodes.iter().map(|node| node.metadata()) {
                if let Some(node) = nodes
                    .iter()
                    .find(|node| !image.is_active(node.id) || image.partitions_behind(node.id) > 0)
                {
                    return Err(Pending(format!("broker {} has not caught up", node.id)));
                }
            }
            Ok(())
        })
    }

    /// The responsive leader that all responsive brokers report.
    pub(crate) fn agreed_leader(&self, topic: &str, partition: i32) -> Result<i32, Incomplete> {
        let mut leaders = Vec::new();
        for node in self.responsive() {
            leaders.push(
                node.metadata()
                    .partition(topic, PartitionId(partition))
                    .map(|state| state.leader.0),
            );
        }
        leaders.dedup();
        match *leaders.as_slice() {
            [Some(leader)] if self.is_responsive(leader) => Ok(leader),
            [Some(leader @ 0..)] => Err(Pending(format!(
                "the leader, broker {leader}, is stopped or paused"
            ))),
            [Some(_)] => Err(Pending("the partition is offline".to_owned())),
            [None] => Err(Pending("the partition does not exist".to_owned())),
            _ => Err(Pending("the brokers report different leaders".to_owned())),
        }
    }

    fn partition_of(
        &self,
        coordinator: Coordinator<'_>,
    ) -> Result<(&'static str, PartitionId), EmbeddedError> {
        self.retry("a coordinator", async |client| {
            let node = self.any_node()?;
            let (topic, partition, key_type, key) = match coordinator {
                Coordinator::Group(id) => (CONSUMER_OFFSETS, node.groups.partition_of(id), 0, id),
                Coordinator::Transaction(id) => {
                    (TRANSACTION_STATE, node.transactions.partition_of(id), 1, id)
                }
            };
            if node.metadata().topic(topic).is_some() {
                return Ok((topic, partition));
            }
            // The request creates the topic.
            let request = FindCoordinatorRequest::default()
                .with_key_type(key_type)
                .with_key(StrBytes::from_string(key.to_owned()));
            client.call(To::Any, &request).await?;
            Err(Pending(format!("{topic} does not exist")))
        })
    }
}

/// The election fails until the preferred replica is in sync, so the caller checks the metadata instead of the response.
async fn elect_preferred(client: &Client, partition: &TopicPartition) -> Result<(), Incomplete> {
    let partitions = TopicPartitions::default()
        .with_topic(TopicName(StrBytes::from_string(
            partition.topic.to_string(),
        )))
        .with_partitions(vec![partition.partition.0]);
    client
        .call(
            To::Any,
            &ElectLeadersRequest::default().with_topic_partitions(Some(vec![partitions])),
        )
        .await?;
    Ok(())
}
