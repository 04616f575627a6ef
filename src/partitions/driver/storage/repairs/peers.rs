//! Fetches the batches of a damaged range from the partition's other replicas, and then from its remote tier.
//!
//! The request is an ordinary Fetch with `REPAIR_REPLICA_ID`. A broker serves it up to its log end, whether or not it is the leader. An earlier
//! release treats it as a consumer's fetch, and serves it up to the high watermark.

use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::runtime::Handle;
use tokio::time::Instant;

use super::backup::Backup;
use super::remote_tier::{self, REMOTE_TIER};
use crate::Replicas;
use crate::partition::Partition;
use crate::storage::damage_query;
use crate::storage::repair_signals::SUSPECTED_GAP;
use dohle_base::cold::ColdSort;
use dohle_base::error::ErrorCode;
use dohle_base::types::{LeaderEpoch, NodeId, Offset};
use dohle_log::integrity::{ReplicaAnswer, ReplicaSource};
use dohle_protocol::messages::fetch_request::{FetchPartition, FetchTopic, ReplicaState};
use dohle_protocol::messages::fetch_response::PartitionData;
use dohle_protocol::messages::{BrokerId, FetchRequest};

/// The replica id of a repair fetch. It avoids Kafka's special ids, which are -1 to -3.
pub const REPAIR_REPLICA_ID: NodeId = NodeId(-100);
pub(super) const FETCH_BYTES: i32 = 4 << 20;
/// A repair starts with small responses, which a slow connection can deliver within the timeout.
pub(super) const FIRST_FETCH_BYTES: i32 = 256 << 10;
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) struct Peers<'a> {
    pub(super) replicas: &'a Replicas,
    pub(super) runtime: &'a Handle,
    pub(super) partition: &'a Arc<Partition>,
    pub(super) backup: Option<Backup<'a>>,
    pub(super) fetch_bytes: Cell<i32>,
}

/// The size that would take a quarter of the timeout at the speed of the last response.
fn next_fetch_bytes(received_bytes: usize, elapsed: Duration) -> i32 {
    let bytes =
        received_bytes as u128 * (RESPONSE_TIMEOUT / 4).as_millis() / elapsed.as_millis().max(1);
    i32::try_from(bytes).map_or(FETCH_BYTES, |bytes| {
        bytes.clamp(FIRST_FETCH_BYTES, FETCH_BYTES)
    })
}

impl Peers<'_> {
    async fn fetch(&self, replica: NodeId, offset: Offset) -> Option<PartitionData> {
        let (max_bytes, started) = (self.fetch_bytes.get(), Instant::now());
        let wanted = FetchPartition::default()
            .with_partition(self.partition.index.0)
            .with_fetch_offset(offset.0)
            .with_partition_max_bytes(max_bytes);
        let topic = FetchTopic::default()
            .with_topic_id(self.partition.topic_id.0)
            .with_partitions(vec![wanted]);
        let request = FetchRequest::default()
            .with_replica_state(
                ReplicaState::default().with_replica_id(BrokerId(REPAIR_REPLICA_ID.0)),
            )
            .with_max_bytes(max_bytes)
            .with_topics(vec![topic]);
        let response = tokio::select! {
            response = tokio::time::timeout(RESPONSE_TIMEOUT, self.replicas.cluster.call_broker(replica, &request)) => response.ok()?.ok()?,
            () = self.replicas.cluster.waits_given_up() => return None,
        };
        let topic = response.responses.into_iter().next()?;
        let data = topic.partitions.into_iter().next()?;
        let received_bytes = data.records.as_ref().map_or(0, Bytes::len);
        self.fetch_bytes
            .set(next_fetch_bytes(received_bytes, started.elapsed()));
        Some(data)
    }
}

