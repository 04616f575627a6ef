//! Decides when to take a snapshot of the image, which bounds the log.

use dohle_base::types::Zxid;
use dohle_controller::records::ConfigResourceType::{Broker, Topic};
use dohle_controller::{MetadataDelta, MetadataImage, TopicDelta};

pub(crate) struct Snapshots {
    at_least: u64,
    after_bytes: u64,
    /// The size of the log that a restart would read.
    log_bytes: u64,
    /// The zxid of the newest stored snapshot.
    stored: Zxid,
    /// The snapshot in progress. Stays set until the log has been shortened, because the log's size would trigger another snapshot.
    taking: Option<Zxid>,
    /// A restart would read a record of a quorum set, which keeps an earlier release from starting.
    has_stored_sets: bool,
    has_current_sets: bool,
    /// The snapshot in progress replaces all such records.
    removes_sets: bool,
    /// No snapshot for a rollback is due before the configs change.
    is_postponed: bool,
}

impl Snapshots {
    /// `image` is the stored snapshot.
    pub(crate) fn new(after_bytes: u64, image: &MetadataImage) -> Self {
        let has_sets = image.quorum_set_count() > 0;
        Self {
            at_least: after_bytes,
            after_bytes,
            log_bytes: 0,
            stored: image.applied(),
            taking: None,
            has_stored_sets: has_sets,
            has_current_sets: has_sets,
            removes_sets: false,
            is_postponed: false,
        }
    }

    pub(crate) fn on_log_size(&mut self, log_bytes: u64) {
        self.log_bytes = log_bytes;
    }

    /// Call this after every proposal.
    pub(crate) fn on_image(&mut self, image: &MetadataImage) {
        self.has_current_sets = image.quorum_set_count() > 0;
        self.has_stored_sets |= self.has_current_sets;
    }

    pub(crate) fn on_restored(&mut self, image: &MetadataImage) {
        self.stored = image.applied();
        self.on_image(image);
    }

    pub(crate) fn on_delta(&mut self, delta: &MetadataDelta) {
        let (mut configs, mut topics) = (delta.configs.iter(), delta.topics.values());
        self.is_postponed = self.is_postponed
            && !configs.any(|resource| matches!(resource.kind, Broker | Topic))
            && !topics.any(|change| matches!(change, TopicDelta::Deleted(_)));
    }

    /// Returns whether a snapshot of `image` begins now.
    ///
    /// While `quorum.acks` is enabled, every restart of a broker can clear all sets, but nobody is preparing a rollback.
    pub(crate) fn begin_if_due(
        &mut self,
        image: &MetadataImage,
        has_quorum_acks: impl FnOnce() -> bool,
    ) -> bool {
        if self.taking.is_some() {
            return false;
        }
        let enables_rollback = self.has_stored_sets && !self.has_current_sets;
        if enables_rollback && !self.is_postponed {
            self.is_postponed = has_quorum_acks();
        }
        // No snapshot can replace proposals that are not committed yet.
        let shortens_log = self.log_bytes >= self.after_bytes && image.applied() > self.stored;
        let is_due = shortens_log || enables_rollback && !self.is_postponed;
        if is_due {
            self.taking = Some(image.applied());
            self.removes_sets = enables_rollback;
            self.has_stored_sets = self.has_current_sets;
        }
        is_due
    }

    /// Returns the zxid of a snapshot that was written.
    pub(crate) fn on_written(&mut self, bytes: Option<u64>) -> Option<Zxid> {
        assert!(self.taking.is_some(), "no snapshot is in progress");
        if let Some(bytes) = bytes {
            self.after_bytes = self.at_least.max(bytes);
        } else {
            // The log still has everything. Retry when it has grown by another `at_least` bytes.
            self.taking = None;
            self.after_bytes = self.after_bytes.max(self.log_bytes) + self.at_least;
            if std::mem::take(&mut self.removes_sets) {
                (self.has_stored_sets, self.is_postponed) = (true, true);
            }
        }
        self.taking
    }

    /// Returns whether the disk has just lost its last record of a quorum set.
    pub(crate) fn on_log_shortened(&mut self, log_bytes: u64) -> bool {
        assert!(self.taking.is_some(), "no snapshot is in progress");
        self.stored = self.stored.max(self.taking.take().unwrap_or_default());
        self.log_bytes = log_bytes;
        std::mem::take(&mut self.removes_sets) && !self.has_stored_sets
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dohle_controller::ConfigResource;
    use dohle_controller::testing::{cluster_of, fence};

    #[test]
    fn one_snapshot_is_taken_for_a_log_whose_size_is_reported_late() {
        let mut snapshots = Snapshots::new(1000, &MetadataImage::default());
        let mut image = cluster_of(&[(1, None)]);
        snapshots.on_log_size(1001);
        assert!(snapshots.begin_if_due(&image, || false));
        assert_eq!(snapshots.on_written(Some(10)), Some(image.applied()));
        // The size from a flush that preceded the shortening.
        snapshots.on_log_size(1002);
        assert!(!snapshots.begin_if_due(&image, || false));
        snapshots.on_log_shortened(1000);
        assert!(!snapshots.begin_if_due(&image, || false), "nothing is new");
        fence(&mut image, 1);
        assert!(snapshots.begin_if_due(&image, || false));
    }

    #[test]
    fn the_snapshot_for_a_rollback_waits_for_the_option_and_survives_a_failure() {
        let (image, mut delta) = (MetadataImage::default(), MetadataDelta::default());
        let mut snapshots = Snapshots::new(1000, &image);
        delta.configs.insert(ConfigResource::new(Topic, "t"));
        snapshots.has_stored_sets = true;
        assert!(!snapshots.begin_if_due(&image, || true));
        snapshots.on_delta(&delta);
        assert!(snapshots.begin_if_due(&image, || false));
        assert_eq!(snapshots.on_written(None), None);
        assert!(!snapshots.begin_if_due(&image, || false));
        snapshots.on_delta(&delta);
        assert!(snapshots.begin_if_due(&image, || false));
    }
}
