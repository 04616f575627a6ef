//! Recovers the journaled records of a partition directory that an operator moved to another log directory after a crash.
//!
//! Replaying the entries of a log that the broker itself has placed elsewhere could undo a truncation, so `finish_promotion` and `LogManager::create`
//! void them. That can fail. A log therefore counts as relocated only if neither the journal nor the high watermark
//! checkpoint of its directory lists it: every truncation writes that checkpoint.

use std::io;

use super::folders::{Named, named};
use super::{Opening, ReplicaStore};
use crate::directory::checkpoint::{CLEAN_SHUTDOWN, read_intact_metadata};
use crate::directory::journal::{self, JournalKey};
use crate::directory::journal_replay::{JournalContents, read_unreplayed};
use crate::directory::log_manager::OpenError;
use dohle_base::types::TopicPartition;

/// A log that its directory's checkpoint does not list. It is either new or relocated.
pub(crate) struct UnlistedLog<'a> {
    store: &'a ReplicaStore,
    name: TopicPartition,
    key: JournalKey,
}

impl ReplicaStore {
    pub(crate) fn may_need_replay(&self) -> bool {
        journal::exists(&*self.storage, self.path())
            && !self.storage.exists(&self.path().join(CLEAN_SHUTDOWN))
    }

    pub(crate) fn unlisted_logs(&self) -> io::Result<Vec<UnlistedLog<'_>>> {
        let checkpoints = self.read_checkpoints()?;
        let mut logs = Vec::new();
        for entry in self.storage.list(self.path())? {
            if entry.is_dir
                && let Named::Log(name) = named(&entry.name)
                && !checkpoints.has_high_watermark(&name)
                && let Some(owner) =
                    read_intact_metadata(&*self.storage, &self.path().join(&entry.name))?
            {
                let key = (owner.topic_id, name.partition);
                logs.push(UnlistedLog {
                    store: self,
                    name,
                    key,
                });
            }
        }
        Ok(logs)
    }

    pub(crate) fn journal_for_relocated(&self) -> io::Result<JournalContents> {
        let mut journal = read_unreplayed(&*self.storage, self.path())?;
        // This journal does not record truncations in other directories, so the replay must compare leader epochs.
        journal.has_gaps = true;
        Ok(journal)
    }
}

impl UnlistedLog<'_> {
    /// If the log was relocated, durably appends its records from the journals of the other directories.
    pub(crate) fn replay(
        &self,
        journals: &[(&ReplicaStore, JournalContents)],
        opening: &Opening<'_>,
    ) -> Result<(), OpenError> {
        let folder = self.name.to_string();
        let sources = || {
            journals
                .iter()
                .filter(|(_, journal)| journal.contains(self.key))
        };
        // The normal replay handles a log that is still next to its journal.
        let is_in_place =
            sources().any(|(source, _)| source.storage.exists(&source.path().join(&folder)));
        if is_in_place || !self.store.dir.is_online() {
            return Ok(());
        }
        let path = self.store.path().join(&folder);
        for (source, journal) in sources() {
            dohle_base::info!(partition = %self.name, dir = %source.path().display(), "partition directory was moved; replaying the journal of its previous log directory");
            let config = (opening.config_of)(&self.name.topic);
            self.store
                .replay_into(&path, &self.name, journal, config)
                .map_err(OpenError::at(&path))?;
        }
        Ok(())
    }
}
