//! The bytes that a failed append leaves in a segment's files. They are not part of the log, and are removed before the next write.

use std::io;

use super::LogSegment;
use crate::segment::transaction_index::ENTRY_BYTES;
use dohle_base::disk::storage::{OpenMode, Storage};

impl LogSegment {
    pub(crate) fn suspect_excess(&mut self) {
        self.may_have_excess = true;
    }

    pub(crate) fn may_have_excess(&self) -> bool {
        self.may_have_excess
    }

    /// The truncation is synced, because the bytes may include whole batches. After a power failure, those would hide the batches that the journal has
    /// for the same offsets.
    pub(crate) fn discard_excess(&mut self, storage: &dyn Storage) -> io::Result<()> {
        let file = self.file(storage)?;
        file.truncate(self.size.into())?;
        file.sync_data()?;
        match storage.open(&self.path(".txnindex"), OpenMode::Write) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            index => {
                let index = index?;
                index.truncate(self.aborted.len() * ENTRY_BYTES)?;
                index.sync_data()?;
            }
        }
        self.may_have_excess = false;
        Ok(())
    }
}
