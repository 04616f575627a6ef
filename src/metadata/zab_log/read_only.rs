//! Read-only access to a peer's directory, for other processes. The node may be writing to it at the same time.

use std::io::IoSlice;
use std::path::Path;
use std::sync::Arc;

use super::{LOCK, ZabLog, snapshot};
use dohle_base::disk::memory::MemStorage;
use dohle_base::disk::storage::{OpenMode, RealStorage, Storage};
use dohle_zab::Voters;

/// The newest voters, or `None` if there are none yet or they cannot be read now.
pub fn newest_voters(dir: &Path) -> Option<Voters> {
    // Opening a log also repairs it, so open a copy.
    let copy = MemStorage::default();
    copy.create_dir_all(dir).ok()?;
    for entry in RealStorage.list(dir).ok()? {
        if !entry.is_dir && entry.name != LOCK {
            let path = dir.join(&entry.name);
            let bytes = snapshot::read_file(&RealStorage, &path).ok()?;
            let file = copy.open(&path, OpenMode::Create).ok()?;
            file.write_at(&mut [IoSlice::new(&bytes)], 0).ok()?;
        }
    }
    let opened = ZabLog::open(Arc::new(copy), dir, 0).ok()?;
    opened.recovered.newest_voters()
}
