//! Whether the three indexes of a segment of Kafka's say what its batches say. Pure.
//!
//! No checksum covers them, and a wrong entry would hide records or show aborted ones. Those that do not fit are left behind, and the server makes them anew.

use std::collections::VecDeque;

use bytes::Buf as _;

use crate::protocol::record_batch::BatchHeader;

const OFFSET_ENTRY: usize = 8;
const TIME_ENTRY: usize = 12;
const TRANSACTION_ENTRY: usize = 34;

/// The entries that no batch has borne out yet.
#[derive(Debug)]
pub(super) struct Indexes {
    /// An offset, and a position from which it is looked for.
    offsets: VecDeque<(i64, u64)>,
    /// The greatest timestamp up to an offset.
    times: VecDeque<(i64, i64)>,
    /// A producer, its first offset, and its marker's.
    aborted: VecDeque<(i64, i64, i64)>,
    /// The greatest timestamp of all, if there is an index that has to know it.
    last_time: Option<i64>,
    newest: i64,
    fits: bool,
}

impl Indexes {
    /// Of the files `.index`, `.timeindex` and `.txnindex`, where they are there.
    pub(super) fn new(base: i64, [offsets, times, aborted]: [Option<Vec<u8>>; 3]) -> Self {
        let has_times = times.is_some();
        let [offsets, times, aborted] = [offsets, times, aborted].map(Option::unwrap_or_default);
        let fits = offsets.len() % OFFSET_ENTRY == 0
            && times.len() % TIME_ENTRY == 0
            && aborted.len() % TRANSACTION_ENTRY == 0;
        let offset = |entry: &mut &[u8]| base.saturating_add(entry.get_u32().into());
        let offsets = offsets.chunks_exact(OFFSET_ENTRY);
        let offsets = offsets.map(|mut entry| (offset(&mut entry), entry.get_u32().into()));
        let times = times.chunks_exact(TIME_ENTRY);
        let times = times.map(|mut entry| (entry.get_i64(), offset(&mut entry)));
        let times: VecDeque<_> = times.collect();
        let aborted = aborted.chunks_exact(TRANSACTION_ENTRY).map(|mut entry| {
            let _version = entry.get_i16();
            (entry.get_i64(), entry.get_i64(), entry.get_i64())
        });
        Self {
            offsets: offsets.collect(),
            last_time: has_times.then(|| times.back().map_or(-1, |last| last.0)),
            times,
            aborted: aborted.collect(),
            newest: -1,
            fits,
        }
    }

    /// Where the last entry of the offset index points.
    pub(super) fn last_position(&self) -> Option<u64> {
        self.offsets.back().map(|last| last.1)
    }

    /// The next batch.
    pub(super) fn see(&mut self, header: &BatchHeader, position: u64, is_abort: bool) {
        let (first, last) = (header.base_offset.0, header.last_offset().0);
        self.newest = self.newest.max(header.max_timestamp.0);
        while let Some((offset, at)) = self.offsets.pop_front_if(|entry| entry.1 <= position) {
            let is_in_order = self.offsets.front().is_none_or(|next| next.0 > offset);
            self.fits &= at == position && offset >= first && is_in_order;
        }
        while let Some((time, offset)) = self.times.pop_front_if(|entry| entry.1 <= last) {
            self.fits &= time == self.newest && offset >= first;
        }
        if is_abort {
            let entry = self.aborted.pop_front();
            self.fits &= entry.is_some_and(|(producer, from, marker)| {
                (producer, marker) == (header.producer_id.0, last) && (0..=marker).contains(&from)
            });
        }
    }

    /// After the last batch.
    pub(super) fn fit(&self) -> bool {
        let is_used_up =
            self.offsets.is_empty() && self.times.is_empty() && self.aborted.is_empty();
        self.fits && is_used_up && self.last_time.is_none_or(|last| last == self.newest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::compression::Compression;
    use crate::protocol::record_batch::BatchBuilder;
    use crate::types::{Offset, TimestampMs};

    /// Batches of 100 bytes with the offsets 10, 11 and 12 and the timestamps 5, 9 and 7. The last one aborts.
    fn fit(offsets: &[(u32, u32)], times: &[(i64, u32)], markers: &[i64]) -> bool {
        let offsets = offsets.iter().flat_map(|(offset, at)| [*offset, *at]);
        let offsets = offsets.flat_map(u32::to_be_bytes).collect();
        let times = times
            .iter()
            .flat_map(|(time, at)| [&time.to_be_bytes()[..], &at.to_be_bytes()].concat());
        let aborted = markers.iter().flat_map(|marker| {
            let numbers = [-1, 10, *marker, 13].map(i64::to_be_bytes).concat();
            [vec![0, 0], numbers].concat()
        });
        let files = [offsets, times.collect(), aborted.collect()];
        let mut indexes = Indexes::new(10, files.map(Some));
        for (number, time) in (0..).zip([5, 9, 7]) {
            let mut batch = BatchBuilder::new(Offset(10 + number), Compression::None);
            batch.append(TimestampMs(time), None, None, &[]);
            let header = BatchHeader::parse(&batch.build()).unwrap();
            indexes.see(&header, number as u64 * 100, number == 2);
        }
        indexes.fit()
    }

    #[test]
    fn each_entry_is_held_against_the_batches() {
        let (offsets, times) = ([(1, 100), (2, 200)], [(5, 0), (9, 1)]);
        assert!(fit(&offsets, &times, &[12]));
        assert!(
            fit(&[(2, 100)], &[(9, 1)], &[12]),
            "two batches in one append"
        );
        for wrong in [
            &[(1, 150)][..],
            &[(0, 100)],
            &[(1, 100), (0, 0)],
            &[(2, 300)],
        ] {
            assert!(!fit(wrong, &times, &[12]), "{wrong:?}");
        }
        for wrong in [&[][..], &[(5, 0)], &[(5, 1), (9, 2)], &[(9, 1), (9, 7)]] {
            assert!(!fit(&offsets, wrong, &[12]), "{wrong:?}");
        }
        for wrong in [&[][..], &[11], &[12, 12]] {
            assert!(!fit(&offsets, &times, wrong), "{wrong:?}");
        }
    }
}
