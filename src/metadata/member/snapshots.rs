//! Decides when to take a snapshot of the image, which bounds the log.

use dohle_base::cluster_format::ClusterFormat;
use dohle_base::types::Zxid;
use dohle_controller::MetadataImage;

pub(crate) struct Snapshots {
    at_least: u64,
    after_bytes: u64,
    /// The size of the log that a restart would read.
    log_bytes: u64,
    /// The zxid of the newest stored snapshot.
    stored: Zxid,
    /// The snapshot in progress. Stays set until the log has been shortened, because the log's size would trigger another snapshot.
    taking: Option<Zxid>,
    /// The end of an upgrade needs a snapshot, because an older binary refuses to start only if it cannot read that.
    is_upgrading: bool,
}

impl Snapshots {
    /// `image` is the stored snapshot.
    pub(crate) fn new(after_bytes: u64, image: &MetadataImage) -> Self {
        Self {
            at_least: after_bytes,
            after_bytes,
            log_bytes: 0,
            stored: image.applied(),
            taking: None,
            is_upgrading: false,
        }
    }

    pub(crate) fn on_log_size(&mut self, log_bytes: u64) {
        self.log_bytes = log_bytes;
    }

    pub(crate) fn on_restored(&mut self, image: &MetadataImage) {
        self.stored = image.applied();
    }

    /// Returns whether a snapshot of `image` begins now.
    pub(crate) fn begin_if_due(&mut self, image: &MetadataImage) -> bool {
        if self.taking.is_some() {
            return false;
        }
        let is_upgrading =
            image.format() < ClusterFormat::Current && !image.cluster_id().is_empty();
        let is_finished = std::mem::replace(&mut self.is_upgrading, is_upgrading) && !is_upgrading;
        // No snapshot can replace proposals that are not committed yet.
        let is_due =
            (self.log_bytes >= self.after_bytes || is_finished) && image.applied() > self.stored;
        if is_due {
            self.taking = Some(image.applied());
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
        }
        self.taking
    }

    pub(crate) fn on_log_shortened(&mut self, log_bytes: u64) {
        assert!(self.taking.is_some(), "no snapshot is in progress");
        self.stored = self.stored.max(self.taking.take().unwrap_or_default());
        self.log_bytes = log_bytes;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dohle_controller::testing::{cluster_of, fence};

    #[test]
    fn one_snapshot_is_taken_for_a_log_whose_size_is_reported_late() {
        let mut snapshots = Snapshots::new(1000, &MetadataImage::default());
        let mut image = cluster_of(&[(1, None)]);
        snapshots.on_log_size(1001);
        assert!(snapshots.begin_if_due(&image));
        assert_eq!(snapshots.on_written(Some(10)), Some(image.applied()));
        // The size from a flush that preceded the shortening.
        snapshots.on_log_size(1002);
        assert!(!snapshots.begin_if_due(&image));
        snapshots.on_log_shortened(1000);
        assert!(!snapshots.begin_if_due(&image), "nothing is new");
        fence(&mut image, 1);
        assert!(snapshots.begin_if_due(&image));
    }
}
