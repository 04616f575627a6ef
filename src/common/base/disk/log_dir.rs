//! One log directory: its path, its id, its number of logs, and whether it is online.
//!
//! Shared by all code that accesses its files. Failure is permanent: after a failed write or sync, the disk is not trusted again until a
//! restart (KIP-112). The code that detects a failure calls `fail`, and a channel notifies the thread that takes the partitions offline.

use std::collections::VecDeque;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use parking_lot::{Condvar, Mutex};

use super::background::DiskScheduler;
use super::free_space::FreeSpace;
use super::log_dir_storage::wrong_path;
use crate::types::TopicId;

/// Identifies the directory, its node and its cluster. A directory that has lost this file counts as a different directory.
pub const META_PROPERTIES: &str = "meta.properties";
/// Has the number of the directory's storage format, from format 5 on.
pub const FORMAT_FILE: &str = "dohle.format";
/// The subdirectory in which an import stages the contents of a log directory, which may itself be the root of a volume.
pub const IMPORTING: &str = "importing";

/// The error for any access to an offline directory.
#[derive(Debug, thiserror::Error)]
#[error("the log directory is offline")]
pub struct LogDirOffline;

impl LogDirOffline {
    pub fn error() -> io::Error {
        io::Error::other(Self)
    }
}

#[derive(Debug)]
pub struct LogDir {
    path: PathBuf,
    /// `directory.id` (KIP-858), once `meta.properties` has been read.
    id: OnceLock<TopicId>,
    offline: AtomicBool,
    /// A cordoned directory gets no new logs (KIP-1066).
    cordoned: AtomicBool,
    failure: OnceLock<String>,
    logs: AtomicUsize,
    strays: AtomicUsize,
    space: FreeSpace,
    scheduler: DiskScheduler,
    failures: Arc<LogDirFailureChannel>,
}

impl LogDir {
    pub fn new(path: PathBuf, failures: Arc<LogDirFailureChannel>) -> Self {
        Self {
            path,
            id: OnceLock::new(),
            offline: AtomicBool::new(false),
            cordoned: AtomicBool::new(false),
            failure: OnceLock::new(),
            logs: AtomicUsize::new(0),
            strays: AtomicUsize::new(0),
            space: FreeSpace::default(),
            scheduler: DiskScheduler::default(),
            failures,
        }
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// `None` until the id has been read, which never happens if the directory was offline at startup.
    pub fn id(&self) -> Option<TopicId> {
        self.id.get().copied()
    }

    pub fn identify(&self, id: TopicId) {
        // Ignore a repeated call, because the id never changes while the process runs.
        let _ = self.id.set(id);
    }

    pub fn is_online(&self) -> bool {
        !self.offline.load(Ordering::Acquire)
    }

    pub fn is_cordoned(&self) -> bool {
        self.cordoned.load(Ordering::Relaxed)
    }

    /// Returns the previous value.
    pub fn set_cordoned(&self, cordoned: bool) -> bool {
        self.cordoned.swap(cordoned, Ordering::Relaxed)
    }

    /// The error that took the directory offline.
    pub fn failure(&self) -> Option<&str> {
        self.failure.get().map(String::as_str)
    }

    /// Takes the directory offline, logs that once, and notifies the failure channel. Safe to call under any lock.
    pub fn fail(self: &Arc<Self>, what: &str, error: &io::Error) {
        if self.failure.set(format!("{what}: {error}")).is_err() {
            return;
        }
        self.offline.store(true, Ordering::Release);
        let advice = wrong_path(error.kind()).unwrap_or("Repair or replace the disk");
        crate::error!(
            dir = %self.path.display(),
            %error,
            "log directory failed ({what}) and is offline: its partitions return KAFKA_STORAGE_ERROR; other log directories are not \
             affected. {advice}, then restart this node"
        );
        self.failures.push(Arc::clone(self));
    }

    /// The free space as of the last check.
    pub fn space(&self) -> &FreeSpace {
        &self.space
    }

    pub fn scheduler(&self) -> &DiskScheduler {
        &self.scheduler
    }

    /// The number of logs in the directory, including those that are moving into it.
    pub fn log_count(&self) -> usize {
        self.logs.load(Ordering::Relaxed)
    }

    /// The number of stray logs: those found at startup or renamed since, until they are deleted.
    pub fn stray_count(&self) -> usize {
        self.strays.load(Ordering::Relaxed)
    }

    pub fn strays_added(&self, count: usize) {
        self.strays.fetch_add(count, Ordering::Relaxed);
    }

    pub fn strays_removed(&self, count: usize) {
        let subtract = |strays: usize| Some(strays.saturating_sub(count));
        // The closure never declines.
        let _ = (self.strays).try_update(Ordering::Relaxed, Ordering::Relaxed, subtract);
    }

    pub fn log_added(&self) {
        self.logs.fetch_add(1, Ordering::Relaxed);
    }

    pub fn log_removed(&self) {
        // Do not go below zero. A wrong count is harmless, because it only makes log placement less even.
        let _ = self
            .logs
            .try_update(Ordering::Relaxed, Ordering::Relaxed, |logs| {
                logs.checked_sub(1)
            });
    }
}

#[derive(Debug, Default)]
struct Queue {
    failed: VecDeque<Arc<LogDir>>,
    closed: bool,
}

/// Passes failed directories from any thread to the one thread that handles them.
#[derive(Debug, Default)]
pub struct LogDirFailureChannel {
    queue: Mutex<Queue>,
    filled: Condvar,
}

impl LogDirFailureChannel {
    fn push(&self, dir: Arc<LogDir>) {
        self.queue.lock().failed.push_back(dir);
        self.filled.notify_one();
    }

    /// Waits for the next failed directory. Returns `None` once the channel is closed.
    pub fn take_next(&self) -> Option<Arc<LogDir>> {
        let mut queue = self.queue.lock();
        loop {
            if let Some(dir) = queue.failed.pop_front() {
                return Some(dir);
            }
            if queue.closed {
                return None;
            }
            self.filled.wait(&mut queue);
        }
    }

    pub fn close(&self) {
        self.queue.lock().closed = true;
        self.filled.notify_all();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_fails_once_and_for_good() {
        let failures = Arc::new(LogDirFailureChannel::default());
        let dir = Arc::new(LogDir::new("/data".into(), Arc::clone(&failures)));
        assert!(dir.is_online() && dir.failure().is_none());
        dir.fail("a write failed", &io::Error::other("first"));
        dir.fail("a sync failed", &io::Error::other("second"));
        assert!(!dir.is_online());
        assert_eq!(dir.failure(), Some("a write failed: first"));
        assert!(Arc::ptr_eq(&failures.take_next().unwrap(), &dir));
        failures.close();
        assert!(failures.take_next().is_none(), "told once");
    }

    #[test]
    fn the_count_of_logs_does_not_wrap() {
        let dir = LogDir::new("/data".into(), Arc::default());
        dir.log_removed();
        dir.log_added();
        assert_eq!(dir.log_count(), 1);
    }
}
