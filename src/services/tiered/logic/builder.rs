//! Builds the segment table, the indexes and the manifest of a segment from the batches that are being uploaded.
//!
//! The indexes are computed instead of copied, because replicas roll their segments at different offsets: a new leader uploads only the part of a
//! local segment that is not in the bucket yet. dohle reads only the segment table. The indexes and the manifest exist to keep the objects in the
//! format of Aiven's plugin.

use std::ops::Range;

use bytes::Bytes;
use serde_json::{Value, json};

use crate::list::Segment;
use crate::table::{Aborted, CHUNK_BYTES, Chunk, SegmentTable};
use crate::{ErrorKind, ObjectId, TierError, sealed};
use dohle_base::types::{LeaderEpoch, NodeId, Offset, TimestampMs, TopicId, TopicPartition};
use dohle_protocol::record_batch::{BatchError, BatchHeader, Batches, ensure_crc};

/// The number of log bytes between two entries of Kafka's indexes.
const INDEX_INTERVAL_BYTES: u64 = 64 << 10;

/// The facts about a segment that its batches do not contain.
#[derive(Debug, Clone)]
pub struct SegmentFacts {
    pub id: ObjectId,
    pub partition: TopicPartition,
    pub topic_id: TopicId,
    pub broker: NodeId,
    pub now: TimestampMs,
    /// Used for retention if the records have no timestamps.
    pub written: TimestampMs,
    /// The leader epoch of the segment's last offset.
    pub last_epoch: LeaderEpoch,
    pub aborted: Vec<Aborted>,
    /// Empty if the broker has no snapshot at the segment's end.
    pub producer_snapshot: Vec<u8>,
    /// The producer state that Kafka's snapshot format omits. It follows the snapshot, and is not listed in the manifest, which other programs read too.
    pub earlier_batches: Vec<u8>,
}

#[derive(Debug)]
pub struct BuiltSegment {
    pub segment: Segment,
    pub indexes: Bytes,
    pub manifest: Bytes,
}

#[derive(Debug)]
pub struct SegmentBuilder {
    offsets: Range<Offset>,
    next: Offset,
    bytes: u64,
    /// The largest timestamp, and the last offset of its batch.
    largest: (TimestampMs, Offset),
    chunks: Vec<Chunk>,
    epochs: Vec<(LeaderEpoch, Offset)>,
    indexed_bytes: u64,
    indexed_timestamp: TimestampMs,
    offset_index: Vec<u8>,
    time_index: Vec<u8>,
}

impl SegmentBuilder {
    pub fn new(offsets: Range<Offset>) -> Self {
        Self {
            next: offsets.start,
            bytes: 0,
            largest: (TimestampMs::NONE, offsets.start),
            chunks: Vec::new(),
            epochs: Vec::new(),
            indexed_bytes: 0,
            indexed_timestamp: TimestampMs::NONE,
            offset_index: Vec::new(),
            time_index: Vec::new(),
            offsets,
        }
    }

    /// The offset to read next; `None` when the segment is complete.
    pub fn next_offset(&self) -> Option<Offset> {
        Some(self.next).filter(|next| *next < self.offsets.end)
    }

    /// Ends the segment, if the log has no further records.
    pub fn skip_rest(&mut self) {
        self.next = self.offsets.end;
    }

    /// Verifies and adds the whole batches at the start of `data` that belong to the segment. Returns their size.
    pub fn add(&mut self, data: &[u8]) -> Result<usize, TierError> {
        let mut added = 0;
        for batch in Batches::new(data) {
            let (header, bytes) = match batch {
                Err(BatchError::Truncated { .. }) if added > 0 => break,
                batch => batch.map_err(|error| self.invalid(&error.to_string()))?,
            };
            if header.base_offset >= self.offsets.end {
                self.next = self.offsets.end;
                break;
            }
            ensure_crc(bytes).map_err(|error| self.invalid(&error.to_string()))?;
            // DeleteRecords can start the log in the middle of its first batch.
            if header.last_offset() < self.next || header.base_offset < self.next && self.bytes > 0
            {
                return Err(self.invalid("its offsets are out of order"));
            }
            self.add_batch(&header, bytes);
            added += bytes.len();
        }
        Ok(added)
    }

    fn invalid(&self, reason: &str) -> TierError {
        let message = format!(
            "the local batch at offset {} is invalid: {reason}",
            self.next
        );
        TierError::new(ErrorKind::Local, message)
    }

    fn add_batch(&mut self, header: &BatchHeader, bytes: &[u8]) {
        if self
            .chunks
            .last()
            .is_none_or(|chunk| chunk.bytes >= CHUNK_BYTES)
        {
            self.chunks.push(Chunk {
                end: self.next,
                position: self.bytes,
                bytes: 0,
                checksum: 0,
                max_timestamp: TimestampMs::NONE,
            });
        }
        if let Some(chunk) = self.chunks.last_mut() {
            chunk.end = header.next_offset();
            chunk.bytes += bytes.len() as u32;
            chunk.checksum = crc32c::crc32c_append(chunk.checksum, bytes);
            chunk.max_timestamp = chunk.max_timestamp.max(header.max_timestamp);
        }
        if self
            .epochs
            .last()
            .is_none_or(|(epoch, _)| *epoch < header.leader_epoch)
        {
            self.epochs.push((header.leader_epoch, self.next));
        }
        if header.max_timestamp > self.largest.0 {
            self.largest = (header.max_timestamp, header.last_offset());
        }
        if self.bytes - self.indexed_bytes >= INDEX_INTERVAL_BYTES {
            self.indexed_bytes = self.bytes;
            self.offset_index
                .extend(self.relative(header.last_offset()));
            self.offset_index.extend((self.bytes as u32).to_be_bytes());
            self.index_timestamp();
        }
        self.bytes += bytes.len() as u64;
        self.next = header.next_offset();
    }

