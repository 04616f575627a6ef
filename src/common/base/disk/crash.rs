//! A test disk that records its history and can produce the state that a crash at any point would have left.
//!
//! Every change is one step. A crash keeps everything that was synced and a random part of the rest. Unsynced data survives sector by
//! sector, and a file may be longer than its contents. Unsynced directory changes survive in order or not at all. Each top-level directory
//! is a separate disk: a directory sync on one does not affect the others.
//!
//! Writeback fails as it does on Linux: the data stays readable, no later sync writes it, and the file and the file system each report the error once.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::indexing_slicing,
    clippy::panic,
    reason = "test code"
)]

use std::collections::BTreeMap;
use std::io::{self, IoSlice};
use std::os::fd::BorrowedFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;

use super::memory::MemStorage;
use super::storage::{DirEntry, File, FileSystem, Lock, OpenMode, Space, Storage};

const SECTOR_BYTES: usize = 512;

/// Which unflushed writes survive a crash.
#[derive(Debug, Clone, Copy)]
pub enum CrashOutcome {
    Nothing,
    Everything,
    /// A pseudorandom part survives, determined by the seed.
    Seed(u64),
}

impl CrashOutcome {
    /// Whether the next unsynced change survives.
    fn strikes(&mut self) -> bool {
        match self {
            CrashOutcome::Nothing => false,
            CrashOutcome::Everything => true,
            CrashOutcome::Seed(state) => {
                // xorshift, which needs a nonzero state.
                *state ^= *state << 13;
                *state ^= *state >> 7;
                *state ^= *state << 17;
                *state & 1 == 0
            }
        }
    }
}

#[derive(Debug, Clone)]
enum Change {
    Write(usize, Vec<u8>),
    Truncate(usize),
    SyncData,
    /// The writes since the last sync never reach the disk.
    FailWriteback,
}

#[derive(Debug, Clone)]
enum DirOperation {
    Link(PathBuf, usize),
    MakeDir(PathBuf),
    Rename(PathBuf, PathBuf),
    RemoveFile(PathBuf),
    RemoveDir(PathBuf),
}

#[derive(Debug, Clone)]
enum Step {
    Content(usize, Change),
    Naming(DirOperation),
    SyncDir(PathBuf),
    SyncAll,
}

#[derive(Debug, Default, Clone)]
struct Names {
    files: BTreeMap<PathBuf, usize>,
    dirs: std::collections::BTreeSet<PathBuf>,
}

impl Names {
    fn apply(&mut self, naming: &DirOperation) {
        let moved = |path: &Path, from: &Path, to: &Path| {
            path.strip_prefix(from).ok().map(|rest| {
                if rest == Path::new("") {
                    to.to_owned()
                } else {
                    to.join(rest)
                }
            })
        };
        match naming {
            DirOperation::Link(path, inode) => {
                self.files.insert(path.clone(), *inode);
            }
            DirOperation::MakeDir(path) => {
                self.dirs.insert(path.clone());
            }
            DirOperation::Rename(from, to) => {
                if from != to && self.files.contains_key(from) {
                    self.files.remove(to);
                }
                let files = std::mem::take(&mut self.files);
                for (path, inode) in files {
                    let path = moved(&path, from, to).unwrap_or(path);
                    self.files.insert(path, inode);
                }
                let dirs = std::mem::take(&mut self.dirs);
                self.dirs = dirs
                    .into_iter()
                    .map(|path| moved(&path, from, to).unwrap_or(path))
                    .collect();
            }
            DirOperation::RemoveFile(path) => {
                self.files.remove(path);
            }
            DirOperation::RemoveDir(dir) => {
                self.files.retain(|path, _| !path.starts_with(dir));
                self.dirs.retain(|path| !path.starts_with(dir));
            }
        }
    }
}

impl DirOperation {
    fn path(&self) -> &Path {
        match self {
            DirOperation::Link(path, _)
            | DirOperation::MakeDir(path)
            | DirOperation::Rename(path, _)
            | DirOperation::RemoveFile(path)
            | DirOperation::RemoveDir(path) => path,
        }
    }

    fn touches(&self, dir: &Path) -> bool {
        let in_dir = |path: &PathBuf| path.parent() == Some(dir);
        match self {
            DirOperation::Link(path, _)
            | DirOperation::MakeDir(path)
            | DirOperation::RemoveFile(path)
            | DirOperation::RemoveDir(path) => in_dir(path),
            DirOperation::Rename(from, to) => in_dir(from) || in_dir(to),
        }
    }
}

