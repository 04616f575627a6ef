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

#[cfg(test)]
mod tests {
    use std::io::IoSlice;
    use std::path::Path;

    use super::*;
    use dohle_base::disk::storage::{OpenMode, Storage};

    fn with_unsynced_file(bytes: &[u8]) -> CrashStorage {
        let disk = new_disk();
        disk.create_dir_all(Path::new("/d")).unwrap();
        let file = disk.open(Path::new("/d/f"), OpenMode::Create).unwrap();
        disk.sync_dir(Path::new("/d")).unwrap();
        file.write_at(&mut [IoSlice::new(bytes)], 0).unwrap();
        disk
    }

    #[test]
    fn unsynced_changes_survive_only_a_process_crash() {
        let (disk, mut chance) = (with_unsynced_file(b"one"), Chance::new(1));
        let [dir, old, new] = ["/d", "/d/f", "/d/g"].map(Path::new);
        let file = disk.open(old, OpenMode::Write).unwrap();
        file.sync_data().unwrap();
        file.write_at(&mut [IoSlice::new(b"two")], 3).unwrap();
        disk.rename(old, new).unwrap();
        disk.fail_after(Some(0));
        let restarted = CrashOutcome::Everything.apply(&disk, &mut chance);
        for (disk, path, text) in [(&disk, old, "one"), (&restarted, new, "onetwo")] {
            let files = CrashOutcome::Nothing.apply(disk, &mut chance).files_in(dir);
            assert_eq!(files.len(), 1);
            assert_eq!(files[path], text.as_bytes());
        }
        assert!(disk.open(old, OpenMode::Create).is_err());
        assert!(restarted.open(old, OpenMode::Create).is_ok());
    }

    #[test]
    fn unsynced_writes_are_torn_by_sectors() {
        let mut chance = Chance::new(2);
        let torn = (0..50).filter(|_| {
            let disk = CrashOutcome::Some.apply(&with_unsynced_file(&[7; 2000]), &mut chance);
            let (_, bytes) = disk.files_in(Path::new("/d")).pop_first().unwrap();
            bytes.contains(&7) && (bytes.contains(&0) || bytes.len() < 2000)
        });
        assert!(torn.count() > 20);
    }
}
