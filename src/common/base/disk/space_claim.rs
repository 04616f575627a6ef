//! Disk space for background work that copies a segment, such as compaction or a repair.
//!
//! The size of a copy is unknown beforehand, so each write is checked against the current free space. The work stops short of the next threshold
//! at which other writers would be rejected (see `free_space`). On a disk that is already below a threshold it may still run, because it may be
//! what frees the disk. A repair, whose size is known, may also cross the threshold for producers if it fits only then.

use std::io;
use std::path::Path;
use std::sync::Arc;

use super::storage::Storage;

#[derive(Debug, Clone)]
pub struct SpaceClaim {
    storage: Arc<dyn Storage>,
    dir: Arc<Path>,
    /// The free space that the work leaves. `None` if the file system does not report its free space.
    keep_bytes: Option<u64>,
}

impl SpaceClaim {
    pub fn begin(storage: &Arc<dyn Storage>, dir: &Arc<Path>) -> io::Result<Self> {
        Self::begin_repair(storage, dir, 0)
    }

    /// For a copy of about `bytes` that matters more than a pause of the producers.
    pub fn begin_repair(
        storage: &Arc<dyn Storage>,
        dir: &Arc<Path>,
        bytes: u64,
    ) -> io::Result<Self> {
        let space = match storage.space(dir) {
            Err(error) if error.kind() == io::ErrorKind::Unsupported => None,
            space => Some(space?).filter(|space| space.total > 0),
        };
        Ok(Self {
            storage: Arc::clone(storage),
            dir: Arc::clone(dir),
            keep_bytes: space
                .map(|space| keep_for_repair(space.usable, storage.min_free_bytes(dir), bytes)),
        })
    }

    /// Call before each write. Fails with `StorageFull` if the write would take space that other writers need.
    pub fn claim(&self, bytes: usize) -> io::Result<()> {
        let Some(keep) = self.keep_bytes else {
            return Ok(());
        };
        let usable = self.storage.space(&self.dir)?.usable;
        match usable >= keep.saturating_add(bytes as u64) {
            true => Ok(()),
            false => Err(io::Error::new(
                io::ErrorKind::StorageFull,
                format!(
                    "not enough free space to copy a segment: {usable} bytes are free, and {keep} are reserved for other writes"
                ),
            )),
        }
    }
}

/// The next threshold below `usable`, plus an eighth of the distance to it for the writes that continue meanwhile.
fn keep_bytes(usable: u64, floor: u64) -> u64 {
    let thresholds = [floor, floor / 2].into_iter();
    let threshold = thresholds.filter(|at| *at < usable).max().unwrap_or(0);
    threshold + (usable - threshold) / 8
}

/// Stops short of half the floor instead, if the copy fits only then, and producers can resume once the original is deleted.
fn keep_for_repair(usable: u64, floor: u64, bytes: u64) -> u64 {
    let (usual, least) = (keep_bytes(usable, floor), keep_bytes(usable, floor / 2));
    let fits = |keep: u64| usable >= keep.saturating_add(bytes);
    let producers_resume = usable >= floor.saturating_add(floor / 8);
    match !fits(usual) && fits(least) && producers_resume {
        true => least,
        false => usual,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn work_crosses_no_threshold() {
        for (usable, floor, keep) in [
            (9000, 1000, 2000),
            (1008, 1000, 1001),
            (1000, 1000, 562),
            (508, 1000, 501),
            (400, 1000, 50),
            (0, 1000, 0),
            (800, 0, 100),
        ] {
            assert_eq!(keep_bytes(usable, floor), keep, "{usable} {floor}");
        }
    }

    #[test]
    fn a_repair_crosses_the_floor_only_if_that_lets_it_finish() {
        for (usable, bytes, keep) in [
            (1800, 0, 1100),
            (1800, 700, 1100),
            (1800, 1000, 662),
            (1800, 1200, 1100),
            (1080, 200, 1010),
            (900, 400, 550),
        ] {
            assert_eq!(
                keep_for_repair(usable, 1000, bytes),
                keep,
                "{usable} {bytes}"
            );
        }
    }
}
