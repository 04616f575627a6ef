//! A leadership check for when the ensemble is unreachable: the leader asks the replicas that could replace it whether they know of a newer
//! leader.
//!
//! Without a lease, this node may have been replaced while it was paused or partitioned. It is also possible that the ensemble has lost its
//! quorum and no replica can take over, in which case consumers must still be able to look up end offsets. Each response reflects the
//! replica's state after the check began, so a lookup made after the check is at least that recent.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;

use super::partition::Partition;
use crate::Replicas;
use dohle_base::cold::{CollectMap, join_all};
use dohle_base::error::ErrorCode;
use dohle_base::types::{LeaderEpoch, NodeId, PartitionId, TopicPartition};
use dohle_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use dohle_protocol::messages::{BrokerId, ListOffsetsRequest, StrBytes};

/// Short, because the client has its own timeout.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);
const EARLIEST: i64 = -2;

/// Partitions that this node certainly leads even without a lease, each with the leader epoch that was confirmed as the latest.
#[derive(Debug, Default)]
pub struct Certain(BTreeMap<TopicPartition, LeaderEpoch>);

impl Certain {
    pub fn epoch_of(&self, topic: &str, index: PartitionId) -> Option<LeaderEpoch> {
        // Skip the lookup if the map is empty, which it always is while the lease holds.
        let is_known = !self.0.is_empty();
        is_known
            .then(|| self.0.get(&TopicPartition::new(topic, index.0)))?
            .copied()
    }
}

impl Replicas {
    /// Contacts other brokers only about the partitions that may have a new leader.
    pub async fn led_for_certain(&self, partitions: &[(&str, PartitionId)]) -> Certain {
        let held = partitions
            .iter()
            .filter_map(|(topic, index)| self.partitions.by_name(topic, *index).ok());
        let unsure: Vec<Arc<Partition>> = held
            .filter(|partition| partition.heirs().is_some())
            .collect();
        if unsure.is_empty() {
            return Certain::default();
        }
        self.confirm_with_successors(unsure).await
    }

    fn confirm_with_successors(&self, unsure: Vec<Arc<Partition>>) -> BoxFuture<'_, Certain> {
        Box::pin(async move {
            self.partitions.isr_changes().lease().wait().await;
            let mut led = HashMap::new();
            let mut by_successor: BTreeMap<NodeId, BTreeMap<TopicPartition, LeaderEpoch>> =
                BTreeMap::new();
            for partition in unsure {
                let Some((epoch, heirs)) = partition.heirs() else {
                    continue;
                };
                let name = TopicPartition::new(Arc::clone(&partition.topic), partition.index.0);
                for successor in heirs {
                    by_successor
                        .entry(successor)
                        .or_default()
                        .insert(name.clone(), epoch);
                }
                led.insert(name, (epoch, partition, Vec::new()));
            }
            let queries = by_successor.into_iter().map(async |(successor, queries)| {
                let confirmed = self.query_successor(successor, &queries).await;
                let names = queries.into_keys();
                let names: Vec<_> = names.filter(|name| !confirmed.contains(name)).collect();
                (successor, names)
            });
            for (successor, names) in join_all(queries).await {
                for name in names {
                    if let Some((_, _, silent)) = led.get_mut(&name) {
                        silent.push(successor);
                    }
                }
            }
            led.retain(|_, (_, partition, silent)| !partition.could_be_replaced_by(silent));
            Certain(
                led.into_iter()
                    .map(|(name, (epoch, ..))| (name, epoch))
                    .collect_map(),
            )
        })
    }

    /// Returns the partitions for which the possible successor knows no later epoch.
    async fn query_successor(
        &self,
        successor: NodeId,
        requested: &BTreeMap<TopicPartition, LeaderEpoch>,
    ) -> HashSet<TopicPartition> {
        let request = question(self.cluster.id, requested);
        let answer = tokio::time::timeout(
            RESPONSE_TIMEOUT,
            self.cluster.call_broker(successor, &request),
        )
        .await;
        let Ok(Ok(answer)) = answer else {
            return HashSet::new();
        };
        let topics = answer.topics.iter();
        let found = topics.flat_map(|topic| {
            let partitions = topic.partitions.iter();
            partitions
                .filter(|found| knows_no_later_epoch(found.error_code))
                .map(|found| TopicPartition::new(topic.name.as_str(), found.partition_index))
        });
        found.collect()
    }
}

/// Whether the error shows that the replica knows no later leader epoch. A follower returns one of these errors to a ListOffsets request for the log
/// start in a given epoch. If it knew a later epoch, it would return FENCED_LEADER_EPOCH.
fn knows_no_later_epoch(code: i16) -> bool {
    matches!(
        ErrorCode::from_code(code),
        Some(ErrorCode::NotLeaderOrFollower | ErrorCode::UnknownLeaderEpoch)
    )
}

fn question(me: NodeId, requested: &BTreeMap<TopicPartition, LeaderEpoch>) -> ListOffsetsRequest {
    let mut topics: HashMap<&str, Vec<ListOffsetsPartition>> = HashMap::new();
    for (name, epoch) in requested {
        let partitions = topics.entry(&name.topic).or_default();
        partitions.push(ListOffsetsPartition {
            partition_index: name.partition.0,
            current_leader_epoch: epoch.0,
            timestamp: EARLIEST,
            ..Default::default()
        });
    }
    let topics = topics
        .into_iter()
        .map(|(name, partitions)| ListOffsetsTopic {
            name: StrBytes::from_string(name.to_owned()).into(),
            partitions,
            ..Default::default()
        });
    ListOffsetsRequest {
        replica_id: BrokerId(me.0),
        topics: topics.collect(),
        ..Default::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_followers_in_the_same_or_an_earlier_epoch_confirm_leadership() {
        for (code, confirms) in [
            (ErrorCode::NotLeaderOrFollower, true),
            (ErrorCode::UnknownLeaderEpoch, true),
            (ErrorCode::FencedLeaderEpoch, false),
            (ErrorCode::None, false),
            (ErrorCode::KafkaStorageError, false),
            (ErrorCode::UnknownTopicOrPartition, false),
        ] {
            assert_eq!(knows_no_later_epoch(code.code()), confirms, "{code}");
        }
    }

    #[test]
    fn the_query_is_sent_as_a_replica_with_each_partitions_epoch() {
        let requested = [("a", 0, 5), ("a", 1, 6), ("b", 0, 7)];
        let requested = requested
            .map(|(topic, index, epoch)| (TopicPartition::new(topic, index), LeaderEpoch(epoch)));
        let request = question(NodeId(3), &requested.into());
        assert_eq!(
            request.replica_id,
            BrokerId(3),
            "who is asked asks nobody in turn"
        );
        let topics = request.topics.iter();
        let mut epochs: Vec<i32> = topics
            .flat_map(|topic| &topic.partitions)
            .map(|partition| partition.current_leader_epoch)
            .collect();
        epochs.sort_unstable();
        assert_eq!(epochs, [5, 6, 7]);
    }
}
