//! Tracks, during compaction, which transactional batches are aborted and which transaction markers are obsolete.
//!
//! The behavior follows Kafka's `CleanedTransactionMetadata`. Aborted data is removed immediately. A marker is obsolete if no batch of its
//! transaction precedes it, which happens once an earlier compaction has removed them all. It is deleted after the delete horizon. An aborted
//! transaction keeps its index entry while any of its batches remain. Pure: the caller passes batches in log order.

use std::collections::{HashMap, HashSet, VecDeque};

use crate::AbortedTxn;
use dohle_base::cold::ColdSort;
use dohle_base::types::{Offset, ProducerId};
use dohle_protocol::record_batch::{BatchError, BatchHeader, Records};

const ABORT: i16 = 0;
const COMMIT: i16 = 1;

#[derive(Debug)]
struct Ongoing {
    transaction: AbortedTxn,
    data_seen: bool,
}

#[derive(Debug, Default)]
pub(super) struct CleanedTransactions {
    /// The aborted transactions that have not been reached yet, ordered by first offset.
    aborted: VecDeque<AbortedTxn>,
    ongoing_aborted: HashMap<ProducerId, Ongoing>,
    ongoing_committed: HashSet<ProducerId>,
    /// Entries for the transaction index of the segment being written.
    pub(super) retained: Vec<AbortedTxn>,
}

impl CleanedTransactions {
    /// Keeps the aborted transactions that end at or after `from`, the offset of the first batch.
    pub(super) fn new(aborted: &[AbortedTxn], from: Offset) -> Self {
        let mut aborted: Vec<_> = aborted
            .iter()
            .filter(|transaction| transaction.last_offset >= from)
            .copied()
            .collect();
        aborted.cold_sort_by_key(|transaction| transaction.first_offset);
        Self {
            aborted: aborted.into(),
            ..Self::default()
        }
    }

    fn begin_up_to(&mut self, offset: Offset) {
        while let Some(transaction) = self
            .aborted
            .pop_front_if(|next| next.first_offset <= offset)
        {
            self.ongoing_aborted
                .entry(transaction.producer_id)
                .or_insert(Ongoing {
                    transaction,
                    data_seen: false,
                });
        }
    }

    /// Whether a batch can be discarded regardless of its keys: aborted data, or the marker of a transaction that has no data left.
    pub(super) fn may_discard(
        &mut self,
        header: &BatchHeader,
        batch: &[u8],
        max_decompressed_bytes: usize,
    ) -> Result<bool, BatchError> {
        self.begin_up_to(header.last_offset());
        if header.is_control() {
            let records = Records::new(batch, max_decompressed_bytes)?;
            let Some(first) = records.iter().next().transpose()? else {
                return Ok(true);
            };
            // The key is a version and a type, two bytes each.
            let kind = first
                .key
                .and_then(|key| key.get(2..4)?.first_chunk().copied())
                .map(i16::from_be_bytes);
            return Ok(self.end_transaction(header.producer_id, kind));
        }
        if !header.is_transactional() {
            return Ok(false);
        }
        if let Some(ongoing) = self.ongoing_aborted.get_mut(&header.producer_id) {
            ongoing.data_seen = true;
            return Ok(true);
        }
        self.ongoing_committed.insert(header.producer_id);
        Ok(false)
    }

