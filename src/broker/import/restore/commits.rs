//! Finds the committed offsets in a restored partition of `__consumer_offsets`, and lowers those beyond the end of a restored log.
//!
//! A group with such an offset would skip the new records below it, or get `OFFSET_OUT_OF_RANGE`.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::import::Result;
use dohle_base::types::{LeaderEpoch, Offset, ProducerId, TimestampMs};
use dohle_group::records::{Decoded, OffsetCommitValue, Record};
use dohle_protocol::batch_builder::BatchBuilder;
use dohle_protocol::compression::Compression;
use dohle_protocol::end_txn_marker::EndTxnMarker;
use dohle_protocol::record::Records;
use dohle_protocol::record_batch::Batches;
use dohle_tiering::backup::recovery::LogTail;

const MAX_DECOMPRESSED_BYTES: usize = 256 << 20;

/// The log end offsets, by topic and partition.
pub(super) type LogEnds = BTreeMap<(Arc<str>, i32), Offset>;
/// The group, the topic and the partition.
type Key = (Arc<str>, Arc<str>, i32);
/// The offset of the record, and its value.
type Commit = (Offset, Option<OffsetCommitValue>);

#[derive(Default)]
pub(super) struct Commits {
    committed: BTreeMap<Key, Commit>,
    pending: BTreeMap<ProducerId, Vec<(Key, Commit)>>,
}

impl Commits {
    pub(super) fn replay(&mut self, batches: &[u8]) -> Result<()> {
        for (header, batch) in Batches::new(batches).map_while(std::result::Result::ok) {
            let invalid = |reason: String| {
                format!(
                    "the batch at offset {} is invalid: {reason}",
                    header.base_offset
                )
            };
            if header.is_control() {
                let marker =
                    EndTxnMarker::of_batch(batch).map_err(|error| invalid(error.to_string()))?;
                let pending = self.pending.remove(&header.producer_id).unwrap_or_default();
                if marker.is_some_and(|marker| marker.committed) {
                    pending
                        .into_iter()
                        .for_each(|(key, commit)| self.apply(key, commit));
                }
                continue;
            }
            let records = Records::new(batch, MAX_DECOMPRESSED_BYTES)
                .map_err(|error| invalid(error.to_string()))?;
            for record in &records {
                let record = record.map_err(|error| invalid(error.to_string()))?;
                let decoded = Record::decode(record.key, record.value)
                    .map_err(|error| invalid(error.to_string()))?;
                let Decoded::Record(Record::OffsetCommit {
                    group,
                    topic,
                    partition,
                    value,
                }) = decoded
                else {
                    continue;
                };
                let (key, commit) = ((group, topic, partition), (record.offset, value));
                match header.is_transactional() {
                    true => self
                        .pending
                        .entry(header.producer_id)
                        .or_default()
                        .push((key, commit)),
                    false => self.apply(key, commit),
                }
            }
        }
        Ok(())
    }

    /// The later record wins, even if the transaction of the earlier one commits after it.
    fn apply(&mut self, key: Key, commit: Commit) {
        if self
            .committed
            .get(&key)
            .is_none_or(|known| known.0 < commit.0)
        {
            self.committed.insert(key, commit);
        }
    }

    /// Returns the batches to append after `tail`, and the number of lowered offsets. With `all`, the batches also have the unchanged offsets.
    pub(super) fn corrections(
        self,
        ends: &LogEnds,
        all: bool,
        tail: &LogTail,
        now: TimestampMs,
    ) -> (Vec<u8>, usize) {
        let (mut batches, mut clamped, mut next) = (Vec::new(), 0, tail.end);
        for ((group, topic, partition), (_, value)) in self.committed {
            let end = ends.get(&(Arc::clone(&topic), partition)).copied();
            let Some((mut value, end)) = value.zip(end) else {
                continue;
            };
            if value.offset > end {
                (value.offset, value.leader_epoch) = (end, LeaderEpoch::UNKNOWN);
                clamped += 1;
            } else if !all {
                continue;
            }
            let (key, value) = Record::OffsetCommit {
                group,
                topic,
                partition,
                value: Some(value),
            }
            .encode();
            let mut builder = BatchBuilder::new(next, Compression::None).leader_epoch(tail.epoch);
            builder.append(now, Some(key.as_slice()), value.as_deref(), &[]);
            batches.extend(builder.build());
            next = next.plus(1);
        }
        (batches, clamped)
    }
}