#[derive(Debug, Default)]
struct Disk {
    names: Names,
    contents: Vec<Vec<u8>>,
    steps: Vec<Step>,
    /// The step from which the disk fails every change.
    fails_after: Option<usize>,
    /// The number of calls of any kind, including reads.
    calls: usize,
    /// The files whose writeback has failed, and whether their next sync reports that.
    failed: BTreeMap<usize, bool>,
    /// The next sync of the file system fails.
    has_unreported_error: bool,
    /// The number of file syncs that succeed before one fails.
    syncs_until_failure: Option<usize>,
}

impl Disk {
    fn fail_writeback(&mut self, inode: usize) {
        let changes = changes_of(&self.steps, inode);
        let last = changes
            .iter()
            .rfind(|change| !matches!(change, Change::Truncate(_)));
        if let Some(Change::Write(..)) = last {
            self.steps.push(Step::Content(inode, Change::FailWriteback));
            self.failed.insert(inode, true);
            self.has_unreported_error = true;
        }
    }

    /// A file's contents on the disk, once its dirty pages are written.
    fn stored(&self, inode: usize) -> Vec<u8> {
        surviving_bytes(&self.steps, inode, &mut CrashOutcome::Everything)
    }

    fn step(&mut self, step: Step) -> io::Result<()> {
        if self
            .fails_after
            .is_some_and(|limit| self.steps.len() >= limit)
        {
            return Err(io::Error::other("the disk has failed"));
        }
        match &step {
            Step::Content(inode, change) => {
                change.apply(&mut self.contents[*inode], &mut CrashOutcome::Everything)
            }
            Step::Naming(naming) => self.names.apply(naming),
            Step::SyncDir(_) | Step::SyncAll => {}
        }
        self.steps.push(step);
        Ok(())
    }
}

impl Change {
    fn apply(&self, to: &mut Vec<u8>, outcome: &mut CrashOutcome) {
        match self {
            Change::SyncData | Change::FailWriteback => {}
            Change::Truncate(len) => {
                if outcome.strikes() {
                    to.resize(*len, 0);
                }
            }
            Change::Write(position, bytes) => {
                let mut at = *position;
                let mut rest = bytes.as_slice();
                // The new length may have reached the disk without the data.
                if outcome.strikes() && to.len() < at + rest.len() {
                    to.resize(at + rest.len(), 0);
                }
                while !rest.is_empty() {
                    let len = (SECTOR_BYTES - at % SECTOR_BYTES).min(rest.len());
                    let (sector, behind) = rest.split_at(len);
                    if outcome.strikes() {
                        if to.len() < at + len {
                            to.resize(at + len, 0);
                        }
                        to[at..at + len].copy_from_slice(sector);
                    }
                    at += len;
                    rest = behind;
                }
            }
        }
    }
}

/// In-memory files that record their history.
#[derive(Debug, Default, Clone)]
pub struct CrashStorage(Arc<Mutex<Disk>>);

impl CrashStorage {
    /// The number of steps so far.
    pub fn steps(&self) -> usize {
        self.0.lock().steps.len()
    }

    /// The number of syncs so far.
    pub fn syncs(&self) -> usize {
        let synced = |step: &&Step| {
            matches!(
                step,
                Step::Content(_, Change::SyncData) | Step::SyncDir(_) | Step::SyncAll
            )
        };
        self.0.lock().steps.iter().filter(synced).count()
    }

    /// The number of calls of any kind so far.
    pub fn calls(&self) -> usize {
        self.0.lock().calls
    }

    /// Fails every change after `more` further steps. `None` makes the disk work again.
    pub fn fail_after(&self, more: Option<usize>) {
        let mut disk = self.0.lock();
        disk.fails_after = more.map(|more| disk.steps.len() + more);
    }

    /// Fails the background writeback of all unsynced data under `path`.
    pub fn fail_writeback(&self, path: impl AsRef<Path>) {
        let mut disk = self.0.lock();
        for (file, inode) in disk.names.files.clone() {
            if file.starts_with(&path) {
                disk.fail_writeback(inode);
            }
        }
    }

    /// Fails the writeback of one file sync, after `more` successful ones. `None` cancels that.
    pub fn fail_sync_after(&self, more: Option<usize>) {
        self.0.lock().syncs_until_failure = more;
    }

    /// Forgets failed pages and their errors, as Linux may do for closed files.
    pub fn evict_failed_files(&self) {
        let mut disk = self.0.lock();
        for inode in std::mem::take(&mut disk.failed).into_keys() {
            disk.contents[inode] = disk.stored(inode);
        }
    }