    fn end_transaction(&mut self, producer: ProducerId, kind: Option<i16>) -> bool {
        match kind {
            Some(ABORT) => match self.ongoing_aborted.remove(&producer) {
                Some(ongoing) if ongoing.data_seen => {
                    self.retained.push(ongoing.transaction);
                    false
                }
                _ => true,
            },
            Some(COMMIT) => !self.ongoing_committed.remove(&producer),
            // Other control records, such as leader changes.
            _ => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dohle_base::types::{ProducerEpoch, TimestampMs};
    use dohle_protocol::compression::Compression;
    use dohle_protocol::record_batch::BatchBuilder;

    fn aborted(producer: i64, first: i64, last: i64) -> AbortedTxn {
        AbortedTxn {
            producer_id: ProducerId(producer),
            first_offset: Offset(first),
            last_offset: Offset(last),
            last_stable_offset: Offset(first),
        }
    }

    fn data(offset: i64, producer: i64, transactional: bool) -> Vec<u8> {
        let mut builder = BatchBuilder::new(Offset(offset), Compression::None)
            .producer(ProducerId(producer), ProducerEpoch(0), 0)
            .transactional(transactional);
        builder.append(TimestampMs(1), Some(b"k"), Some(b"v"), &[]);
        builder.build()
    }

    fn marker(offset: i64, producer: i64, kind: i16) -> Vec<u8> {
        let [high, low] = kind.to_be_bytes();
        let mut builder = BatchBuilder::new(Offset(offset), Compression::None)
            .producer(ProducerId(producer), ProducerEpoch(0), -1)
            .transactional(true)
            .control(true);
        builder.append(TimestampMs(1), Some(&[0, 0, high, low]), Some(&[0; 6]), &[]);
        builder.build()
    }

    fn verdicts(transactions: &mut CleanedTransactions, batches: &[Vec<u8>]) -> Vec<bool> {
        let verdict = |batch: &Vec<u8>| {
            let header = BatchHeader::parse(batch).unwrap();
            transactions.may_discard(&header, batch, 1 << 20).unwrap()
        };
        batches.iter().map(verdict).collect()
    }

    #[test]
    fn aborted_data_goes_and_markers_stay_as_long_as_there_was_data() {
        let mut found = CleanedTransactions::new(&[aborted(2, 1, 5), aborted(1, 6, 7)], Offset(0));
        let batches = [
            (data(0, 1, true), false),
            (data(1, 2, true), true),
            (data(2, 3, false), false),
            (data(3, 2, true), true),
            (marker(4, 1, COMMIT), false),
            (marker(5, 2, ABORT), false),
            (data(6, 1, true), true),
            (marker(7, 1, ABORT), false),
            // This batch is not discarded, because the producer's aborted transaction has already ended.
            (data(8, 2, true), false),
            (marker(9, 2, COMMIT), false),
            // These markers' transactions have no data left.
            (marker(10, 2, COMMIT), true),
            (marker(11, 1, ABORT), true),
            (marker(12, 4, ABORT), true),
            // Not a transaction marker.
            (marker(13, 4, 2), false),
        ];
        let (bytes, expected): (Vec<_>, Vec<_>) = batches.into_iter().unzip();
        assert_eq!(verdicts(&mut found, &bytes), expected);
        assert_eq!(found.retained, [aborted(2, 1, 5), aborted(1, 6, 7)]);
    }

    #[test]
    fn a_finished_transaction_does_not_affect_the_producers_next_one() {
        let all = [aborted(1, 0, 4), aborted(1, 5, 9)];
        let mut found = CleanedTransactions::new(&all, Offset(5));
        let batches = [data(5, 1, true), marker(9, 1, ABORT), data(10, 1, true)];
        assert_eq!(verdicts(&mut found, &batches), [true, false, false]);
        // A transaction that began earlier is found by its marker's offset.
        let mut found = CleanedTransactions::new(&all, Offset(3));
        let batches = [data(3, 1, true), marker(4, 1, ABORT), data(5, 1, true)];
        assert_eq!(verdicts(&mut found, &batches), [true, false, true]);
    }

    #[test]
    fn an_entry_goes_with_the_last_of_its_data() {
        let mut found = CleanedTransactions::new(&[aborted(1, 0, 4)], Offset(0));
        assert_eq!(verdicts(&mut found, &[marker(4, 1, ABORT)]), [true]);
        assert_eq!(found.retained, []);
    }

    #[test]
    fn an_empty_control_batch_is_of_no_use() {
        let bytes = BatchBuilder::new(Offset(3), Compression::None)
            .producer(ProducerId(1), ProducerEpoch(0), -1)
            .control(true)
            .last_offset(Offset(3))
            .build();
        let mut found = CleanedTransactions::default();
        assert_eq!(verdicts(&mut found, &[bytes]), [true]);
    }
}
