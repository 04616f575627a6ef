//! Limits the number of open segment files, because a node may have far more logs than file descriptors.
//!
//! `LogDirStorage` has one instance for all log directories. Files are opened on demand. Above the limit, the approximately least recently
//! used file is closed (the clock algorithm). An active reader keeps its own handle, and the segment reopens the file when needed.
//! Those handles are counted too, so that work that could hold many of them can hold fewer.

use std::collections::VecDeque;
use std::io;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, LazyLock};

use parking_lot::Mutex;

use super::storage::{File, Storage};

#[cfg(any(test, feature = "test-hooks"))]
thread_local! {
/// Overrides the process's limit.
pub static PRETENDED_LIMIT: std::cell::Cell<Option<usize>> = const { std::cell::Cell::new(None) };
}

/// The process's limit on open files (`ulimit -n`).
pub fn process_limit() -> usize {
    static LIMIT: LazyLock<usize> = LazyLock::new(|| {
        dohle_platform::open_file_limit()
            .and_then(|limit| usize::try_from(limit).ok())
            .unwrap_or(usize::MAX)
    });
    #[cfg(any(test, feature = "test-hooks"))]
    if let Some(limit) = PRETENDED_LIMIT.get() {
        return limit;
    }
    *LIMIT
}

/// The maximum number of files that one response or one round of flushes may hold. Those files stay open even if this cache closes them.
pub fn max_held_files() -> usize {
    (process_limit() / 8).max(32)
}

/// A slot for one segment file, which may be open or closed.
#[derive(Debug, Default)]
pub struct OpenFile {
    file: Mutex<Option<Arc<dyn File>>>,
    /// Whether the file was used since the clock hand last passed it.
    used: AtomicBool,
    /// `OpenFiles` has closed the file since the last successful `check_if_evicted`.
    was_evicted: AtomicBool,
}

impl OpenFile {
    /// Returns the file, and whether `open` had to be called to open it.
    pub fn get(
        &self,
        open: impl FnOnce() -> io::Result<Arc<dyn File>>,
    ) -> io::Result<(Arc<dyn File>, bool)> {
        self.used.store(true, Ordering::Relaxed);
        let mut place = self.file.lock();
        if let Some(file) = &*place {
            return Ok((Arc::clone(file), false));
        }
        let file = open()?;
        *place = Some(Arc::clone(&file));
        Ok((file, true))
    }

    /// Like `get`, and counts a newly opened file against the limit of `storage`.
    pub fn get_in(
        self: &Arc<Self>,
        storage: &dyn Storage,
        open: impl FnOnce() -> io::Result<Arc<dyn File>>,
    ) -> io::Result<Arc<dyn File>> {
        let (file, opened) = self.get(open)?;
        if opened && let Some(files) = storage.open_files() {
            files.add(self);
        }
        Ok(file)
    }

    pub fn if_open(&self) -> Option<Arc<dyn File>> {
        self.file.lock().clone()
    }

    /// Replaces the file, if it is open, with a view of it.
    pub fn wrap(&self, view: impl FnOnce(Arc<dyn File>) -> Arc<dyn File>) {
        let mut place = self.file.lock();
        *place = place.take().map(view);
    }

    pub fn close(&self) {
        // Drop the file outside the lock, because closing the last handle of a deleted file frees its blocks.
        let file = self.file.lock().take();
        drop(file);
    }

    fn evict(&self) {
        self.was_evicted.store(true, Ordering::SeqCst);
        self.close();
    }

    /// Runs `check` if `OpenFiles` has closed the file since the last successful check. The kernel may forget the write errors of a closed file.
    pub fn check_if_evicted(&self, check: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        if !self.was_evicted.swap(false, Ordering::SeqCst) {
            return Ok(());
        }
        check().inspect_err(|_| self.was_evicted.store(true, Ordering::SeqCst))
    }

    pub fn is_open(&self) -> bool {
        self.file.lock().is_some()
    }

    fn is_used(&self) -> bool {
        self.used.swap(false, Ordering::Relaxed)
    }
}

/// Counts as one open file of a log directory until it is dropped.
#[derive(Debug)]
pub(super) struct Descriptor(Arc<AtomicUsize>);

impl Descriptor {
    pub(super) fn is_overdrawn(&self) -> bool {
        is_overdrawn(&self.0)
    }
}

fn is_overdrawn(limit: &Arc<AtomicUsize>) -> bool {
    let allowed = limit.load(Ordering::Relaxed);
    Arc::strong_count(limit) > allowed.saturating_add(max_held_files() / 2)
}

#[derive(Debug)]
pub struct OpenFiles {
    /// Each `Descriptor` holds a reference, so the number of references counts the open files.
    limit: Arc<AtomicUsize>,
    /// The clock hand is at the front.
    ring: Mutex<VecDeque<Arc<OpenFile>>>,
}

impl OpenFiles {
    /// The limit is at least one file.
    pub fn new(limit: usize) -> Self {
        Self {
            limit: Arc::new(AtomicUsize::new(limit.max(1))),
            ring: Mutex::default(),
        }
    }

    pub(super) fn descriptor(&self) -> Descriptor {
        Descriptor(Arc::clone(&self.limit))
    }

    /// Whether files that are open outside this cache, for responses and flushes, have used half of the descriptors that are reserved beyond it.
    pub fn is_overdrawn(&self) -> bool {
        is_overdrawn(&self.limit)
    }

