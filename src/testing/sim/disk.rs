//! A simulated node's disk, and the ways in which the node can crash.

use crate::chance::Chance;
use dohle_base::disk::crash::{CrashStorage, DiskModel};

pub(crate) fn new_disk() -> CrashStorage {
    CrashStorage::new(DiskModel::Simulated)
}

/// Which unflushed writes survive a crash.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CrashOutcome {
    /// A process crash: the machine keeps running.
    Everything,
    /// A power failure that loses all unsynced changes.
    Nothing,
    /// A power failure that loses a random part of the unsynced changes.
    Some,
}

impl CrashOutcome {
    /// Returns the disk after the restart.
    pub(crate) fn apply(self, disk: &CrashStorage, chance: &mut Chance) -> CrashStorage {
        match self {
            Self::Everything => disk.after_process_crash(),
            Self::Nothing => disk.after_power_failure(&mut || false),
            Self::Some => disk.after_power_failure(&mut || chance.permille(500)),
        }
    }
}
