//! Moves a replica to another log directory of the same broker (KIP-113). The steps, in order:
//!
//! 1. Ensure that the log exists on disk, then create an empty copy in the target directory, named `<topic>-<partition>.<uuid>-future` as in
//!    Kafka (`create_future`). Fill the copy, and flush it up to the log's durable offset (`future_log`).
//! 2. Void any older entries for the partition in the target's journal, and rename the copy to the log's name (`promote`).
//! 3. Sync the rename, then delete the old log, sync the deletion and void its journal entries (`finish_promotion`).
//!
//! A crash before step 2 leaves the log and a copy that is resumed. A crash before the end of step 3 leaves two logs with the same name, and
//! the copy has every durable record. Startup then uses the one in the assigned directory. The caller is responsible for locking.

use std::io;
use std::sync::Arc;

use super::ReplicaStore;
use super::checkpoints::LogIncarnation;
use super::folders::{FUTURE_SUFFIX, retired_name};
use crate::partition::partition_log::PartitionLog;
use dohle_base::types::TimestampMs;

impl ReplicaStore {
    /// Creates an empty future replica in this directory. The source log is created on disk first, so that startup never finds only the copy
    /// and considers the log lost.
    pub fn create_future(&self, log: &mut PartitionLog) -> io::Result<PartitionLog> {
        log.ensure_made()?;
        self.storage.sync_dir(log.directory())?;
        self.storage.sync_dir(log.parent_directory())?;
        let name = retired_name(log.topic_partition(), FUTURE_SUFFIX);
        let mut future = log.unmade_copy(Arc::clone(&self.storage), &self.path().join(name));
        future.incarnation = LogIncarnation::new(&self.count);
        if let Err(error) = future.start_like(log) {
            // Startup would resume the move from this directory.
            let path = future.directory().to_owned();
            self.doomed.lock().folders.push((path, TimestampMs(0)));
            return Err(error);
        }
        self.dir.log_added();
        Ok(future)
    }

    /// Renames the future replica in this directory to the log's name.
    pub fn promote(&self, future: &mut PartitionLog) -> io::Result<()> {
        let name = future.topic_partition().clone();
        self.forget_journaled(&name, future.topic_id())?;
        let to = self.path().join(name.to_string());
        self.clear(&to, &name)?;
        self.storage.rename(future.directory(), &to)?;
        future.moved_to(to);
        Ok(())
    }

    /// Makes the rename of `promote` durable, and then deletes the old log in the other directory.
    pub fn finish_promotion(
        &self,
        (old, of): (&mut PartitionLog, &ReplicaStore),
        now: TimestampMs,
    ) -> io::Result<()> {
        self.storage.sync_dir(self.path())?;
        of.delete(old, now)?;
        self.storage.sync_dir(of.path())?;
        of.forget_journaled(old.topic_partition(), old.topic_id())
    }
}
