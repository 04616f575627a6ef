//! Keeps an observer broker's copy of a compacted log from missing a tombstone or a transaction marker.
//!
//! A leader keeps these for an observer that has fetched within `PROTECTION_MS` in its leadership term. After a longer pause or in a new term, some
//! may have expired. An observer that then finds an offset missing copies the log again. That loses nothing, because its copy never counts as a replica.

use std::ops::Range;

use dohle_base::state_machine::Tick;
use dohle_base::types::{LeaderEpoch, Offset};
use dohle_protocol::record_batch::Batches;

pub const PROTECTION_MS: i64 = 600_000;

/// The offsets from `next` on in which compaction has removed records. Empty if no record is missing.
pub fn compacted_range(mut next: Offset, records: &[u8]) -> Range<Offset> {
    let mut range = next..next;
    for (header, _) in Batches::new(records).flatten() {
        let end = match header.records_count <= header.last_offset_delta {
            true => header.next_offset(),
            false => header.base_offset,
        };
        if end > next {
            range = if range.is_empty() { next } else { range.start }..end;
        }
        next = header.next_offset();
    }
    range
}

/// A fetch response with records.
#[derive(Debug, Clone)]
pub struct Fetched {
    /// The first epoch of the leadership term.
    pub term: LeaderEpoch,
    pub high_watermark: Offset,
    pub compacted: Range<Offset>,
    pub is_copy_empty: bool,
}

#[derive(Debug, Default)]
pub struct ObserverCopy {
    last_response: Option<(LeaderEpoch, Tick)>,
    /// Tombstones below this offset may have expired before they were copied.
    unprotected_until: Offset,
}

impl ObserverCopy {
    /// Returns whether the copy must be discarded, together with this response.
    pub fn on_fetched(&mut self, fetched: &Fetched, now: Tick) -> bool {
        // Half of the period is the margin for responses in transit.
        let is_protected = self
            .last_response
            .replace((fetched.term, now))
            .is_some_and(|(term, at)| term == fetched.term && now <= at.plus_ms(PROTECTION_MS / 2));
        if fetched.is_copy_empty {
            self.unprotected_until = Offset::ZERO;
        } else if !is_protected {
            self.unprotected_until = fetched.high_watermark;
        }
        !fetched.compacted.is_empty() && fetched.compacted.start < self.unprotected_until
    }
}
