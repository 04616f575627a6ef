//! Stores downloaded chunks on the disk with the most available space, or in memory if no disk has any. `dohle_tiered_logic::cache::room` defines how much
//! space is available.
//!
//! The minimum free space of the log directories also applies to `remote.log.cache.dir`, which may be on the same file system.

use std::io::{self, IoSlice, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::options::TieredOptions;
use dohle_base::config::BrokerConfig;
use dohle_base::disk::memory::MemStorage;
use dohle_base::disk::storage::{self, File, OpenMode, Storage as _};
use dohle_base::disk::{LogDir, MinFree};
use dohle_tiered_logic::cache;

/// How long a disk gets no chunks after a write has failed.
const RETRY_AFTER: Duration = Duration::from_secs(60);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Medium {
    Disk(usize),
    Memory,
}

#[derive(Debug)]
struct Disk {
    path: PathBuf,
    log_dir: Option<Arc<LogDir>>,
    failed_at: Mutex<Option<Instant>>,
}

#[derive(Debug)]
pub(super) struct Disks {
    disks: Vec<Disk>,
    /// The bytes that are being written, which the free space may not reflect yet.
    writing: AtomicI64,
}

impl Disks {
    pub(super) fn new(config: &BrokerConfig, log_dirs: Vec<Arc<LogDir>>) -> Self {
        let disk = |path, log_dir| Disk {
            path,
            log_dir,
            failed_at: Mutex::default(),
        };
        let disks = match TieredOptions::of(config).remote_log_cache_dir {
            Some(path) => vec![disk(PathBuf::from(path), None)],
            None => log_dirs
                .into_iter()
                .map(|dir| disk(dir.path().to_owned(), Some(dir)))
                .collect(),
        };
        Self {
            disks,
            writing: AtomicI64::new(0),
        }
    }

    pub(super) fn all(&self) -> impl Iterator<Item = Medium> + use<> {
        (0..self.disks.len()).map(Medium::Disk)
    }

    fn get(&self, medium: Medium) -> Option<&Disk> {
        match medium {
            Medium::Disk(index) => self.disks.get(index),
            Medium::Memory => None,
        }
    }

    /// How many more bytes may be stored on the medium or, if negative, how many must be released. A failed disk must release everything.
    pub(super) fn room(&self, medium: Medium, config: &BrokerConfig) -> i64 {
        self.get(medium)
            .and_then(|disk| disk.room(config))
            .unwrap_or(i64::MIN)
    }

    /// It blocks on the disks.
    pub(super) fn store(
        &self,
        data: &[u8],
        config: &BrokerConfig,
    ) -> io::Result<(Arc<dyn File>, Medium)> {
        let bytes = data.len() as i64;
        let needed = self.writing.fetch_add(bytes, Ordering::SeqCst) + bytes;
        let rooms = self.all().map(|medium| (self.room(medium, config), medium));
        let best = rooms
            .filter(|(room, _)| *room >= needed)
            .max_by_key(|(room, _)| *room);
        let stored = best.and_then(|(_, medium)| Some((self.get(medium)?.write(data)?, medium)));
        self.writing.fetch_sub(bytes, Ordering::SeqCst);
        stored.map_or_else(|| Ok((in_memory(data)?, Medium::Memory)), Ok)
    }
}

impl Disk {
    fn room(&self, config: &BrokerConfig) -> Option<i64> {
        let has_failed = self
            .failed_at
            .lock()
            .is_some_and(|at| at.elapsed() < RETRY_AFTER);
        if has_failed || self.log_dir.as_ref().is_some_and(|dir| !dir.is_online()) {
            return None;
        }
        let min_free = MinFree {
            bytes: config.log_dirs_min_free_bytes,
            percent: config.log_dirs_min_free_percent,
        };
        let stat = rustix::fs::statvfs(&self.path)
            .inspect_err(|error| self.fail(error))
            .ok()?;
        let (free, total) = (stat.f_frsize * stat.f_bavail, stat.f_frsize * stat.f_blocks);
        Some(cache::room(free, min_free.floor(total)))
    }

    fn write(&self, data: &[u8]) -> Option<Arc<dyn File>> {
        let file = tempfile::tempfile_in(&self.path);
        let written = file.and_then(|mut file| file.write_all(data).map(|()| file));
        written
            .inspect_err(|error| self.fail(error))
            .ok()
            .map(storage::from_std)
    }

    fn fail(&self, error: &dyn std::fmt::Display) {
        let before = self.failed_at.lock().replace(Instant::now());
        if before.is_none_or(|at| at.elapsed() >= RETRY_AFTER) {
            dohle_base::warn!(dir = %self.path.display(), %error, "cannot cache remote data in this directory; remote reads continue, but may be slower");
        }
    }
}

fn in_memory(data: &[u8]) -> io::Result<Arc<dyn File>> {
    let (storage, directory) = (MemStorage::default(), Path::new("/cache"));
    storage.create_dir_all(directory)?;
    let file = storage.open(&directory.join("chunk"), OpenMode::Create)?;
    file.write_at(&mut [IoSlice::new(data)], 0)?;
    Ok(file)
}

#[cfg(test)]
mod tests {
    use super::*;
    use dohle_base::config::Origin;

    #[test]
    fn a_chunk_stays_in_memory_if_the_disk_is_full_or_unusable() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("file");
        std::fs::write(&file, "").unwrap();
        for (path, min_free, expected) in [
            (dir.path(), "0", Medium::Disk(0)),
            (dir.path(), "1000000000000000000", Medium::Memory),
            (&dir.path().join("missing"), "0", Medium::Memory),
            (&file, "0", Medium::Memory),
        ] {
            let mut config = BrokerConfig::default();
            for (name, value) in [
                ("remote.log.cache.dir", path.to_str().unwrap()),
                ("log.dirs.min.free.bytes", min_free),
            ] {
                config.set_static(name, value, Origin::File).unwrap();
            }
            let disks = Disks::new(&config, Vec::new());
            let (stored, medium) = disks.store(b"records", &config).unwrap();
            let mut read = [0; 7];
            storage::read_exact_at(&*stored, &mut read, 0).unwrap();
            assert_eq!((&read, medium), (b"records", expected), "{path:?}");
            assert_eq!(
                disks.room(Medium::Disk(0), &config) < 0,
                medium == Medium::Memory
            );
        }
    }
}
