//! Handles producer and transaction state when a log is replayed across a damaged range.
//!
//! The range may hide transaction markers. Without its marker, a transaction would take the outcome of its producer's next transaction. A replay
//! therefore ends each open transaction whose outcome the previous transaction index proves, and records the uncertain cases in the new index. These
//! *placeholder* entries have negative producer ids, which match no batch, and stay until the range is repaired or skipped.

use std::io;
use std::ops::Range;

use super::blocks::Point;
use super::window::{PAGE_BYTES, Window};
use crate::producers::producer_state_manager::ProducerStateManager;
use crate::segment::transaction_index::AbortedTxn;
use dohle_base::disk::storage::File;
use dohle_base::types::{Offset, ProducerId};
use dohle_protocol::record_batch::BatchHeader;

/// A marker has 78 bytes, and a few more once the cleaner has given it a delete horizon.
pub(super) const MAX_MARKER_BYTES: u32 = 90;
/// The placeholder for a range of offsets whose abort markers may be missing from the index.
const INCOMPLETE: ProducerId = ProducerId(-1);
/// Like `INCOMPLETE`, but starting at the first offset of a transaction whose outcome is therefore unknown.
const UNDECIDED: ProducerId = ProducerId(-2);

impl AbortedTxn {
    pub(crate) fn is_placeholder(&self) -> bool {
        self.producer_id.0 < 0
    }

    /// Whether `read_committed` readers must stop before this entry's offsets.
    pub(crate) fn is_undecided(&self) -> bool {
        self.producer_id == UNDECIDED
    }

    pub(super) fn overlaps(&self, offsets: &Range<Offset>) -> bool {
        self.first_offset < offsets.end && offsets.start <= self.last_offset
    }
}

#[derive(Debug)]
pub(crate) struct LostRange {
    pub offsets: Range<Offset>,
    /// The unverified batch headers of the range, if they account for every byte and none of them can belong to a transaction marker.
    data_batches: Option<Vec<BatchHeader>>,
}

impl LostRange {
    pub fn read(file: &dyn File, start: Point, end: Point) -> io::Result<Self> {
        let mut window = Window::new(Some(file), end.position, PAGE_BYTES)?;
        let (mut headers, mut position) = (Vec::new(), start.position);
        while let Some(header) = window.header(position)?.filter(is_data) {
            let size = u32::try_from(header.size_in_bytes()).unwrap_or(u32::MAX);
            position = position.saturating_add(size);
            headers.push(header);
        }
        let records = |header: &BatchHeader| i64::from(header.last_offset_delta) + 1;
        // The headers must account for every offset, because a missing one may have been a transaction marker.
        let is_whole = position == end.position
            && headers.iter().map(records).sum::<i64>() >= end.offset.0 - start.offset.0;
        Ok(Self {
            offsets: start.offset..end.offset,
            data_batches: is_whole.then_some(headers),
        })
    }

    pub(super) fn may_have_markers(&self) -> bool {
        self.data_batches.is_none() && !self.offsets.is_empty()
    }

    /// Advances `producers` across the range, and returns the range's entries for the new transaction index. `index` is the segment's
    /// previous index, which a power failure may have shortened.
    pub fn replay(
        &self,
        producers: &mut ProducerStateManager,
        index: &[AbortedTxn],
    ) -> Vec<AbortedTxn> {
        let Range { start, end } = self.offsets;
        for header in self.data_batches.iter().flatten() {
            if self.offsets.contains(&header.base_offset) {
                producers.record_if_next(header);
            }
        }
        if !self.may_have_markers() {
            return Vec::new();
        }
        let (placeholders, aborts): (Vec<_>, Vec<AbortedTxn>) = index
            .iter()
            .filter(|txn| txn.last_offset >= start)
            .partition(|txn| txn.is_placeholder());
        let gap = placeholders.iter().find(|gap| gap.overlaps(&self.offsets));
        let mut undecided = None;
        for (first, producer) in producers.open_transactions() {
            match aborts.iter().find(|txn| txn.producer_id == producer) {
                Some(txn) if txn.first_offset < start && txn.last_offset >= end => continue,
                Some(txn) if txn.first_offset < start => {}
                // The producer's next abort belongs to a later transaction, so this transaction was committed.
                Some(_) if gap.is_none() => {}
                _ => undecided = undecided.or(Some(first)),
            }
            producers.end_transaction(producer);
        }
        let known_until = aborts.last().map_or(start, |txn| txn.last_offset.plus(1));
        let known_until = gap.map_or(known_until, |gap| {
            gap.first_offset.clamp(start, known_until)
        });
        let placeholder = match undecided {
            Some(first) => Some((UNDECIDED, first)),
            None => (known_until < end).then_some((INCOMPLETE, known_until)),
        };
        let placeholder = placeholder.map(|(producer_id, first_offset)| AbortedTxn {
            producer_id,
            first_offset,
            last_offset: end.plus(-1),
            last_stable_offset: Offset::ZERO,
        });
        let within = aborts.into_iter().filter(|txn| txn.last_offset < end);
        within.chain(placeholder).collect()
    }
}

/// Whether the header belongs to a data batch. A marker's header fails this test even if any one field is damaged or its end is zeroed.
fn is_data(header: &BatchHeader) -> bool {
    let has_sequence = header.base_sequence >= 0 || !header.has_producer_id();
    let is_long = header.size_in_bytes() > MAX_MARKER_BYTES as usize;
    !header.is_control() && (is_long || header.records_count > 0 && has_sequence)
}
