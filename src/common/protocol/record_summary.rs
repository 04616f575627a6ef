//! The facts about a batch's records that the log checks before an append.
//!
//! A caller that has already decoded the records passes their summary to the log, which then does not decompress the batch again.

use crate::record::Record;
use crate::record_batch::BatchHeader;
use crate::record_walk::{RecordShape, RecordSink};
use dohle_base::types::TimestampMs;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RecordSummary {
    pub header: BatchHeader,
    /// The offset deltas are 0, 1, 2, ….
    pub is_consecutive: bool,
    pub has_null_key: bool,
    /// `i64::MAX` if the batch has no records.
    pub min_timestamp: i64,
    /// At least `TimestampMs::NONE`.
    pub max_timestamp: i64,
    records: i32,
    /// Includes the length field. Only `add` measures records.
    largest_record_bytes: usize,
}

impl RecordSummary {
    pub fn new(header: &BatchHeader) -> Self {
        Self {
            header: *header,
            is_consecutive: true,
            has_null_key: false,
            min_timestamp: i64::MAX,
            max_timestamp: TimestampMs::NONE.0,
            records: 0,
            largest_record_bytes: 0,
        }
    }

    /// Discard the summary if the iterator over the records returns an error, even after the last record.
    pub fn add(&mut self, record: &Record<'_>) {
        let delta = record.offset.0.wrapping_sub(self.header.base_offset.0);
        self.largest_record_bytes = self.largest_record_bytes.max(record.size_in_bytes);
        self.count(delta, record.timestamp, record.key.is_none());
    }

    /// Whether the summary has every record of this batch, and each record is within the limit.
    pub fn covers(&self, header: &BatchHeader, max_record_bytes: usize) -> bool {
        self.header == *header
            && self.records == header.records_count
            && self.largest_record_bytes <= max_record_bytes
    }

    #[inline]
    fn count(&mut self, offset_delta: i64, timestamp: TimestampMs, is_key_null: bool) {
        self.is_consecutive &= offset_delta == i64::from(self.records);
        self.has_null_key |= is_key_null;
        self.min_timestamp = self.min_timestamp.min(timestamp.0);
        self.max_timestamp = self.max_timestamp.max(timestamp.0);
        self.records = self.records.wrapping_add(1);
    }
}

impl RecordSink for RecordSummary {
    #[inline]
    fn record(&mut self, shape: RecordShape) {
        let timestamp = self.header.record_timestamp(shape.timestamp_delta);
        self.count(i64::from(shape.offset_delta), timestamp, shape.key_size < 0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::batch_builder::BatchBuilder;
    use crate::compression::Compression;
    use crate::record::Records;
    use crate::record_walk::walk_records;
    use dohle_base::types::Offset;

    #[test]
    fn decoding_and_walking_give_the_same_summary() {
        for compression in [Compression::None, Compression::Lz4] {
            let mut builder = BatchBuilder::new(Offset(7), compression);
            builder.append(TimestampMs(5), Some(&b"k"[..]), Some(&[0_u8; 100][..]), &[]);
            builder.append(TimestampMs(3), None, None, &[]);
            let batch = builder.build();
            let records = Records::new(&batch, usize::MAX).unwrap();
            let header = *records.header();
            let mut decoded = RecordSummary::new(&header);
            for record in &records {
                assert!(!decoded.covers(&header, usize::MAX));
                decoded.add(&record.unwrap());
            }
            assert!(decoded.covers(&header, 200) && !decoded.covers(&header, 100));
            assert!(decoded.is_consecutive && decoded.has_null_key);
            let mut walked = RecordSummary::new(&header);
            walk_records(&batch, &header, usize::MAX, &mut walked).unwrap();
            walked.largest_record_bytes = decoded.largest_record_bytes;
            assert_eq!(decoded, walked);
        }
    }
}
