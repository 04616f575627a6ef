//! Checks that the three indexes of a Kafka segment agree with its batches. Performs no I/O.
//!
//! Indexes have no checksum, and a wrong entry would hide records or expose aborted ones. An index that does not match is not
//! imported; the broker rebuilds it.

use std::collections::{BTreeMap, VecDeque};

use bytes::Buf as _;

use dohle_protocol::record_batch::BatchHeader;

const OFFSET_ENTRY: usize = 8;
const TIME_ENTRY: usize = 12;
const TRANSACTION_ENTRY: usize = 34;

/// The transaction state per producer, from the batches seen so far. Earlier batches may have been deleted or compacted away.
#[derive(Debug, Default)]
pub(super) struct Transactions {
    /// The first offset of each open transaction.
    open: BTreeMap<i64, i64>,
    last_marker: BTreeMap<i64, i64>,
}

/// The index entries that no batch has confirmed yet.
#[derive(Debug)]
pub(super) struct Indexes {
    /// An offset, and the file position from which to search for it.
    offsets: VecDeque<(i64, u64)>,
    /// The greatest timestamp up to an offset.
    times: VecDeque<(i64, i64)>,
    /// The producer id, first offset, marker offset, and last stable offset at the time of the abort.
    aborted: VecDeque<[i64; 4]>,
    /// The last timestamp in the time index, if any. It must equal the segment's greatest timestamp.
    last_time: Option<i64>,
    newest: i64,
    fits: bool,
}

impl Indexes {
    /// Takes the contents of the `.index`, `.timeindex` and `.txnindex` files, if they exist.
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
            [(); 4].map(|()| entry.get_i64())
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

    /// Checks the next batch. For a transaction marker, `marker` is whether it commits.
    pub(super) fn check_next_batch(
        &mut self,
        header: &BatchHeader,
        position: u64,
        marker: Option<bool>,
        transactions: &mut Transactions,
    ) {
        let (first, last) = (header.base_offset.0, header.last_offset().0);
        self.newest = self.newest.max(header.max_timestamp.0);
        while let Some((offset, at)) = self.offsets.pop_front_if(|entry| entry.1 <= position) {
            let is_in_order = self.offsets.front().is_none_or(|next| next.0 > offset);
            self.fits &= at == position && offset >= first && is_in_order;
        }
        while let Some((time, offset)) = self.times.pop_front_if(|entry| entry.1 <= last) {
            self.fits &= time == self.newest && offset >= first;
        }
        let producer = header.producer_id.0;
        let Some(commits) = marker else {
            if header.is_transactional() && !header.is_control() {
                transactions.open.entry(producer).or_insert(first);
            }
            return;
        };
        let begun = transactions.open.remove(&producer);
        let earliest = transactions
            .last_marker
            .insert(producer, last)
            .map_or(0, |at| at + 1);
        self.fits &= match self.aborted.pop_front_if(|[_, _, at, _]| *at == last) {
            Some([of, from, _, stable_then]) => {
                let open = transactions.open.values();
                let stable = open.fold(last + 1, |least, at| least.min(*at));
                let covers = (earliest..=begun.unwrap_or(last)).contains(&from);
                !commits && of == producer && covers && stable_then <= stable
            }
            // The cleaner drops the entry of a transaction that has no remaining records.
            None => commits || begun.is_none(),
        };
    }

    /// Whether the indexes match the batches. Call this after the last batch.
    pub(super) fn fit(&self) -> bool {
        let is_used_up =
            self.offsets.is_empty() && self.times.is_empty() && self.aborted.is_empty();
        self.fits && is_used_up && self.last_time.is_none_or(|last| last == self.newest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dohle_base::types::{Offset, ProducerEpoch, ProducerId, TimestampMs};
    use dohle_protocol::compression::Compression;
    use dohle_protocol::record_batch::BatchBuilder;

    /// Uses 100-byte batches with offsets 10, 11 and 12 and timestamps 5, 9 and 7. The last batch aborts the second.
    fn fit(offsets: &[(u32, u32)], times: &[(i64, u32)], aborted: &[[i64; 4]]) -> bool {
        let offsets = offsets.iter().flat_map(|(offset, at)| [*offset, *at]);
        let offsets = offsets.flat_map(u32::to_be_bytes).collect();
        let times = times
            .iter()
            .flat_map(|(time, at)| [&time.to_be_bytes()[..], &at.to_be_bytes()].concat());
        let aborted = aborted
            .iter()
            .flat_map(|entry| [vec![0, 0], entry.map(i64::to_be_bytes).concat()].concat());
        let files = [offsets, times.collect(), aborted.collect()];
        let (mut indexes, mut open) = (Indexes::new(10, files.map(Some)), Transactions::default());
        for (number, time) in (0..).zip([5, 9, 7]) {
            let batch = BatchBuilder::new(Offset(10 + number), Compression::None);
            let batch = batch.producer(ProducerId(7), ProducerEpoch(0), 0);
            let mut batch = batch.transactional(number > 0);
            batch.append(TimestampMs(time), None, None, &[]);
            let header = BatchHeader::parse(&batch.build()).unwrap();
            let marker = (number == 2).then_some(false);
            indexes.check_next_batch(&header, number as u64 * 100, marker, &mut open);
        }
        indexes.fit()
    }

    #[test]
    fn each_entry_is_held_against_the_batches() {
        let (offsets, times) = ([(1, 100), (2, 200)], [(5, 0), (9, 1)]);
        let abort = [7, 11, 12, 13];
        assert!(fit(&offsets, &times, &[abort]));
        assert!(
            fit(&[(2, 100)], &[(9, 1)], &[abort]),
            "two batches in one append"
        );
        for wrong in [
            &[(1, 150)][..],
            &[(0, 100)],
            &[(1, 100), (0, 0)],
            &[(2, 300)],
        ] {
            assert!(!fit(wrong, &times, &[abort]), "{wrong:?}");
        }
        for wrong in [&[][..], &[(5, 0)], &[(5, 1), (9, 2)], &[(9, 1), (9, 7)]] {
            assert!(!fit(&offsets, wrong, &[abort]), "{wrong:?}");
        }
        assert!(!fit(&offsets, &times, &[]) && !fit(&offsets, &times, &[abort, abort]));
        for field in 0..4 {
            let mut wrong = abort;
            wrong[field] += 1;
            assert!(!fit(&offsets, &times, &[wrong]), "{wrong:?}");
        }
    }
}
