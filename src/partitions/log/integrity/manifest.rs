//! The manifest: what a partition's folder should contain, and its encoding.
//!
//! All numbers are big-endian. A list is a 32-bit count and its items; an optional value is a byte (0 or 1) and the value.
//!
//! | part | fields |
//! | --- | --- |
//! | file | `DSM`, format (2), topic id, `after_checkpoint`, log start, list of epochs, list of segments, optional replacement, CRC-32C |
//! | epoch | leader epoch, start offset |
//! | segment | base offset, list of blocks, optional summary |
//! | block | end position, end offset, state (0 unchecked, 1 sound, 2 damaged, 3 damaged without checksum), checksum |
//! | summary | optional largest timestamp and its offset, optional checksums of `.index` and `.timeindex`, optional checksum of `.txnindex` |
//! | checksum of a file | length, CRC-32C |
//! | replacement | segment, the offset at which the replaced segments end |

use bytes::{Buf, BufMut};

use super::blocks::{Block, BlockState, Blocks, FileChecksum, Point};
use super::verify::IndexChecksums;
use crate::directory::checkpoint::PartitionMetadata;
use crate::segment::log_segment::MaxTimestamp;
use dohle_base::types::{LeaderEpoch, Offset, TimestampMs, TopicId};

const MAGIC: &[u8] = b"DSM\x02";

