//! Writes `leader-epoch-checkpoint`. The file is replaced as a whole, either as part of a flush or immediately.
//!
//! A flush writes a temporary file, syncs it along with the other files, and then renames it. The epochs are not durable until then.
//! The temporary file can be written in advance, without the log's lock.
//! A caller that needs them durable sooner writes the file immediately, which supersedes the flush's temporary file.

use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};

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
    /// The text of the temporary file, if an `EpochWrite` has written it. The flush must sync that same open file, or it could miss a write error.
    staged: Option<(String, Weak<dyn File>)>,
}

/// Its lock is held during disk I/O, so code that holds the partition's lock must not wait for it.
#[derive(Debug, Default)]
pub(crate) struct EpochFile(Arc<Mutex<InProgress>>);

/// A new version of the file, which may be renamed into place once it is durable.
#[derive(Debug)]
pub(crate) struct NewEpochs {
    number: u64,
    in_flight: Arc<Mutex<InProgress>>,
    dir: PathBuf,
}

/// Writes the temporary file for the next flush, without the log's lock.
#[derive(Debug)]
pub(crate) struct EpochWrite {
    after: u64,
    in_flight: Arc<Mutex<InProgress>>,
    storage: Arc<dyn Storage>,
    dir: PathBuf,
    text: String,
}

impl EpochWrite {
    /// Blocks on disk I/O. If the text is outdated when the flush begins, the flush writes it again.
    pub(crate) fn run(self) -> io::Result<Option<Arc<dyn File>>> {
        let mut in_flight = self.in_flight.lock();
        if in_flight.last != self.after {
            return Ok(None);
        }
        in_flight.staged = None;
        let file = match write_temporary(&*self.storage, &self.dir, &self.text) {
            // A move or a deletion may have renamed the directory. Otherwise, the flush reports the error.
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            written => written?,
        };
        in_flight.staged = Some((self.text, Arc::downgrade(&file)));
        Ok(Some(file))
    }
}

fn write_temporary(storage: &dyn Storage, dir: &Path, text: &str) -> io::Result<Arc<dyn File>> {
    let file = storage.open(&dir.join(NEW_EPOCHS), OpenMode::Create)?;
    file.truncate(0)?;
    file.write_at(&mut [IoSlice::new(text.as_bytes())], 0)?;
    Ok(file)
}

impl EpochFile {
    /// Returns `None` while the temporary file holds a pending version.
    pub(crate) fn begin_write(
        &self,
        storage: &Arc<dyn Storage>,
        dir: &Path,
        epochs: &[(LeaderEpoch, Offset)],
    ) -> Option<EpochWrite> {
        let in_flight = self.0.try_lock()?;
        in_flight.waiting.is_none().then(|| EpochWrite {
            after: in_flight.last,
            in_flight: Arc::clone(&self.0),
            storage: Arc::clone(storage),
            dir: dir.to_owned(),
            text: checkpoint::epochs_text(epochs),
        })
    }

    /// Whether another flush is writing a version, or has not renamed it yet.
    pub(crate) fn is_in_flight(&self) -> bool {
        self.0
            .try_lock()
            .is_none_or(|in_flight| in_flight.waiting.is_some())
    }

    /// Cancels the pending rename, because the log has moved or another log has its directory. Returns whether a version was pending.
    pub(crate) fn give_up(&self) -> bool {
        let mut in_flight = self.0.lock();
        in_flight.last += 1;
        in_flight.staged = None;
        in_flight.waiting.take().is_some()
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

    /// Writes a pending version, which must be synced before it is renamed. If another version is pending, use `write` instead. Unless `may_block`,
    /// fails with `WouldBlock` if no `EpochWrite` has written these epochs.
    pub(crate) fn prepare(
        &self,
        storage: &dyn Storage,
        dir: &Path,
        epochs: &[(LeaderEpoch, Offset)],
        may_block: bool,
    ) -> io::Result<(Arc<dyn File>, NewEpochs)> {
        let mut in_flight = match may_block {
            true => self.0.lock(),
            false => self.0.try_lock().ok_or(io::ErrorKind::WouldBlock)?,
        };
        let text = checkpoint::epochs_text(epochs);
        let staged = in_flight.staged.take().filter(|staged| staged.0 == text);
        let file = match staged.and_then(|(_, file)| file.upgrade()) {
            Some(file) => file,
            None if may_block => write_temporary(storage, dir, &text)?,
            None => return Err(io::ErrorKind::WouldBlock.into()),
        };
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
    fn a_flush_uses_the_file_that_was_written_in_advance_only_if_it_is_current() {
        for (has_new_epoch, is_closed) in [(false, false), (true, false), (false, true)] {
            let disk = FaultStorage::new(Arc::new(MemStorage::default()));
            let storage: Arc<dyn Storage> = Arc::new(disk.clone());
            let mut log = log(&storage, config());
            log.assign_epoch_start(LeaderEpoch(4), Offset(0));
            append(&mut log, &batch(1, 1, 10));
            let file = log.begin_epoch_write().unwrap().run().unwrap();
            let _open = file.filter(|_| !is_closed);
            if has_new_epoch {
                log.assign_epoch_start(LeaderEpoch(7), Offset(1));
            }
            disk.take_calls();
            let work = log.begin_flush().unwrap().unwrap();
            let write = (Op::Write, Path::new(DIR).join(NEW_EPOCHS));
            assert_eq!(
                disk.take_calls().contains(&write),
                has_new_epoch || is_closed
            );
            work.run().unwrap();
            assert_eq!(on_disk(&*storage), [4, 7][..1 + usize::from(has_new_epoch)]);
        }
    }

    #[test]
    fn a_late_write_changes_neither_a_pending_version_nor_the_directory_of_another_log() {
        let storage: Arc<dyn Storage> = Arc::new(MemStorage::default());
        let mut log = log(&storage, config());
        log.assign_epoch_start(LeaderEpoch(4), Offset(0));
        append(&mut log, &batch(1, 1, 10));
        let late = log.begin_epoch_write().unwrap();
        log.assign_epoch_start(LeaderEpoch(7), Offset(1));
        let work = log.begin_flush().unwrap().unwrap();
        log.assign_epoch_start(LeaderEpoch(8), Offset(1));
        assert!(log.begin_epoch_write().is_none());
        late.run().unwrap();
        work.run().unwrap();
        assert_eq!(on_disk(&*storage), [4, 7]);

        let late = log.begin_epoch_write().unwrap();
        log.mark_out_of_use();
        late.run().unwrap();
        assert!(!storage.exists(&Path::new(DIR).join(NEW_EPOCHS)));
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
