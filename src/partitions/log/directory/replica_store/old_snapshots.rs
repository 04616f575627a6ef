//! Stops a start with a log directory that is older than the broker's last run, or is an empty mount point, before anything has changed.
//!
//! The evidence is outside the directory: the run number on the journal's volume or in another log directory, or the broker's registration. As in `missing_files`, the operator
//! accepts the loss with `accept-lost-records`.

use std::path::PathBuf;

use super::ReplicaStore;
use super::missing_files::{ACCEPT_LOSS, MissingFile, OnlyReplica, names_of};
use crate::directory::identity::stored_id;
use crate::directory::log_manager::{LogManager, OpenError, ZAB_DIR};
use crate::directory::run_number::RunFiles;
use dohle_base::disk::META_PROPERTIES;
use dohle_base::types::{TopicId, Zxid};

impl LogManager {
    /// The first directory, paired with each other one that is online.
    fn witnesses(&self) -> impl Iterator<Item = RunFiles<'_>> {
        let mut stores = self.stores().iter();
        let first = stores.next();
        stores.filter_map(move |other| {
            let first = first.filter(|_| other.dir.is_online())?;
            Some(RunFiles {
                storage: &*first.storage,
                dir: first.path(),
                volume: other.path(),
            })
        })
    }

    /// For a node that has the only copy of the metadata. Stores the first directory's run number in the others. Call this between `claim` and `load`.
    pub fn record_first_run(&self) {
        let Some(id) = self.dirs().first().and_then(|dir| dir.id()) else {
            return;
        };
        for files in self.witnesses() {
            // `load` handles a failing disk.
            if let Err(error) = files.begin(id) {
                dohle_base::debug!(%error, "cannot store the run number");
            }
        }
    }

    /// For a node that has the only copy of the metadata. Fails if its first directory is older than another, or is new although the journal's
    /// volume has served a log directory at that path.
    pub fn check_first_run(&self) -> Result<(), OpenError> {
        let Some(store) = self.stores().first() else {
            return Ok(());
        };
        let id = stored_id(&*store.storage, store.path());
        if let Some(run) = self
            .witnesses()
            .find_map(|files| files.later_run(id?).ok()?)
        {
            let accept = store.accept_file();
            if !store.storage.exists(&accept) {
                return Err(MissingFile::LaterRun { run, accept }.at(store.path()));
            }
            dohle_base::error!(dir = %store.path().display(), "starting with an old copy of the first log directory");
            store.lost_partition.get_or_init(|| run);
        }
        let has = |name| store.storage.exists(&store.path().join(name));
        let is_new = ![META_PROPERTIES, ZAB_DIR, ACCEPT_LOSS].into_iter().any(has);
        let Some(files) = store.run_files().filter(|_| is_new) else {
            return Ok(());
        };
        files.any_run()?.map_or(Ok(()), |run| {
            let accept = store.accept_file();
            Err(MissingFile::Volume { run, accept }.at(store.path()))
        })
    }

    /// Fails if a directory was shut down before the broker's `last_run`, and `outdated` returns any replica for its id. Must be called before the
    /// logs are loaded.
    pub fn check_only_replicas_are_current(
        &self,
        last_run: Zxid,
        outdated: &dyn Fn(&ReplicaStore, TopicId) -> Vec<OnlyReplica>,
    ) -> Result<(), OpenError> {
        for store in self.stores() {
            let Some(id) = store.dir.id() else {
                continue;
            };
            if !self.ended_before(&store.dir, last_run)? {
                continue;
            }
            let replicas = outdated(store, id);
            if replicas.is_empty() {
                continue;
            }
            let (names, accept) = (names_of(&replicas), store.accept_file());
            if !store.storage.exists(&accept) {
                return Err(MissingFile::OldOnlyReplica { names, accept }.at(store.path()));
            }
            dohle_base::error!(dir = %store.path().display(), partitions = %names, "starting with old copies of partitions that have no other replica");
            store.lost_partition.get_or_init(|| store.path().to_owned());
        }
        Ok(())
    }
}

impl ReplicaStore {
    fn accept_file(&self) -> PathBuf {
        self.path().join(ACCEPT_LOSS)
    }

    /// Fails if the journal's volume has a later run number.
    pub(super) fn check_run_number(&self) -> Result<(), OpenError> {
        let Some(files) = self.run_files() else {
            return Ok(());
        };
        let id = (self.dir.id()).or_else(|| stored_id(&*self.storage, self.path()));
        let Some(run) = id.map(|id| files.later_run(id)).transpose()?.flatten() else {
            return Ok(());
        };
        let accept = self.accept_file();
        if !self.storage.exists(&accept) {
            return Err(MissingFile::LaterRun { run, accept }.at(self.path()));
        }
        self.lost_journal.get_or_init(|| run);
        Ok(())
    }
}
