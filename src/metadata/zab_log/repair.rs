//! Repairs a damaged directory so that `ZabLog::open` accepts it. The result is the intact prefix of the history, and a `SuspectedLoss` that keeps
//! this prefix from winning elections until the node has synchronized with a leader.
//!
//! The suspected loss is durable before any file changes, so a crash only causes the repair to run again. No data is discarded: affected files are
//! moved or copied to `damaged.N` in the same directory.

use std::path::{Path, PathBuf};

use super::segment::{self};
use super::{
    ACCEPTED_EPOCH, CURRENT_EPOCH, RIVAL, ZabLog, ZabLogError, epoch_files, previous_release,
    snapshot,
};
use crate::extent::{EXTENT, Extent};
use crate::inspection::{Inspection, contains};
use crate::segment::Header;
use dohle_base::disk::storage::{Storage, write_privately};
use dohle_zab::lost_proposals::Cause;

const QUARANTINE_PREFIX: &str = "damaged.";
const MAX_QUARANTINES: usize = 4;

/// Where lost changes can be recovered from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Source {
    /// Other voters have them.
    Peers,
    /// This node is the only voter: damage is repaired only if no change is lost.
    None,
    /// The operator has accepted the loss.
    LossAccepted,
}

/// Returns the directory that holds the damaged files, if there were any.
///
/// If `acceptedEpoch` is lost and there are other voters, all ZAB files are moved to that directory. The node then needs a new directory id.
pub fn repair(
    storage: &dyn Storage,
    dir: &Path,
    inspection: &Inspection,
    source: Source,
) -> Result<Option<PathBuf>, ZabLogError> {
    let recovered = &inspection.recovered;
    let mut suspected_loss = inspection.suspected_loss;
    if let (Source::None, Some(finding)) = (source, inspection.findings.first()) {
        let damage = suspected_loss.filter(|suspected_loss| suspected_loss.cause == Cause::Damage);
        let loses_changes =
            damage.is_some_and(|suspected_loss| suspected_loss.limit.last > recovered.last_zxid());
        if loses_changes
            || recovered
                .newest_voters()
                .is_some_and(|voters| voters.len() > 1)
        {
            return Err(ZabLogError::damaged(&finding.path, finding.why.clone()));
        }
        // A sole voter competes with no other history, so it needs no suspected loss. Its epochs only have to keep increasing.
        suspected_loss = None;
    }
    let found = inspection.extent.clone().unwrap_or_default();
    let mut repaired = Extent {
        accepted_epoch: recovered.accepted_epoch,
        current_epoch: recovered.current_epoch,
        last: recovered.last_zxid(),
        landmarks: found.landmarks.clone(),
        suspected_loss,
    };
    repaired.landmarks.retain(|zxid| contains(recovered, *zxid));
    if inspection.findings.is_empty() {
        // Record the suspected loss now, because `ZabLog::open` truncates the torn tail that is the evidence for it.
        if (suspected_loss, &repaired.landmarks) != (found.suspected_loss, &found.landmarks) {
            repaired.store(storage, dir)?;
        }
        return Ok(None);
    }
    let quarantine = Quarantine::create(storage, dir, found.suspected_loss.is_some())?;
    if inspection.is_promise_lost && source == Source::Peers {
        move_all(inspection, &quarantine)?;
        return Ok(Some(quarantine.path));
    }
    let is_damaged = |name| inspection.findings.iter().any(|f| f.path == dir.join(name));
    if is_damaged(EXTENT) {
        quarantine.move_in(&dir.join(EXTENT))?;
    }
    // Until the repair is complete, the extent keeps its original log end and landmarks. Its accepted epoch is updated, so that it is not considered
    // stale.
    let during = Extent {
        accepted_epoch: recovered.accepted_epoch,
        current_epoch: inspection.stored_current_epoch,
        suspected_loss,
        ..found
    };
    during.store(storage, dir)?;
    truncate_history(inspection, &quarantine)?;
    let lines = [
        (ACCEPTED_EPOCH, Some(recovered.accepted_epoch.to_string())),
        (CURRENT_EPOCH, Some(recovered.current_epoch.to_string())),
        (RIVAL, recovered.rival.map(epoch_files::encode_rival)),
    ];
    for (name, value) in lines {
        let path = dir.join(name);
        if is_damaged(name) || value.is_none() {
            quarantine.move_in(&path)?;
        }
        if let Some(value) = value {
            let text = epoch_files::encode(&value, previous_release::format_of(storage, dir));
            write(storage, &path, text.as_bytes())?;
        }
    }
    repaired.store(storage, dir)?;
    Ok(Some(quarantine.path))
}

