//! A fault-injecting disk for tests: fails selected operations under a path with a given errno, or fills up in the middle of a write after
//! a given number of bytes.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::indexing_slicing,
    clippy::panic,
    reason = "test code"
)]

use std::io::{self, IoSlice};
use std::os::fd::BorrowedFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;

use super::storage::{DirEntry, File, FileSystem, Lock, OpenMode, Space, Storage};

pub const EIO: i32 = 5;
pub const ENOENT: i32 = 2;
pub const EMFILE: i32 = 24;
pub const ENOSPC: i32 = 28;
pub const EROFS: i32 = 30;
pub const EDQUOT: i32 = 122;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Op {
    Open,
    List,
    MakeDir,
    Rename,
    Remove,
    Lock,
    Space,
    SyncDir,
    SyncAll,
    Len,
    Read,
    Write,
    Truncate,
    Sync,
}

impl Op {
    pub const ALL: [Op; 14] = [
        Op::Open,
        Op::List,
        Op::MakeDir,
        Op::Rename,
        Op::Remove,
        Op::Lock,
        Op::Space,
        Op::SyncDir,
        Op::SyncAll,
        Op::Len,
        Op::Read,
        Op::Write,
        Op::Truncate,
        Op::Sync,
    ];

    pub fn is_sync(self) -> bool {
        matches!(self, Op::Sync | Op::SyncDir | Op::SyncAll)
    }
}

#[derive(Debug, Default)]
struct Faults {
    /// The fault rules, each with its remaining count.
    rules: Vec<(PathBuf, Op, i32, usize)>,
    /// The number of bytes that can still be written. `None` means unlimited.
    room: Option<u64>,
    written: u64,
    space: Option<Space>,
    calls: Vec<(Op, PathBuf)>,
    observer: Option<Observed>,
}

pub type Observer = Arc<dyn Fn(Op, &Path) + Send + Sync>;

struct Observed(Observer);

impl std::fmt::Debug for Observed {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Observer")
    }
}

/// Wraps a working storage, and injects faults that are set at runtime.
#[derive(Debug, Clone)]
pub struct FaultStorage {
    inner: Arc<dyn Storage>,
    faults: Arc<Mutex<Faults>>,
}

impl FaultStorage {
    pub fn new(inner: Arc<dyn Storage>) -> Self {
        Self {
            inner,
            faults: Arc::default(),
        }
    }

    /// Makes `op` fail for everything under `path`.
    pub fn fail(&self, path: impl Into<PathBuf>, op: Op, errno: i32) {
        self.fail_times(path, op, errno, usize::MAX);
    }

    /// Like `fail`, but only `times` times.
    pub fn fail_times(&self, path: impl Into<PathBuf>, op: Op, errno: i32, times: usize) {
        let rule = (path.into(), op, errno, times);
        self.faults.lock().rules.push(rule);
    }

    /// Removes all faults.
    pub fn heal(&self) {
        let mut faults = self.faults.lock();
        faults.rules.clear();
        faults.room = None;
    }

    /// Limits further writes to `bytes` bytes.
    pub fn room(&self, bytes: u64) {
        self.faults.lock().room = Some(bytes);
    }

    /// The total number of bytes written.
    pub fn written(&self) -> u64 {
        self.faults.lock().written
    }

    /// Sets the result of `space`.
    pub fn set_space(&self, total: u64, usable: u64) {
        self.faults.lock().space = Some(Space { total, usable });
    }

    /// The operations since the last call.
    pub fn take_calls(&self) -> Vec<(Op, PathBuf)> {
        std::mem::take(&mut self.faults.lock().calls)
    }

    /// Calls `observer` before each operation, which waits for it.
    pub fn observe(&self, observer: Option<Observer>) {
        let _previous = std::mem::replace(&mut self.faults.lock().observer, observer.map(Observed));
    }

    fn check(&self, op: Op, path: &Path) -> io::Result<()> {
        let observer =
            (self.faults.lock().observer.as_ref()).map(|observed| Arc::clone(&observed.0));
        if let Some(observer) = observer {
            observer(op, path);
        }
        let mut faults = self.faults.lock();
        faults.calls.push((op, path.to_owned()));
        let mut rules = faults.rules.iter_mut();
        let found = rules.find(|(below, failing, _, left)| {
            *failing == op && *left > 0 && path.starts_with(below)
        });
        match found {
            Some((_, _, errno, left)) => {
                *left -= 1;
                Err(io::Error::from_raw_os_error(*errno))
            }
            None => Ok(()),
        }
    }

