//! The contents of a test disk below the page cache: the durable state, and the changes that a power failure may lose.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::path::{Path, PathBuf};

use bytes::Bytes;

const SECTOR_BYTES: usize = 512;

/// Decides whether the next unsynced change survives.
pub type Survives<'a> = &'a mut dyn FnMut() -> bool;

#[derive(Debug, Clone)]
pub(super) enum Change {
    Write(usize, Bytes),
    Truncate(usize),
    /// A write up to this position whose writeback has failed. Only the file's length reaches the disk.
    FailedWrite(usize),
}

/// `Vec::resize` is much slower without optimization.
fn grow(file: &mut Vec<u8>, len: usize) {
    if file.len() < len {
        file.extend_from_slice(&vec![0; len - file.len()]);
    }
}

pub(super) fn write(file: &mut Vec<u8>, position: usize, bytes: &[u8]) {
    if position == file.len() {
        return file.extend_from_slice(bytes);
    }
    grow(file, position + bytes.len());
    file[position..position + bytes.len()].copy_from_slice(bytes);
}

impl Change {
    pub(super) fn is_write(&self) -> bool {
        matches!(self, Self::Write(..))
    }

    pub(super) fn apply(&self, file: &mut Vec<u8>) {
        match self {
            Self::Write(position, bytes) => write(file, *position, bytes),
            Self::Truncate(len) => {
                file.truncate(*len);
                grow(file, *len);
            }
            Self::FailedWrite(end) => grow(file, *end),
        }
    }

    fn apply_partly(&self, file: &mut Vec<u8>, survives: Survives<'_>) {
        let Self::Write(position, bytes) = self else {
            if matches!(self, Self::FailedWrite(_)) || survives() {
                self.apply(file);
            }
            return;
        };
        // The new length may survive without the data.
        if survives() {
            grow(file, position + bytes.len());
        }
        let (mut at, mut rest) = (*position, &bytes[..]);
        while !rest.is_empty() {
            let len = (SECTOR_BYTES - at % SECTOR_BYTES).min(rest.len());
            if survives() {
                write(file, at, &rest[..len]);
            }
            (at, rest) = (at + len, &rest[len..]);
        }
    }
}

#[derive(Debug, Clone)]
pub(super) enum DirOperation {
    Link(usize),
    CreateDir,
    Rename(PathBuf),
    RemoveFile,
    RemoveDir,
}

#[derive(Debug, Clone)]
pub(super) enum Step {
    Content(usize, Change),
    Naming(PathBuf, DirOperation),
    /// The file's writes since its last sync never reach the disk.
    FailWriteback(usize),
    SyncData(usize),
    SyncDir(PathBuf),
    /// Syncs all directories on this path's disk.
    SyncNames(PathBuf),
    SyncAll,
}

#[derive(Debug, Default, Clone)]
pub(super) struct Names {
    pub files: BTreeMap<PathBuf, usize>,
    pub dirs: BTreeSet<PathBuf>,
}

impl Names {
    pub(super) fn apply(&mut self, path: &Path, operation: &DirOperation) {
        let Self { files, dirs } = self;
        match operation {
            DirOperation::Link(inode) => {
                files.insert(path.to_owned(), *inode);
            }
            DirOperation::CreateDir => dirs.extend(path.ancestors().map(Path::to_owned)),
            DirOperation::Rename(to) => {
                if let Some(inode) = files.remove(path) {
                    files.insert(to.clone(), inode);
                    return;
                }
                let moved = |old: &Path| -> PathBuf {
                    to.iter().chain(old.strip_prefix(path).unwrap()).collect()
                };
                let below: Vec<_> = files
                    .extract_if(.., |file, _| file.starts_with(path))
                    .collect();
                files.extend(below.iter().map(|(file, inode)| (moved(file), *inode)));
                let below: Vec<_> = dirs.extract_if(.., |dir| dir.starts_with(path)).collect();
                dirs.extend(below.iter().map(|dir| moved(dir)));
            }
            DirOperation::RemoveFile => {
                files.remove(path);
            }
            DirOperation::RemoveDir => {
                files.retain(|file, _| !file.starts_with(path));
                dirs.retain(|dir| !dir.starts_with(path));
            }
        }
    }