    fn relative(&self, offset: Offset) -> [u8; 4] {
        let relative = i32::try_from(offset.0 - self.offsets.start.0);
        relative.unwrap_or(i32::MAX).to_be_bytes()
    }

    fn index_timestamp(&mut self) {
        let (timestamp, offset) = self.largest;
        if timestamp > self.indexed_timestamp {
            self.indexed_timestamp = timestamp;
            self.time_index.extend(timestamp.0.to_be_bytes());
            self.time_index.extend(self.relative(offset));
        }
    }

    pub fn finish(mut self, facts: &SegmentFacts) -> BuiltSegment {
        self.index_timestamp();
        let has_last_offset = self
            .chunks
            .last()
            .is_some_and(|last| last.end >= self.offsets.end);
        let mut indexes = sealed::seal(&SegmentTable {
            chunks: std::mem::take(&mut self.chunks),
            aborted: facts.aborted.clone(),
            source: None,
        })
        .to_vec();
        let max_timestamp = self.largest.0;
        let segment = Segment {
            id: facts.id,
            start: self.offsets.start,
            end: self.offsets.end,
            bytes: self.bytes,
            max_timestamp,
            retention_timestamp: if max_timestamp.0 >= 0 {
                max_timestamp
            } else {
                facts.written
            },
            first_epoch: self
                .epochs
                .first()
                .map_or(facts.last_epoch, |first| first.0),
            // Replicas need not agree on the epoch of an offset that compaction has removed.
            last_epoch: if has_last_offset {
                facts.last_epoch
            } else {
                LeaderEpoch::UNKNOWN
            },
            table_bytes: indexes.len() as u32,
        };
        let mut append = |index: &[u8]| {
            let place = json!({"position": indexes.len(), "size": index.len()});
            indexes.extend(index);
            place
        };
        let transactions = self.transaction_index(&facts.aborted);
        let (offsets, times) = (append(&self.offset_index), append(&self.time_index));
        let snapshot = append(&facts.producer_snapshot);
        append(&facts.earlier_batches);
        let places = json!({
            "offset": offsets,
            "timestamp": times,
            "producerSnapshot": snapshot,
            "leaderEpoch": append(self.epoch_checkpoint().as_bytes()),
            "transaction": (!transactions.is_empty()).then(|| append(&transactions)),
        });
        BuiltSegment {
            segment,
            indexes: indexes.into(),
            manifest: self.manifest(facts, &places).to_string().into(),
        }
    }

    fn epoch_checkpoint(&self) -> String {
        let lines = self
            .epochs
            .iter()
            .map(|(epoch, start)| format!("{epoch} {start}\n"));
        format!("0\n{}\n{}", self.epochs.len(), lines.collect::<String>())
    }

    fn transaction_index(&self, aborted: &[Aborted]) -> Vec<u8> {
        let mut index = Vec::new();
        for transaction in aborted
            .iter()
            .filter(|transaction| transaction.last_offset < self.offsets.end)
        {
            let fields = [
                transaction.producer_id.0,
                transaction.first_offset.0,
                transaction.last_offset.0,
                transaction.last_stable_offset.0,
            ];
            index.extend(0i16.to_be_bytes());
            index.extend(fields.into_iter().flat_map(i64::to_be_bytes));
        }
        index
    }

    fn manifest(&self, facts: &SegmentFacts, indexes: &Value) -> Value {
        let epochs = self.epochs.iter();
        let epochs = epochs.map(|(epoch, start)| (epoch.to_string(), start.0.into()));
        let last_chunk_bytes = self
            .bytes
            .checked_sub(1)
            .map_or(0, |last| last % u64::from(CHUNK_BYTES) + 1);
        let partition =
            json!({"topic": &*facts.partition.topic, "partition": facts.partition.partition.0});
        json!({
            "version": "1",
            "chunkIndex": {
                "type": "fixed",
                "originalChunkSize": CHUNK_BYTES,
                "originalFileSize": self.bytes,
                "transformedChunkSize": CHUNK_BYTES,
                "finalTransformedChunkSize": last_chunk_bytes,
            },
            "segmentIndexes": indexes,
            "compression": false,
            "remoteLogSegmentMetadata": {
                "remoteLogSegmentId": {
                    "topicIdPartition": {"topicId": facts.topic_id.to_string(), "topicPartition": partition},
                    "id": facts.id.to_string(),
                },
                "startOffset": self.offsets.start.0,
                "endOffset": self.offsets.end.0 - 1,
                "maxTimestampMs": self.largest.0.0,
                "brokerId": facts.broker.0,
                "eventTimestampMs": facts.now.0,
                "segmentLeaderEpochs": Value::Object(epochs.collect()),
            },
        })
    }
}

#[cfg(test)]
mod tests;
