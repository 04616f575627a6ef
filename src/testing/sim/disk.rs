//! One node's simulated disk. Its files are in memory, and a power failure keeps the synced data and a random part of the rest.
//!
//! `log::crash` keeps a whole history, to compute the result of a crash at any point. A simulated node crashes many times, so this disk tracks only
//! unsynced changes.
//!
//! In a power failure, each unsynced sector survives or is lost independently. Changes to file names survive in order or not at all, and a new
//! directory survives if all earlier changes do. Each top-level directory is a separate disk. The disk can also be stopped in the middle of an
//! operation, after which every change fails until the crash. If only the process crashes after a failed sync, the unsynced writes stay
//! readable, but no later sync stores them, as on Linux.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::io::{self, IoSlice};
use std::os::fd::BorrowedFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;

use crate::chance::Chance;
use dohle_base::disk::storage::{DirEntry, File, Lock, OpenMode, Space, Storage};

const SECTOR_BYTES: usize = 512;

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

#[derive(Debug, Clone)]
enum Change {
    Write(usize, Vec<u8>),
    Truncate(usize),
}

#[derive(Debug, Clone)]
enum DirOperation {
    Link(PathBuf, usize),
    MakeDir(PathBuf),
    Rename(PathBuf, PathBuf),
    Remove(PathBuf),
    RemoveDir(PathBuf),
}

#[derive(Debug, Clone, Default)]
struct Names {
    files: BTreeMap<PathBuf, usize>,
    dirs: BTreeSet<PathBuf>,
}

#[derive(Debug, Default)]
struct Content {
    now: Vec<u8>,
    durable: Vec<u8>,
    unsynced: Vec<Change>,
    /// Every read fails.
    is_unreadable: bool,
}

#[derive(Debug, Default)]
struct Disk {
    contents: Vec<Content>,
    names: Names,
    durable_names: Names,
    unsynced_names: Vec<DirOperation>,
    /// The number of changes until the disk stops.
    left: Option<usize>,
    has_failed_sync: bool,
}

impl Change {
    fn apply(&self, to: &mut Vec<u8>, mut survives: impl FnMut() -> bool) {
        match self {
            Change::Truncate(len) => {
                if survives() {
                    to.resize(*len, 0);
                }
            }
            Change::Write(position, bytes) => {
                // The new length may survive without the data.
                if survives() && to.len() < position + bytes.len() {
                    to.resize(position + bytes.len(), 0);
                }
                let (mut at, mut rest) = (*position, bytes.as_slice());
                while !rest.is_empty() {
                    let len = (SECTOR_BYTES - at % SECTOR_BYTES).min(rest.len());
                    let (sector, behind) = rest.split_at(len);
                    if survives() {
                        if to.len() < at + len {
                            to.resize(at + len, 0);
                        }
                        to[at..at + len].copy_from_slice(sector);
                    }
                    (at, rest) = (at + len, behind);
                }
            }
        }
    }
}

impl DirOperation {
    fn apply(&self, Names { files, dirs }: &mut Names) {
        match self {
            DirOperation::Link(path, content) => {
                files.insert(path.clone(), *content);
            }
            DirOperation::MakeDir(path) => dirs.extend(path.ancestors().map(Path::to_owned)),
            DirOperation::Rename(from, to) => {
                let is_moved = |path: &Path| path.starts_with(from);
                let moved = |path: &Path| match path.strip_prefix(from).unwrap() {
                    rest if rest == Path::new("") => to.clone(),
                    rest => to.join(rest),
                };
                let below: Vec<_> = files.extract_if(.., |path, _| is_moved(path)).collect();
                files.extend(below.iter().map(|(path, content)| (moved(path), *content)));
                let below: Vec<_> = dirs.extract_if(.., |path| is_moved(path)).collect();
                dirs.extend(below.iter().map(|path| moved(path)));
            }
            DirOperation::Remove(path) => {
                files.remove(path);
            }
            DirOperation::RemoveDir(dir) => {
                files.retain(|path, _| !path.starts_with(dir));
                dirs.retain(|path| !path.starts_with(dir));
            }
        }
    }

