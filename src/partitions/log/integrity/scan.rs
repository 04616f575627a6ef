//! Compares a range of a segment file with what it should contain, and divides it into intact and damaged blocks.
//!
//! With a checksum the result is exact (`check_block`). Without one, the batch CRCs and the order of offsets and epochs are the only evidence
//! (`scan_unchecked`). Nothing here changes a file or a log.

use std::io;

use super::blocks::{BLOCK_BYTES, Block, BlockState, Blocks, Point, add_to_checksum};
use super::window::{CHUNK_BYTES, PAGE_BYTES, Window};
use crate::partition::append_as_leader::marker_of;
use crate::partition::leader_epoch_cache::LeaderEpochCache;
use crate::segment::log_segment::LARGEST_RELATIVE_OFFSET;
use dohle_base::disk::storage::File;
use dohle_base::types::{LeaderEpoch, Offset};
use dohle_protocol::end_txn_marker::EndTxnMarker;
use dohle_protocol::record_batch::{BatchHeader, HEADER_BYTES, LOG_OVERHEAD};

/// The CRC of a batch up to this size is always checked, because the disk reads its pages anyway along with the neighboring headers.
const SMALL_BATCH_BYTES: u32 = PAGE_BYTES;
const SECTOR_BYTES: u32 = 512;

/// Which batches have their CRC checked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Depth {
    Full,
    /// Below this offset, only small batches and control batches are checked, because the caller needs only the headers.
    HeadersBelow(Offset),
}

impl Depth {
    pub const HEADERS: Self = Self::HeadersBelow(Offset(i64::MAX));

    fn window(self, file: Option<&dyn File>, end: u32) -> io::Result<Window<'_>> {
        let read_ahead = match self {
            Self::Full => CHUNK_BYTES,
            Self::HeadersBelow(_) => 2 * PAGE_BYTES,
        };
        Window::new(file, end, read_ahead)
    }

    fn covers(self, batch: &FoundBatch) -> bool {
        match self {
            Self::Full => true,
            Self::HeadersBelow(offset) => {
                batch.header.next_offset() > offset
                    || batch.header.is_control()
                    || batch.size <= SMALL_BATCH_BYTES
            }
        }
    }
}

#[derive(Debug, Clone, Copy)]
pub struct FoundBatch {
    pub header: BatchHeader,
    pub position: u32,
    pub size: u32,
    pub marker: Option<EndTxnMarker>,
}

impl FoundBatch {
    pub fn end(&self) -> u32 {
        self.position + self.size
    }

    fn offset_count(&self) -> i64 {
        i64::from(self.header.last_offset_delta) + 1
    }
}

#[derive(Debug, Default)]
pub struct Scanned {
    pub blocks: Vec<Block>,
    /// The batches of the sound blocks.
    pub batches: Vec<FoundBatch>,
}

impl Scanned {
    pub fn has_damage(&self) -> bool {
        self.blocks.iter().any(Block::is_damaged)
    }

    fn all_damaged(block: Block) -> Self {
        Self {
            blocks: vec![block.into_damaged()],
            batches: Vec::new(),
        }
    }
}

/// The batch whose header is at `position`, if that header is well-formed and the batch ends by `end`.
fn batch_at(window: &mut Window<'_>, position: u32, end: u32) -> io::Result<Option<FoundBatch>> {
    let batch = window.header(position)?.and_then(|header| {
        let size = u32::try_from(header.size_in_bytes()).ok()?;
        (size <= end - position).then_some(FoundBatch {
            header,
            position,
            size,
            marker: None,
        })
    });
    Ok(batch)
}

/// Checks the CRC as far as `depth` asks, and reads the marker of a control batch.
fn is_intact(window: &mut Window<'_>, batch: &mut FoundBatch, depth: Depth) -> io::Result<bool> {
    if !depth.covers(batch) {
        return Ok(batch.end() <= window.end());
    }
    if !window.has_valid_crc(batch.position, &batch.header)? {
        return Ok(false);
    }
    if batch.header.is_control() {
        let bytes = window.bytes(batch.position, batch.size)?;
        match bytes.map(|bytes| marker_of(&batch.header, bytes)) {
            Some(Ok(marker)) => batch.marker = marker,
            _ => return Ok(false),
        }
    }
    Ok(true)
}