    /// The state after a crash that follows the first `steps` steps.
    pub fn after_crash(&self, steps: usize, mut outcome: CrashOutcome) -> MemStorage {
        let disk = self.0.lock();
        let taken = &disk.steps[..steps];
        let names = surviving_names(taken, &mut outcome);
        let storage = MemStorage::default();
        for dir in &names.dirs {
            storage.create_dir_all(dir).unwrap();
        }
        for (path, inode) in &names.files {
            // A file is lost if its directory is lost.
            let Ok(file) = storage.open(path, OpenMode::Create) else {
                continue;
            };
            let bytes = surviving_bytes(taken, *inode, &mut outcome);
            file.write_at(&mut [IoSlice::new(&bytes)], 0).unwrap();
        }
        storage
    }
}

fn surviving_names(steps: &[Step], outcome: &mut CrashOutcome) -> Names {
    let mut names = Names::default();
    let mut disks: BTreeMap<PathBuf, Vec<&DirOperation>> = BTreeMap::new();
    for step in steps {
        match step {
            Step::Naming(naming) if naming.path() == Path::new("/") => names.apply(naming),
            Step::Naming(naming) => disks
                .entry(disk_of(naming.path()))
                .or_default()
                .push(naming),
            Step::SyncDir(dir) => {
                let unsynced = disks.entry(disk_of(dir)).or_default();
                // A journaling file system commits in order, so all earlier changes become durable too.
                if let Some(last) = unsynced.iter().rposition(|naming| naming.touches(dir)) {
                    unsynced
                        .drain(..=last)
                        .for_each(|naming| names.apply(naming));
                }
            }
            Step::SyncAll => {
                let unsynced = std::mem::take(&mut disks).into_values().flatten();
                unsynced.for_each(|naming| names.apply(naming));
            }
            Step::Content(..) => {}
        }
    }
    for unsynced in disks.into_values() {
        for naming in unsynced {
            if !outcome.strikes() {
                break;
            }
            names.apply(naming);
        }
    }
    names
}

/// The top-level directory that contains a path.
fn disk_of(path: &Path) -> PathBuf {
    path.components().take(2).collect()
}

fn changes_of(steps: &[Step], wanted: usize) -> Vec<&Change> {
    steps
        .iter()
        .filter_map(|step| match step {
            Step::Content(inode, change) if *inode == wanted => Some(change),
            Step::SyncAll => Some(&Change::SyncData),
            _ => None,
        })
        .collect()
}

fn surviving_bytes(steps: &[Step], wanted: usize, outcome: &mut CrashOutcome) -> Vec<u8> {
    let changes = changes_of(steps, wanted);
    let runs = changes
        .split_inclusive(|change| matches!(change, Change::SyncData | Change::FailWriteback));
    let failed = runs.flat_map(|run| {
        std::iter::repeat_n(matches!(run.last(), Some(Change::FailWriteback)), run.len())
    });
    let synced = changes
        .iter()
        .rposition(|change| matches!(change, Change::SyncData))
        .unwrap_or(0);
    let mut bytes = Vec::new();
    for ((at, change), has_failed) in changes.iter().enumerate().zip(failed) {
        let outcome = if at < synced {
            &mut CrashOutcome::Everything
        } else {
            &mut *outcome
        };
        match change {
            Change::Write(position, lost) if has_failed => {
                bytes.resize(bytes.len().max(position + lost.len()), 0)
            }
            _ => change.apply(&mut bytes, outcome),
        }
    }
    bytes
}

#[derive(Debug)]
struct CrashFile {
    disk: CrashStorage,
    inode: usize,
}

fn not_found(path: &Path) -> io::Error {
    io::Error::new(io::ErrorKind::NotFound, path.display().to_string())
}

