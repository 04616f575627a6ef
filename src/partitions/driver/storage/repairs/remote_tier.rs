//! Reads the batches of a damaged range from the partition's remote tier, which a repair treats as one more replica.

use std::time::{Duration, Instant};

use crate::Replicas;
use crate::partition::{Isolation, Partition, ReadRequest};
use crate::remote_log::{RemoteRange, RemoteRead};
use crate::storage::repair_fetch::FETCH_BYTES;
use dohle_base::disk::storage::read_exact_at;
use dohle_base::error::ErrorCode;
use dohle_base::types::{NodeId, Offset};
use dohle_explain::damage::OBJECT_STORE;
use dohle_log::FetchedSlice;
use dohle_log::integrity::ReplicaAnswer;

pub(super) const REMOTE_TIER: NodeId = NodeId(OBJECT_STORE);
/// How long a repair waits for a download. The download continues after this time, so the next attempt may find it complete.
const DOWNLOAD_TIMEOUT: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Blocks until the download ends. A missing object counts as unreachable, since the store's options may be wrong.
pub(super) fn read(replicas: &Replicas, partition: &Partition, offset: Offset) -> ReplicaAnswer {
    let head = partition.tier_head();
    let Some(head) = head.filter(|head| (head.start..head.end()).contains(&offset)) else {
        return ReplicaAnswer::Absent;
    };
    let Some(remote) = replicas.partitions.remote_log().get() else {
        return ReplicaAnswer::Unreachable;
    };
    let range = RemoteRange {
        key: partition.tier_key(),
        offsets: head.start..head.end(),
        head,
    };
    let request = ReadRequest {
        any_replica: true,
        ..ReadRequest::new(offset, FETCH_BYTES as usize, Isolation::ReadCommitted)
    };
    let (deadline, repairs) = (Instant::now() + DOWNLOAD_TIMEOUT, &replicas.repairs);
    loop {
        return match remote.read(&range, &request) {
            RemoteRead::Ready(slice, _) => records(&slice),
            RemoteRead::Loading
                if Instant::now() < deadline && repairs.scrubber.sleep(POLL_INTERVAL) =>
            {
                continue;
            }
            RemoteRead::Exhausted => ReplicaAnswer::Absent,
            RemoteRead::Failed(ErrorCode::CorruptMessage) => {
                ReplicaAnswer::Damaged { until: offset }
            }
            RemoteRead::Loading | RemoteRead::TooLarge | RemoteRead::Failed(_) => {
                ReplicaAnswer::Unreachable
            }
        };
    }
}

fn records(slice: &FetchedSlice) -> ReplicaAnswer {
    let mut records = vec![0; slice.len as usize];
    if read_exact_at(&*slice.file, &mut records, slice.position).is_err() {
        return ReplicaAnswer::Unreachable;
    }
    ReplicaAnswer::Records(records.into())
}
