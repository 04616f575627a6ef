//! `lost-records-checkpoint`: the replicas that have lost records, until the controller knows of the loss or the records are replicated again.
//!
//! The evidence of a loss does not last: startup lowers the checkpoints, removes the shutdown marker and recreates missing directories. A loss is
//! therefore written here before its evidence is overwritten, and before any other checkpoint of the directory.
//!
//! The file has the format of Kafka's checkpoints, with topic ids instead of names. The offset -1 stands for `Loss::Possible`, and the topic `#all` for
//! every log in the directory. The file exists only while it has entries.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;

use crate::directory::checkpoint::{self, Offsets};
use crate::partition::partition_log::remove_files;
use dohle_base::disk::is_disk_full;
use dohle_base::disk::storage::{OpenMode, Storage};
use dohle_base::types::{Offset, PartitionId, TopicId, TopicPartition};

const FILE_NAME: &str = "lost-records-checkpoint";
const ALL_LOGS: &str = "#all";

/// A larger loss includes a smaller one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Loss {
    /// The log may have lost records, but a crash can have the same effect on a log that has acknowledged none.
    Possible,
    /// The log has lost committed records. As far as is known, they extend to this offset.
    Certain(Offset),
}

/// `None` stands for every log in the directory.
pub type LossKey = Option<(TopicId, PartitionId)>;

#[derive(Debug, Default)]
struct Entries {
    losses: BTreeMap<LossKey, Loss>,
    /// The file lacks a change.
    is_dirty: bool,
    /// The number of calls of `record`.
    additions: u64,
}

/// The losses of one log directory.
#[derive(Debug)]
pub struct LossCheckpoint {
    storage: Arc<dyn Storage>,
    dir: PathBuf,
    entries: Mutex<Entries>,
}

impl LossCheckpoint {
    pub(super) fn new(storage: Arc<dyn Storage>, dir: &Path) -> Self {
        Self {
            storage,
            dir: dir.to_owned(),
            entries: Mutex::default(),
        }
    }

    /// Reads the file. If it is damaged, any log may have been listed in it.
    pub(crate) fn load(&self) -> io::Result<()> {
        let path = self.dir.join(FILE_NAME);
        match self.storage.open(&path, OpenMode::Read) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            opened => drop(opened?),
        }
        let stored = checkpoint::read_offsets(&*self.storage, &path)?;
        let damaged = stored.number.is_none().then_some((None, Loss::Possible));
        let listed = stored.by_name.into_iter().map(|(name, offset)| {
            let key = name.topic.parse().ok().map(|id| (id, name.partition));
            match offset < Offset::ZERO {
                true => (key, Loss::Possible),
                false => (key, Loss::Certain(offset)),
            }
        });
        self.entries.lock().add(listed.chain(damaged));
        Ok(())
    }

    pub fn get(&self, key: LossKey) -> Option<Loss> {
        self.entries.lock().losses.get(&key).copied()
    }

    /// Adds losses, and makes them durable. After an error, the directory's next checkpoint retries the write.
    pub fn record(&self, losses: impl IntoIterator<Item = (LossKey, Loss)>) -> io::Result<()> {
        let mut entries = self.entries.lock();
        entries.additions += 1;
        entries.is_dirty |= entries.add(losses);
        self.write(&mut entries)
    }

    /// Like `record`, but tolerates a full disk, on which a node must start to free space. Any other error stops the startup while the evidence exists.
    pub(crate) fn record_at_startup(
        &self,
        losses: impl IntoIterator<Item = (LossKey, Loss)>,
    ) -> io::Result<()> {
        match self.record(losses) {
            Err(error) if is_disk_full(&error) => {
                dohle_base::warn!(at = %self.dir.display(), %error, "cannot write the list of replicas that have lost records yet; continuing startup");
                Ok(())
            }
            recorded => recorded,
        }
    }

    /// Removes the entries for which `is_kept` returns false. `is_kept` runs without this checkpoint's lock, so it may lock a partition.
    pub fn retain(&self, is_kept: impl Fn(LossKey) -> bool) -> io::Result<()> {
        let (mut removed, additions): (Vec<LossKey>, u64) = {
            let entries = self.entries.lock();
            (entries.losses.keys().copied().collect(), entries.additions)
        };
        removed.retain(|key| !is_kept(*key));
        let mut entries = self.entries.lock();
        // A replica may have had another loss meanwhile. The next call removes the entries.
        if removed.is_empty() || entries.additions != additions {
            return Ok(());
        }
        for key in &removed {
            entries.losses.remove(key);
        }
        entries.is_dirty = true;
        self.write(&mut entries)
    }

    /// Retries a write that has failed.
    pub(super) fn flush(&self) -> io::Result<()> {
        self.write(&mut self.entries.lock())
    }

    fn write(&self, entries: &mut Entries) -> io::Result<()> {
        if !entries.is_dirty {
            return Ok(());
        }
        let path = self.dir.join(FILE_NAME);
        if entries.losses.is_empty() {
            remove_files(&*self.storage, &[path])?;
            self.storage.sync_dir(&self.dir)?;
        } else {
            let lines = entries.losses.iter().map(|(key, loss)| {
                let name = match key {
                    Some((topic, index)) => TopicPartition::new(topic.to_string(), index.0),
                    None => TopicPartition::new(ALL_LOGS, 0),
                };
                match loss {
                    Loss::Possible => (name, Offset(-1)),
                    Loss::Certain(offset) => (name, *offset),
                }
            });
            // Only a checkpoint with a number gets a checksum.
            let offsets = Offsets {
                number: Some(0),
                by_name: lines.collect(),
            };
            checkpoint::write_offsets(&*self.storage, &path, &offsets)?;
        }
        entries.is_dirty = false;
        Ok(())
    }
}

impl Entries {
    /// Returns whether an entry has changed.
    fn add(&mut self, losses: impl IntoIterator<Item = (LossKey, Loss)>) -> bool {
        let mut is_changed = false;
        for (key, loss) in losses {
            if self.losses.get(&key).is_none_or(|known| *known < loss) {
                self.losses.insert(key, loss);
                is_changed = true;
            }
        }
        is_changed
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dohle_base::disk::memory::MemStorage;
    use dohle_base::disk::storage::write_atomically;

    #[test]
    fn losses_survive_a_restart_until_they_are_removed() {
        let (storage, dir): (Arc<dyn Storage>, _) =
            (Arc::new(MemStorage::default()), Path::new("/data"));
        storage.create_dir_all(dir).unwrap();
        let restart = || {
            let losses = LossCheckpoint::new(Arc::clone(&storage), dir);
            losses.load().unwrap();
            losses
        };
        let key = |index| Some((TopicId(uuid::Uuid::from_u128(7)), PartitionId(index)));
        let (short, old) = (Loss::Certain(Offset(9)), Loss::Certain(Offset::ZERO));
        let first = [(key(0), short), (key(1), Loss::Possible), (None, old)];
        restart().record(first).unwrap();
        restart().record([(key(0), Loss::Possible)]).unwrap();
        assert_eq!(
            first.map(|(key, _)| restart().get(key)),
            first.map(|(_, loss)| Some(loss))
        );

        restart().retain(|kept| kept == key(1)).unwrap();
        assert_eq!(
            first.map(|(key, _)| restart().get(key)),
            [None, Some(Loss::Possible), None]
        );
        restart().retain(|_| false).unwrap();
        assert!(!storage.exists(&dir.join(FILE_NAME)));

        write_atomically(&*storage, &dir.join(FILE_NAME), b"0\n3\n").unwrap();
        assert_eq!(restart().get(None), Some(Loss::Possible));
    }
}
