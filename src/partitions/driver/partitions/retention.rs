//! Applies retention to the logs, and schedules the removal of their old segments.

use std::io::{self, ErrorKind};

use super::Partitions;
use crate::partition::Partition;
use dohle_base::disk::LogDir;
use dohle_base::types::TimestampMs;
use dohle_log::{FilesToDelete, LogTask};

/// Applies retention in the directories that `wanted` selects.
pub(crate) fn delete_old_segments(
    partitions: &Partitions,
    now: TimestampMs,
    wanted: impl Fn(&LogDir) -> bool,
) {
    for partition in partitions
        .due(LogTask::Retention, now)
        .filter(|partition| wanted(&partition.dir()))
    {
        delete_old_segments_of(partitions, &partition, now);
    }
}

/// See `Partition::delete_aged_segments`.
pub(crate) fn delete_aged_segments(
    partitions: &Partitions,
    wall: TimestampMs,
    continues: impl Fn() -> bool,
) {
    let due = partitions.due(LogTask::Retention, wall);
    for partition in due.take_while(|_| continues()) {
        complete_deletion(partitions, &partition, partition.delete_aged_segments(wall));
    }
}

/// Skips a log that is being cleaned.
pub fn delete_old_segments_of(partitions: &Partitions, partition: &Partition, now: TimestampMs) {
    partitions.keep_trimmed(partition, now);
    let mut renamed = partition.delete_old_segments(now);
    // In the grace period of a shortened retention, the first call only moves the log start offset.
    if matches!(renamed, Ok(None)) && partition.has_unkept_records() {
        partitions.keep_trimmed(partition, now);
        renamed = partition.delete_old_segments(now);
    }
    if let Ok(Some(files)) = &mut renamed {
        // The deadline is tested by the wall clock.
        let lead_ms = partitions.deletion_clock().now().lead_ms();
        files.remove_at.0 = files.remove_at.0.saturating_add(lead_ms);
    }
    complete_deletion(partitions, partition, renamed);
}

fn complete_deletion(
    partitions: &Partitions,
    partition: &Partition,
    renamed: io::Result<Option<FilesToDelete>>,
) {
    match renamed {
        Ok(Some(files)) => {
            dohle_base::info!(%partition, files = files.paths.len(), "deleting old segments");
            partitions.logs().doom(files);
        }
        Ok(None) => {}
        Err(error) if !partition.is_online() => {
            dohle_base::debug!(%partition, %error, "cannot delete old segments of an offline partition");
        }
        // If the directory cannot be restored, the first error is reported.
        Err(error)
            if error.kind() == ErrorKind::NotFound
                && partition.restore_directory().unwrap_or(false) => {}
        Err(error) => {
            dohle_base::error!(%partition, %error, "failed to delete old segments");
        }
    }
}