impl ReplicaSource for Peers<'_> {
    fn read(&self, replica: NodeId, offset: Offset) -> ReplicaAnswer {
        if replica == REMOTE_TIER {
            return remote_tier::read(self.replicas, self.partition, offset);
        }
        let is_up = self
            .replicas
            .cluster
            .metadata()
            .broker(replica)
            .is_some_and(|broker| !broker.fenced);
        let Some(data) = is_up
            .then(|| self.runtime.block_on(self.fetch(replica, offset)))
            .flatten()
        else {
            return ReplicaAnswer::Unreachable;
        };
        match ErrorCode::from_code(data.error_code) {
            Some(ErrorCode::None) => {}
            Some(ErrorCode::OffsetOutOfRange) => return ReplicaAnswer::Absent,
            Some(ErrorCode::CorruptMessage) => return ReplicaAnswer::Damaged { until: offset },
            _ => return ReplicaAnswer::Unreachable,
        }
        let diverging = &data.diverging_epoch;
        let damage = Some((LeaderEpoch(diverging.epoch), Offset(diverging.end_offset)))
            .filter(|(_, end)| end.0 >= 0);
        let records = data.records.unwrap_or_default();
        answer_of(offset, Offset(data.log_start_offset), damage, records)
    }

    /// The leader first, then the ISR. The remote tier comes last, because downloads cost money.
    fn replicas(&self) -> Vec<NodeId> {
        let image = self.replicas.cluster.metadata();
        let topic = image.topic_by_id(self.partition.topic_id);
        let Some(state) = topic.and_then(|topic| topic.partition(self.partition.index)) else {
            // The topic is deleted, or the metadata is not published yet. Return an unreachable replica, so that the repair abandons no offsets.
            return vec![NodeId::NONE];
        };
        let mut others: Vec<NodeId> = state
            .replicas
            .iter()
            .copied()
            .filter(|node| *node != self.replicas.cluster.id)
            .collect();
        others.cold_sort_by_key(|node| (*node != state.leader, !state.isr.contains(node)));
        others.extend(self.partition.tier_head().map(|_| REMOTE_TIER));
        others
    }

    /// The remote tier lacks the end of the log.
    fn is_intact(&self, replica: NodeId) -> Option<bool> {
        if replica == REMOTE_TIER {
            return Some(false);
        }
        let damaged = self.runtime.block_on(self.replicas.damage_on(replica))?;
        Some(damage_query::is_intact(&damaged, self.partition))
    }

    fn high_watermark(&self, replica: NodeId, log_start: Offset) -> Option<Offset> {
        let data = self.runtime.block_on(self.fetch(replica, log_start))?;
        (data.error_code == 0).then_some(Offset(data.high_watermark))
    }

    fn backup(&self) -> Option<&dyn ReplicaSource> {
        Some(self.backup.as_ref()?)
    }

    fn is_cancelled(&self) -> bool {
        self.replicas.repairs.is_stopping()
    }
}

/// Interprets the response to a successful repair fetch for `offset`.
pub fn answer_of(
    offset: Offset,
    log_start: Offset,
    damage: Option<(LeaderEpoch, Offset)>,
    records: Bytes,
) -> ReplicaAnswer {
    match damage {
        Some((SUSPECTED_GAP, until)) => ReplicaAnswer::SuspectsGap { until },
        Some((_, until)) => ReplicaAnswer::Damaged { until },
        None if log_start > offset => ReplicaAnswer::Deleted { log_start },
        None if records.is_empty() => ReplicaAnswer::Absent,
        None => ReplicaAnswer::Records(records),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_fetch_times_out_on_a_slow_connection() {
        for (bytes_per_s, last_bytes) in [
            (30e3, FIRST_FETCH_BYTES),
            (256e3, 640_000),
            (100e6, FETCH_BYTES),
        ] {
            let mut bytes = FIRST_FETCH_BYTES;
            for _ in 0..10 {
                let elapsed = Duration::from_secs_f64(f64::from(bytes) / bytes_per_s);
                assert!(elapsed < RESPONSE_TIMEOUT, "{bytes_per_s}");
                bytes = next_fetch_bytes(bytes as usize, elapsed);
            }
            assert!(bytes.abs_diff(last_bytes) < 1000, "{bytes_per_s}: {bytes}");
        }
    }
}
