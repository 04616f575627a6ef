//! Rebuilds a coordinator's persistent state from its partition.
//!
//! Reads whole batches in order: records are replayed, control batches complete transactions, and unknown key types are skipped. An
//! unreadable record fails the load, because guessing could lose acknowledged state.

use std::collections::BTreeMap;

use super::memory::Holdings;
use super::{Decoded, RecordUnreadable, ShardMachine};
use dohle_base::types::{Offset, ProducerId};
use dohle_protocol::record::Records;
use dohle_protocol::record_batch::{BatchError, BatchHeader, Batches};

const MAX_DECOMPRESSED_BYTES: usize = 256 << 20;

/// The control record type of a commit marker.
const COMMIT_MARKER: i16 = 1;
const ABORT_MARKER: i16 = 0;

#[derive(Debug, thiserror::Error)]
pub enum LoadError {
    #[error("{0}")]
    Batch(#[from] BatchError),
    #[error("invalid record at offset {offset}: {error}")]
    Record {
        offset: Offset,
        error: RecordUnreadable,
    },
    #[error("cannot read the log: {0}")]
    Io(#[from] std::io::Error),
    #[error("cannot read the log: {0}")]
    Read(String),
}

/// A load in progress.
#[derive(Debug)]
pub struct Loader<M: ShardMachine> {
    pub state: M::Hard,
    pub records: u64,
    pub bytes: u64,
    /// Counts of records of unknown types, by key version.
    pub skipped: BTreeMap<i16, u64>,
}

impl<M: ShardMachine> Default for Loader<M> {
    fn default() -> Self {
        Self {
            state: M::Hard::default(),
            records: 0,
            bytes: 0,
            skipped: BTreeMap::new(),
        }
    }
}

impl<M: ShardMachine> Loader<M> {
    /// Replays the complete batches at the start of `bytes`, from offset `from`. Returns the next offset, or `None` if there is no complete batch.
    pub fn load(&mut self, bytes: &[u8], from: Offset) -> Result<Option<Offset>, LoadError> {
        self.load_with_holdings(bytes, from, &mut Holdings::default())
    }

    pub(super) fn load_with_holdings(
        &mut self,
        bytes: &[u8],
        from: Offset,
        holdings: &mut Holdings,
    ) -> Result<Option<Offset>, LoadError> {
        let mut next = None;
        for batch in Batches::new(bytes) {
            let (header, batch) = match batch {
                Ok(batch) => batch,
                Err(BatchError::Truncated { .. }) => break,
                Err(error) => return Err(error.into()),
            };
            next = Some(header.next_offset());
            self.bytes += batch.len() as u64;
            if header.is_control() {
                self.load_control(&header, batch)?;
            } else {
                self.load_batch(&header, batch, from, holdings)?;
            }
        }
        Ok(next)
    }

    fn load_batch(
        &mut self,
        header: &BatchHeader,
        batch: &[u8],
        from: Offset,
        holdings: &mut Holdings,
    ) -> Result<(), LoadError> {
        let producer = match header.is_transactional() {
            true => header.producer_id,
            false => ProducerId::NONE,
        };
        for record in &Records::new(batch, MAX_DECOMPRESSED_BYTES)? {
            let record = record?;
            let (offset, headers) = (record.offset, record.headers);
            if offset < from {
                continue;
            }
            let decoded = M::decode(record.key, record.value)
                .map_err(|error| LoadError::Record { offset, error })?;
            match decoded {
                Decoded::Record(record) => {
                    self.records += 1;
                    M::replay(&mut self.state, &record, offset, producer);
                    holdings.on_loaded::<M>(&self.state, &record, headers);
                }
                Decoded::UnknownKey { version } => {
                    *self.skipped.entry(version).or_default() += 1;
                }
            }
        }
        Ok(())
    }

    fn load_control(&mut self, header: &BatchHeader, batch: &[u8]) -> Result<(), LoadError> {
        for record in &Records::new(batch, MAX_DECOMPRESSED_BYTES)? {
            let key = record?.key.unwrap_or_default();
            // The key is a version and a type, two bytes each.
            let kind = key.get(2..4).and_then(|kind| kind.try_into().ok());
            match kind.map(i16::from_be_bytes) {
                Some(COMMIT_MARKER) => self.end_transaction(header, true),
                Some(ABORT_MARKER) => self.end_transaction(header, false),
                _ => {}
            }
        }
        Ok(())
    }

    fn end_transaction(&mut self, header: &BatchHeader, committed: bool) {
        M::replay_transaction_end(&mut self.state, header.producer_id, committed);
    }
}

#[cfg(test)]
mod tests {

    use super::*;
    use dohle_base::types::{LeaderEpoch, ProducerEpoch, TimestampMs, TopicId};
    use dohle_group::records::{OffsetCommitValue, Record};
    use dohle_group::{GroupCoordinator, GroupCoordinatorState};
    use dohle_protocol::batch_builder::BatchBuilder;
    use dohle_protocol::compression::Compression;

    type GroupLoader = Loader<GroupCoordinator>;

    fn commit(partition: i32, offset: Option<i64>) -> Record {
        Record::OffsetCommit {
            group: "g".into(),
            topic: "t".into(),
            partition,
            value: offset.map(|offset| OffsetCommitValue {
                offset: Offset(offset),
                leader_epoch: LeaderEpoch::UNKNOWN,
                metadata: "".into(),
                commit_timestamp: TimestampMs(0),
                expire_timestamp: None,
                topic_id: TopicId::ZERO,
            }),
        }
    }

    fn batch(builder: BatchBuilder, records: &[Record]) -> Vec<u8> {
        let mut builder = builder;
        for record in records {
            let (key, value) = record.encode();
            builder.append(TimestampMs(1), Some(&key), value.as_deref(), &[]);
        }
        builder.build()
    }

    fn offsets(loader: &GroupLoader) -> Vec<(i32, i64)> {
        let offsets = loader.state.offsets().iter();
        offsets
            .map(|(_, _, partition, known)| (partition, known.value.offset.0))
            .collect()
    }

    #[test]
    fn replays_batches_transactions_and_skips_what_it_does_not_know() {
        let plain = |base| BatchBuilder::new(Offset(base), Compression::Zstd);
        let transactional = |base| {
            plain(base)
                .producer(ProducerId(7), ProducerEpoch(0), 0)
                .transactional(true)
        };
        let mut log = batch(plain(0), &[commit(0, Some(5)), commit(1, Some(6))]);
        log.extend(batch(transactional(2), &[commit(0, Some(50))]));
        let mut marker = transactional(3).control(true);
        marker.append(TimestampMs(1), Some(&[0, 0, 0, 1]), Some(&[0; 6]), &[]);
        log.extend(marker.build());
        let mut newer = plain(4);
        newer.append(TimestampMs(1), Some(&[0, 99, 0, 1, b'g']), Some(&[0]), &[]);
        log.extend(newer.build());
        log.extend(batch(plain(5), &[commit(1, None)]));
        let whole = log.len();
        log.extend(&batch(plain(6), &[commit(2, Some(1))])[..20]);

        let mut loader = GroupLoader::default();
        assert_eq!(loader.load(&log, Offset(0)).unwrap(), Some(Offset(6)));
        assert_eq!(offsets(&loader), [(0, 50)]);
        assert_eq!(loader.skipped, BTreeMap::from([(99, 1)]));
        assert_eq!((loader.records, loader.bytes), (4, whole as u64));
        assert_eq!(loader.load(&log[whole..], Offset(6)).unwrap(), None);

        // A read that starts inside a batch also returns that batch's earlier records.
        let mut later = GroupLoader::default();
        later.load(&log, Offset(1)).unwrap();
        assert_eq!(later.records, 3);
    }

    #[test]
    fn an_aborted_transaction_leaves_nothing() {
        let builder = || {
            BatchBuilder::new(Offset(0), Compression::None)
                .producer(ProducerId(7), ProducerEpoch(0), 0)
                .transactional(true)
        };
        let mut log = batch(builder(), &[commit(0, Some(50))]);
        let mut marker = builder().control(true);
        marker.append(TimestampMs(1), Some(&[0, 0, 0, 0]), Some(&[0; 6]), &[]);
        log.extend(marker.build());
        let mut loader = GroupLoader::default();
        loader.load(&log, Offset(0)).unwrap();
        assert_eq!(loader.state, GroupCoordinatorState::default());
    }

    #[test]
    fn an_unreadable_value_fails_the_load() {
        let (key, _) = commit(0, None).encode();
        let mut builder = BatchBuilder::new(Offset(3), Compression::None);
        builder.append(TimestampMs(1), Some(&key), Some(&[0, 9]), &[]);
        let error = GroupLoader::default().load(&builder.build(), Offset(0));
        assert_eq!(
            error.unwrap_err().to_string(),
            "invalid record at offset 3: offset commit record has unknown version 9"
        );
    }
}
