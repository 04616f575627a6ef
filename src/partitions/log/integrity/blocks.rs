//! The blocks of one segment: where each ends, its checksum, and whether it is damaged.
//!
//! Invariants: blocks follow each other without a gap, from position 0 to the segment's size; their end offsets never decrease; every block except an
//! unchecked one begins and ends at a batch boundary. A damaged block may have no bytes, or no offsets.

use dohle_base::types::Offset;
use dohle_protocol::record_batch::BatchHeader;

/// A block is closed when it reaches this size. The size bounds the extra bytes that a cold read verifies. A terabyte of data needs 8 MB of block
/// entries.
pub(crate) const BLOCK_BYTES: u32 = if cfg!(test) { 4 << 10 } else { 4 << 20 };

/// A boundary between two batches.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Point {
    pub position: u32,
    /// Every batch before the point ends below this offset, and no batch after it starts below this offset.
    pub offset: Offset,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BlockState {
    /// Written without checksums, as by Kafka, and not read since. The end offset is only an upper bound.
    Unchecked,
    /// Holds the checksum of the batch headers.
    Sound(u32),
    /// Holds the checksum that the block should have, if that is known.
    Damaged(Option<u32>),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Block {
    pub end: Point,
    pub state: BlockState,
}

impl Block {
    /// A block for missing offsets up to `end`, when no checksum shows whether they were lost or were removed by compaction or retention.
    ///
    /// The block is empty, and counts as damaged until the other replicas have responded.
    pub(crate) fn suspected_gap(end: Point) -> Self {
        let state = BlockState::Damaged(Some(0));
        Self { end, state }
    }

    pub(crate) fn is_suspected_gap(&self, start: Point) -> bool {
        *self == Self::suspected_gap(self.end) && start.position == self.end.position
    }

    pub fn is_damaged(&self) -> bool {
        matches!(self.state, BlockState::Damaged(_))
    }

    pub fn checksum(&self) -> Option<u32> {
        match self.state {
            BlockState::Sound(checksum) => Some(checksum),
            BlockState::Damaged(checksum) => checksum,
            BlockState::Unchecked => None,
        }
    }

    pub(crate) fn into_damaged(self) -> Self {
        let state = BlockState::Damaged(self.checksum());
        Self { state, ..self }
    }
}

/// Adds a batch to a block's checksum. Only the header is read, because it includes the batch's own CRC, which covers the remaining bytes.
pub(crate) fn add_to_checksum(checksum: u32, header: &BatchHeader) -> u32 {
    let mut fields = [0; 20];
    let (base_offset, rest) = fields.split_at_mut(8);
    base_offset.copy_from_slice(&header.base_offset.0.to_be_bytes());
    let words = [
        header.batch_length.to_be_bytes(),
        header.leader_epoch.0.to_be_bytes(),
        header.crc.to_be_bytes(),
    ];
    rest.copy_from_slice(words.as_flattened());
    crc32c::crc32c_append(checksum, &fields)
}

/// The length and CRC-32C of an index file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct FileChecksum {
    pub len: u64,
    pub crc: u32,
}

impl FileChecksum {
    #[must_use]
    pub fn with(self, bytes: &[u8]) -> Self {
        Self {
            len: self.len + bytes.len() as u64,
            crc: crc32c::crc32c_append(self.crc, bytes),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Blocks {
    start: Point,
    list: Vec<Block>,
    /// The next batch starts a new block.
    is_sealed: bool,
}

impl Blocks {
    pub fn new(start: Point) -> Self {
        Self {
            start,
            list: Vec::new(),
            is_sealed: false,
        }
    }

    pub(crate) fn of_segment(base_offset: Offset) -> Self {
        Self::new(Point {
            position: 0,
            offset: base_offset,
        })
    }

    pub fn list(&self) -> &[Block] {
        &self.list
    }

    pub(crate) fn into_list(self) -> Vec<Block> {
        self.list
    }

    pub fn end(&self) -> Point {
        self.start_of(self.list.len())
    }

    pub fn start_of(&self, index: usize) -> Point {
        let previous = index.checked_sub(1).and_then(|at| self.list.get(at));
        previous.map_or(self.start, |block| block.end)
    }

    /// Each block from `index` on, with its start.
    pub(crate) fn iter_from(&self, index: usize) -> impl Iterator<Item = (Point, Block)> {
        let blocks = self.list.iter().enumerate().skip(index);
        blocks.map(|(at, block)| (self.start_of(at), *block))
    }

    /// The first block that ends after `offset`.
    pub fn index_of(&self, offset: Offset) -> usize {
        self.list
            .partition_point(|block| block.end.offset <= offset)
    }

    /// The block that holds the byte at `position`.
    pub(crate) fn index_at(&self, position: u32) -> usize {
        self.list
            .partition_point(|block| block.end.position <= position)
    }

    pub fn has_damage(&self) -> bool {
        self.list.iter().any(Block::is_damaged)
    }

    pub fn push(&mut self, block: Block) {
        self.list.push(block);
        self.is_sealed = false;
    }

    /// Appends an intact batch.
    pub fn append(&mut self, header: &BatchHeader) {
        let size = u32::try_from(header.size_in_bytes()).unwrap_or(u32::MAX);
        let previous = self.end();
        let end = Point {
            position: previous.position.saturating_add(size),
            offset: header.next_offset(),
        };
        let filled = previous.position - self.start_of(self.list.len().saturating_sub(1)).position;
        match self.list.last_mut() {
            Some(Block {
                end: last_end,
                state: BlockState::Sound(checksum),
            }) if filled < BLOCK_BYTES && !self.is_sealed => {
                *checksum = add_to_checksum(*checksum, header);
                *last_end = end;
            }
            _ => self.push(Block {
                end,
                state: BlockState::Sound(add_to_checksum(0, header)),
            }),
        }
    }

    pub fn seal(&mut self) {
        self.is_sealed = true;
    }

    /// Replaces one block with others that cover the same bytes.
    pub fn replace(&mut self, index: usize, parts: Vec<Block>) {
        self.list.splice(index..=index, parts);
    }

    /// Drops the block at `index` and all later ones.
    pub fn truncate(&mut self, index: usize) {
        self.list.truncate(index);
    }

    /// Marks as damaged every block that extends beyond a file of `len` bytes. Returns whether there was such a block.
    pub(crate) fn mark_missing_beyond(&mut self, len: u32) -> bool {
        let from = self.index_at(len);
        let missing = self.list.get_mut(from..).unwrap_or_default();
        missing
            .iter_mut()
            .for_each(|block| *block = block.into_damaged());
        !missing.is_empty()
    }

    /// Covers the rest of a file with an unchecked block.
    pub(crate) fn extend_unchecked(&mut self, end: Point) {
        let known = self.end();
        if end.position > known.position {
            self.push(Block {
                end: Point {
                    offset: end.offset.max(known.offset),
                    ..end
                },
                state: BlockState::Unchecked,
            });
        }
    }
}
