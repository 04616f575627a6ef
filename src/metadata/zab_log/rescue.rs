//! The file `metadata.rescued`: a snapshot of the metadata outside the ZAB directory.
//!
//! A node that loses its metadata files while it runs saves its image there before it exits. `dohle standalone` recovers the metadata from the file,
//! and also uses the file to make its own repair atomic. The file has the format of a snapshot.

use std::path::Path;

use crate::file_names::HistoryPosition;
use crate::salvage::ReadableSnapshot;
use crate::segment::u64_at;
use crate::{ZabLogError, snapshot};
use dohle_base::disk::is_process_limit;
use dohle_base::disk::storage::{Storage, write_privately};
use dohle_base::types::Zxid;
use dohle_zab::Snapshot;

pub const FILE: &str = "metadata.rescued";

pub fn write(
    storage: &dyn Storage,
    log_dir: &Path,
    snapshot: &Snapshot,
) -> Result<(), ZabLogError> {
    let path = log_dir.join(FILE);
    write_privately(storage, &path, &snapshot::encode(0, snapshot))
        .map_err(|error| ZabLogError::io(&path, error))
}

/// `None` if the file is missing, unreadable or damaged.
fn read(storage: &dyn Storage, log_dir: &Path) -> Result<Option<ReadableSnapshot>, ZabLogError> {
    let path = log_dir.join(FILE);
    match snapshot::read_file(storage, &path) {
        Err(error) if is_process_limit(&error) => Err(ZabLogError::io(&path, error)),
        read => Ok(read.ok().and_then(|bytes| decode(&bytes))),
    }
}

fn decode(bytes: &[u8]) -> Option<ReadableSnapshot> {
    let zxid = Zxid(u64_at(bytes, 16)?);
    let (_, body) = snapshot::decode(
        HistoryPosition {
            generation: 0,
            zxid,
        },
        bytes,
    )
    .ok()?;
    Some(ReadableSnapshot {
        zxid,
        body,
        is_corrected: false,
    })
}

/// The newest file in any of `log_dirs`.
pub fn newest<'a>(
    storage: &dyn Storage,
    log_dirs: impl Iterator<Item = &'a Path>,
) -> Result<Option<ReadableSnapshot>, ZabLogError> {
    let files: Vec<_> = log_dirs
        .map(|dir| read(storage, dir))
        .collect::<Result<_, _>>()?;
    Ok(files.into_iter().flatten().max_by_key(|file| file.zxid))
}

/// To be called once the metadata log is up to date again.
pub fn discard<'a>(storage: &dyn Storage, log_dirs: impl Iterator<Item = &'a Path>) {
    for dir in log_dirs {
        if let Err(error) = remove(storage, dir) {
            dohle_base::warn!(%error, "cannot delete an outdated copy of the metadata");
        }
    }
}

/// The deletion need not be durable: a file that is no newer than the log has no effect.
fn remove(storage: &dyn Storage, log_dir: &Path) -> Result<(), ZabLogError> {
    let path = log_dir.join(FILE);
    match storage.exists(&path) {
        true => storage
            .remove_file(&path)
            .map_err(|error| ZabLogError::io(&path, error)),
        false => Ok(()),
    }
}
