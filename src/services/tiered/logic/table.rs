//! The segment table: everything that a reader needs to serve one remote segment without looking at any other.
//!
//! A segment is read in chunks of whole batches. A chunk's checksum also covers the offsets and leader epochs, which the batches' own checksums do not.

use std::ops::Range;

use minicbor::{Decode, Encode};

use crate::TierError;
use crate::adoption::source::Source;
use dohle_base::types::{Offset, ProducerId, TimestampMs};
use dohle_protocol::record_batch::{BatchHeader, Batches};

/// A chunk ends with the first batch that reaches this size.
pub const CHUNK_BYTES: u32 = 4 << 20;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct Chunk {
    /// The offset after the chunk's last batch.
    #[n(0)]
    pub end: Offset,
    #[n(1)]
    pub position: u64,
    #[n(2)]
    pub bytes: u32,
    /// The CRC32C of the chunk.
    #[n(3)]
    pub checksum: u32,
    #[n(4)]
    pub max_timestamp: TimestampMs,
}

impl Chunk {
    pub fn range(&self) -> Range<u64> {
        self.position..self.position + u64::from(self.bytes)
    }

    /// `key` names the object in the error.
    pub fn verify(&self, key: &str, data: &[u8]) -> Result<(), TierError> {
        if data.len() == self.bytes as usize && crc32c::crc32c(data) == self.checksum {
            return Ok(());
        }
        let reason = format!("checksum mismatch in bytes {:?}", self.range());
        Err(TierError::damaged(key, &reason))
    }
}

/// An entry of Kafka's transaction index.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct Aborted {
    #[n(0)]
    pub producer_id: ProducerId,
    #[n(1)]
    pub first_offset: Offset,
    /// The offset of the marker.
    #[n(2)]
    pub last_offset: Offset,
    #[n(3)]
    pub last_stable_offset: Offset,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Encode, Decode)]
pub struct SegmentTable {
    #[n(0)]
    pub chunks: Vec<Chunk>,
    /// All aborted transactions that overlap the segment, also those whose markers are in later segments. In the order of their markers.
    #[n(1)]
    pub aborted: Vec<Aborted>,
    /// Set if the segment was adopted from Kafka. Its chunks then overlap, and have no checksums.
    #[n(2)]
    pub source: Option<Source>,
}

impl SegmentTable {
    /// The chunks that end after `offset`.
    pub fn chunks_after(&self, offset: Offset) -> &[Chunk] {
        let first = self.chunks.partition_point(|chunk| chunk.end <= offset);
        self.chunks.split_at(first).1
    }

    pub fn aborted_in(&self, offsets: Range<Offset>) -> impl Iterator<Item = &Aborted> {
        let first = self
            .aborted
            .partition_point(|transaction| transaction.last_offset < offsets.start);
        let later = self.aborted.iter().skip(first);
        later.filter(move |transaction| transaction.first_offset < offsets.end)
    }
}

/// The batches of a downloaded chunk, so that a fetch needs no disk access to find its range.
#[derive(Debug, Clone, Default)]
pub struct BatchIndex {
    /// The base offset of the first batch.
    base: Offset,
    batches: Vec<IndexedBatch>,
}

/// Offsets are relative to `BatchIndex::base`.
#[derive(Debug, Clone, Copy)]
struct IndexedBatch {
    start: u32,
    end: u32,
    end_position: u32,
}

/// Whole batches of a chunk.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChunkSlice {
    pub positions: Range<u32>,
    pub offsets: Range<Offset>,
}

impl BatchIndex {
    /// `data` has been verified.
    pub fn of(data: &[u8]) -> Self {
        let (mut index, mut end_position) = (Self::default(), 0);
        for (header, bytes) in Batches::new(data).map_while(Result::ok) {
            end_position += bytes.len() as u32;
            index.push(&header, end_position);
        }
        index.batches.shrink_to_fit();
        index
    }

    fn push(&mut self, header: &BatchHeader, end_position: u32) {
        if self.batches.is_empty() {
            self.base = header.base_offset;
        }
        let relative = |offset: Offset| u32::try_from(offset.0 - self.base.0).unwrap_or(u32::MAX);
        let batch = IndexedBatch {
            start: relative(header.base_offset),
            end: relative(header.next_offset()),
            end_position,
        };
        self.batches.push(batch);
    }

    pub fn memory_bytes(&self) -> u64 {
        size_of_val(self.batches.as_slice()) as u64
    }

    /// The batches that overlap `offsets`, up to `max_bytes`, but at least one. `None` if no batch overlaps.
    pub fn slice(&self, offsets: Range<Offset>, max_bytes: usize) -> Option<ChunkSlice> {
        let absolute = |relative: u32| self.base.plus(i64::from(relative));
        let skipped = self
            .batches
            .partition_point(|batch| absolute(batch.end) <= offsets.start);
        let (before, rest) = self.batches.split_at(skipped);
        let position = before.last().map_or(0, |entry| entry.end_position);
        let first = rest
            .first()
            .filter(|entry| absolute(entry.start) < offsets.end)?;
        let count = rest.partition_point(|entry| {
            (entry.end_position - position) as usize <= max_bytes
                && absolute(entry.start) < offsets.end
        });
        let last = rest.get(count.saturating_sub(1))?;
        Some(ChunkSlice {
            positions: position..last.end_position,
            offsets: absolute(first.start)..absolute(last.end),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Three batches of 100 bytes, with a gap before the last.
    fn index() -> BatchIndex {
        let batch = |(start, end, end_position)| IndexedBatch {
            start,
            end,
            end_position,
        };
        BatchIndex {
            base: Offset(10),
            batches: [(0, 5, 100), (5, 10, 200), (20, 25, 300)]
                .map(batch)
                .to_vec(),
        }
    }

    #[test]
    fn a_slice_has_whole_batches_within_both_limits() {
        let table = [
            ((10, 99, 1000), Some((0..300, 10..35))),
            ((16, 99, 250), Some((100..300, 15..35))),
            ((16, 99, 1), Some((100..200, 15..20))),
            ((10, 16, 1000), Some((0..200, 10..20))),
            ((22, 99, 1000), Some((200..300, 30..35))),
            ((22, 30, 1000), None),
            ((35, 99, 1000), None),
        ];
        for ((start, end, max_bytes), expected) in table {
            let slice = index().slice(Offset(start)..Offset(end), max_bytes);
            let found =
                slice.map(|batch| (batch.positions, batch.offsets.start.0..batch.offsets.end.0));
            assert_eq!(found, expected, "{start}..{end}, {max_bytes} bytes");
        }
    }

    #[test]
    fn a_transaction_is_reported_for_every_range_that_it_overlaps() {
        let aborted = |(first, last)| Aborted {
            producer_id: ProducerId(first),
            first_offset: Offset(first),
            last_offset: Offset(last),
            last_stable_offset: Offset(0),
        };
        let table = SegmentTable {
            chunks: Vec::new(),
            aborted: [(3, 5), (8, 9), (1, 50)].map(aborted).to_vec(),
            source: None,
        };
        let found = table.aborted_in(Offset(6)..Offset(8));
        assert_eq!(
            Vec::from_iter(found.map(|transaction| transaction.producer_id.0)),
            [1]
        );
    }
}