    fn path(&self) -> &Path {
        match self {
            DirOperation::Link(path, _)
            | DirOperation::MakeDir(path)
            | DirOperation::Rename(path, _)
            | DirOperation::Remove(path)
            | DirOperation::RemoveDir(path) => path,
        }
    }
}

impl Names {
    fn has(&self, path: &Path) -> bool {
        self.files.contains_key(path) || self.dirs.contains(path)
    }

    /// Returns the files in a deterministic order, although deleted logs have random names.
    fn into_files(self) -> Vec<(PathBuf, usize)> {
        let is_drawn = |path: &Path| path.to_string_lossy().contains("-delete/");
        let files = self.files.into_iter();
        let (mut drawn, mut files): (Vec<_>, Vec<_>) = files.partition(|(path, _)| is_drawn(path));
        drawn.sort_by_key(|(_, content)| *content);
        files.extend(drawn);
        files
    }
}

/// The disk that contains a path.
fn root(path: &Path) -> Option<&OsStr> {
    path.iter().nth(1)
}

impl Disk {
    fn may_change(&mut self) -> io::Result<()> {
        match self.left.as_mut() {
            Some(0) => Err(io::Error::other("the power is gone")),
            Some(left) => {
                *left -= 1;
                Ok(())
            }
            None => Ok(()),
        }
    }

    fn rename(&mut self, naming: DirOperation) -> io::Result<()> {
        self.may_change()?;
        self.apply_naming(naming);
        Ok(())
    }

    fn apply_naming(&mut self, naming: DirOperation) {
        naming.apply(&mut self.names);
        self.unsynced_names.push(naming);
    }

    fn change(&mut self, content: usize, change: Change) -> io::Result<()> {
        self.may_change()?;
        let content = &mut self.contents[content];
        change.apply(&mut content.now, || true);
        content.unsynced.push(change);
        Ok(())
    }
}

#[derive(Debug, Clone, Default)]
pub(crate) struct SimDisk(Arc<Mutex<Disk>>);

impl SimDisk {
    /// Cuts the power after `changes` more changes and syncs.
    pub(crate) fn stop_after(&self, changes: usize) {
        self.0.lock().left = Some(changes);
    }

    /// The files of a directory, as the running machine sees them.
    pub(crate) fn files_in(&self, dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
        let disk = self.0.lock();
        let files = disk.names.files.iter();
        let files = files.filter(|(path, _)| path.parent() == Some(dir));
        files
            .map(|(path, at)| (path.clone(), disk.contents[*at].now.clone()))
            .collect()
    }

    /// Makes all later reads of this file fail, even if it is renamed.
    pub(crate) fn make_unreadable(&self, path: &Path) {
        let mut disk = self.0.lock();
        let content = disk.names.files[path];
        disk.contents[content].is_unreadable = true;
    }

    /// Replaces the disk of a top-level directory with an empty one.
    pub(crate) fn replace(&self, path: &Path) {
        let mut guard = self.0.lock();
        let disk = &mut *guard;
        let is_here = |naming: &mut DirOperation| root(naming.path()) == root(path);
        disk.unsynced_names.extract_if(.., is_here).for_each(drop);
        for names in [&mut disk.names, &mut disk.durable_names] {
            names.files.retain(|file, _| root(file) != root(path));
            names.dirs.retain(|dir| root(dir) != root(path));
        }
    }

    /// The disk's contents after a restart. Files opened before the crash have no access to it.
    pub(crate) fn after_crash(&self, outcome: CrashOutcome, chance: &mut Chance) -> Self {
        let mut disk = self.0.lock();
        let mut survives = || match outcome {
            CrashOutcome::Everything => true,
            CrashOutcome::Nothing => false,
            CrashOutcome::Some => chance.permille(500),
        };
        let mut names = std::mem::take(&mut disk.durable_names);
        let mut lost = BTreeSet::new();
        for naming in std::mem::take(&mut disk.unsynced_names) {
            let root = root(naming.path()).map(OsStr::to_owned);
            if lost.contains(&root) {
                continue;
            }
            if matches!(naming, DirOperation::MakeDir(_)) || survives() {
                naming.apply(&mut names);
            } else {
                lost.insert(root);
            }
        }
        let mut after = Disk::default();
        after.names.dirs.clone_from(&names.dirs);
        let keeps_cache = outcome == CrashOutcome::Everything;
        let loses_writes = keeps_cache && disk.has_failed_sync;
        for (path, content) in names.into_files() {
            let content = &mut disk.contents[content];
            let mut left = std::mem::take(&mut content.durable);
            for change in std::mem::take(&mut content.unsynced) {
                if !(loses_writes && matches!(change, Change::Write(..))) {
                    change.apply(&mut left, &mut survives);
                }
            }
            after.names.files.insert(path, after.contents.len());
            after.contents.push(Content {
                now: if keeps_cache { &content.now } else { &left }.clone(),
                durable: left,
                unsynced: Vec::new(),
                is_unreadable: content.is_unreadable,
            });
        }
        after.durable_names = after.names.clone();
        Self(Arc::new(Mutex::new(after)))
    }
}

