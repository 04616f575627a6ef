//! The request with which a broker reads another replica's log without following it.
//!
//! It is an ordinary Fetch with `REPAIR_REPLICA_ID`. A broker serves it up to its log end, whether or not it is the leader.

use std::time::Duration;

use crate::partition::Partition;
use dohle_base::types::{NodeId, Offset};
use dohle_protocol::messages::fetch_request::{FetchPartition, FetchTopic, ReplicaState};
use dohle_protocol::messages::fetch_response::PartitionData;
use dohle_protocol::messages::{BrokerId, FetchRequest, FetchResponse};

/// The replica id of a repair fetch. It avoids Kafka's special ids, which are -1 to -3.
pub const REPAIR_REPLICA_ID: NodeId = NodeId(-100);
pub(crate) const FETCH_BYTES: i32 = 4 << 20;
/// A repair starts with small responses, which a slow connection can deliver within the timeout.
pub(crate) const FIRST_FETCH_BYTES: i32 = 256 << 10;
pub(crate) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) fn request(partition: &Partition, offset: Offset, max_bytes: i32) -> FetchRequest {
    let wanted = FetchPartition::default()
        .with_partition(partition.index.0)
        .with_fetch_offset(offset.0)
        .with_partition_max_bytes(max_bytes);
    let topic = FetchTopic::default()
        .with_topic_id(partition.topic_id.0)
        .with_partitions(vec![wanted]);
    FetchRequest::default()
        .with_replica_state(ReplicaState::default().with_replica_id(BrokerId(REPAIR_REPLICA_ID.0)))
        .with_max_bytes(max_bytes)
        .with_topics(vec![topic])
}

pub(crate) fn data_in(response: FetchResponse) -> Option<PartitionData> {
    let topic = response.responses.into_iter().next()?;
    topic.partitions.into_iter().next()
}

/// The size that would take a quarter of the timeout at the speed of the last response.
pub(crate) fn next_fetch_bytes(received_bytes: usize, elapsed: Duration) -> i32 {
    let bytes =
        received_bytes as u128 * (RESPONSE_TIMEOUT / 4).as_millis() / elapsed.as_millis().max(1);
    i32::try_from(bytes).map_or(FETCH_BYTES, |bytes| {
        bytes.clamp(FIRST_FETCH_BYTES, FETCH_BYTES)
    })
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
