//! Appends restored records to a partition that this broker leads. Another leader can continue at any point.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use tokio::time::sleep;

use crate::store::blocking;
use dohle_base::types::{LeaderEpoch, Offset};
use dohle_node::Node;
use dohle_partition_driver::partition::Partition;
use dohle_partition_driver::partition::mirroring::FromSource;
use dohle_partition_driver::storage::checkpoints::Beginning;
use dohle_tiered_logic::topic_restore::staged::batches_from;
use dohle_tiered_logic::{ErrorKind, TierError};

pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// A leader reports replicas that do not catch up within this time.
const REPLICATION_TIMEOUT: Duration = Duration::from_secs(15);
/// The time that a new leader gets to become ready, before its task fails and is repeated.
const READY_TIMEOUT: Duration = Duration::from_secs(1);

/// Waits until the high watermark reaches `offset`. This paces a leader to its followers and its disk.
pub(crate) async fn replicated(partition: &Partition, offset: Offset) -> Result<(), TierError> {
    let started = Instant::now();
    while partition.offsets().high_watermark < offset {
        if started.elapsed() > REPLICATION_TIMEOUT {
            return Err(local(format!(
                "partition {}: waiting for min.insync.replicas replicas to be in sync",
                partition.index
            )));
        }
        sleep(POLL_INTERVAL.max(started.elapsed() / 8)).await;
    }
    Ok(())
}

pub(super) fn local(message: impl Into<String>) -> TierError {
    TierError::new(ErrorKind::Local, message.into())
}

pub(super) struct Loader {
    partition: Arc<Partition>,
    leader_epoch: LeaderEpoch,
    log_start: Offset,
    /// The log end offset.
    pub(super) end: Offset,
}

impl Loader {
    pub(super) async fn new(
        partition: &Arc<Partition>,
        log_start: Offset,
    ) -> Result<Self, TierError> {
        let started = Instant::now();
        while partition.mirrored_position().is_none() && started.elapsed() < READY_TIMEOUT {
            sleep(POLL_INTERVAL).await;
        }
        let position = partition
            .mirrored_position()
            .ok_or_else(|| local("the leader is not ready"))?;
        Ok(Self {
            partition: Arc::clone(partition),
            leader_epoch: position.leader_epoch,
            log_start,
            end: position.offset,
        })
    }

    /// Restarts a log that ends before `base`.
    pub(super) async fn begin_at(&mut self, node: &Node, base: Offset) -> Result<(), TierError> {
        if self.end < base {
            let beginning = Beginning {
                partition: Arc::clone(&self.partition),
                leader_epoch: self.leader_epoch,
                offset: base,
            };
            let partitions = Arc::clone(&node.partitions);
            blocking(move || Ok(partitions.restart_logs(vec![beginning], &HashMap::new()))).await?;
            self.end = self
                .partition
                .mirrored_position()
                .map_or(self.end, |at| at.offset);
        }
        (self.end >= base)
            .then_some(())
            .ok_or_else(|| local(format!("cannot restart the log at offset {base}")))
    }

    /// Skips the batches that the log has. Even without batches, the log learns its start offset.
    pub(super) async fn append(&mut self, batches: Bytes) -> Result<(), TierError> {
        let (partition, offset) = (Arc::clone(&self.partition), self.end);
        let (leader_epoch, log_start) = (self.leader_epoch, self.log_start);
        let append = move || {
            let sent = FromSource {
                leader_epoch,
                offset,
                records: batches_from(&batches, offset),
                log_start,
            };
            let appended = partition.append_from_source(sent, dohle_host::wall_clock());
            appended.map_err(|error| local(error.to_string()))
        };
        self.end = blocking(append).await?.offset;
        Ok(())
    }

    /// Like `append`, and then waits until the followers have the earlier batches.
    pub(super) async fn append_paced(&mut self, batches: Bytes) -> Result<(), TierError> {
        let previous = self.end;
        self.append(batches).await?;
        replicated(&self.partition, previous).await
    }
}
