//! Places a log directory's journal on another volume, or back beside its logs.
//!
//! The log directory then has a symbolic link for each journal file, so every reader finds the journal, including earlier releases. The links lead to a
//! *journal folder*, which is named after the log directory's id. Each start creates a new folder while the journal is empty, and so moves no record.
//! A volume that is absent, swapped or from an earlier run therefore has no file for a link, which `missing_files` reports. A clean shutdown removes the
//! links and the folder, so a copy of the log directory, or an earlier release, then depends on no other volume.
//!
//! The folder names its log directory in turn. A copy of that directory has the same links, so it takes a copy of the journal before it changes anything.
//!
//! Links to any other place belong to the operator. They are replaced only if a volume is configured, and their targets are never deleted.

use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use super::checkpoint::{SmallFile, read_small_file};
use super::journal::path;
use super::log_manager::OpenError;
use dohle_base::disk::storage::{Lock, OpenMode, Storage, copy_file, write_atomically};
use dohle_base::disk::{LogDir, is_disk_full};

const PREFIX: &str = "dohle-";
const SUFFIX: &str = ".journal";
const LOCK: &str = ".lock";
/// Has the path of the log directory.
const OWNER: &str = "log-directory";

/// The cause of an `OpenError::Io`. It stops the start, and takes no log directory offline.
#[derive(Debug, thiserror::Error)]
#[error(
    "cannot use this directory for the journal: {0}. Check log.durable.journal.dir and its volume"
)]
pub(super) struct VolumeError(io::Error);

impl VolumeError {
    fn at(path: &Path) -> impl FnOnce(io::Error) -> OpenError {
        |error| OpenError::at(path)(io::Error::other(Self(error)))
    }

    pub fn is_cause_of(error: &io::Error) -> bool {
        error.get_ref().is_some_and(|cause| cause.is::<Self>())
    }
}

/// A locked journal folder. The lock stops a copy of the log directory that has the same path, as in another container.
#[derive(Debug)]
pub(super) struct JournalFolder {
    pub path: PathBuf,
    _lock: Lock,
}

impl JournalFolder {
    fn lock(storage: &dyn Storage, path: PathBuf) -> Result<Self, OpenError> {
        match storage.lock(&path.join(LOCK)) {
            Ok(Some(_lock)) => Ok(Self { path, _lock }),
            Ok(None) => Err(OpenError::InUse(path)),
            Err(error) => Err(VolumeError::at(&path)(error)),
        }
    }

    /// Locks the existing folders to which a log directory has links. Replaces the links into another log directory's folder.
    pub fn lock_linked(storage: &dyn Storage, dir: &Path) -> Result<Vec<Self>, OpenError> {
        let mut folders = Vec::<Self>::new();
        for index in 0..2 {
            let link = path(dir, index);
            let folder = folder_of(storage, &link).map_err(OpenError::at(&link))?;
            let Some(folder) = folder.filter(|_| storage.exists(&link)) else {
                continue;
            };
            if has_other_owner(storage, &folder, dir, index).map_err(VolumeError::at(&folder))? {
                replace(storage, &link, |new| copy_file(storage, &link, new))
                    .map_err(OpenError::at(&link))?;
            } else if folders.iter().all(|known| known.path != folder) {
                folders.push(Self::lock(storage, folder)?);
            }
        }
        Ok(folders)
    }

    /// Creates a durable folder with two empty files. Returns `None` if the volume is full.
    pub fn create(
        storage: &dyn Storage,
        volume: &Path,
        dir: &LogDir,
    ) -> Result<Option<Self>, OpenError> {
        let (id, run) = (dir.id().unwrap_or_default(), rand::random::<u32>());
        let folder = volume.join(format!("{PREFIX}{id}-{run:08x}{SUFFIX}"));
        let create = || {
            let missing = folder.ancestors().take_while(|dir| !storage.exists(dir));
            let changed = missing.count() + 1;
            storage.create_dir_all(&folder)?;
            for index in 0..2 {
                let file = storage.open(&path(&folder, index), OpenMode::Create)?;
                file.sync_data()?;
            }
            let owner = dir.path().as_os_str().as_bytes();
            write_atomically(storage, &folder.join(OWNER), owner)?;
            let mut changed = folder.ancestors().take(changed);
            changed.try_for_each(|dir| storage.sync_dir(dir))
        };
        match create() {
            Ok(()) => Self::lock(storage, folder).map(Some),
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

/// The journal folder into which a link leads, even if that is missing.
fn folder_of(storage: &dyn Storage, link: &Path) -> io::Result<Option<PathBuf>> {
    let is_folder = |folder: &&Path| {
        let name = folder.file_name().and_then(|name| name.to_str());
        folder.is_absolute() && name.is_some_and(|n| n.starts_with(PREFIX) && n.ends_with(SUFFIX))
    };
    let target = storage.read_link(link)?;
    let folder = target.as_deref().and_then(Path::parent).filter(is_folder);
    Ok(folder.map(Path::to_owned))
}

/// Whether the log directory that `folder` names is not `dir`, and may still need the file. A directory that was only moved has left no link behind.
fn has_other_owner(
    storage: &dyn Storage,
    folder: &Path,
    dir: &Path,
    index: usize,
) -> io::Result<bool> {
    let SmallFile::Bytes(owner) = read_small_file(storage, &folder.join(OWNER))? else {
        return Ok(true);
    };
    let owner = Path::new(OsStr::from_bytes(&owner));
    let linked = || folder_of(storage, &path(owner, index));
    Ok(owner != dir && linked().map_or(true, |linked| linked.as_deref() == Some(folder)))
}

/// Durably points a log directory at the files in `folder`, or else at files of its own. No log may need the journal.
pub(super) fn relink(storage: &dyn Storage, dir: &Path, folder: Option<&Path>) -> io::Result<()> {
    for index in 0..2 {
        let link = path(dir, index);
        if let Some(folder) = folder {
            let target = path(folder, index);
            replace(storage, &link, |new| storage.create_link(new, &target))?;
        } else if folder_of(storage, &link)?.is_some() {
            let empty = |new: &Path| storage.open(new, OpenMode::Create)?.sync_data();
            replace(storage, &link, empty)?;
        }
    }
    Ok(())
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
