//! Places a log directory's journal on another volume, or back beside its logs.
//!
//! The log directory then has a symbolic link for each journal file, so every reader finds the journal. The links lead to a
//! *journal folder*, which is named after the log directory's id. Each start creates a new folder while the journal is empty, and so moves no record.
//! A volume that is absent, swapped or from an earlier run therefore has no file for a link, which `missing_files` reports. A clean shutdown removes the
//! links and its own folder, so a copy of the log directory then depends on no other volume.
//!
//! Invariants:
//! * Only the process that created a folder writes its journal files. A later start reads them, and then replaces the links.
//! * A start cannot tell a crash from a snapshot with the same run number, whose original still needs the journal. It therefore deletes only the
//!   folders that are older than the one it has replayed, unless the volume is too full for the new journal.
//!
//! Links to any other place belong to the operator. They are replaced only if a volume is configured, and their targets are never deleted.

use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use super::checkpoint::{SmallFile, read_small_file};
use super::journal::path;
use super::journal_check::{self, JournalFault};
use super::log_manager::OpenError;
use super::required_files::RequiredFiles;
use dohle_base::disk::storage::{Lock, OpenMode, Storage, write_atomically};
use dohle_base::disk::{LogDir, is_disk_full, is_process_limit};

const PREFIX: &str = "dohle-";
const SUFFIX: &str = ".journal";
const LOCK: &str = ".lock";
/// Contains the path of the log directory that created the folder.
const OWNER: &str = "log-directory";

/// The cause of an `OpenError::Io`. It stops the start, and takes no log directory offline.
#[derive(Debug, thiserror::Error)]
#[error(
    "cannot use this directory for the journal: {0}. Check log.durable.journal.dir and its volume"
)]
pub(super) struct VolumeError(io::Error);

impl VolumeError {
    pub fn at(path: &Path) -> impl FnOnce(io::Error) -> OpenError {
        |error| OpenError::at(path)(io::Error::other(Self(error)))
    }

    pub fn is_cause_of(error: &io::Error) -> bool {
        error.get_ref().is_some_and(|cause| cause.is::<Self>())
    }
}

/// A journal folder, which is locked unless its volume cannot be written.
#[derive(Debug)]
pub(super) struct JournalFolder {
    pub path: PathBuf,
    _lock: Option<Lock>,
}

/// A folder, and the first of its files that fails the check.
type Inspected = (JournalFolder, Option<(PathBuf, JournalFault)>);

impl JournalFolder {
    /// Chooses between the folder to which `dir` has links and the one of the same name in `volume`. Changes no link.
    ///
    /// If both pass the check, a log directory keeps its own folder, because the other may be a slightly older copy. A copy of the log directory
    /// takes the one in `volume`, because its links lead to the original's journal.
    pub fn find(
        storage: &dyn Storage,
        dir: &Path,
        linked: &Path,
        volume: Option<&Path>,
        list: &RequiredFiles,
    ) -> io::Result<Inspected> {
        let named = volume.zip(linked.file_name());
        let named = named.map(|(volume, name)| volume.join(name));
        let Some(named) = named.filter(|named| named != linked && storage.exists(named)) else {
            return Self::inspect(storage, linked, list);
        };
        let (first, second) = match owner(storage, linked) {
            Ok(Some(owner)) if owner == dir => (linked, named.as_path()),
            _ => (named.as_path(), linked),
        };
        let first = Self::inspect(storage, first, list)?;
        if first.1.is_none() || !storage.exists(second) {
            return Ok(first);
        }
        let second = Self::inspect(storage, second, list)?;
        Ok(if second.1.is_none() { second } else { first })
    }