    /// Returns how many of `bytes` fit on the disk.
    fn reserve_space(&self, bytes: usize) -> usize {
        let mut faults = self.faults.lock();
        let room = faults.room.unwrap_or(u64::MAX);
        let fits = bytes.min(usize::try_from(room).unwrap_or(usize::MAX));
        faults.room = faults.room.map(|room| room - fits as u64);
        faults.written += fits as u64;
        fits
    }
}

impl Storage for FaultStorage {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn File>> {
        self.check(Op::Open, path)?;
        Ok(Arc::new(FaultFile {
            inner: self.inner.open(path, mode)?,
            path: path.to_owned(),
            storage: self.clone(),
        }))
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<DirEntry>> {
        self.check(Op::List, dir)?;
        self.inner.list(dir)
    }

    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        self.check(Op::MakeDir, dir)?;
        self.inner.create_dir_all(dir)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.check(Op::Rename, from)?;
        self.inner.rename(from, to)
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.check(Op::Remove, path)?;
        self.inner.remove_file(path)
    }

    fn remove_dir_all(&self, dir: &Path) -> io::Result<()> {
        self.check(Op::Remove, dir)?;
        self.inner.remove_dir_all(dir)
    }

    fn exists(&self, path: &Path) -> bool {
        self.inner.exists(path)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.check(Op::SyncDir, dir)?;
        self.inner.sync_dir(dir)
    }

    fn redo_failed_writes(&self, path: &Path, from: u64) -> io::Result<u64> {
        self.inner.redo_failed_writes(path, from)
    }

    fn file_system(&self, dir: &Path) -> io::Result<Arc<dyn FileSystem>> {
        Ok(Arc::new(FaultFileSystem {
            inner: self.inner.file_system(dir)?,
            dir: dir.to_owned(),
            storage: self.clone(),
        }))
    }

    fn lock(&self, path: &Path) -> io::Result<Option<Lock>> {
        self.check(Op::Lock, path)?;
        self.inner.lock(path)
    }

    fn space(&self, dir: &Path) -> io::Result<Space> {
        self.check(Op::Space, dir)?;
        match self.faults.lock().space {
            Some(space) => Ok(space),
            None => self.inner.space(dir),
        }
    }
}

#[derive(Debug)]
struct FaultFile {
    inner: Arc<dyn File>,
    path: PathBuf,
    storage: FaultStorage,
}

impl File for FaultFile {
    fn len(&self) -> io::Result<u64> {
        self.storage.check(Op::Len, &self.path)?;
        self.inner.len()
    }

    fn read_at(&self, buf: &mut [u8], position: u64) -> io::Result<usize> {
        self.storage.check(Op::Read, &self.path)?;
        self.inner.read_at(buf, position)
    }

    fn write_at(&self, slices: &mut [IoSlice<'_>], position: u64) -> io::Result<()> {
        self.storage.check(Op::Write, &self.path)?;
        let mut bytes: Vec<u8> = slices.iter().flat_map(|slice| slice.to_vec()).collect();
        let wanted = bytes.len();
        bytes.truncate(self.storage.reserve_space(wanted));
        self.inner.write_at(&mut [IoSlice::new(&bytes)], position)?;
        if bytes.len() < wanted {
            return Err(io::Error::from_raw_os_error(ENOSPC));
        }
        Ok(())
    }

    fn truncate(&self, len: u64) -> io::Result<()> {
        self.storage.check(Op::Truncate, &self.path)?;
        self.inner.truncate(len)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.storage.check(Op::Sync, &self.path)?;
        self.inner.sync_data()
    }

    fn fd(&self) -> Option<BorrowedFd<'_>> {
        self.inner.fd()
    }
}

#[derive(Debug)]
struct FaultFileSystem {
    inner: Arc<dyn FileSystem>,
    dir: PathBuf,
    storage: FaultStorage,
}

impl FileSystem for FaultFileSystem {
    fn sync(&self) -> io::Result<()> {
        self.storage.check(Op::SyncAll, &self.dir)?;
        self.inner.sync()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::memory::MemStorage;

    #[test]
    fn a_full_disk_takes_the_part_of_a_write_that_fits() {
        let disk = FaultStorage::new(Arc::new(MemStorage::default()));
        disk.create_dir_all(Path::new("/a")).unwrap();
        let file = disk.open(Path::new("/a/f"), OpenMode::Create).unwrap();
        disk.room(5);
        file.write_at(&mut [IoSlice::new(b"abc")], 0).unwrap();
        let error = file.write_at(&mut [IoSlice::new(b"de"), IoSlice::new(b"f")], 3);
        assert_eq!(error.unwrap_err().raw_os_error(), Some(ENOSPC));
        assert_eq!(file.len().unwrap(), 5);
        disk.set_space(100, 5);
        assert_eq!(disk.space(Path::new("/a")).unwrap().usable, 5);
    }
}
