//! The state of a log directory's disk, which its flusher and the threads of `disk_monitor` share.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;

use dohle_base::disk::{LogDir, Refused};
use dohle_base::state_machine::Tick;
use dohle_controller::disk_health::{DiskHealth, Room, Speed};
use dohle_host::monotonic_clock;

/// A directory counts as out of space for this long after a write failed for that reason.
const NO_SPACE_FOR_MS: i64 = 10_000;
/// The number of probes from which disks are compared.
const RECENT_PROBES: usize = 5;

/// Tracks the running disk operations of one kind.
#[derive(Debug, Default)]
pub struct Progress {
    started: AtomicU64,
    running: Mutex<Vec<u64>>,
}

impl Progress {
    pub(crate) fn during<T>(&self, work: impl FnOnce() -> T) -> T {
        let number = self.started.fetch_add(1, Ordering::Relaxed);
        self.running.lock().push(number);
        let outcome = work();
        self.running.lock().retain(|other| *other != number);
        outcome
    }

    /// The number of the oldest running operation.
    pub(crate) fn in_progress(&self) -> Option<u64> {
        self.running.lock().first().copied()
    }
}

/// The watchdog's latest result for one directory.
#[derive(Debug, Clone, Copy, Default)]
pub struct DiskStatus {
    pub health: DiskHealth,
    /// The disk is unresponsive, or far slower than the disks of its partitions' other replicas. The readiness probe then fails.
    pub is_degraded: bool,
    /// The duration of the last probe, or of the running one if that is longer.
    pub probe_ms: u64,
    pub stalls: u64,
}

impl DiskStatus {
    /// Stalled, or not yet recovered from a stall.
    pub fn is_stalled(&self) -> bool {
        self.health.speed >= Speed::Recovering
    }
}

/// The state that the users of one log directory share with the watchdog.
#[derive(Debug, Default)]
pub struct DiskMonitor {
    /// Flushes, the writes of appends, and the waits of partitions that a flush round has found locked.
    pub(crate) flushes: Arc<Progress>,
    pub(super) probes: Progress,
    /// The duration of a probe that the watchdog has not seen yet.
    pub(super) finished_probe_ms: Mutex<Option<u64>>,
    recent_probes_ms: Mutex<VecDeque<u64>>,
    no_space_until: AtomicU64,
    flush_us: AtomicU64,
    pub(super) status: Mutex<DiskStatus>,
}

impl DiskMonitor {
    pub fn status(&self) -> DiskStatus {
        *self.status.lock()
    }

    pub(super) fn on_probe(&self, took_ms: u64) {
        *self.finished_probe_ms.lock() = Some(took_ms);
        let mut recent = self.recent_probes_ms.lock();
        recent.push_front(took_ms);
        recent.truncate(RECENT_PROBES);
    }

    /// Records the duration of a journal flush. A slow one counts less, because it may have been large, or have waited for a processor.
    pub(super) fn on_flush(&self, took: Duration) {
        let (usual, took) = (
            self.flush_us.load(Ordering::Relaxed),
            took.as_micros() as u64,
        );
        let weight = if took < usual { 2 } else { 32 };
        self.flush_us
            .store((usual * (weight - 1) + took) / weight, Ordering::Relaxed);
    }

    /// The usual duration of a small flush.
    pub(crate) fn flush_time(&self) -> Duration {
        Duration::from_micros(self.flush_us.load(Ordering::Relaxed))
    }

    /// The shortest and the median duration of the recent probes, once there are enough.
    pub fn recent_probes_ms(&self) -> Option<(u64, u64)> {
        let mut recent = Vec::from(self.recent_probes_ms.lock().clone());
        recent.sort_unstable();
        let [min, _, median, ..] = <[u64; RECENT_PROBES]>::try_from(recent).ok()?;
        Some((min, median))
    }

    /// Records that a write failed for lack of space. Disk quotas can cause this even if the file system reports free space.
    pub(crate) fn on_no_space(&self) {
        let until = monotonic_clock().plus_ms(NO_SPACE_FOR_MS);
        self.no_space_until.store(until.0, Ordering::Relaxed);
    }

    pub(crate) fn was_out_of_space(&self) -> bool {
        let until = self.no_space_until.load(Ordering::Relaxed);
        until > 0 && monotonic_clock().0 < until
    }

    pub fn room(&self, dir: &LogDir, now: Tick) -> Room {
        match dir.space().refused() {
            _ if now.0 < self.no_space_until.load(Ordering::Relaxed) => Room::Exhausted,
            Refused::Nobody => Room::Enough,
            Refused::Producers => Room::Low,
            Refused::CoordinatorsToo => Room::Exhausted,
        }
    }
}
