//! The clean shutdown marker (`.kafka_cleanshutdown`): the last file written to a log directory. It contains the broker epoch.
//!
//! The next process reads the marker before it loads the logs, which deletes it. The broker then reports to the controller that everything
//! it had acknowledged is on disk, regardless of `durable.acks`.

use std::io;

use super::checkpoint::{CLEAN_SHUTDOWN, read_lenient};

use crate::{LogManager, Loss, OpenError};
use dohle_base::disk::LogDir;
use dohle_base::disk::storage::write_atomically;
use dohle_base::types::{Offset, TopicId, Zxid};

/// The JSON that Kafka writes around the epoch.
const BEFORE: &str = r#"{"version":0,"brokerEpoch":"#;
const AFTER: &str = "}";

impl LogManager {
    /// Call this once all logs in the directory are closed and all checkpoints are written and durable. `epoch` is `None` if the broker was not
    /// registered.
    pub fn mark_clean(&self, dir: &LogDir, epoch: Option<Zxid>) -> io::Result<()> {
        let store = self.store_of(dir.path())?;
        store.check_all_closed()?;
        // A directory that was shut down cleanly requires no journal file.
        store.release_journal()?;
        let epoch = epoch.and_then(|epoch| i64::try_from(epoch.0).ok());
        let text = format!("{BEFORE}{}{AFTER}", epoch.unwrap_or(-1));
        let path = dir.path().join(CLEAN_SHUTDOWN);
        write_atomically(&**self.storage(), &path, text.as_bytes())?;
        if let Err(error) = store.remove_journal_folder() {
            dohle_base::warn!(%error, "cannot remove the links to the journal's volume");
        }
        Ok(())
    }

    /// The broker epoch in which all log directories were shut down cleanly. Must be called before they are loaded.
    pub fn ended_cleanly(&self) -> Option<Zxid> {
        // A marker that cannot be read counts as an unclean shutdown, which claims less.
        let mut epochs = self.dirs().iter().map(|dir| self.shutdown_epoch(dir).ok()?);
        let first = epochs.next()??;
        epochs.all(|epoch| epoch == Some(first)).then_some(first)
    }

    /// Records a loss for every directory that is an old copy: its marker is older than the broker's last run, although that run used the directory.
    /// Must be called before the logs are loaded.
    pub fn detect_old_copies(
        &self,
        last_run: Zxid,
        was_used: impl Fn(TopicId) -> bool,
    ) -> Result<(), OpenError> {
        for store in self.stores() {
            let dir = store.dir();
            if self.ended_before(dir, last_run)? && dir.id().is_some_and(&was_used) {
                dohle_base::warn!(
                    dir = %dir.path().display(),
                    "the log directories are older than this broker's last run and may have been restored from a backup; the replicas cannot become leaders until they have caught up"
                );
                let losses = store.losses();
                let recorded = losses
                    .load()
                    .and_then(|()| losses.record_at_startup([(None, Loss::Certain(Offset::ZERO))]));
                recorded.map_err(OpenError::at(dir.path()))?;
            }
        }
        Ok(())
    }

    /// Whether the directory is online, and was shut down cleanly in an earlier broker epoch.
    pub(super) fn ended_before(&self, dir: &LogDir, last_run: Zxid) -> Result<bool, OpenError> {
        if !dir.is_online() {
            return Ok(false);
        }
        match self.shutdown_epoch(dir) {
            Ok(epoch) => Ok(epoch.is_some_and(|epoch| epoch < last_run)),
            // The logs of an offline directory are not loaded.
            Err(_) if !dir.is_online() => Ok(false),
            Err(error) => Err(OpenError::at(dir.path())(error)),
        }
    }

    /// Returns `None` if the marker is missing or damaged, or has no epoch.
    fn shutdown_epoch(&self, dir: &LogDir) -> io::Result<Option<Zxid>> {
        let path = dir.path().join(CLEAN_SHUTDOWN);
        let text = read_lenient(&**self.storage(), &path)?.unwrap_or_default();
        let epoch = text
            .trim()
            .strip_prefix(BEFORE)
            .and_then(|rest| rest.strip_suffix(AFTER));
        Ok(epoch.and_then(|epoch| epoch.parse().ok()).map(Zxid))
    }
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;
    use std::sync::Arc;

    use super::*;
    use dohle_base::disk::memory::MemStorage;

    #[test]
    fn a_clean_shutdown_requires_the_marker_in_every_directory() {
        let dirs: Vec<PathBuf> = vec!["/a".into(), "/b".into()];
        let logs = LogManager::open(Arc::new(MemStorage::default()), dirs).unwrap();
        let mark = |at: usize, epoch: Option<u64>| {
            let dir = &logs.dirs()[at];
            logs.mark_clean(dir, epoch.map(Zxid)).unwrap();
            logs.ended_cleanly()
        };
        assert_eq!(logs.ended_cleanly(), None);
        assert_eq!(mark(0, Some(5)), None);
        assert_eq!(mark(1, Some(4)), None);
        assert_eq!(mark(1, Some(5)), Some(Zxid(5)));
        assert_eq!(mark(0, None), None);
    }
}
