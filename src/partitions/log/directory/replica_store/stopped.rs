//! Opens single logs of a stopped broker as its next start would, and appends transaction markers to them.

use std::io;
use std::path::Path;

use super::ReplicaStore;
use super::checkpoints::LoadedCheckpoints;
use crate::directory::checkpoint::CLEAN_SHUTDOWN;
use crate::directory::journal_replay::{self, JournalContents};
use crate::directory::log_manager::{LogManager, OpenError};
use crate::partition::log_config::LogConfig;
use crate::partition::partition_log::PartitionLog;
use dohle_base::disk::log_dir::LogDirOffline;
use dohle_base::types::{AppendOrigin, LeaderEpoch, TimestampMs, TopicPartition};

struct StoppedDir<'a> {
    store: &'a ReplicaStore,
    checkpoints: LoadedCheckpoints,
    /// `None` after a clean shutdown.
    journal: Option<JournalContents>,
}

/// The checkpoints and journals of the online log directories.
pub struct StoppedLogs<'a>(Vec<StoppedDir<'a>>);

impl<'a> StoppedLogs<'a> {
    pub fn read(logs: &'a LogManager) -> Result<Self, OpenError> {
        let mut dirs = Vec::new();
        for store in logs.stores().iter().filter(|store| store.dir.is_online()) {
            let (storage, path) = (&*store.storage, store.path());
            let has_crashed = !storage.exists(&path.join(CLEAN_SHUTDOWN));
            let journal = has_crashed.then(|| journal_replay::read(storage, path));
            dirs.push(StoppedDir {
                store,
                checkpoints: store.read_checkpoints().map_err(OpenError::at(path))?,
                journal: journal.transpose().map_err(OpenError::at(path))?,
            });
        }
        Ok(Self(dirs))
    }

    fn dir_of(&self, path: &Path) -> io::Result<&StoppedDir<'a>> {
        let found = self
            .0
            .iter()
            .find(|dir| path.parent() == Some(dir.store.path()));
        found.ok_or_else(LogDirOffline::error)
    }

    /// Fails unless the log's producer state is complete.
    pub fn open(
        &self,
        path: &Path,
        name: &TopicPartition,
        config: LogConfig,
    ) -> io::Result<PartitionLog> {
        let dir = self.dir_of(path)?;
        let log =
            dir.store
                .open_stopped((path, name), &dir.checkpoints, dir.journal.as_ref(), config)?;
        let mut others = self.0.iter().filter(|other| !std::ptr::eq(*other, dir));
        if others.any(|other| {
            other
                .journal
                .as_ref()
                .is_some_and(|journal| journal.knows(&log))
        }) {
            return Err(io::Error::other(
                "the journal of another log directory has records of this log",
            ));
        }
        match log.are_producers_unknown() {
            true => Err(io::Error::other("the log is damaged")),
            false => Ok(log),
        }
    }

    /// Durably appends a control batch.
    pub fn append_marker(
        &self,
        log: &mut PartitionLog,
        marker: &[u8],
        epoch: LeaderEpoch,
        now: TimestampMs,
    ) -> io::Result<()> {
        self.dir_of(log.directory())?.store.remove_clean_marker()?;
        let origin = AppendOrigin::Marker {
            transaction_version: 0,
        };
        log.assign_epoch_start(epoch, log.log_end_offset());
        log.append_as_leader(marker, epoch, origin, now)
            .map_err(io::Error::other)?;
        log.flush_now()
    }
}
