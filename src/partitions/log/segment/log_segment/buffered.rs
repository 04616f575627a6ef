//! The segment operations that concern its `Tail`.

use std::io::{self, IoSlice};
use std::sync::Arc;

use super::LogSegment;
use crate::segment::tail::{Tail, TailWrite};
use dohle_base::disk::storage::Storage;
use dohle_base::memory::budget;
use dohle_base::types::Offset;

impl LogSegment {
    pub(crate) fn tail(&self) -> Option<&Tail> {
        self.tail.as_deref()
    }

    /// Like `write`, but keeps the batches in memory if the budget allows it. They begin at `offset`.
    pub(crate) fn write_buffered(
        &mut self,
        storage: &dyn Storage,
        offset: Offset,
        slices: &mut [IoSlice<'_>],
    ) -> io::Result<()> {
        // Readers expect the file to exist, and would wait for another thread to open it.
        self.plain_file(storage)?;
        let tail = self.tail.get_or_insert_with(|| {
            let tail = Arc::new(Tail::new(budget()));
            self.state.lock().tail = Some(Arc::clone(&tail));
            tail
        });
        match tail.try_push(offset, self.size, slices) {
            true => Ok(()),
            false => self.write(storage, slices),
        }
    }

    /// Returns `None` if the tail is empty.
    pub(crate) fn begin_tail_write(&self, storage: &dyn Storage) -> io::Result<Option<TailWrite>> {
        let Some(tail) = self.tail.clone().filter(|tail| tail.bytes() > 0) else {
            return Ok(None);
        };
        Ok(Some(TailWrite {
            file: self.plain_file(storage)?,
            tail,
        }))
    }
}
