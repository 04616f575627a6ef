//! Copies the entries of a journal group into buffers, and checksums them. Threads share a large group by its byte ranges.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use super::journal::{ENTRY_HEADER_BYTES, EntryKind, JournalKey};
use crate::partition::flush::JournalPart;
use dohle_base::disk::block_buffer::BlockBuffer;
use dohle_base::disk::block_writer::BLOCK_BYTES;
use dohle_base::disk::storage::{File, read_exact_at};
use dohle_base::parallel::Pool;
use dohle_base::types::Offset;

/// Copying fewer bytes takes less time than waking another thread.
const MIN_SHARE_BYTES: usize = if cfg!(test) { BLOCK_BYTES } else { 256 << 10 };
/// Copied bytes are checksummed in steps of this size, while they are still in the processor's cache.
const CHECKSUM_STEP_BYTES: usize = 16 << 10;

struct Entry {
    header: [u8; ENTRY_HEADER_BYTES],
    /// The entry's bytes among those of all entries.
    range: Range<usize>,
    /// The file and the position of the batches.
    source: Option<(Arc<dyn File>, u64)>,
}

#[derive(Default)]
pub(super) struct Entries(Vec<Entry>);

impl Entries {
    /// Skips the parts whose logs have been truncated.
    pub fn of_parts(parts: &[&JournalPart]) -> Self {
        let mut entries = Self(Vec::with_capacity(parts.len()));
        for part in parts.iter().filter(|part| !part.is_stale()) {
            let key = (part.topic_id, part.partition);
            let source = (Arc::clone(&part.file), u64::from(part.position));
            entries.push(key, EntryKind::Batches, part.from, part.len, Some(source));
        }
        entries
    }

    pub fn of_voids(logs: &[JournalKey]) -> Self {
        let mut entries = Self::default();
        for key in logs {
            entries.push(*key, EntryKind::Void, Offset::ZERO, 0, None);
        }
        entries
    }

    fn push(
        &mut self,
        (topic_id, partition): JournalKey,
        kind: EntryKind,
        from: Offset,
        len: u32,
        source: Option<(Arc<dyn File>, u64)>,
    ) {
        let mut header = [0; ENTRY_HEADER_BYTES];
        header[..16].copy_from_slice(topic_id.0.as_bytes());
        header[16..20].copy_from_slice(&partition.0.to_be_bytes());
        header[20] = kind as u8;
        header[21..29].copy_from_slice(&from.0.to_be_bytes());
        header[29..].copy_from_slice(&len.to_be_bytes());
        let start = self.bytes();
        self.0.push(Entry {
            header,
            range: start..start + ENTRY_HEADER_BYTES + len as usize,
            source,
        });
    }

    pub fn count(&self) -> usize {
        self.0.len()
    }

    pub fn bytes(&self) -> usize {
        self.0.last().map_or(0, |last| last.range.end)
    }

    /// The number of threads that copying these entries can keep busy.
    pub fn useful_threads(&self) -> usize {
        self.bytes() / MIN_SHARE_BYTES
    }

    /// Appends all entries to `first`, and continues the checksum `crc` over them.
    pub fn copy(&self, first: &mut BlockBuffer, crc: u32) -> io::Result<u32> {
        self.copy_range(0..self.bytes(), first, crc)
    }

    /// Like `copy`, but only completes the last block of `first`. Each of the `shares` gets an equal part of the rest, from a thread of its own.
    /// All but the last have whole blocks.
    pub fn copy_in_parallel(
        self,
        first: &mut BlockBuffer,
        crc: u32,
        shares: &mut [BlockBuffer],
        pool: &Pool,
    ) -> io::Result<u32> {
        let (total, count) = (self.bytes(), shares.len());
        let head = first.len().next_multiple_of(BLOCK_BYTES) - first.len();
        let crc = self.copy_range(0..head, first, crc)?;
        let share_bytes = (total - head) / count / BLOCK_BYTES * BLOCK_BYTES;
        let start = |at: usize| match at < count {
            true => head + at * share_bytes,
            false => total,
        };
        let work = shares.iter_mut().enumerate();
        let work = work.map(|(at, buffer)| {
            (
                std::mem::take(buffer),
                start(at)..start(at + 1),
                if at == 0 { crc } else { 0 },
            )
        });
        let copied = pool.map(work.collect(), count, move |(mut buffer, range, seed)| {
            buffer.clear_for(range.len());
            let sum = self.copy_range(range.clone(), &mut buffer, seed);
            // A CRC is linear: that of the whole is the XOR of its parts' CRCs, each shifted by the bytes that follow the part.
            let shift = |sum| crc32c::crc32c_combine(sum, 0, total - range.end);
            (buffer, sum.map(shift))
        });
        let mut whole = Ok(0);
        for (place, (buffer, sum)) in shares.iter_mut().zip(copied) {
            *place = buffer;
            whole = whole.and_then(|whole| Ok(whole ^ sum?));
        }
        whole
    }

    fn copy_range(&self, range: Range<usize>, out: &mut BlockBuffer, crc: u32) -> io::Result<u32> {
        let (mut crc, mut summed) = (crc, out.len());
        let first = (self.0).partition_point(|entry| entry.range.end <= range.start);
        let entries = self.0.iter().skip(first);
        for entry in entries.take_while(|entry| entry.range.start < range.end) {
            let from = range.start.saturating_sub(entry.range.start);
            let to = range.end.min(entry.range.end) - entry.range.start;
            let header = entry.header.get(from..to.min(ENTRY_HEADER_BYTES));
            out.extend(header.unwrap_or_default());
            if let Some((file, position)) = &entry.source {
                let [from, to] = [from, to].map(|at| at.saturating_sub(ENTRY_HEADER_BYTES));
                copy_batches(&**file, position + from as u64, to - from, out)?;
            }
            if out.len() - summed >= CHECKSUM_STEP_BYTES {
                crc = crc32c::crc32c_append(crc, out.get_mut(summed));
                summed = out.len();
            }
        }
        Ok(crc32c::crc32c_append(crc, out.get_mut(summed)))
    }
}

fn copy_batches(
    file: &dyn File,
    position: u64,
    len: usize,
    out: &mut BlockBuffer,
) -> io::Result<()> {
    let start = out.len();
    file.visit_buffered(position, len, &mut |bytes| {
        out.extend(&bytes);
        true
    });
    // Batches that were not buffered, or whose tail has just been written, are in the page cache.
    let copied = out.len() - start;
    out.resize(start + len);
    read_exact_at(file, out.get_mut(start + copied), position + copied as u64)
}
