//! The partition state that the backup to the bucket needs. `dohle_tiering::backup` decides what to upload.

use super::Partition;
use dohle_base::types::TimestampMs;
use dohle_tiering::backup::manifest::{BackupView, Bounds, SegmentShape};

impl Partition {
    /// `None` unless this broker leads the partition, and its log is ready.
    pub fn backup_view(&self, now: TimestampMs) -> Option<BackupView> {
        let state = self.state.lock();
        let leader_epoch = state.leading_epoch().ok()?;
        if state.is_behind_tier || state.check_settled().is_err() {
            return None;
        }
        let (log, head) = (&state.log, state.tier_head());
        let local_start = log.log_start_offset();
        let segments = (0..log.segment_count())
            .filter_map(|at| log.segment_extent(at))
            .map(|(offsets, bytes)| SegmentShape {
                start: offsets.start,
                end: offsets.end,
                bytes,
            });
        let bounds = Bounds {
            log_start: state.log_start(),
            start: head.map_or(local_start, |head| head.end().max(local_start)),
            stable: state.last_stable_offset(),
            end: state.high_watermark,
            tier: head.map(|head| head.directory.clone()),
        };
        // A new leader's high watermark can still be below the end of the tier.
        (bounds.start <= bounds.end).then(|| BackupView {
            now,
            leader_epoch,
            is_compacted: log.may_be_compacted(),
            bounds,
            segments: segments.collect(),
            epochs: log.leader_epochs().entries().to_vec(),
        })
    }
}