    /// Does not read through the links, where an error would take the log directory offline.
    fn inspect(
        storage: &dyn Storage,
        folder: &Path,
        list: &RequiredFiles,
    ) -> io::Result<Inspected> {
        let (_lock, checked) = match storage.lock(&folder.join(LOCK)) {
            Ok(None) => (None, Ok(Some((path(folder, 0), JournalFault::InUse)))),
            Err(error) if is_process_limit(&error) => return Err(error),
            lock => (
                lock.ok().flatten(),
                journal_check::check(storage, folder, list),
            ),
        };
        let fault = match checked {
            Err(error) if !is_process_limit(&error) => {
                dohle_base::warn!(dir = %folder.display(), %error, "cannot read the journal");
                Some((path(folder, 0), JournalFault::Unreadable))
            }
            checked => checked?,
        };
        let path = folder.to_owned();
        Ok((Self { path, _lock }, fault))
    }

    /// Durably redirects the remaining links of `dir` to this folder.
    pub fn adopt(&self, storage: &dyn Storage, dir: &Path) -> io::Result<()> {
        for index in 0..2 {
            let (link, target) = (path(dir, index), path(&self.path, index));
            if folder_of(storage, &link)?.is_some_and(|folder| folder != self.path) {
                replace(storage, &link, |new| storage.create_link(new, &target))?;
            }
        }
        Ok(())
    }

    /// Creates a durable folder with two empty files. Returns `None` if the volume is full.
    pub fn create(
        storage: &dyn Storage,
        volume: &Path,
        dir: &LogDir,
    ) -> Result<Option<Self>, OpenError> {
        let id = dir.id().unwrap_or_default().to_string();
        let others = folders_in(storage, volume, &id).map_err(VolumeError::at(volume))?;
        let after = others.iter().map(|(number, _)| number.saturating_add(1));
        // Numbers are reused after a clean shutdown, and on other volumes.
        let (number, run) = (after.max().unwrap_or(0), rand::random::<u32>());
        let folder = volume.join(format!("{PREFIX}{id}-{number}-{run:08x}{SUFFIX}"));
        let missing = folder.ancestors().take_while(|dir| !storage.exists(dir));
        let changed = missing.count() + 1;
        let create = || -> io::Result<Option<Lock>> {
            storage.create_dir_all(&folder)?;
            for index in 0..2 {
                let file = storage.open(&path(&folder, index), OpenMode::Create)?;
                file.sync_data()?;
            }
            let owner = dir.path().as_os_str().as_bytes();
            write_atomically(storage, &folder.join(OWNER), owner)?;
            let mut changed = folder.ancestors().take(changed);
            changed.try_for_each(|dir| storage.sync_dir(dir))?;
            storage.lock(&folder.join(LOCK))
        };
        let mut created = create();
        if created.as_ref().is_err_and(is_disk_full) {
            let _ = storage.remove_dir_all(&folder);
            remove_older(storage, &folder);
            created = create();
        }
        match created {
            Ok(_lock) => Ok(Some(Self {
                path: folder,
                _lock,
            })),
            Err(error) if is_disk_full(&error) => {
                let _ = storage.remove_dir_all(&folder);
                dohle_base::warn!(dir = %volume.display(), %error, "log.durable.journal.dir is full; keeping the journal in the log directory until the next start");
                Ok(None)
            }
            Err(error) => Err(VolumeError::at(volume)(error)),
        }
    }

    /// Call this once no link leads here. A failure only wastes space.
    pub fn remove(self, storage: &dyn Storage) {
        let _ = storage.remove_dir_all(&self.path);
    }
}

/// The log directory's id in the name of a journal folder, and the number that orders its folders on one volume.
pub(super) fn parse_name(name: &str) -> Option<(&str, u64)> {
    let name = name.strip_prefix(PREFIX)?.strip_suffix(SUFFIX)?;
    let (id, number) = name.rsplit_once('-')?.0.rsplit_once('-')?;
    Some((id, number.parse().ok()?))
}

/// The folders of one log directory and of its copies, with their numbers.
fn folders_in(storage: &dyn Storage, volume: &Path, id: &str) -> io::Result<Vec<(u64, PathBuf)>> {
    let entries = match storage.list(volume) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        entries => entries?,
    };
    let folders = entries.iter().filter_map(|entry| {
        let (found, number) = parse_name(&entry.name)?;
        (found == id).then(|| (number, volume.join(&entry.name)))
    });
    Ok(folders.collect())
}

