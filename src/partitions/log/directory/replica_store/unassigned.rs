//! Renames the logs that a broker no longer needs without opening them, for a broker that has more logs on disk than fit into its memory.
//!
//! The renames are not synced: the next start finds a log whose rename was lost, and treats it as a stray.

use std::io;

use super::ReplicaStore;
use super::checkpoints::LoadedCheckpoints;
use super::folders::{self, DELETE_SUFFIX, Named, holds_only_a_log, retired_name};
use crate::directory::checkpoint::read_intact_metadata;
use crate::directory::journal_replay::{JournalContents, read_unreplayed};
use crate::directory::log_manager::LogManager;
use dohle_base::disk::is_path_error;
use dohle_base::types::{TopicId, TopicPartition};

impl LogManager {
    /// Call before `load`. An unassigned log is deleted if it is empty or if its topic `is_deleted`. Otherwise it becomes a stray.
    pub fn remove_unassigned(
        &self,
        is_assigned: &dyn Fn(&TopicPartition) -> bool,
        is_deleted: &dyn Fn(TopicId) -> bool,
    ) -> io::Result<()> {
        let stores = || self.stores().iter().filter(|store| store.dir.is_online());
        let journals = stores().map(|store| read_unreplayed(&*store.storage, store.path()));
        let journals: Vec<JournalContents> = journals.collect::<io::Result<_>>()?;
        for store in stores() {
            let checkpoints = store.read_checkpoints()?;
            for entry in store.storage.list(store.path())? {
                if let Named::Log(name) = folders::named(&entry.name)
                    && entry.is_dir
                    && !is_assigned(&name)
                {
                    match store.remove_unopened(&name, &journals, &checkpoints, is_deleted) {
                        // `load` finds the log, and the failure is reported when it is set aside.
                        Err(error) if is_path_error(&error) => {}
                        removed => removed?,
                    }
                }
            }
        }
        Ok(())
    }
}

impl ReplicaStore {
    /// Leaves a log to `load` if its topic is unknown, or if a journal has records that the stray must keep.
    fn remove_unopened(
        &self,
        name: &TopicPartition,
        journals: &[JournalContents],
        checkpoints: &LoadedCheckpoints,
        is_deleted: &dyn Fn(TopicId) -> bool,
    ) -> io::Result<()> {
        let path = self.path().join(name.to_string());
        let Some(owner) = read_intact_metadata(&*self.storage, &path)? else {
            return Ok(());
        };
        if !is_deleted(owner.topic_id) {
            if journals
                .iter()
                .any(|journal| journal.contains((owner.topic_id, name.partition)))
            {
                return Ok(());
            }
            let files = self.storage.list(&path)?;
            if !holds_only_a_log(&files)
                || files
                    .iter()
                    .any(|file| file.name.contains(".log") && file.len > 0)
            {
                self.keep_log_start(&path, name, checkpoints)?;
                let stray = self.path().join(retired_name(name, folders::STRAY_SUFFIX));
                // `load` counts the strays, and logs one warning for all of them.
                return self.storage.rename(&path, &stray);
            }
        }
        self.storage
            .rename(&path, &self.path().join(retired_name(name, DELETE_SUFFIX)))
    }
}