impl Storage for CrashStorage {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn File>> {
        let mut disk = self.0.lock();
        disk.calls += 1;
        let inode = match disk.names.files.get(path) {
            Some(inode) => *inode,
            None => {
                let in_dir = path
                    .parent()
                    .is_some_and(|dir| disk.names.dirs.contains(dir));
                if mode != OpenMode::Create || !in_dir {
                    return Err(not_found(path));
                }
                let inode = disk.contents.len();
                disk.contents.push(Vec::new());
                disk.step(Step::Naming(DirOperation::Link(path.to_owned(), inode)))?;
                inode
            }
        };
        Ok(Arc::new(CrashFile {
            disk: self.clone(),
            inode,
        }))
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<DirEntry>> {
        let disk = self.0.lock();
        if !disk.names.dirs.contains(dir) {
            return Err(not_found(dir));
        }
        let entry = |path: &Path, is_dir, len| DirEntry {
            name: path.file_name().unwrap().to_string_lossy().into_owned(),
            is_dir,
            len,
        };
        let files = disk.names.files.iter();
        let files = files.map(|(path, inode)| (path, false, disk.contents[*inode].len() as u64));
        let dirs = disk.names.dirs.iter().map(|path| (path, true, 0));
        let mut entries: Vec<DirEntry> = files
            .chain(dirs)
            .filter(|(path, ..)| path.parent() == Some(dir))
            .map(|(path, is_dir, len)| entry(path, is_dir, len))
            .collect();
        entries.sort();
        Ok(entries)
    }

    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        let mut disk = self.0.lock();
        let ancestors: Vec<_> = dir.ancestors().map(Path::to_owned).collect();
        for ancestor in ancestors.into_iter().rev() {
            if !disk.names.dirs.contains(&ancestor) {
                disk.step(Step::Naming(DirOperation::MakeDir(ancestor)))?;
            }
        }
        Ok(())
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut disk = self.0.lock();
        if !disk.names.files.contains_key(from) && !disk.names.dirs.contains(from) {
            return Err(not_found(from));
        }
        disk.step(Step::Naming(DirOperation::Rename(
            from.to_owned(),
            to.to_owned(),
        )))
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        let mut disk = self.0.lock();
        if !disk.names.files.contains_key(path) {
            return Err(not_found(path));
        }
        disk.step(Step::Naming(DirOperation::RemoveFile(path.to_owned())))
    }

    fn remove_dir_all(&self, dir: &Path) -> io::Result<()> {
        let mut disk = self.0.lock();
        if !disk.names.dirs.contains(dir) {
            return Err(not_found(dir));
        }
        disk.step(Step::Naming(DirOperation::RemoveDir(dir.to_owned())))
    }

    fn exists(&self, path: &Path) -> bool {
        let disk = self.0.lock();
        disk.names.files.contains_key(path) || disk.names.dirs.contains(path)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.0.lock().step(Step::SyncDir(dir.to_owned()))
    }

    fn redo_failed_writes(&self, path: &Path, from: u64) -> io::Result<u64> {
        let disk = self.0.lock();
        let inode = disk.names.files.get(path);
        let Some(inode) = inode.filter(|inode| disk.failed.contains_key(inode)) else {
            return Ok(0);
        };
        let copy = MemStorage::default();
        copy.create_dir_all(path.parent().unwrap())?;
        let direct = copy.open(path, OpenMode::Create)?;
        direct.write_at(&mut [IoSlice::new(&disk.stored(*inode))], 0)?;
        drop(disk);
        super::failed_writes::redo(&*self.open(path, OpenMode::Write)?, Some(&*direct), from)
    }

    fn file_system(&self, _dir: &Path) -> io::Result<Arc<dyn FileSystem>> {
        Ok(Arc::new(self.clone()))
    }

    fn lock(&self, _path: &Path) -> io::Result<Option<Lock>> {
        Ok(Some(Box::new(())))
    }

    fn space(&self, _dir: &Path) -> io::Result<Space> {
        Ok(Space {
            total: u64::MAX,
            usable: u64::MAX,
        })
    }
}

impl CrashFile {
    fn change(&self, change: Change) -> io::Result<()> {
        self.disk.0.lock().step(Step::Content(self.inode, change))
    }
}

impl File for CrashFile {
    fn len(&self) -> io::Result<u64> {
        self.disk.0.lock().calls += 1;
        Ok(self.disk.0.lock().contents[self.inode].len() as u64)
    }

    fn read_at(&self, buf: &mut [u8], position: u64) -> io::Result<usize> {
        let mut disk = self.disk.0.lock();
        disk.calls += 1;
        let rest = disk.contents[self.inode]
            .get(position as usize..)
            .unwrap_or_default();
        let n = rest.len().min(buf.len());
        buf[..n].copy_from_slice(&rest[..n]);
        Ok(n)
    }

    fn write_at(&self, slices: &mut [IoSlice<'_>], position: u64) -> io::Result<()> {
        let bytes: Vec<u8> = slices.iter().flat_map(|slice| slice.to_vec()).collect();
        self.change(Change::Write(position as usize, bytes))
    }

    fn truncate(&self, len: u64) -> io::Result<()> {
        self.change(Change::Truncate(len as usize))
    }

    fn sync_data(&self) -> io::Result<()> {
        let mut disk = self.disk.0.lock();
        if disk.syncs_until_failure == Some(0) {
            disk.fail_writeback(self.inode);
        }
        disk.syncs_until_failure = disk
            .syncs_until_failure
            .and_then(|left| left.checked_sub(1));
        disk.step(Step::Content(self.inode, Change::SyncData))?;
        disk.failed.get_mut(&self.inode).map_or(Ok(()), report_once)
    }

    fn fd(&self) -> Option<BorrowedFd<'_>> {
        None
    }
}

