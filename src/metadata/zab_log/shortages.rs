//! Lets the metadata log wait out a short lack of descriptors or space, because any error of the log stops the node.
//!
//! Only the call that has failed is repeated, so no operation needs an undo. A failed sync is never repeated.

use std::io::{self, ErrorKind, IoSlice};
use std::os::fd::BorrowedFd;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crate::ZabLog;
use dohle_base::disk::storage::{DirEntry, File, Lock, OpenMode, Space, Storage};
use dohle_base::disk::{is_process_limit, is_shortage};

/// A call waits for up to 15 seconds. A leader that waits longer does more harm than one that exits.
const MAX_RETRIES: usize = if cfg!(test) { 3 } else { 750 };
const PAUSE: Duration = Duration::from_millis(if cfg!(test) { 0 } else { 20 });

#[derive(Debug, Clone, Default)]
struct Retries {
    is_enabled: Arc<AtomicBool>,
}

impl Retries {
    fn run<T>(
        &self,
        may_pass: fn(&io::Error) -> bool,
        mut call: impl FnMut() -> io::Result<T>,
    ) -> io::Result<T> {
        for retry in 0..MAX_RETRIES {
            match call() {
                Err(error) if may_pass(&error) && self.is_enabled.load(Ordering::Relaxed) => {
                    if retry == 0 {
                        dohle_base::warn!(%error, "cannot write the metadata log; retrying");
                    }
                    std::thread::sleep(PAUSE);
                }
                done => return done,
            }
        }
        call()
    }
}

impl ZabLog {
    /// Makes later writes wait for descriptors and space. Startup and tools do not call this, so that they report a full disk at once.
    pub fn wait_out_shortages(&self) {
        let retries = &self.storage.retries;
        retries.is_enabled.store(true, Ordering::Relaxed);
    }
}

#[derive(Debug)]
pub(crate) struct RetryingStorage {
    /// For optional work, which must not wait.
    pub(crate) inner: Arc<dyn Storage>,
    retries: Retries,
}

impl RetryingStorage {
    pub(crate) fn new(inner: Arc<dyn Storage>) -> Self {
        Self {
            inner,
            retries: Retries::default(),
        }
    }

    fn file(&self, open: impl FnMut() -> io::Result<Arc<dyn File>>) -> io::Result<Arc<dyn File>> {
        Ok(Arc::new(RetryingFile {
            inner: self.retries.run(is_shortage, open)?,
            retries: self.retries.clone(),
        }))
    }
}

impl Storage for RetryingStorage {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn File>> {
        self.file(|| self.inner.open(path, mode))
    }

    fn create_private(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        self.file(|| self.inner.create_private(path))
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<DirEntry>> {
        self.retries.run(is_shortage, || self.inner.list(dir))
    }

    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        self.retries
            .run(is_shortage, || self.inner.create_dir_all(dir))
    }

    fn create_private_dir(&self, dir: &Path) -> io::Result<()> {
        self.retries
            .run(is_shortage, || self.inner.create_private_dir(dir))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.retries
            .run(is_shortage, || self.inner.rename(from, to))
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.retries
            .run(is_shortage, || self.inner.remove_file(path))
    }

    fn remove_dir_all(&self, dir: &Path) -> io::Result<()> {
        self.retries
            .run(is_shortage, || self.inner.remove_dir_all(dir))
    }

    fn exists(&self, path: &Path) -> bool {
        self.inner.exists(path)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        let was_not_opened =
            |error: &io::Error| is_process_limit(error) && error.kind() != ErrorKind::OutOfMemory;
        self.retries
            .run(was_not_opened, || self.inner.sync_dir(dir))
    }

    fn redo_failed_writes(&self, path: &Path, from: u64) -> io::Result<u64> {
        self.inner.redo_failed_writes(path, from)
    }

    fn lock(&self, path: &Path) -> io::Result<Option<Lock>> {
        self.inner.lock(path)
    }

    fn space(&self, dir: &Path) -> io::Result<Space> {
        self.inner.space(dir)
    }
}

#[derive(Debug)]
struct RetryingFile {
    inner: Arc<dyn File>,
    retries: Retries,
}

impl File for RetryingFile {
    fn len(&self) -> io::Result<u64> {
        self.inner.len()
    }

    fn read_at(&self, buf: &mut [u8], position: u64) -> io::Result<usize> {
        self.inner.read_at(buf, position)
    }

    fn write_at(&self, slices: &mut [IoSlice<'_>], position: u64) -> io::Result<()> {
        // A partial write advances the slices, so each attempt gets its own.
        let write = || self.inner.write_at(&mut slices.to_vec(), position);
        self.retries.run(is_shortage, write)
    }

    fn truncate(&self, len: u64) -> io::Result<()> {
        self.retries.run(is_shortage, || self.inner.truncate(len))
    }

    fn sync_data(&self) -> io::Result<()> {
        self.inner.sync_data()
    }

    fn fd(&self) -> Option<BorrowedFd<'_>> {
        self.inner.fd()
    }
}
