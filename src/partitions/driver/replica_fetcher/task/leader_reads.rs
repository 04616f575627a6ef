//! Reads the leader's copy of a log before the follower discards its own.
//!
//! A leader finds damage only when it reads the records, and the follower may have the only intact copy of them. The reads have their own task and
//! connection, so the fetcher's other partitions do not wait.

use std::collections::HashSet;

use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use super::Connecting;
use crate::storage::checkpoints::Beginning;
use crate::storage::repair_fetch::{self, FIRST_FETCH_BYTES, RESPONSE_TIMEOUT, next_fetch_bytes};
use dohle_base::types::LeaderEpoch;
use dohle_host::task::boxed;
use dohle_metadata_driver::peers::broker_connection::BrokerConnection;
use dohle_partition_logic::fetcher::FollowedPartition;
use dohle_protocol::record_batch::Batches;

type LeaderLog = (FollowedPartition, LeaderEpoch);

#[derive(Default)]
pub(super) struct LeaderReads {
    /// Has at most one task.
    reading: JoinSet<Vec<LeaderLog>>,
    readable: HashSet<LeaderLog>,
}

fn leader_log(copy: &Beginning) -> LeaderLog {
    let key = (copy.partition.topic_id, copy.partition.index);
    (key, copy.leader_epoch)
}

impl LeaderReads {
    /// Whether the leader has served all offsets of the follower's log. Each read counts only once.
    pub(super) fn take_proof(&mut self, copy: &Beginning) -> bool {
        if let Some(Ok(readable)) = self.reading.try_join_next() {
            self.readable.extend(readable);
        }
        self.readable.remove(&leader_log(copy))
    }

    pub(super) fn forget(&mut self, key: FollowedPartition) {
        self.readable.retain(|(read, _)| *read != key);
    }

    /// Does nothing while an earlier read is in progress.
    pub(super) fn start(&mut self, copies: Vec<Beginning>, connecting: Connecting) {
        if copies.is_empty() || !self.reading.is_empty() {
            return;
        }
        self.reading.spawn(boxed(async move {
            let (Ok(mut connection), mut readable) = (connecting.await, Vec::new()) else {
                return Vec::new();
            };
            for copy in copies {
                match is_readable(&mut connection, &copy).await {
                    Some(true) => readable.push(leader_log(&copy)),
                    Some(false) => {}
                    None => break,
                }
            }
            readable
        }));
    }
}

/// Returns `None` if the connection fails.
async fn is_readable(connection: &mut BrokerConnection, copy: &Beginning) -> Option<bool> {
    let (mut next, mut max_bytes) = (copy.offset, FIRST_FETCH_BYTES);
    let end = copy.partition.offsets().log_end;
    while next < end {
        let started = Instant::now();
        let request = repair_fetch::request(&copy.partition, next, max_bytes);
        let response = timeout(RESPONSE_TIMEOUT, connection.call(&request)).await;
        let data = repair_fetch::data_in(response.ok()?.ok()?)?;
        let records = data.records.unwrap_or_default();
        // The leader has sent a batch beyond `end` before, so a response without one is an error or damage.
        match Batches::new(&records).map_while(Result::ok).last() {
            Some((last, _)) if last.next_offset() > next => next = last.next_offset(),
            _ => return Some(false),
        }
        max_bytes = next_fetch_bytes(records.len(), started.elapsed());
    }
    Some(true)
}