impl FileSystem for CrashStorage {
    fn sync(&self) -> io::Result<()> {
        let mut disk = self.0.lock();
        disk.step(Step::SyncAll)?;
        report_once(&mut disk.has_unreported_error)
    }
}

fn report_once(has_error: &mut bool) -> io::Result<()> {
    match std::mem::take(has_error) {
        true => Err(rustix::io::Errno::IO.into()),
        false => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(storage: &MemStorage, path: &str) -> Option<Vec<u8>> {
        let file = storage.open(Path::new(path), OpenMode::Read).ok()?;
        let mut bytes = vec![0; file.len().unwrap() as usize];
        file.read_at(&mut bytes, 0).unwrap();
        Some(bytes)
    }

    #[test]
    fn only_what_was_synced_is_sure_to_survive() {
        let disk = CrashStorage::default();
        let dir = Path::new("/d");
        disk.create_dir_all(dir).unwrap();
        let file = disk.open(Path::new("/d/f"), OpenMode::Create).unwrap();
        file.write_at(&mut [IoSlice::new(b"one")], 0).unwrap();
        file.sync_data().unwrap();
        let nothing = |disk: &CrashStorage| disk.after_crash(disk.steps(), CrashOutcome::Nothing);
        assert_eq!(
            text(&nothing(&disk), "/d/f"),
            None,
            "its name is not durable"
        );
        disk.sync_dir(dir).unwrap();
        file.write_at(&mut [IoSlice::new(b"two")], 3).unwrap();
        assert_eq!(text(&nothing(&disk), "/d/f"), Some(b"one".to_vec()));
        let everything = disk.after_crash(disk.steps(), CrashOutcome::Everything);
        assert_eq!(text(&everything, "/d/f"), Some(b"onetwo".to_vec()));
        disk.rename(Path::new("/d/f"), Path::new("/d/g")).unwrap();
        assert_eq!(text(&nothing(&disk), "/d/g"), None);
        disk.sync_dir(dir).unwrap();
        assert_eq!(text(&nothing(&disk), "/d/g"), Some(b"one".to_vec()));
    }

    #[test]
    fn a_sync_on_one_disk_does_not_affect_another() {
        let disk = CrashStorage::default();
        for dir in ["/a", "/b"] {
            disk.create_dir_all(Path::new(dir)).unwrap();
            let file = Path::new(dir).join("f");
            drop(disk.open(&file, OpenMode::Create).unwrap());
        }
        disk.sync_dir(Path::new("/b")).unwrap();
        let left = disk.after_crash(disk.steps(), CrashOutcome::Nothing);
        assert_eq!(text(&left, "/a/f"), None);
        assert_eq!(text(&left, "/b/f"), Some(Vec::new()));
    }

    #[test]
    fn writes_are_torn_by_sectors() {
        let disk = CrashStorage::default();
        disk.create_dir_all(Path::new("/d")).unwrap();
        let file = disk.open(Path::new("/d/f"), OpenMode::Create).unwrap();
        disk.sync_dir(Path::new("/d")).unwrap();
        file.write_at(&mut [IoSlice::new(&[7; 2000])], 0).unwrap();
        let torn = (1..50).filter(|seed| {
            let storage = disk.after_crash(disk.steps(), CrashOutcome::Seed(*seed * 7919));
            let bytes = text(&storage, "/d/f").unwrap_or_default();
            bytes.contains(&7) && (bytes.contains(&0) || bytes.len() < 2000)
        });
        assert!(torn.count() > 10);
    }

    #[test]
    fn a_failed_disk_changes_nothing_more() {
        let disk = CrashStorage::default();
        disk.create_dir_all(Path::new("/d")).unwrap();
        disk.fail_after(Some(1));
        let file = disk.open(Path::new("/d/f"), OpenMode::Create).unwrap();
        assert!(file.write_at(&mut [IoSlice::new(b"x")], 0).is_err());
        disk.fail_after(None);
        assert_eq!(file.len().unwrap(), 0);
        file.write_at(&mut [IoSlice::new(b"x")], 0).unwrap();
    }
}