/// Moves all ZAB files to the quarantine directory.
fn move_all(inspection: &Inspection, quarantine: &Quarantine<'_>) -> Result<(), ZabLogError> {
    let dir = quarantine.dir;
    // A crash must not leave a directory that looks intact, so the damaged files are moved last.
    let small = [RIVAL, CURRENT_EPOCH, ACCEPTED_EPOCH, EXTENT].map(|name| dir.join(name));
    let is_damaged = |path: &&PathBuf| inspection.findings.iter().any(|f| f.path == **path);
    let (damaged, intact): (Vec<_>, Vec<_>) = small.iter().partition(is_damaged);
    let mut all = inspection.files.iter().rev().chain(intact).chain(damaged);
    all.try_for_each(|path| quarantine.move_in(path))
}

/// Removes everything but the intact prefix of the history.
fn truncate_history(
    inspection: &Inspection,
    quarantine: &Quarantine<'_>,
) -> Result<(), ZabLogError> {
    let storage = quarantine.storage;
    for path in inspection.files.iter().rev() {
        if inspection.unusable.contains(path) {
            quarantine.move_in(path)?;
        } else if inspection.partly_usable.contains(path) {
            let bytes = quarantine.copy_in(path)?;
            let header = Header::decode(&bytes)
                .map_err(|_| ZabLogError::damaged(path, "the file header is invalid"))?;
            let last = inspection.recovered.last_zxid();
            write(storage, path, &segment::cut(&bytes, header.stamp, last))?;
        }
    }
    Ok(())
}

fn write(storage: &dyn Storage, path: &Path, bytes: &[u8]) -> Result<(), ZabLogError> {
    write_privately(storage, path, bytes).map_err(|error| ZabLogError::io(path, error))
}

/// A quarantine directory, `damaged.N`, which holds damaged files.
struct Quarantine<'a> {
    storage: &'a dyn Storage,
    dir: &'a Path,
    path: PathBuf,
}

impl<'a> Quarantine<'a> {
    /// Creates a quarantine directory, and deletes the oldest ones beyond the limit. If an earlier loss is unresolved, it deletes the newest instead, because
    /// the oldest may hold the last copy of some changes.
    fn create(
        storage: &'a dyn Storage,
        dir: &'a Path,
        is_unresolved: bool,
    ) -> Result<Self, ZabLogError> {
        let at_dir = |error| ZabLogError::io(dir, error);
        let entries = storage.list(dir).map_err(at_dir)?;
        let numbers = entries.iter().filter(|entry| entry.is_dir);
        let numbers =
            numbers.filter_map(|entry| entry.name.strip_prefix(QUARANTINE_PREFIX)?.parse().ok());
        let mut numbers: Vec<u32> = numbers.collect();
        numbers.sort_unstable();
        let path_of = |number: u32| dir.join(format!("{QUARANTINE_PREFIX}{number}"));
        let path = path_of(numbers.last().map_or(1, |last| last.saturating_add(1)));
        if !is_unresolved {
            numbers.reverse();
        }
        // If no loss is unresolved, leave room for one more directory, which a retry of an interrupted repair can replace.
        let kept = MAX_QUARANTINES - if is_unresolved { 1 } else { 2 };
        for old in numbers.into_iter().skip(kept).map(path_of) {
            let removed = storage.remove_dir_all(&old);
            removed.map_err(|error| ZabLogError::io(&old, error))?;
        }
        let created = storage.create_private_dir(&path);
        created.map_err(|error| ZabLogError::io(&path, error))?;
        storage.sync_dir(dir).map_err(at_dir)?;
        Ok(Self { storage, dir, path })
    }

    fn target(&self, file: &Path) -> PathBuf {
        self.path.join(file.file_name().unwrap_or_default())
    }

    fn move_in(&self, file: &Path) -> Result<(), ZabLogError> {
        if !self.storage.exists(file) {
            return Ok(());
        }
        let moved = self.storage.rename(file, &self.target(file));
        let moved = moved.and_then(|()| self.storage.sync_dir(&self.path));
        let moved = moved.and_then(|()| self.storage.sync_dir(self.dir));
        moved.map_err(|error| ZabLogError::io(file, error))
    }

    fn copy_in(&self, file: &Path) -> Result<Vec<u8>, ZabLogError> {
        let bytes = snapshot::read_file(self.storage, file);
        let bytes = bytes.map_err(|error| ZabLogError::io(file, error))?;
        write(self.storage, &self.target(file), &bytes)?;
        Ok(bytes)
    }
}

impl ZabLog {
    /// Copies the history before a leader's different history replaces it. Returns the directory of the copy.
    pub fn quarantine(&self) -> Result<PathBuf, ZabLogError> {
        let quarantine = Quarantine::create(&*self.storage, &self.dir, false)?;
        let snapshots = self.snapshots.iter().map(|zxid| self.snapshot_path(*zxid));
        let segments = self.segments.iter().map(|segment| segment.path.clone());
        for path in snapshots
            .chain(segments)
            .filter(|path| self.storage.exists(path))
        {
            quarantine.copy_in(&path)?;
        }
        Ok(quarantine.path)
    }
}

#[cfg(test)]
mod tests;
