//! Writes `leader-epoch-checkpoint`. The file is replaced as a whole, either as part of a flush or immediately.
//!
//! A flush writes a temporary file, syncs it along with the other files, and then renames it. The epochs are not durable until then.
//! A caller that needs them durable sooner writes the file immediately, which supersedes the flush's temporary file.

use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;

use crate::directory::checkpoint::{self, LEADER_EPOCHS};
use dohle_base::disk::storage::{File, OpenMode, Storage};
use dohle_base::types::{LeaderEpoch, Offset};

/// The new version of the file, before it is renamed. A crash may leave it behind.
pub(crate) const NEW_EPOCHS: &str = "leader-epoch-checkpoint.swap";

#[derive(Debug, Default)]
struct InProgress {
    last: u64,
    /// The number of the pending version.
    waiting: Option<u64>,
}

#[derive(Debug, Default)]
pub(crate) struct EpochFile(Arc<Mutex<InProgress>>);

/// A new version of the file, which may be renamed into place once it is durable.
#[derive(Debug)]
pub(crate) struct NewEpochs {
    number: u64,
    in_flight: Arc<Mutex<InProgress>>,
    dir: PathBuf,
}

impl EpochFile {
    /// Whether a flush has a pending version that it has not renamed yet.
    pub(crate) fn is_in_flight(&self) -> bool {
        self.0.lock().waiting.is_some()
    }

    /// Cancels the pending rename, because the log has moved or another log has its directory. Returns whether a version was pending.
    pub(crate) fn give_up(&self) -> bool {
        self.0.lock().waiting.take().is_some()
    }

    /// The file is durable on return.
    pub(crate) fn write(
        &self,
        storage: &dyn Storage,
        dir: &Path,
        epochs: &[(LeaderEpoch, Offset)],
    ) -> io::Result<()> {
        let mut in_flight = self.0.lock();
        checkpoint::write_epochs(storage, &dir.join(LEADER_EPOCHS), epochs)?;
        in_flight.waiting = None;
        Ok(())
    }

    /// Writes a pending version, which must be synced before it is renamed. If another version is pending, use `write` instead.
    pub(crate) fn prepare(
        &self,
        storage: &dyn Storage,
        dir: &Path,
        epochs: &[(LeaderEpoch, Offset)],
    ) -> io::Result<(Arc<dyn File>, NewEpochs)> {
        let mut in_flight = self.0.lock();
        let file = storage.open(&dir.join(NEW_EPOCHS), OpenMode::Create)?;
        file.truncate(0)?;
        let text = checkpoint::epochs_text(epochs);
        file.write_at(&mut [IoSlice::new(text.as_bytes())], 0)?;
        in_flight.last += 1;
        in_flight.waiting = Some(in_flight.last);
        let new = NewEpochs {
            number: in_flight.last,
            in_flight: Arc::clone(&self.0),
            dir: dir.to_owned(),
        };
        Ok((file, new))
    }
}

impl NewEpochs {
    /// The rename is durable once the directory has been synced.
    pub(crate) fn put_in_place(&self, storage: &dyn Storage) -> io::Result<()> {
        let mut in_flight = self.in_flight.lock();
        if in_flight.waiting == Some(self.number) {
            storage.rename(&self.dir.join(NEW_EPOCHS), &self.dir.join(LEADER_EPOCHS))?;
            in_flight.waiting = None;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_log::{DIR, append, batch, config, log};
    use dohle_base::disk::fault::{FaultStorage, Op};
    use dohle_base::disk::memory::MemStorage;

    fn on_disk(storage: &dyn Storage) -> Vec<i32> {
        let epochs = checkpoint::read_epochs(storage, &Path::new(DIR).join(LEADER_EPOCHS));
        epochs.unwrap().iter().map(|(epoch, _)| epoch.0).collect()
    }

    /// Preparing a flush must not sync. Thousands of logs may get their first records at once, and all of them would wait for every sync.
    #[test]
    fn a_flush_syncs_nothing_before_it_runs() {
        let disk = FaultStorage::new(Arc::new(MemStorage::default()));
        let storage: Arc<dyn Storage> = Arc::new(disk.clone());
        let mut log = log(&storage, config());
        log.assign_epoch_start(LeaderEpoch(4), Offset(0));
        append(&mut log, &batch(1, 1, 10));
        disk.take_calls();
        let mut work = log.begin_flush().unwrap().unwrap();
        let calls = disk.take_calls();
        let mut calls = calls.iter().map(|(op, _)| *op);
        assert!(!calls.any(|op| op == Op::Sync || op == Op::SyncDir));
        assert!(on_disk(&*storage).is_empty());
        assert!(work.put_in_place().unwrap() && !work.put_in_place().unwrap());
        assert_eq!(on_disk(&*storage), [4]);
        let point = work.up_to;
        work.run().unwrap();
        log.finish_flush(point);
    }

    #[test]
    fn a_flush_that_is_over_first_has_the_epochs_on_disk_and_the_older_text_does_not_come_back() {
        let storage: Arc<dyn Storage> = Arc::new(MemStorage::default());
        let mut log = log(&storage, config());
        log.assign_epoch_start(LeaderEpoch(4), Offset(0));
        append(&mut log, &batch(1, 1, 10));
        let first = log.begin_flush().unwrap().unwrap();
        let second = log.begin_flush().unwrap().unwrap();
        assert_eq!(on_disk(&*storage), [4], "the second one needs them, too");
        log.assign_epoch_start(LeaderEpoch(7), Offset(1));
        append(&mut log, &batch(1, 1, 10));
        let third = log.begin_flush().unwrap().unwrap();
        third.run().unwrap();
        assert_eq!(on_disk(&*storage), [4, 7]);
        first.run().unwrap();
        second.run().unwrap();
        assert_eq!(on_disk(&*storage), [4, 7]);
    }

    #[test]
    fn a_flush_in_progress_does_not_affect_a_replacement_log() {
        let storage: Arc<dyn Storage> = Arc::new(MemStorage::default());
        let mut log = log(&storage, config());
        log.assign_epoch_start(LeaderEpoch(4), Offset(0));
        append(&mut log, &batch(1, 1, 10));
        let mut in_flight = log.begin_flush().unwrap().unwrap();
        let elsewhere = Path::new("/elsewhere");
        storage.rename(Path::new(DIR), elsewhere).unwrap();
        log.moved_to(elsewhere.to_owned());
        // Another log now has the same name, and its own pending version.
        storage.create_dir_all(Path::new(DIR)).unwrap();
        let others = Path::new(DIR).join(NEW_EPOCHS);
        storage.open(&others, OpenMode::Create).unwrap();
        in_flight.put_in_place().unwrap();
        assert!(storage.exists(&others));
        log.flush_now().unwrap();
        let epochs = checkpoint::read_epochs(&*storage, &elsewhere.join(LEADER_EPOCHS));
        assert_eq!(epochs.unwrap(), [(LeaderEpoch(4), Offset(0))]);
    }
}