/// Checks a block that has a checksum. If the headers match it, only the batches with a wrong CRC are damaged; otherwise all are.
pub(crate) fn check_block(
    file: Option<&dyn File>,
    start: Point,
    block: Block,
    depth: Depth,
) -> io::Result<Scanned> {
    if block.is_suspected_gap(start) {
        return Ok(Scanned::all_damaged(block));
    }
    let end = block.end;
    let mut window = depth.window(file, end.position)?;
    let (mut found, mut checksum, mut position) = (Vec::new(), 0, start.position);
    while position < end.position {
        let Some(mut batch) = batch_at(&mut window, position, end.position)? else {
            return Ok(Scanned::all_damaged(block));
        };
        checksum = add_to_checksum(checksum, &batch.header);
        position = batch.end();
        let intact = is_intact(&mut window, &mut batch, depth)?;
        found.push((batch, intact));
    }
    if Some(checksum) != block.checksum() {
        return Ok(Scanned::all_damaged(block));
    }
    let mut scanned = Scanned::default();
    let mut runs = found.chunk_by(|first, next| first.1 == next.1).peekable();
    while let Some(run) = runs.next() {
        let Some((last, intact)) = run.last() else {
            continue;
        };
        let batches = run.iter().map(|(batch, _)| batch);
        let checksum = batches.fold(0, |sum, batch| add_to_checksum(sum, &batch.header));
        let following = runs.peek().and_then(|run| run.first());
        // End a damaged block at the next batch's base offset, because the damaged batch's own last offset may be the damaged field.
        let (offset, state) = match (following, intact) {
            (None, true) => (end.offset, BlockState::Sound(checksum)),
            (None, false) => (end.offset, BlockState::Damaged(Some(checksum))),
            (Some(_), true) => (last.header.next_offset(), BlockState::Sound(checksum)),
            (Some((next, _)), false) => {
                (next.header.base_offset, BlockState::Damaged(Some(checksum)))
            }
        };
        let position = last.end();
        let end = Point { position, offset };
        scanned.blocks.push(Block { end, state });
    }
    let intact = found.into_iter().filter(|(_, intact)| *intact);
    scanned.batches = intact.map(|(batch, _)| batch).collect();
    Ok(scanned)
}

/// A range of a segment that has no checksum, and what other sources reveal about it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Unchecked<'a> {
    pub segment: Offset,
    pub start: Point,
    /// The end of the range. Its offset is only an upper bound.
    pub end: Point,
    /// The leader epoch of the batch before the range.
    pub previous_epoch: Option<LeaderEpoch>,
    pub epochs: &'a LeaderEpochCache,
    /// Below this offset `epochs` lists every epoch.
    pub epochs_known_below: Offset,
    /// The end offset of the range is unknown, and the log has had no offset gaps so far.
    pub is_dense_tail: bool,
}

/// Scans about one block's worth of the range. The caller continues at the end of the last block that is returned.
pub(crate) fn scan_unchecked(
    file: Option<&dyn File>,
    stretch: &Unchecked<'_>,
    depth: Depth,
) -> io::Result<Scanned> {
    let mut window = depth.window(file, stretch.end.position)?;
    let (batches, lookahead) = intact_batches(&mut window, stretch, depth)?;
    let scanned = divide(stretch, &batches, lookahead);
    let is_dense = |pair: &[FoundBatch]| matches!(pair, [one, next] if one.header.next_offset() == next.header.base_offset);
    if depth != Depth::Full && (scanned.has_damage() || !batches.windows(2).all(is_dense)) {
        // The damage or gap may be due to an unverified header, so scan again with all CRCs checked.
        return scan_unchecked(file, stretch, Depth::Full);
    }
    Ok(scanned)
}

/// Returns the batches in about one block's worth of bytes that match their CRC, and separately the next such batch.
fn intact_batches(
    window: &mut Window<'_>,
    stretch: &Unchecked<'_>,
    depth: Depth,
) -> io::Result<(Vec<FoundBatch>, Option<FoundBatch>)> {
    let limit = stretch.start.position.saturating_add(BLOCK_BYTES);
    let mut batches: Vec<FoundBatch> = Vec::new();
    let mut position = stretch.start.position;
    while let Some(batch) = next_intact(window, stretch, position, depth)? {
        if position >= limit {
            return Ok((batches, Some(batch)));
        }
        position = batch.end();
        batches.push(batch);
    }
    Ok((batches, None))
}

