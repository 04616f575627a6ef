//! Iterates over the batch headers of a segment file, reading a few kilobytes at a time.

use std::io;
use std::sync::Arc;

use dohle_base::disk::log_dir_storage::is_damage;
use dohle_base::disk::storage::{File, read_exact_at};
use dohle_protocol::record_batch::{BatchHeader, HEADER_BYTES};

/// The size of one read, which covers the headers of several small batches or of one large batch.
const CHUNK_BYTES: usize = 4096;

/// A batch header and its position.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ScannedBatch {
    pub(crate) header: BatchHeader,
    pub(crate) position: u32,
    pub(crate) size: u32,
}

impl ScannedBatch {
    pub(crate) fn end(&self) -> u32 {
        self.position + self.size
    }

    pub(crate) fn read(&self, file: &dyn File) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; self.size as usize];
        read_exact_at(file, &mut bytes, u64::from(self.position))?;
        Ok(bytes)
    }
}

/// Iterates to the end of the segment. An incomplete batch yields an error and ends the iteration.
#[derive(Debug)]
pub(crate) struct BatchScan {
    file: Arc<dyn File>,
    position: u32,
    end: u32,
    chunk: Vec<u8>,
    chunk_at: u32,
    failed: bool,
}

impl BatchScan {
    pub(crate) fn new(file: Arc<dyn File>, position: u32, end: u32) -> Self {
        Self {
            file,
            position,
            end,
            chunk: Vec::new(),
            chunk_at: position,
            failed: false,
        }
    }

    fn header(&mut self) -> io::Result<ScannedBatch> {
        let cut = || io::Error::new(io::ErrorKind::InvalidData, "truncated record batch");
        let room = self.end - self.position;
        if (room as usize) < HEADER_BYTES {
            return Err(cut());
        }
        let start = (self.position - self.chunk_at) as usize;
        if self.chunk.len() < start + HEADER_BYTES {
            self.chunk.resize(CHUNK_BYTES.min(room as usize), 0);
            let position = u64::from(self.position);
            match read_exact_at(&*self.file, &mut self.chunk, position) {
                // Retry with only the header, because the missing or unreadable bytes may come after it.
                Err(error) if is_damage(&error) => {
                    self.chunk.truncate(HEADER_BYTES);
                    read_exact_at(&*self.file, &mut self.chunk, position)?;
                }
                read => read?,
            }
            self.chunk_at = self.position;
        }
        let start = (self.position - self.chunk_at) as usize;
        let bytes = self.chunk.get(start..).ok_or_else(cut)?;
        let header = BatchHeader::parse(bytes)
            .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
        let size = u32::try_from(header.size_in_bytes()).map_err(|_| cut())?;
        if size > room {
            return Err(cut());
        }
        Ok(ScannedBatch {
            header,
            position: self.position,
            size,
        })
    }
}

impl Iterator for BatchScan {
    type Item = io::Result<ScannedBatch>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.failed || self.position >= self.end {
            return None;
        }
        let found = self.header();
        match &found {
            Ok(batch) => self.position = batch.end(),
            Err(_) => self.failed = true,
        }
        Some(found)
    }
}