/// Deletes the folders that precede `folder`, except those that a copy of the log directory has locked or links to. A failure only wastes space.
pub(super) fn remove_older(storage: &dyn Storage, folder: &Path) {
    let name = folder.file_name().and_then(OsStr::to_str);
    let Some((volume, (id, own))) = folder.parent().zip(name.and_then(parse_name)) else {
        return;
    };
    for (number, older) in folders_in(storage, volume, id).unwrap_or_default() {
        if number < own
            && !is_linked(storage, &older).unwrap_or(true)
            && let Ok(Some(_lock)) = storage.lock(&older.join(LOCK))
        {
            let _ = storage.remove_dir_all(&older);
        }
    }
}

/// The log directory that created a folder.
fn owner(storage: &dyn Storage, folder: &Path) -> io::Result<Option<PathBuf>> {
    match read_small_file(storage, &folder.join(OWNER))? {
        SmallFile::Bytes(owner) => Ok(Some(PathBuf::from(OsStr::from_bytes(&owner)))),
        SmallFile::Missing => Ok(None),
        SmallFile::Unreadable => Err(io::ErrorKind::InvalidData.into()),
    }
}

/// Compares only names, because the volume may have another mount point by now.
fn is_linked(storage: &dyn Storage, folder: &Path) -> io::Result<bool> {
    let Some(owner) = owner(storage, folder)? else {
        return Ok(false);
    };
    let linked = linked_folder(storage, &owner)?;
    Ok(linked.is_some_and(|linked| linked.file_name() == folder.file_name()))
}

/// The journal folder to which a log directory has a link, even if that folder is missing.
pub(super) fn linked_folder(storage: &dyn Storage, dir: &Path) -> io::Result<Option<PathBuf>> {
    let first = folder_of(storage, &path(dir, 0))?;
    Ok(first.or(folder_of(storage, &path(dir, 1))?))
}

fn folder_of(storage: &dyn Storage, link: &Path) -> io::Result<Option<PathBuf>> {
    let is_folder = |folder: &&Path| {
        let name = folder.file_name().and_then(|name| name.to_str());
        folder.is_absolute() && name.is_some_and(|n| n.starts_with(PREFIX) && n.ends_with(SUFFIX))
    };
    let target = storage.read_link(link)?;
    let folder = target.as_deref().and_then(Path::parent).filter(is_folder);
    Ok(folder.map(Path::to_owned))
}

/// Durably points a log directory at the files in `folder`, or else at files of its own. No log may need the journal.
pub(super) fn relink(storage: &dyn Storage, dir: &Path, folder: Option<&Path>) -> io::Result<()> {
    for index in 0..2 {
        let link = path(dir, index);
        if let Some(folder) = folder {
            let target = path(folder, index);
            replace(storage, &link, |new| storage.create_link(new, &target))?;
        } else {
            unlink(storage, &link)?;
        }
    }
    Ok(())
}

/// Durably replaces a link into a journal folder with an empty file. Returns whether `file` was such a link.
pub(super) fn unlink(storage: &dyn Storage, file: &Path) -> io::Result<bool> {
    if folder_of(storage, file)?.is_none() {
        return Ok(false);
    }
    let empty = |new: &Path| storage.open(new, OpenMode::Create)?.sync_data();
    replace(storage, file, empty).map(|()| true)
}

/// Atomically and durably replaces a journal file or its link with the one that `create` makes.
fn replace(
    storage: &dyn Storage,
    file: &Path,
    create: impl FnOnce(&Path) -> io::Result<()>,
) -> io::Result<()> {
    let new = file.with_extension("journal.tmp");
    // A crash may have left a link under this name.
    match storage.remove_file(&new) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    create(&new)?;
    storage.rename(&new, file)?;
    file.parent().map_or(Ok(()), |dir| storage.sync_dir(dir))
}

#[cfg(test)]
mod tests;
