//! Decides how far the active journal file is filled. Pure: the flusher drives it.
//!
//! Each log is synced once per file, so many busy logs need a larger file. The groups themselves extend it, which costs less than a zero fill.
//! The flusher switches files at the *target*. If the other file is not free yet, it continues up to the *limit*, and waits only there.

use dohle_base::state_machine::Tick;

/// A file grows until its release needs only one sync in this time, or until it has `BYTES_PER_LOG`.
const SYNC_INTERVAL_MS: u64 = 4;
const BYTES_PER_LOG: u64 = 512 << 10;
/// A file with this many entries stops growing, because recovery keeps a list of them in memory.
const MAX_ENTRIES: u64 = 1 << 18;

#[derive(Debug)]
pub(super) struct JournalSize {
    min_bytes: u64,
    target_bytes: u64,
    limit_bytes: u64,
    entries: u64,
    position: u64,
    started: Tick,
}

impl JournalSize {
    pub fn new(min_bytes: u64, max_bytes: u64, now: Tick) -> Self {
        Self {
            min_bytes,
            target_bytes: min_bytes,
            limit_bytes: max_bytes.min(min_bytes + min_bytes / 2),
            entries: 0,
            position: 0,
            started: now,
        }
    }

    /// For a disk that is short of space. Applies until the next switch.
    pub fn stop_growing(&mut self) {
        (self.target_bytes, self.limit_bytes) = (self.min_bytes, self.min_bytes);
    }

    pub fn exceeds_target(&self, position: u64) -> bool {
        position > self.target_bytes || self.exceeds_limit(position)
    }

    pub fn exceeds_limit(&self, position: u64) -> bool {
        position > self.limit_bytes || position > self.min_bytes && self.entries > MAX_ENTRIES
    }

    /// Returns how full the file is, in thousandths of its limit.
    pub fn on_group(&mut self, entries: usize, end: u64) -> u64 {
        (self.entries, self.position) = (self.entries + entries as u64, end);
        let by_entries =
            (self.entries * 1000 / MAX_ENTRIES).min(end * 1000 / self.min_bytes.max(1));
        by_entries.max(end * 1000 / self.limit_bytes.max(1))
    }

    /// Sizes the next file, during which `logs` must be synced.
    pub fn on_switched(&mut self, logs: usize, max_bytes: u64, now: Tick) {
        let bytes_per_ms = self.position / now.0.saturating_sub(self.started.0).max(1);
        let per_log = (bytes_per_ms * SYNC_INTERVAL_MS).min(BYTES_PER_LOG);
        let wanted = logs as u64 * per_log;
        let target = wanted.min(max_bytes / 3 * 2).max(self.min_bytes);
        *self = Self {
            min_bytes: self.min_bytes,
            ..Self::new(target, max_bytes, now)
        };
    }

    /// Lets a journal on its own volume absorb long stalls of the data volume. The target stays, because extending a file costs disk operations.
    pub fn raise_limit(&mut self, max_bytes: u64) {
        self.limit_bytes = max_bytes;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_grows_only_for_many_busy_logs_and_within_its_maximum() {
        for (logs, fill_ms, max_mib, target_mib, limit_mib) in [
            (10, 100, 240, 32, 48),
            (100, 100, 240, 50, 75),
            (1000, 100, 240, 160, 240),
            (1000, 2048, 240, 62, 93),
            (1000, 60_000, 240, 32, 48),
            (1000, 100, 32, 32, 32),
        ] {
            let mut size = JournalSize::new(32 << 20, max_mib << 20, Tick(0));
            size.on_group(logs, 32 << 20);
            size.on_switched(logs, max_mib << 20, Tick(fill_ms));
            assert_eq!(
                (size.target_bytes >> 20, size.limit_bytes >> 20),
                (target_mib, limit_mib)
            );
        }
    }

    #[test]
    fn a_file_with_too_many_entries_ends_at_its_initial_size() {
        let mut size = JournalSize::new(32 << 20, 256 << 20, Tick(0));
        assert!(!size.exceeds_limit(33 << 20));
        assert_eq!(size.on_group(MAX_ENTRIES as usize + 1, 16 << 20), 500);
        assert!(!size.exceeds_target(32 << 20) && size.exceeds_limit(33 << 20));
    }
}