/// The batch at `position` or, if that one is damaged, the next intact one.
fn next_intact(
    window: &mut Window<'_>,
    stretch: &Unchecked<'_>,
    position: u32,
    depth: Depth,
) -> io::Result<Option<FoundBatch>> {
    let end = stretch.end.position;
    if position >= end {
        return Ok(None);
    }
    let mut first = batch_at(window, position, end)?;
    if let Some(batch) = &mut first
        && is_intact(window, batch, depth)?
    {
        return Ok(first);
    }
    // The length field is usually right. Trying it first avoids mistaking a batch that is stored inside a record's value for the next batch.
    let by_length = first.map(|batch| batch.end());
    let last = window.end().saturating_sub(HEADER_BYTES as u32 - 1);
    for candidate in by_length.into_iter().chain(position + 1..last) {
        if let Some(mut batch) = batch_at(window, candidate, end)?
            && is_in_range(stretch, &batch)
            && is_intact(window, &mut batch, Depth::Full)?
        {
            return Ok(Some(batch));
        }
    }
    Ok(None)
}

fn is_in_range(stretch: &Unchecked<'_>, batch: &FoundBatch) -> bool {
    let (first, last) = (batch.header.base_offset, batch.header.last_offset());
    stretch.start.offset <= first
        && first <= last
        && last < stretch.end.offset
        && last.0 - stretch.segment.0 <= LARGEST_RELATIVE_OFFSET
}

/// Drops the batches whose offset or epoch contradicts their neighbours. The bytes between the remaining ones are damaged.
fn divide(
    stretch: &Unchecked<'_>,
    batches: &[FoundBatch],
    lookahead: Option<FoundBatch>,
) -> Scanned {
    let mut blocks = Blocks::new(stretch.start);
    let mut sound: Vec<FoundBatch> = Vec::new();
    let (mut previous_epoch, mut is_suspect) = (stretch.previous_epoch, false);
    // Where the last rejected batch would end if it directly followed its predecessor.
    let mut rejected_end = None;
    let mut is_dense = stretch.is_dense_tail;
    for (at, batch) in batches.iter().enumerate() {
        let next = batches.get(at + 1).or(lookahead.as_ref());
        let expected = blocks.end();
        let has_gap =
            batch.position == expected.position && batch.header.base_offset > expected.offset;
        // No later batch can confirm the last batch's offset. If the log has had no gaps so far, a gap before that batch is more likely a corrupt
        // base offset.
        let order = match next.is_none() && has_gap && is_dense {
            true => Order::Wrong,
            false => check_order(stretch, expected, batch, next),
        };
        let is_rejected = std::mem::replace(&mut is_suspect, order == Order::Ambiguous)
            || order != Order::Right
            || batch.position > expected.position && may_be_zeroed(stretch, batch, next)
            || is_epoch_outlier(stretch, previous_epoch, batch, next);
        if is_rejected {
            let follows = batch.position == expected.position;
            let end = expected.offset.0.saturating_add(batch.offset_count());
            rejected_end = follows.then_some((batch.end(), Offset(end)));
            continue;
        }
        if batch.position > expected.position {
            blocks.push(damaged_until(batch.position, batch.header.base_offset));
        }
        is_dense &= !has_gap;
        blocks.append(&batch.header);
        previous_epoch = Some(batch.header.leader_epoch);
        sound.push(*batch);
    }
    let reached = blocks.end();
    match lookahead {
        // Leave the rejected batches to the next step of the scan, which also sees the batches that follow them.
        Some(_) if !sound.is_empty() => {}
        Some(next) => {
            let offset = next.header.base_offset;
            let offset = offset.clamp(reached.offset, stretch.end.offset);
            blocks.push(damaged_until(next.position, offset));
        }
        None if reached.position < stretch.end.position => {
            let is_open_ended = stretch.end.offset == Offset(i64::MAX);
            let offset = match rejected_end {
                Some((end, offset)) if is_open_ended && end == stretch.end.position => offset,
                _ => stretch.end.offset,
            };
            blocks.push(damaged_until(stretch.end.position, offset));
        }
        None => {}
    }
    Scanned {
        blocks: blocks.into_list(),
        batches: sound,
    }
}

