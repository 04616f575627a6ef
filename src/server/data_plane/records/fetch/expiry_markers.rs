//! Tells a follower which producers its leader has expired, so that copying their batches does not revive them.

use bytes::Bytes;

use dohle_partition_driver::fetch::{FetchResult, FetchTarget};
use dohle_protocol::durable_offsets::response_field;
use dohle_protocol::fetch::FetchRequest;

/// A follower that is in sync expires producers at about the same time by itself, so it gets the markers only with every nth fetch.
const FETCHES_PER_MARKER: i32 = 64;

/// The field that confirms pipelined replication, with the markers of the partitions that need one. Each marker costs both nodes a lock.
pub(super) fn field(
    request: &FetchRequest,
    targets: &[FetchTarget],
    results: &[FetchResult],
) -> Bytes {
    let is_due = request.session_epoch % FETCHES_PER_MARKER == 0;
    response_field(targets.iter().zip(results).filter_map(|(target, result)| {
        let (partition, outcome) = (target.partition.as_ref().ok()?, result.as_ref().ok()?);
        let is_catching_up = outcome.slice.as_ref().is_some_and(|slice| !slice.is_recent);
        let marker = (is_due || is_catching_up).then(|| partition.expiry_marker())??;
        Some((
            (partition.topic_id, partition.index),
            marker.offset,
            marker.epoch,
        ))
    }))
}
