//! `<checkpoint>.changes`: the entries that have changed since a checkpoint was written, so that a few active logs do not rewrite it for all others.
//!
//! The file has the checkpoint's format and repeats its number. It applies only to the checkpoint with that number, and so only to the same logs.
//! Offsets only increase in it, because a truncation rewrites the checkpoint itself. A reader that ignores the file sees an
//! older checkpoint that is still correct.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;

use super::{CheckpointDraft, CheckpointKind, ReplicaStore};
use crate::directory::checkpoint::{self, Offsets};
use crate::partition::flush::MANY_LOGS;
use crate::partition::partition_log::remove_files;
use dohle_base::disk::storage::Storage;

/// The checkpoint is rewritten when more than one in this many logs has changed, unless those are few.
const MAX_CHANGED_SHARE: usize = 8;

/// The checkpoint is also rewritten after this many updates, which take an hour at the default intervals. That bounds a recovery without the changes.
fn max_updates(kind: CheckpointKind) -> usize {
    match kind {
        CheckpointKind::HighWatermark => 720,
        _ => 60,
    }
}

fn changes_of(checkpoint: &Path) -> PathBuf {
    checkpoint.with_extension("changes")
}

/// Applies the changes to the `offsets` of the checkpoint at `path`, if they belong to it. Returns their number even if they do not.
pub(crate) fn apply_changes(
    storage: &dyn Storage,
    path: &Path,
    offsets: &mut Offsets,
) -> io::Result<u64> {
    let changes = checkpoint::read_offsets(storage, &changes_of(path))?;
    if changes.number.is_some() && changes.number == offsets.number {
        offsets.by_name.extend(changes.by_name);
    }
    Ok(changes.number.unwrap_or(0))
}

#[derive(Debug, Default)]
pub(super) struct Changes {
    offsets: Offsets,
    updates: usize,
}

impl Changes {
    pub(super) fn is_empty(&self) -> bool {
        self.updates == 0
    }
}

impl ReplicaStore {
    fn changes_path(&self, kind: CheckpointKind) -> PathBuf {
        changes_of(&self.path().join(kind.file_name()))
    }

    /// Updates the checkpointed offsets of the logs that `gather` adds. Returns false if the caller must write the whole checkpoint instead.
    pub fn checkpoint_changes(
        &self,
        kind: CheckpointKind,
        gather: impl FnOnce(&mut CheckpointDraft),
    ) -> io::Result<bool> {
        let losses = self.losses.flush();
        let mut written = self.written.lock();
        // Unless the update succeeds, the file is forgotten, and the next checkpoint is a whole one. That also drops the entries of removed logs, which
        // startup would report as lost.
        let Some(mut file) = written
            .files
            .remove(&kind)
            .filter(|file| file.removals == self.removals.load(Ordering::SeqCst))
        else {
            return Ok(false);
        };
        losses?;
        let mut draft = CheckpointDraft::new(kind, file.number);
        gather(&mut draft);
        let Changes { offsets, updates } = &mut file.changes;
        let is_large = offsets.by_name.len().max(draft.logs())
            > MANY_LOGS.max(self.dir.log_count() / MAX_CHANGED_SHARE);
        if !draft.is_trusted || is_large || *updates >= max_updates(kind) {
            return Ok(false);
        }
        let mut is_changed = false;
        for (name, offset) in draft.into_entries() {
            is_changed |= offsets.by_name.insert(name, offset) != Some(offset);
        }
        if is_changed {
            offsets.number = Some(file.number);
            *updates += 1;
            checkpoint::write_offsets(&*self.storage, &self.changes_path(kind), offsets)?;
        }
        written.files.insert(kind, file);
        Ok(true)
    }

    pub(super) fn remove_changes(&self, kind: CheckpointKind) -> io::Result<()> {
        remove_files(&*self.storage, &[self.changes_path(kind)])
    }
}
