//! Stores the log start offsets that a fetcher has received, and then makes the fetcher report them.
//!
//! This runs concurrently with the fetches, so that replication never waits for a checkpoint. Offsets that arrive during a write share the next one.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc};

use super::Change;
use crate::partition::Partition;
use crate::partitions::Partitions;
use dohle_host::task::spawn_blocking;
use dohle_partition_logic::fetcher::FollowedPartition;

/// The pause after a failed write, for example on a full disk.
const BACKOFF: Duration = Duration::from_millis(500);

#[derive(Debug, Default)]
pub(super) struct UnstoredStarts {
    followers: Mutex<HashMap<FollowedPartition, Arc<Partition>>>,
    added: Notify,
}

impl UnstoredStarts {
    /// Queues the partition if its log start offset is not durable.
    pub(super) fn check(&self, partition: &Arc<Partition>) {
        if partition.has_unstored_start() {
            let key = (partition.topic_id, partition.index);
            self.followers.lock().insert(key, Arc::clone(partition));
            self.added.notify_one();
        }
    }

    /// The fetcher checks each reported partition again, which retries a failed write.
    pub(super) async fn run(
        self: Arc<Self>,
        partitions: Arc<Partitions>,
        fetcher: mpsc::WeakUnboundedSender<Change>,
    ) {
        loop {
            self.added.notified().await;
            let queued = std::mem::take(&mut *self.followers.lock());
            let (keys, followers): (Vec<_>, Vec<_>) = queued.into_iter().unzip();
            let partitions = Arc::clone(&partitions);
            let stored = spawn_blocking(move || partitions.store_log_starts(&followers));
            let has_failed = !stored.await.unwrap_or(false);
            if has_failed {
                tokio::time::sleep(BACKOFF).await;
            }
            let Some(fetcher) = fetcher.upgrade() else {
                return;
            };
            for key in keys {
                // The fetcher ends only when the node stops.
                let _ = fetcher.send(Change::ReportAgain(key));
            }
        }
    }
}