    /// The files in a deterministic order, although deleted logs have random names.
    pub(super) fn ordered_files(&self) -> Vec<(&PathBuf, &usize)> {
        let mut files = Vec::from_iter(&self.files);
        files.sort_by_cached_key(|(path, inode)| {
            path.to_string_lossy()
                .contains("-delete/")
                .then_some(**inode)
        });
        files
    }
}

/// The top-level directory that contains a path.
pub(super) fn disk_of(path: &Path) -> Option<&OsStr> {
    path.iter().nth(1)
}

#[derive(Debug, Default, Clone)]
pub(super) struct Inode {
    pub durable: Vec<u8>,
    pub unsynced: Vec<Change>,
    pub is_unreadable: bool,
}

impl Inode {
    fn sync(&mut self) {
        for change in self.unsynced.drain(..) {
            change.apply(&mut self.durable);
        }
    }

    pub(super) fn surviving_bytes(&self, survives: Survives<'_>) -> Vec<u8> {
        let mut bytes = self.durable.clone();
        for change in &self.unsynced {
            change.apply_partly(&mut bytes, survives);
        }
        bytes
    }
}

#[derive(Debug, Default, Clone)]
pub(super) struct Medium {
    pub inodes: Vec<Inode>,
    pub durable_names: Names,
    pub unsynced_names: Vec<(PathBuf, DirOperation)>,
}

impl Medium {
    pub(super) fn apply(&mut self, step: Step) {
        match step {
            Step::Content(inode, change) => self.inodes[inode].unsynced.push(change),
            Step::Naming(path, operation) if disk_of(&path).is_none() => {
                self.durable_names.apply(&path, &operation)
            }
            Step::Naming(path, operation) => {
                if matches!(operation, DirOperation::Link(_)) {
                    self.inodes.push(Inode::default());
                }
                self.unsynced_names.push((path, operation));
            }
            Step::FailWriteback(inode) => {
                for change in &mut self.inodes[inode].unsynced {
                    if let Change::Write(position, bytes) = change {
                        *change = Change::FailedWrite(*position + bytes.len());
                    }
                }
            }
            Step::SyncData(inode) => self.inodes[inode].sync(),
            Step::SyncDir(dir) => {
                let is_in_dir = |path: &Path| path.parent() == Some(dir.as_path());
                let last = self.unsynced_names.iter().rposition(|(path, operation)| {
                    is_in_dir(path)
                        || matches!(operation, DirOperation::Rename(to) if is_in_dir(to))
                });
                // A journaling file system commits in order, so all earlier changes become durable too.
                self.sync_names(last.map_or(0, |last| last + 1), Some(&dir));
            }
            Step::SyncNames(dir) => self.sync_names(self.unsynced_names.len(), Some(&dir)),
            Step::SyncAll => {
                self.sync_names(self.unsynced_names.len(), None);
                self.inodes.iter_mut().for_each(Inode::sync);
            }
        }
    }

    /// Syncs the directory changes before the index `end`, on the disk of `dir` or on all disks.
    fn sync_names(&mut self, end: usize, dir: Option<&Path>) {
        let synced = self.unsynced_names.extract_if(..end, |(path, _)| {
            dir.is_none_or(|dir| disk_of(dir) == disk_of(path))
        });
        for (path, operation) in synced {
            self.durable_names.apply(&path, &operation);
        }
    }

    /// With `keeps_dirs`, a new directory survives if all earlier changes do.
    pub(super) fn surviving_names(&self, keeps_dirs: bool, survives: Survives<'_>) -> Names {
        let (mut names, mut interrupted) = (self.durable_names.clone(), Vec::new());
        for (path, operation) in &self.unsynced_names {
            if interrupted.contains(&disk_of(path)) {
                continue;
            }
            match keeps_dirs && matches!(operation, DirOperation::CreateDir) || survives() {
                true => names.apply(path, operation),
                false => interrupted.push(disk_of(path)),
            }
        }
        names
    }
}
