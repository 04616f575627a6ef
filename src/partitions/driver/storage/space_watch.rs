//! A thread that monitors the free space in the log directories, and checks that they still exist.
//!
//! A produce request only reads the state that this thread publishes. When a directory falls below its minimum free space, produce requests are
//! rejected, and segments past retention are deleted immediately. Files that await delayed deletion are also deleted immediately, which is safe
//! because readers keep them open.

use std::time::{Duration, Instant};

use super::maintenance::MaintenanceStop;
use crate::Replicas;
use crate::partitions::Partitions;
use crate::partitions::retention::delete_old_segments;
use dohle_base::config::BrokerConfig;
use dohle_base::disk::{LogDir, MinFree, Refused};
use dohle_base::types::TimestampMs;
use dohle_log::LogTask;

/// How often to try to free space in a directory that is too full.
const RELIEVE_INTERVAL: Duration = Duration::from_secs(2);
/// The check interval when no directory needs a shorter one.
const MAX_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The main loop of the thread that monitors free space.
pub fn run(replicas: &Replicas, stop: &MaintenanceStop) {
    let mut looked = Instant::now();
    let mut relieved = Instant::now();
    loop {
        let now = Instant::now();
        replicas.partitions.log_dirs().fail_displaced();
        let next = look(
            &replicas.partitions,
            &replicas.cluster.config(),
            now - looked,
        );
        looked = now;
        if now - relieved >= RELIEVE_INTERVAL || next.became_full {
            let time = replicas.partitions.deletion_clock().now();
            relieve(&replicas.partitions, time.deletion);
            relieved = now;
        }
        if stop.wait_until(Instant::now() + next.look_again) {
            return;
        }
    }
}

/// The result of checking all directories.
#[derive(Debug)]
pub struct Looked {
    pub look_again: Duration,
    pub became_full: bool,
}

/// Brings the free space of each directory up to date.
pub fn look(partitions: &Partitions, config: &BrokerConfig, since: Duration) -> Looked {
    let min_free = MinFree {
        bytes: config.log_dirs_min_free_bytes,
        percent: config.log_dirs_min_free_percent,
    };
    let mut looked = Looked {
        look_again: MAX_CHECK_INTERVAL,
        became_full: false,
    };
    // Free the remote tier's cache first, so that producers are never rejected because of cached data.
    if let Some(remote) = partitions.remote_log().get() {
        remote.release_space();
    }
    partitions.evict_kept();
    for dir in partitions.logs().dirs() {
        // A directory failure is reported separately, by the directory.
        if let Ok(Some(inodes)) = partitions.logs().inodes(dir.path()) {
            dir.space().look_at_inodes(inodes, min_free);
        }
        if let Ok(space) = partitions.logs().space(dir.path()) {
            let seen = dir.space().look(space, min_free, since);
            looked.look_again = looked.look_again.min(seen.next);
            if seen.before != seen.now {
                log_change(dir, seen.before, seen.now);
                looked.became_full |= seen.now > seen.before;
            }
        }
    }
    looked
}

fn log_change(dir: &LogDir, before: Refused, now: Refused) {
    let (path, free, floor) = (
        dir.path().display(),
        dir.space().usable(),
        dir.space().floor(),
    );
    if let Some(free_inodes) = dir.space().low_inodes() {
        dohle_base::error!(
            dir = %path, free_inodes,
            "log directory has too few free inodes (see df -i): produce requests fail with KAFKA_STORAGE_ERROR. Delete topics, shorten \
             retention, raise segment.bytes, or enlarge the file system"
        );
        return;
    }
    match (before, now) {
        (_, Refused::Nobody) => {
            dohle_base::info!(dir = %path, free, floor, "log directory has enough free space again; accepting produce requests");
        }
        (Refused::Nobody, Refused::Producers) => dohle_base::error!(
            dir = %path, free, floor,
            "log directory is too full: produce requests fail with KAFKA_STORAGE_ERROR until free space is 12.5% above the minimum \
             (log.dirs.min.free.bytes, log.dirs.min.free.percent). Reads and deletions still work. Delete topics or records, shorten \
             retention, or enlarge the disk"
        ),
        (_, Refused::Producers) => {
            dohle_base::warn!(dir = %path, free, floor, "log directory accepts offset commits again but is still too full for produce requests");
        }
        (_, Refused::CoordinatorsToo) => dohle_base::error!(
            dir = %path, free, floor,
            "log directory has less than half of the minimum free space: offset commits and topic creation now fail as well. Delete \
             topics or records, or enlarge the disk"
        ),
    }
}

/// Deletes eligible segments in the directories that are too full.
pub fn relieve(partitions: &Partitions, now: TimestampMs) {
    let full = |dir: &LogDir| dir.is_online() && dir.space().refused() > Refused::Nobody;
    if !partitions.logs().dirs().iter().any(|dir| full(dir)) {
        return;
    }
    for partition in partitions.due(LogTask::Retention, now) {
        if full(&partition.dir())
            && let Err(error) = partition.with_log(|log| log.roll_if_all_deleted())
        {
            dohle_base::debug!(%partition, %error, "failed to roll a segment that contains only deleted records");
        }
    }
    delete_old_segments(partitions, now, full);
    for dir in partitions.logs().dirs() {
        if full(dir) {
            partitions.logs().remove_doomed_in(dir);
        }
    }
}

#[cfg(test)]
mod tests;