    pub fn set_limit(&self, limit: usize) {
        let limit = limit.max(1);
        if self.limit.swap(limit, Ordering::Relaxed) > limit {
            self.close_down_to(limit);
        }
    }

    /// Closes half of the files, after an open has failed. Returns whether any was closed.
    pub fn close_half(&self) -> bool {
        self.close_down_to(self.len() / 2)
    }

    fn close_down_to(&self, max: usize) -> bool {
        let mut ring = self.ring.lock();
        let (before, mut closed) = (ring.len(), Vec::new());
        for _ in 0..before {
            if ring.len() <= max {
                break;
            }
            let Some(oldest) = ring.pop_front() else {
                break;
            };
            // Use `try_lock`, because this may be the file that the caller is opening and has locked.
            let taken = oldest.file.try_lock().map(|mut file| file.take());
            match taken {
                Some(file) => {
                    oldest.was_evicted.store(true, Ordering::SeqCst);
                    closed.push(file);
                }
                None => ring.push_back(oldest),
            }
        }
        drop(ring);
        !closed.is_empty()
    }

    /// Registers a newly opened file, and closes another one if the limit is exceeded.
    pub fn add(&self, file: &Arc<OpenFile>) {
        let limit = self.limit.load(Ordering::Relaxed);
        let mut evicted = Vec::new();
        {
            let mut ring = self.ring.lock();
            let mut spared = 0;
            while ring.len() >= limit {
                let Some(oldest) = ring.pop_front() else {
                    break;
                };
                // If all files are in use, close the first.
                if oldest.is_used() && spared < limit {
                    spared += 1;
                    ring.push_back(oldest);
                } else {
                    evicted.push(oldest);
                }
            }
            ring.push_back(Arc::clone(file));
        }
        evicted.iter().for_each(|file| file.evict());
    }

    /// Closes the files that have not been used since the last call.
    pub fn close_idle(&self) {
        let idle: Vec<Arc<OpenFile>> = {
            let mut ring = self.ring.lock();
            let (used, idle) = ring.drain(..).partition(|file| file.is_used());
            *ring = used;
            idle.into()
        };
        idle.iter().for_each(|file| file.evict());
    }

    pub fn len(&self) -> usize {
        self.ring.lock().len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::disk::memory::MemStorage;
    use crate::disk::storage::{OpenMode, Storage};

    fn touch(files: &OpenFiles, storage: &MemStorage, file: &Arc<OpenFile>) {
        let open = || storage.open(Path::new("/f"), OpenMode::Create);
        if file.get(open).unwrap().1 {
            files.add(file);
        }
    }

    #[test]
    fn no_more_than_the_limit_are_open_and_those_in_use_stay() {
        let (files, storage) = (OpenFiles::new(3), MemStorage::default());
        storage.create_dir_all(Path::new("/")).unwrap();
        let all: Vec<Arc<OpenFile>> = (0..6).map(|_| Arc::default()).collect();
        for file in &all[..3] {
            touch(&files, &storage, file);
        }
        // The clock hand gives every file a second chance. The first file was not used again.
        touch(&files, &storage, &all[3]);
        let open = |all: &[Arc<OpenFile>]| all.iter().map(|f| f.is_open()).collect::<Vec<_>>();
        assert_eq!(open(&all), [false, true, true, true, false, false]);
        touch(&files, &storage, &all[1]);
        touch(&files, &storage, &all[4]);
        assert_eq!(open(&all), [false, true, false, true, true, false]);
        touch(&files, &storage, &all[5]);
        assert_eq!(files.len(), 3);
        assert_eq!(open(&all).iter().filter(|open| **open).count(), 3);
    }

    #[test]
    fn idle_files_are_closed_at_the_second_look() {
        let (files, storage) = (OpenFiles::new(10), MemStorage::default());
        storage.create_dir_all(Path::new("/")).unwrap();
        let all: Vec<Arc<OpenFile>> = (0..2).map(|_| Arc::default()).collect();
        all.iter().for_each(|file| touch(&files, &storage, file));
        files.close_idle();
        assert_eq!(files.len(), 2);
        touch(&files, &storage, &all[1]);
        files.close_idle();
        assert!(!all[0].is_open() && all[1].is_open());
        files.close_idle();
        assert!(files.is_empty() && !all[1].is_open());
        touch(&files, &storage, &all[0]);
        assert_eq!(files.len(), 1);
    }

    #[test]
    fn handles_outside_the_cache_overdraw_it() {
        let files = OpenFiles::new(10);
        let allowed = 10 + max_held_files() / 2;
        let mut held: Vec<Descriptor> = (1..allowed).map(|_| files.descriptor()).collect();
        assert!(!files.is_overdrawn());
        held.push(files.descriptor());
        assert!(files.is_overdrawn());
        held.pop();
        assert!(!files.is_overdrawn());
    }

    #[test]
    fn a_lower_limit_closes_files_immediately() {
        let (files, storage) = (OpenFiles::new(10), MemStorage::default());
        storage.create_dir_all(Path::new("/")).unwrap();
        let all: Vec<Arc<OpenFile>> = (0..8).map(|_| Arc::default()).collect();
        all.iter().for_each(|file| touch(&files, &storage, file));
        files.set_limit(3);
        assert_eq!(all.iter().filter(|file| file.is_open()).count(), 3);
    }
}
