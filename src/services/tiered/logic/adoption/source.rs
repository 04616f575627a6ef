//! Locates, decompresses and verifies the batches of an adopted segment.
//!
//! The plugin compresses a segment in *blocks* of a fixed size, which ignore the boundaries of batches. It calls them chunks.

use std::ops::Range;

use minicbor::{Decode, Encode};

use crate::table::Chunk;
use crate::{TierError, layout};
use dohle_base::types::Offset;
use dohle_protocol::compression::{Compression, decompress};
use dohle_protocol::record_batch::{Batches, ensure_crc};

/// The maximum number of bytes that one request to the store returns.
pub(super) const MAX_CHUNK_BYTES: u64 = 256 << 20;

/// The object that holds the batches of an adopted segment.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Source {
    /// The key without its suffix.
    #[n(0)]
    pub stem: String,
    /// The offsets of the whole object. The segment may be only a part of it.
    #[n(1)]
    pub start: Offset,
    #[n(2)]
    pub end: Offset,
    /// The size before compression. The positions of chunks refer to the uncompressed data.
    #[n(3)]
    pub bytes: u64,
    /// `None` if the object is not compressed.
    #[n(4)]
    pub blocks: Option<Blocks>,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Blocks {
    /// The uncompressed size of every block but the last. Never zero.
    #[n(0)]
    pub block_bytes: u32,
    /// The size of each block's zstd frame.
    #[n(1)]
    pub sizes: Vec<u32>,
}

/// Adjacent blocks that are needed by the same chunks, and are downloaded together.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Piece {
    /// The positions in the object.
    pub stored: Range<u64>,
    /// The positions after decompression.
    pub positions: Range<u64>,
    pub sizes: Vec<u32>,
    /// The indexes of the chunks that need the piece.
    pub chunks: Range<usize>,
}

impl Blocks {
    /// The position of a block in the object.
    pub(super) fn position(&self, block: usize) -> u64 {
        self.sizes.iter().take(block).copied().map(u64::from).sum()
    }

    /// The pieces that cover `chunk`, which is one of `chunks`. `bytes` is the uncompressed size of the object.
    pub fn pieces(&self, bytes: u64, chunks: &[Chunk], chunk: &Chunk) -> Vec<Piece> {
        let step = u64::from(self.block_bytes.max(1));
        let first = (chunk.position / step) as usize;
        let after = chunk.range().end.div_ceil(step) as usize;
        let (mut pieces, mut stored) = (Vec::<Piece>::new(), self.position(first));
        for (block, &size) in self.sizes.iter().enumerate().take(after).skip(first) {
            let start = block as u64 * step;
            let (end, stored_end) = ((start + step).min(bytes), stored + u64::from(size));
            let users = chunks.partition_point(|entry| entry.range().end <= start)
                ..chunks.partition_point(|entry| entry.position < end);
            match pieces.last_mut().filter(|last| last.chunks == users) {
                Some(last) => {
                    (last.stored.end, last.positions.end) = (stored_end, end);
                    last.sizes.push(size);
                }
                None => pieces.push(Piece {
                    stored: stored..stored_end,
                    positions: start..end,
                    sizes: vec![size],
                    chunks: users,
                }),
            }
            stored = stored_end;
        }
        pieces
    }
}

impl Piece {
    pub fn bytes(&self) -> usize {
        self.positions.end.saturating_sub(self.positions.start) as usize
    }

    /// `key` names the object in the error.
    pub fn decompress(&self, key: &str, mut stored: &[u8]) -> Result<Vec<u8>, TierError> {
        let damaged = |reason: &str| {
            let reason = format!("cannot decompress bytes {:?}: {reason}", self.stored);
            TierError::damaged(key, &reason)
        };
        let mut data = Vec::with_capacity(self.bytes());
        for size in &self.sizes {
            let split = stored.split_at_checked(*size as usize);
            let (frame, rest) = split.ok_or_else(|| damaged("a chunk is truncated"))?;
            let block = decompress(Compression::Zstd, frame, self.bytes());
            data.extend(block.map_err(|error| damaged(&error.to_string()))?);
            stored = rest;
            if data.len() > self.bytes() {
                break;
            }
        }
        match data.len() == self.bytes() {
            true => Ok(data),
            false => Err(damaged("the size differs from the manifest")),
        }
    }

    /// The part of the decompressed piece that belongs to a chunk.
    pub fn part_of<'a>(&self, chunk: &Chunk, data: &'a [u8]) -> &'a [u8] {
        let relative = |at: u64| (at.saturating_sub(self.positions.start) as usize).min(data.len());
        let part = data.get(relative(chunk.position)..relative(chunk.range().end));
        part.unwrap_or_default()
    }
}

impl Source {
    pub fn key(&self) -> String {
        format!("{}{}", self.stem, layout::LOG)
    }

    /// Checks the CRCs and the offsets of a chunk's batches, because Kafka's objects have no other checksum. Returns the size of the batches that
    /// start before the chunk's end offset. Later batches belong to the next chunk, or to a log history that was discarded.
    pub fn verify(&self, chunk: &Chunk, data: &[u8]) -> Result<usize, TierError> {
        let (mut next, mut position, mut kept) = (self.start, 0, 0);
        let damaged = |position: usize, reason: &str| {
            let at = chunk.position + position as u64;
            TierError::damaged(
                &self.key(),
                &format!("at byte {at} of the segment: {reason}"),
            )
        };
        for batch in Batches::new(data) {
            let checked = batch.and_then(|batch| ensure_crc(batch.1).map(|()| batch));
            let (header, bytes) = checked.map_err(|error| damaged(position, &error.to_string()))?;
            if !(next..self.end).contains(&header.base_offset) || header.next_offset() > self.end {
                return Err(damaged(position, "the offsets are out of order"));
            }
            (next, position) = (header.next_offset(), position + bytes.len());
            if header.base_offset < chunk.end {
                kept = position;
            }
        }
        // Compaction may have removed the last records of a segment, but any other chunk ends at an offset from the index.
        if position != chunk.bytes as usize || (chunk.range().end < self.bytes && next < chunk.end)
        {
            return Err(damaged(
                position,
                "the batches do not match the offset index",
            ));
        }
        Ok(kept)
    }
}
