//! Finds the partitions whose retention was shortened: by a topic config, by a broker's default, or while this broker was down.
//!
//! Each partition has *accepted* limits, and applies no retention while its config has shorter ones. The service that grants grace periods accepts the
//! new limits once the metadata has a period for them. Without that service, nothing waits.

use std::sync::Arc;

use super::Partitions;
use crate::partition::Partition;
use crate::storage::upkeep::Limits;
use dohle_base::types::TopicId;
use dohle_log::RetentionLimits;

/// A partition whose retention waits until `Partition::accept_retention` is called with `limits`.
pub struct ShortenedRetention {
    pub partition: Arc<Partition>,
    pub limits: RetentionLimits,
}

fn add(topics: &mut Limits, topic: TopicId, limits: RetentionLimits) {
    let known = topics.entry(topic).or_insert(limits);
    *known = known.union(limits);
}

impl Partitions {
    /// Call this before the first metadata is applied. Further calls have no effect.
    pub fn watch_retention(&self) {
        let changes = &self.upkeep.retention_changes;
        changes.at_start.get_or_init(|| {
            let mut topics = Limits::new();
            for store in self.online_stores() {
                for (topic, limits) in store.read_retention_checkpoint() {
                    add(&mut topics, topic, limits);
                }
            }
            changes.stored.lock().clone_from(&topics);
            topics
        });
    }

    pub(super) fn watch_retention_of(&self, new: &Partition) {
        let changes = &self.upkeep.retention_changes;
        let Some(at_start) = changes.at_start.get() else {
            return;
        };
        let is_starting = !self.started.load(std::sync::atomic::Ordering::Acquire);
        let stored = at_start.get(&new.topic_id).filter(|_| is_starting);
        new.accept_retention(stored.copied().unwrap_or(new.retention_limits().1));
        changes.notify();
    }

    /// Returns when a partition was added or reconfigured since the last call. That change may not be visible for a moment.
    pub async fn on_retention_change(&self) {
        self.upkeep.retention_changes.changed.notified().await;
    }

    /// Accepts the limits that are no shorter than before, and returns the others. Blocks on the disk.
    pub fn review_retention(&self) -> Vec<ShortenedRetention> {
        let changes = &self.upkeep.retention_changes;
        if changes.at_start.get().is_none() {
            return Vec::new();
        }
        let mut stored = changes.stored.lock();
        let (mut topics, mut shortened) = (Limits::new(), Vec::new());
        for partition in self.all() {
            let (accepted, limits) = partition.retention_limits();
            add(&mut topics, partition.topic_id, accepted.union(limits));
            if limits.is_shorter_than(accepted) {
                shortened.push(ShortenedRetention { partition, limits });
            } else if limits != accepted {
                partition.accept_retention(limits);
            }
        }
        // The entry of a deleted topic does no harm, and can wait for the next write.
        if topics.iter().any(|(id, own)| stored.get(id) != Some(own)) {
            let mut is_stored = true;
            for store in self.online_stores() {
                if let Err(error) = store.write_retention_checkpoint(&topics) {
                    dohle_base::debug!(%error, "failed to write the retention checkpoint");
                    is_stored = false;
                }
            }
            if is_stored {
                *stored = topics;
            }
        }
        shortened
    }
}
