//! Builds v2 record batches for the broker's own writes (offsets, transaction state, markers, compacted batches) and for tests.

use crate::compression::{Compression, compress};
use crate::record::{Header, Record};
use crate::record_batch::{
    BatchFlags, BatchHeader, HEADER_BYTES, LOG_OVERHEAD, MAGIC, NO_SEQUENCE, TimestampType,
    compute_crc,
};
use crate::varint;
use dohle_base::types::{LeaderEpoch, Offset, ProducerEpoch, ProducerId, TimestampMs};

/// Collects records and writes them as one batch.
///
/// Offsets are consecutive from the base offset, unless [`BatchBuilder::append_at`] sets them explicitly.
#[derive(Debug, Clone)]
pub struct BatchBuilder {
    header: BatchHeader,
    compression: Compression,
    log_append_time: Option<TimestampMs>,
    flags: BatchFlags,
    records: Vec<u8>,
    scratch: Vec<u8>,
}

impl BatchBuilder {
    pub fn new(base_offset: Offset, compression: Compression) -> Self {
        BatchBuilder {
            header: BatchHeader {
                base_offset,
                batch_length: 0,
                leader_epoch: LeaderEpoch::UNKNOWN,
                magic: MAGIC,
                crc: 0,
                attributes: 0,
                last_offset_delta: -1,
                base_timestamp: TimestampMs::NONE,
                max_timestamp: TimestampMs::NONE,
                producer_id: ProducerId::NONE,
                producer_epoch: ProducerEpoch::NONE,
                base_sequence: NO_SEQUENCE,
                records_count: 0,
            },
            compression,
            log_append_time: None,
            flags: BatchFlags::default(),
            records: Vec::new(),
            scratch: Vec::new(),
        }
    }

    pub fn leader_epoch(mut self, epoch: LeaderEpoch) -> Self {
        self.header.leader_epoch = epoch;
        self
    }

    pub fn producer(mut self, id: ProducerId, epoch: ProducerEpoch, base_sequence: i32) -> Self {
        self.header.producer_id = id;
        self.header.producer_epoch = epoch;
        self.header.base_sequence = base_sequence;
        self
    }

    pub fn transactional(mut self, transactional: bool) -> Self {
        self.flags.transactional = transactional;
        self
    }

    /// Marks the batch as a control batch (transaction markers).
    pub fn control(mut self, control: bool) -> Self {
        self.flags.control = control;
        self
    }

    /// Uses LogAppendTime, so every record in the batch has this timestamp.
    pub fn log_append_time(mut self, timestamp: TimestampMs) -> Self {
        self.log_append_time = Some(timestamp);
        self
    }

    /// Sets when the batch's tombstones may be removed (KIP-534). Call this before appending records, because the horizon is the base timestamp.
    pub fn delete_horizon(mut self, horizon: TimestampMs) -> Self {
        self.flags.delete_horizon = true;
        self.header.base_timestamp = horizon;
        self
    }

    /// Preserves the last offset even if its record was removed, as compaction requires.
    pub fn last_offset(mut self, last_offset: Offset) -> Self {
        let delta = (last_offset.0 - self.header.base_offset.0) as i32;
        self.header.last_offset_delta = self.header.last_offset_delta.max(delta);
        self
    }

    pub fn records_count(&self) -> i32 {
        self.header.records_count
    }

    pub fn is_empty(&self) -> bool {
        self.header.records_count == 0
    }

    /// The size of the batch so far, uncompressed.
    pub fn uncompressed_bytes(&self) -> usize {
        HEADER_BYTES + self.records.len()
    }

    /// Appends a record at the next offset.
    pub fn append(
        &mut self,
        timestamp: TimestampMs,
        key: Option<&[u8]>,
        value: Option<&[u8]>,
        headers: &[Header<'_>],
    ) -> &mut Self {
        let offset = self.header.next_offset();
        self.append_at(offset, timestamp, (key, value), headers)
    }

    /// Like `append`, for a record of another batch.
    pub fn append_copy(&mut self, record: &Record<'_>) -> &mut Self {
        let (offset, contents) = (self.header.next_offset(), (record.key, record.value));
        self.write(offset, record.timestamp, contents, record.headers)
    }

    /// Appends a record at `offset`, which must not be below the previous record's offset.
    pub fn append_at<'h>(
        &mut self,
        offset: Offset,
        timestamp: TimestampMs,
        contents: (Option<&[u8]>, Option<&[u8]>),
        headers: impl IntoIterator<Item = &'h Header<'h>, IntoIter: ExactSizeIterator>,
    ) -> &mut Self {
        self.write(offset, timestamp, contents, headers.into_iter().copied())
    }

    fn write<'h>(
        &mut self,
        offset: Offset,
        timestamp: TimestampMs,
        (key, value): (Option<&[u8]>, Option<&[u8]>),
        headers: impl ExactSizeIterator<Item = Header<'h>>,
    ) -> &mut Self {
        if self.is_empty() && !self.flags.delete_horizon {
            self.header.base_timestamp = timestamp;
        }
        let offset_delta = (offset.0 - self.header.base_offset.0) as i32;
        let timestamp_delta = timestamp.0.wrapping_sub(self.header.base_timestamp.0);

        let body = &mut self.scratch;
        body.clear();
        body.push(0);
        varint::write_i64(body, timestamp_delta);
        varint::write_i32(body, offset_delta);
        write_nullable(body, key);
        write_nullable(body, value);
        varint::write_i32(body, headers.len() as i32);
        for header in headers {
            write_nullable(body, Some(header.key));
            write_nullable(body, header.value);
        }
        varint::write_i32(&mut self.records, body.len() as i32);
        self.records.extend_from_slice(body);

        self.header.records_count += 1;
        self.header.last_offset_delta = self.header.last_offset_delta.max(offset_delta);
        self.header.max_timestamp = self.header.max_timestamp.max(timestamp);
        self
    }

    /// Returns the encoded batch, with its lengths and CRC filled in.
    pub fn build(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(HEADER_BYTES + self.records.len());
        out.resize(HEADER_BYTES, 0);
        let mut used = self.compression;
        if compress(used, &self.records, &mut out).is_err() {
            // Compressing into memory should not fail, and an uncompressed batch is always a valid fallback.
            used = Compression::None;
            out.clear();
            out.resize(HEADER_BYTES, 0);
            out.extend_from_slice(&self.records);
        }
        let mut header = self.header;
        let timestamp_type = match self.log_append_time {
            Some(timestamp) => {
                header.max_timestamp = timestamp;
                TimestampType::LogAppendTime
            }
            None => TimestampType::CreateTime,
        };
        header.attributes = BatchHeader::attributes_of(used, timestamp_type, self.flags);
        header.batch_length = (out.len() - LOG_OVERHEAD) as i32;
        for with_crc in [false, true] {
            if with_crc {
                header.crc = compute_crc(&out).unwrap_or_default();
            }
            if let Some(head) = out.first_chunk_mut::<HEADER_BYTES>() {
                *head = header.to_bytes();
            }
        }
        out
    }
}

fn write_nullable(out: &mut Vec<u8>, bytes: Option<&[u8]>) {
    match bytes {
        Some(bytes) => {
            varint::write_i32(out, bytes.len() as i32);
            out.extend_from_slice(bytes);
        }
        None => varint::write_i32(out, -1),
    }
}