/// Whether the damaged sector before `batch` may have zeroed part of its base offset.
///
/// That requires two things: the sector ends within the batch's offset and length fields, and the batch does not end at the next batch's offset.
fn may_be_zeroed(stretch: &Unchecked<'_>, batch: &FoundBatch, next: Option<&FoundBatch>) -> bool {
    let following = next.map_or(stretch.end.offset, |next| next.header.base_offset);
    SECTOR_BYTES - batch.position % SECTOR_BYTES < LOG_OVERHEAD as u32
        && batch.header.next_offset() != following
}

fn damaged_until(position: u32, offset: Offset) -> Block {
    Block {
        end: Point { position, offset },
        state: BlockState::Damaged(None),
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Order {
    Right,
    Wrong,
    /// The batch overlaps the next one, and either base offset may be the wrong one.
    Ambiguous,
}

fn check_order(
    stretch: &Unchecked<'_>,
    expected: Point,
    batch: &FoundBatch,
    next: Option<&FoundBatch>,
) -> Order {
    let base = batch.header.base_offset;
    if base < expected.offset || !is_in_range(stretch, batch) {
        return Order::Wrong;
    }
    if base == expected.offset {
        return Order::Right;
    }
    let Some(next) = next.map(|next| next.header.base_offset) else {
        return Order::Right;
    };
    if next >= batch.header.next_offset() || next < expected.offset {
        Order::Right
    } else if next == expected.offset.plus(batch.offset_count()) {
        Order::Wrong
    } else {
        Order::Ambiguous
    }
}

/// Whether a single batch disagrees with both its neighbours and the epoch checkpoint. A longer run is accepted: Kafka has
/// written logs whose epochs decrease.
fn is_epoch_outlier(
    stretch: &Unchecked<'_>,
    previous: Option<LeaderEpoch>,
    batch: &FoundBatch,
    next: Option<&FoundBatch>,
) -> bool {
    let epoch = batch.header.leader_epoch;
    let recorded = stretch.epochs.epoch_of(batch.header.base_offset);
    if recorded == Some(epoch) || previous == Some(epoch) || epoch == LeaderEpoch::UNKNOWN {
        return false;
    }
    let is_lower = previous.is_some_and(|previous| epoch < previous);
    let Some(next) = next.map(|next| &next.header) else {
        let should_be_recorded = batch.header.next_offset() <= stretch.epochs_known_below;
        return recorded.is_some() && (is_lower || should_be_recorded);
    };
    let neighbours_agree = previous.is_none_or(|previous| previous <= next.leader_epoch);
    let next_is_recorded = stretch.epochs.epoch_of(next.base_offset) == Some(next.leader_epoch);
    neighbours_agree && (is_lower || epoch > next.leader_epoch)
        || recorded.is_some() && next_is_recorded && epoch != next.leader_epoch
}

/// Whether the damage that begins at `position` looks like a write that a power failure interrupted. In that case, the part of the first batch that
/// lies in some sector was never written, and reads as zeroes.
pub(crate) fn looks_torn(file: &dyn File, position: u32, end: u32) -> io::Result<bool> {
    let mut window = Depth::Full.window(Some(file), end)?;
    let header_end = position.saturating_add(HEADER_BYTES as u32).min(end);
    let size = window
        .header(position)?
        .map(|header| header.size_in_bytes());
    let size = size.and_then(|size| u32::try_from(size).ok());
    let batch_end = size.map(|size| position.saturating_add(size).min(end));
    for end in [Some(header_end), batch_end].into_iter().flatten() {
        let mut at = position;
        while at < end {
            let len = (SECTOR_BYTES - at % SECTOR_BYTES).min(end - at);
            let bytes = window.bytes(at, len)?;
            if bytes.is_some_and(|bytes| bytes.iter().all(|byte| *byte == 0)) {
                return Ok(true);
            }
            at += len;
        }
    }
    Ok(false)
}