/// The contents of a manifest. It lists only durable data.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Manifest {
    pub owner: PartitionMetadata,
    pub log_start: Offset,
    /// The epochs that begin below `end()`.
    pub epochs: Vec<(LeaderEpoch, Offset)>,
    pub segments: Vec<SegmentEntry>,
    /// A compacted or repaired segment that may or may not have been swapped in.
    pub replacement: Option<Replacement>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SegmentEntry {
    pub blocks: Blocks,
    /// `None` if the segment was still growing.
    pub summary: Option<Summary>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Summary {
    pub largest: Option<MaxTimestamp>,
    pub indexes: Option<IndexChecksums>,
    /// `None` if the transaction index may be incomplete and has to be rebuilt.
    pub aborted: Option<FileChecksum>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Replacement {
    pub segment: SegmentEntry,
    pub replaces_until: Offset,
}

impl SegmentEntry {
    pub fn base_offset(&self) -> Offset {
        self.blocks.start_of(0).offset
    }

    pub fn size(&self) -> u32 {
        self.blocks.end().position
    }
}

impl Manifest {
    /// The log was durable up to this offset.
    pub fn end(&self) -> Offset {
        let last = self.segments.last();
        last.map_or(Offset::ZERO, |last| last.blocks.end().offset)
    }

    pub fn encode(&self) -> Vec<u8> {
        let mut out = MAGIC.to_vec();
        out.put_u128(self.owner.topic_id.0.as_u128());
        out.put_u64(self.owner.after_checkpoint);
        out.put_i64(self.log_start.0);
        put_list(&mut out, &self.epochs, |out, (epoch, start)| {
            out.put_i32(epoch.0);
            out.put_i64(start.0);
        });
        put_list(&mut out, &self.segments, put_segment);
        put_option(&mut out, &self.replacement, |out, replacement| {
            put_segment(out, &replacement.segment);
            out.put_i64(replacement.replaces_until.0);
        });
        out.put_u32(crc32c::crc32c(&out));
        out
    }

    /// `None` if the bytes are damaged or in another format.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let (body, crc) = bytes.split_last_chunk()?;
        let input = &mut body.strip_prefix(MAGIC)?;
        if crc32c::crc32c(body) != u32::from_be_bytes(*crc) {
            return None;
        }
        let manifest = Self {
            owner: PartitionMetadata {
                topic_id: TopicId(uuid::Uuid::from_u128(input.try_get_u128().ok()?)),
                after_checkpoint: input.try_get_u64().ok()?,
            },
            log_start: get_offset(input)?,
            epochs: get_list(input, |input| {
                Some((LeaderEpoch(input.try_get_i32().ok()?), get_offset(input)?))
            })?,
            segments: get_list(input, get_segment)?,
            replacement: get_option(input, |input| {
                Some(Replacement {
                    segment: get_segment(input)?,
                    replaces_until: get_offset(input)?,
                })
            })?,
        };
        input.is_empty().then_some(manifest)
    }
}

pub(crate) fn put_list<T>(out: &mut Vec<u8>, items: &[T], put: impl Fn(&mut Vec<u8>, &T)) {
    out.put_u32(u32::try_from(items.len()).unwrap_or(u32::MAX));
    items.iter().for_each(|item| put(out, item));
}

pub(crate) fn get_list<T>(
    input: &mut &[u8],
    get: impl Fn(&mut &[u8]) -> Option<T>,
) -> Option<Vec<T>> {
    let count = input.try_get_u32().ok()? as usize;
    let mut items = Vec::with_capacity(count.min(input.len()));
    for _ in 0..count {
        items.push(get(input)?);
    }
    Some(items)
}

pub(crate) fn put_option<T>(out: &mut Vec<u8>, value: &Option<T>, put: impl Fn(&mut Vec<u8>, &T)) {
    out.put_u8(u8::from(value.is_some()));
    value.iter().for_each(|value| put(out, value));
}

/// An outer `None` means that decoding failed.
pub(crate) fn get_option<T>(
    input: &mut &[u8],
    get: impl Fn(&mut &[u8]) -> Option<T>,
) -> Option<Option<T>> {
    match input.try_get_u8().ok()? {
        0 => Some(None),
        _ => get(input).map(Some),
    }
}

pub(crate) fn get_offset(input: &mut &[u8]) -> Option<Offset> {
    input.try_get_i64().ok().map(Offset)
}

fn put_checksum(out: &mut Vec<u8>, checksum: &FileChecksum) {
    out.put_u64(checksum.len);
    out.put_u32(checksum.crc);
}

fn get_checksum(input: &mut &[u8]) -> Option<FileChecksum> {
    Some(FileChecksum {
        len: input.try_get_u64().ok()?,
        crc: input.try_get_u32().ok()?,
    })
}

pub(crate) fn put_segment(out: &mut Vec<u8>, segment: &SegmentEntry) {
    out.put_i64(segment.base_offset().0);
    put_list(out, segment.blocks.list(), |out, block| {
        out.put_u32(block.end.position);
        out.put_i64(block.end.offset.0);
        out.put_u8(match block.state {
            BlockState::Unchecked => 0,
            BlockState::Sound(_) => 1,
            BlockState::Damaged(Some(_)) => 2,
            BlockState::Damaged(None) => 3,
        });
        out.put_u32(block.checksum().unwrap_or(0));
    });
    put_option(out, &segment.summary, |out, summary| {
        put_option(out, &summary.largest, |out, largest| {
            out.put_i64(largest.timestamp.0);
            out.put_i64(largest.offset.0);
        });
        put_option(out, &summary.indexes, |out, indexes| {
            indexes.iter().for_each(|index| put_checksum(out, index));
        });
        put_option(out, &summary.aborted, put_checksum);
    });
}

pub(crate) fn get_segment(input: &mut &[u8]) -> Option<SegmentEntry> {
    let mut blocks = Blocks::of_segment(get_offset(input)?);
    for block in get_list(input, get_block)? {
        blocks.push(block);
    }
    let summary = get_option(input, |input| {
        Some(Summary {
            largest: get_option(input, |input| {
                Some(MaxTimestamp {
                    timestamp: TimestampMs(input.try_get_i64().ok()?),
                    offset: get_offset(input)?,
                })
            })?,
            indexes: get_option(input, |input| {
                Some([get_checksum(input)?, get_checksum(input)?])
            })?,
            aborted: get_option(input, get_checksum)?,
        })
    })?;
    Some(SegmentEntry { blocks, summary })
}

fn get_block(input: &mut &[u8]) -> Option<Block> {
    let end = Point {
        position: input.try_get_u32().ok()?,
        offset: get_offset(input)?,
    };
    let state = match (input.try_get_u8().ok()?, input.try_get_u32().ok()?) {
        (0, _) => BlockState::Unchecked,
        (1, checksum) => BlockState::Sound(checksum),
        (2, checksum) => BlockState::Damaged(Some(checksum)),
        (3, _) => BlockState::Damaged(None),
        _ => return None,
    };
    Some(Block { end, state })
}
