//! Rebuilds a batch while its records are being validated, with another compression codec and offset deltas from 0.
//!
//! Keys, values and headers are streamed, so no record is ever fully in memory. The new header keeps the producer, the sequence and the
//! transactional flag. As in Kafka, the other attribute bits are cleared.

use crate::compression::CodecLevel;
use crate::compressor::Compressor;
use crate::record_batch::{
    BatchError, BatchFlags, BatchHeader, HEADER_BYTES, LOG_OVERHEAD, TimestampType, compute_crc,
};
use crate::record_walk::RecordHead;
use crate::varint;
use dohle_base::types::TimestampMs;

/// Builds a new batch from the records of `header`'s batch.
#[derive(Debug)]
pub struct RebuiltBatch {
    header: BatchHeader,
    codec: CodecLevel,
    /// `None` once the output is too large or compression has failed.
    out: Option<Compressor>,
    max_bytes: usize,
    /// A timestamp before 1970. A batch that has one cannot be rebuilt.
    negative_time: Option<TimestampMs>,
    too_large: Option<usize>,
    scratch: Vec<u8>,
}

/// Why a well-formed batch cannot be rebuilt.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RebuildError {
    Invalid(BatchError),
    /// The new batch would have at least this many bytes.
    TooLarge(usize),
}

impl RebuiltBatch {
    pub fn new(header: &BatchHeader, codec: CodecLevel, max_bytes: usize) -> Self {
        let mut batch = Self {
            header: BatchHeader {
                records_count: 0,
                last_offset_delta: -1,
                max_timestamp: TimestampMs::NONE,
                ..*header
            },
            codec,
            out: None,
            max_bytes,
            negative_time: None,
            too_large: None,
            scratch: Vec::new(),
        };
        batch.out = Compressor::new(codec, vec![0; HEADER_BYTES]).ok();
        batch
    }

    /// Starts a record. `timestamp` is its effective timestamp in the original batch.
    pub fn head(&mut self, head: RecordHead, timestamp: TimestampMs) {
        if timestamp.0 < 0 && timestamp != TimestampMs::NONE {
            self.negative_time = self.negative_time.or(Some(timestamp));
        }
        let header = &mut self.header;
        if header.records_count == 0 {
            header.base_timestamp = timestamp;
        }
        header.max_timestamp = header.max_timestamp.max(timestamp);
        header.last_offset_delta = header.records_count;
        header.records_count += 1;

        let delta = timestamp.0.wrapping_sub(header.base_timestamp.0);
        let front = 1 + varint::size_i64(delta) + varint::size_i32(header.last_offset_delta);
        self.scratch.clear();
        varint::write_i32(&mut self.scratch, (front + head.rest_bytes) as i32);
        self.scratch.push(0);
        varint::write_i64(&mut self.scratch, delta);
        varint::write_i32(&mut self.scratch, header.last_offset_delta);
        if let Some(out) = &mut self.out
            && out.write(&self.scratch).is_err()
        {
            self.out = None;
        }
    }

    /// Appends the bytes that follow the record's header fields.
    pub fn rest(&mut self, bytes: &[u8]) {
        let Some(out) = &mut self.out else {
            return;
        };
        if out.write(bytes).is_err() {
            self.out = None;
        } else if out.written() > self.max_bytes {
            self.too_large = Some(out.written());
            self.out = None;
        }
    }

    /// Returns the batch, with the timestamp type CreateTime.
    pub fn build(self) -> Result<Vec<u8>, RebuildError> {
        if let Some(time) = self.negative_time {
            return Err(RebuildError::Invalid(BatchError::NegativeTimestamp(time)));
        }
        if let Some(size) = self.too_large {
            return Err(RebuildError::TooLarge(size));
        }
        let failed = || RebuildError::Invalid(BatchError::CannotCompress(self.codec.codec));
        let out = self.out.ok_or_else(failed)?;
        let mut out = out.finish().map_err(|_| failed())?;
        if out.len() > self.max_bytes {
            return Err(RebuildError::TooLarge(out.len()));
        }
        let mut header = self.header;
        let flags = BatchFlags {
            transactional: header.is_transactional(),
            ..BatchFlags::default()
        };
        header.attributes =
            BatchHeader::attributes_of(self.codec.codec, TimestampType::CreateTime, flags);
        header.batch_length = (out.len() - LOG_OVERHEAD) as i32;
        for with_crc in [false, true] {
            if with_crc {
                header.crc = compute_crc(&out).unwrap_or_default();
            }
            if let Some(head) = out.first_chunk_mut::<HEADER_BYTES>() {
                *head = header.to_bytes();
            }
        }
        Ok(out)
    }
}

#[cfg(test)]
mod tests;