#[derive(Debug)]
struct SimFile {
    disk: SimDisk,
    content: usize,
}

fn not_found(path: &Path) -> io::Error {
    io::Error::new(io::ErrorKind::NotFound, path.display().to_string())
}

impl Storage for SimDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn File>> {
        let mut disk = self.0.lock();
        let content = match disk.names.files.get(path) {
            Some(content) => *content,
            None => {
                let in_dir = path
                    .parent()
                    .is_some_and(|dir| disk.names.dirs.contains(dir));
                if mode != OpenMode::Create || !in_dir {
                    return Err(not_found(path));
                }
                let content = disk.contents.len();
                disk.rename(DirOperation::Link(path.to_owned(), content))?;
                disk.contents.push(Content::default());
                content
            }
        };
        let disk = self.clone();
        Ok(Arc::new(SimFile { disk, content }))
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
        let files = files.map(|(path, at)| (path, false, disk.contents[*at].now.len() as u64));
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
        disk.may_change()?;
        if !disk.names.dirs.contains(dir) {
            disk.apply_naming(DirOperation::MakeDir(dir.to_owned()));
        }
        Ok(())
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut disk = self.0.lock();
        if !disk.names.has(from) {
            return Err(not_found(from));
        }
        disk.rename(DirOperation::Rename(from.to_owned(), to.to_owned()))
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        let mut disk = self.0.lock();
        if !disk.names.files.contains_key(path) {
            return Err(not_found(path));
        }
        disk.rename(DirOperation::Remove(path.to_owned()))
    }

    fn remove_dir_all(&self, dir: &Path) -> io::Result<()> {
        let mut disk = self.0.lock();
        if !disk.names.dirs.contains(dir) {
            return Err(not_found(dir));
        }
        disk.rename(DirOperation::RemoveDir(dir.to_owned()))
    }

    fn exists(&self, path: &Path) -> bool {
        self.0.lock().names.has(path)
    }

    /// Syncs all directories on the same disk, as a journaling file system does.
    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        let mut guard = self.0.lock();
        let disk = &mut *guard;
        disk.may_change()?;
        let is_here = |naming: &mut DirOperation| root(naming.path()) == root(dir);
        for naming in disk.unsynced_names.extract_if(.., is_here) {
            naming.apply(&mut disk.durable_names);
        }
        Ok(())
    }

    fn redo_failed_writes(&self, path: &Path, from: u64) -> io::Result<u64> {
        let mut disk = self.0.lock();
        let Some(at) = disk.names.files.get(path).copied() else {
            return Ok(0);
        };
        let (content, from) = (&mut disk.contents[at], from as usize);
        let cached = content.now.get(from..).unwrap_or_default();
        if !content.unsynced.is_empty() || cached == content.durable.get(from..).unwrap_or_default()
        {
            return Ok(0);
        }
        Change::Write(from, cached.to_vec()).apply(&mut content.durable, || true);
        Ok(cached.len() as u64)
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

impl File for SimFile {
    fn len(&self) -> io::Result<u64> {
        Ok(self.disk.0.lock().contents[self.content].now.len() as u64)
    }

    fn read_at(&self, buf: &mut [u8], position: u64) -> io::Result<usize> {
        let disk = self.disk.0.lock();
        if disk.contents[self.content].is_unreadable {
            return Err(rustix::io::Errno::IO.into());
        }
        let now = &disk.contents[self.content].now;
        let rest = now.get(position as usize..).unwrap_or_default();
        let n = rest.len().min(buf.len());
        buf[..n].copy_from_slice(&rest[..n]);
        Ok(n)
    }

    fn write_at(&self, slices: &mut [IoSlice<'_>], position: u64) -> io::Result<()> {
        let slices: Vec<&[u8]> = slices.iter().map(|slice| &**slice).collect();
        let bytes = slices.concat();
        let change = Change::Write(position as usize, bytes);
        self.disk.0.lock().change(self.content, change)
    }

    fn truncate(&self, len: u64) -> io::Result<()> {
        let change = Change::Truncate(len as usize);
        self.disk.0.lock().change(self.content, change)
    }

    fn sync_data(&self) -> io::Result<()> {
        let mut disk = self.disk.0.lock();
        disk.may_change()
            .inspect_err(|_| disk.has_failed_sync = true)?;
        let content = &mut disk.contents[self.content];
        for change in std::mem::take(&mut content.unsynced) {
            change.apply(&mut content.durable, || true);
        }
        Ok(())
    }

    fn fd(&self) -> Option<BorrowedFd<'_>> {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(disk: &SimDisk, path: &str) -> Option<Vec<u8>> {
        let file = disk.open(Path::new(path), OpenMode::Read).ok()?;
        let mut bytes = vec![0; file.len().unwrap() as usize];
        file.read_at(&mut bytes, 0).unwrap();
        Some(bytes)
    }

    fn with_file(bytes: &[u8]) -> (SimDisk, Arc<dyn File>) {
        let disk = SimDisk::default();
        disk.create_dir_all(Path::new("/d")).unwrap();
        let file = disk.open(Path::new("/d/f"), OpenMode::Create).unwrap();
        disk.sync_dir(Path::new("/d")).unwrap();
        file.write_at(&mut [IoSlice::new(bytes)], 0).unwrap();
        (disk, file)
    }

    #[test]
    fn what_is_synced_survives_and_only_that_is_sure_to() {
        let mut chance = Chance::new(1);
        let (disk, file) = with_file(b"one");
        file.sync_data().unwrap();
        file.write_at(&mut [IoSlice::new(b"two")], 3).unwrap();
        disk.rename(Path::new("/d/f"), Path::new("/d/g")).unwrap();
        let cut = disk.after_crash(CrashOutcome::Nothing, &mut chance);
        assert_eq!(text(&cut, "/d/f"), Some(b"one".to_vec()));
        assert_eq!(text(&cut, "/d/g"), None);

        let (disk, _file) = with_file(b"one");
        disk.rename(Path::new("/d/f"), Path::new("/d/g")).unwrap();
        let killed = disk.after_crash(CrashOutcome::Everything, &mut chance);
        assert_eq!(text(&killed, "/d/f"), None);
        assert_eq!(text(&killed, "/d/g"), Some(b"one".to_vec()));

        // Data that has survived one crash is durable.
        let again = killed.after_crash(CrashOutcome::Nothing, &mut chance);
        assert_eq!(text(&again, "/d/g"), Some(b"one".to_vec()));
    }

    #[test]
    fn unsynced_writes_are_torn_by_sectors() {
        let mut chance = Chance::new(2);
        let torn = (0..50).filter(|_| {
            let (disk, _file) = with_file(&[7; 2000]);
            let left = text(&disk.after_crash(CrashOutcome::Some, &mut chance), "/d/f").unwrap();
            left.contains(&7) && (left.contains(&0) || left.len() < 2000)
        });
        assert!(torn.count() > 20);
    }

    #[test]
    fn a_disk_stops_in_the_middle() {
        let (disk, file) = with_file(b"one");
        disk.stop_after(1);
        file.write_at(&mut [IoSlice::new(b"two")], 0).unwrap();
        assert!(file.sync_data().is_err());
        assert!(disk.open(Path::new("/d/h"), OpenMode::Create).is_err());
        let mut chance = Chance::new(3);
        let after = disk.after_crash(CrashOutcome::Everything, &mut chance);
        assert_eq!(text(&after, "/d/f"), Some(b"two".to_vec()));
        assert!(after.open(Path::new("/d/h"), OpenMode::Create).is_ok());
    }
}
