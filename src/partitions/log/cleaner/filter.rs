//! Filters one batch during compaction. Pure: bytes in, bytes out.
//!
//! The behavior follows Kafka's `Cleaner` and `MemoryRecords.filterTo`. A record is kept if no later record has its key. Tombstones, and
//! markers of transactions with no remaining data, are kept until the batch's delete horizon. The first compaction to see them writes the
//! horizon into the batch (KIP-534: an attribute bit, with the time in place of the base timestamp).
//!
//! A producer's last batch and a batch that ends at the high watermark are kept, if only as an empty header, because sequence numbers and
//! the log end depend on them. Kept records are copied byte for byte and keep their offsets. The batch keeps its first and last offset,
//! sequence, codec and timestamp type.

use std::collections::HashMap;

use super::clean::MAX_DECOMPRESSED_BYTES;
use super::offset_map::OffsetMap;
use super::raw_record::{self, RawRecord};
use dohle_base::types::{Offset, ProducerEpoch, ProducerId, TimestampMs};
use dohle_protocol::compression::{Compression, DecompressError, compress, decompress_into};
use dohle_protocol::record_batch::{
    BatchError, BatchFlags, BatchHeader, HEADER_BYTES, LOG_OVERHEAD, TimestampType, compute_crc,
    ensure_crc,
};

/// The latest known state of a producer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LastRecord {
    /// `None` if the producer is known only from a marker.
    pub last_data_offset: Option<Offset>,
    pub epoch: ProducerEpoch,
}

/// The rules that a cleaning applies to every batch.
#[derive(Debug)]
pub(super) struct FilterRules<'a> {
    pub(super) map: &'a OffsetMap,
    pub(super) last_records: &'a HashMap<ProducerId, LastRecord>,
    /// The last offsets of further batches whose headers stay, sorted.
    pub(super) retriable: &'a [Offset],
    pub(super) high_watermark: Offset,
    pub(super) now: TimestampMs,
    pub(super) delete_retention_ms: i64,
    pub(super) max_decompressed_bytes: usize,
    /// Keep all tombstones. Set after an oversized batch, which is not compacted and may contain the keys that they delete.
    pub(super) retains_tombstones: bool,
}

/// The result of filtering a batch.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Filtered {
    /// The header of the batch that was written, or `None` if the batch was dropped.
    pub(super) header: Option<BatchHeader>,
    pub(super) records_read: u64,
    pub(super) records_kept: u64,
    /// Records without a key. They are invalid in a compacted log, and are removed.
    pub(super) keyless: u64,
    /// The batch exceeds the decompression limit, and is kept unchanged.
    pub(super) is_oversized: bool,
}

/// Buffers that are reused for every batch.
#[derive(Debug, Default)]
pub(super) struct BatchFilter {
    pub(super) plain: Vec<u8>,
    kept: Vec<RetainedRecord>,
    written: Vec<u8>,
}

/// A retained record: its byte range and its timestamp delta.
#[derive(Debug, Clone, Copy)]
struct RetainedRecord {
    start: usize,
    end: usize,
    timestamp_delta: i64,
}

impl BatchFilter {
    /// Appends the retained part of a batch to `out`. `may_discard` is set for aborted data, and for the marker of a transaction that has no data left.
    pub(super) fn filter(
        &mut self,
        rules: &FilterRules<'_>,
        header: &BatchHeader,
        batch: &[u8],
        may_discard: bool,
        out: &mut Vec<u8>,
    ) -> Result<Filtered, BatchError> {
        ensure_crc(batch)?;
        let mut found = Filtered {
            records_read: u64::try_from(header.records_count).unwrap_or(0),
            ..Filtered::default()
        };
        let past_horizon = header.delete_horizon().is_some_and(|at| at <= rules.now);
        let mut tombstones = false;
        let mut plain = std::mem::take(&mut self.plain);
        self.kept.clear();
        let mut records: &[u8] = &[];
        if !may_discard || (header.is_control() && !past_horizon) {
            let looked = records_of(header, batch, rules.max_decompressed_bytes, &mut plain);
            let Some(within) = unless_oversized(looked)? else {
                out.extend_from_slice(batch);
                self.plain = plain;
                return Ok(Filtered {
                    header: Some(*header),
                    records_kept: found.records_read,
                    is_oversized: true,
                    ..found
                });
            };
            records = within;
            tombstones = self.select(rules, header, records, &mut found)?;
        }
        found.records_kept = self.kept.len() as u64;
        let marker_of_nothing = header.is_control() && may_discard;
        // A horizon is permanent, so an unlimited one would outlast a change of `delete.retention.ms`.
        let sets_horizon = (tombstones || marker_of_nothing)
            && header.delete_horizon().is_none()
            && rules.delete_retention_ms < i64::MAX;
        if self.kept.is_empty() {
            if rules.needs_head(header) {
                found.header = Some(write_empty(header, out)?);
            }
        } else if found.records_kept == found.records_read && !sets_horizon {
            out.extend_from_slice(batch);
            found.header = Some(*header);
        } else {
            let horizon = if sets_horizon {
                let at = rules.now.0.saturating_add(rules.delete_retention_ms);
                Some(TimestampMs(at))
            } else {
                header.delete_horizon()
            };
            found.header = Some(self.rewrite(header, records, horizon, out)?);
        }
        assert!(
            found
                .header
                .is_none_or(|kept| (kept.base_offset, kept.last_offset_delta)
                    == (header.base_offset, header.last_offset_delta)),
            "compaction changed the offsets of the batch at offset {}",
            header.base_offset
        );
        self.plain = plain;
        Ok(found)
    }

    /// Fills `kept`, and returns whether it includes a tombstone.
    fn select(
        &mut self,
        rules: &FilterRules<'_>,
        header: &BatchHeader,
        records: &[u8],
        found: &mut Filtered,
    ) -> Result<bool, BatchError> {
        let mut rest = records;
        let mut tombstones = false;
        for _ in 0..header.records_count {
            let start = records.len() - rest.len();
            let record = raw_record::next(&mut rest)?;
            if header.is_control() || rules.retains(header, &record, found) {
                tombstones |= !record.has_value;
                self.kept.push(RetainedRecord {
                    start,
                    end: records.len() - rest.len(),
                    timestamp_delta: record.timestamp_delta,
                });
            }
        }
        Ok(tombstones)
    }

    /// Rewrites the batch with only the retained records.
    fn rewrite(
        &mut self,
        header: &BatchHeader,
        records: &[u8],
        horizon: Option<TimestampMs>,
        out: &mut Vec<u8>,
    ) -> Result<BatchHeader, BatchError> {
        let stamped = header.timestamp_type() == TimestampType::LogAppendTime;
        let timestamp = |kept: &RetainedRecord| {
            if stamped {
                header.max_timestamp.0
            } else {
                header.base_timestamp.0.wrapping_add(kept.timestamp_delta)
            }
        };
        let first = self.kept.first().map_or(header.base_timestamp.0, timestamp);
        let base = horizon.map_or(first, |horizon| horizon.0);
        let mut max = TimestampMs::NONE;
        self.written.clear();
        for kept in &self.kept {
            let timestamp = timestamp(kept);
            max = max.max(TimestampMs(timestamp));
            let mut bytes = records.get(kept.start..kept.end).unwrap_or_default();
            let record = raw_record::next(&mut bytes)?;
            record.write(timestamp.wrapping_sub(base), &mut self.written);
        }
        let mut rewritten = *header;
        rewritten.base_timestamp = TimestampMs(base);
        rewritten.set_delete_horizon_flag(horizon.is_some());
        if !stamped {
            rewritten.max_timestamp = max;
        }
        rewritten.records_count = i32::try_from(self.kept.len()).unwrap_or(i32::MAX);
        let start = out.len();
        out.resize(start + HEADER_BYTES, 0);
        compress(header.compression()?, &self.written, out)
            .map_err(|error| BatchError::Invalid(format!("cannot compress the batch: {error}")))?;
        seal(&mut rewritten, out, start)?;
        Ok(rewritten)
    }
}

impl FilterRules<'_> {
    /// Whether to keep the header of an empty batch, because its producer's state depends on it, or it is the last below the high watermark.
    fn needs_head(&self, header: &BatchHeader) -> bool {
        if header.next_offset() == self.high_watermark
            || self.retriable.binary_search(&header.last_offset()).is_ok()
        {
            return true;
        }
        let last = header
            .has_producer_id()
            .then(|| self.last_records.get(&header.producer_id));
        last.flatten()
            .is_some_and(|last| match last.last_data_offset {
                Some(offset) => header.last_offset() == offset,
                None => header.is_control() && header.producer_epoch == last.epoch,
            })
    }

    fn retains(&self, header: &BatchHeader, record: &RawRecord<'_>, found: &mut Filtered) -> bool {
        let offset = header.base_offset.plus(i64::from(record.offset_delta));
        if offset > self.map.latest() {
            return true;
        }
        let Some(key) = record.key else {
            found.keyless += 1;
            return false;
        };
        if self.map.get(key).is_some_and(|latest| offset < latest) {
            return false;
        }
        record.has_value
            || self.retains_tombstones
            || header.delete_horizon().is_none_or(|at| self.now < at)
    }
}

/// The view of a record that `retain_records` passes to its callback.
pub(crate) struct KeyedRecord<'a> {
    pub offset: Offset,
    pub key: Option<&'a [u8]>,
    pub has_value: bool,
}

/// The batch with only the records that `keep` accepts; `None` if it accepts all. An oversized batch is not opened.
pub(crate) fn retain_records(
    header: &BatchHeader,
    batch: &[u8],
    mut keep: impl FnMut(KeyedRecord<'_>) -> bool,
) -> Result<Option<Vec<u8>>, BatchError> {
    let (mut filter, mut plain, mut out) = (BatchFilter::default(), Vec::new(), Vec::new());
    let records = records_of(header, batch, MAX_DECOMPRESSED_BYTES, &mut plain);
    let Some(records) = unless_oversized(records)? else {
        return Ok(None);
    };
    let mut rest = records;
    for _ in 0..header.records_count {
        let start = records.len() - rest.len();
        let record = raw_record::next(&mut rest)?;
        if keep(KeyedRecord {
            offset: header.base_offset.plus(i64::from(record.offset_delta)),
            key: record.key,
            has_value: record.has_value,
        }) {
            filter.kept.push(RetainedRecord {
                start,
                end: records.len() - rest.len(),
                timestamp_delta: record.timestamp_delta,
            });
        }
    }
    match filter.kept.len() {
        all if usize::try_from(header.records_count) == Ok(all) => return Ok(None),
        0 => write_empty(header, &mut out)?,
        _ => filter.rewrite(header, records, header.delete_horizon(), &mut out)?,
    };
    Ok(Some(out))
}

/// Returns `None` for a batch that exceeds the decompression limit.
pub(super) fn unless_oversized(
    records: Result<&[u8], BatchError>,
) -> Result<Option<&[u8]>, BatchError> {
    match records {
        Ok(records) => Ok(Some(records)),
        Err(BatchError::Decompress(DecompressError::TooLarge { .. })) => Ok(None),
        Err(error) => Err(error),
    }
}

/// The records of a batch. Compressed records are decompressed into `plain`.
pub(super) fn records_of<'a>(
    header: &BatchHeader,
    batch: &'a [u8],
    max_decompressed_bytes: usize,
    plain: &'a mut Vec<u8>,
) -> Result<&'a [u8], BatchError> {
    let bytes = batch.get(HEADER_BYTES..).unwrap_or_default();
    match header.compression()? {
        Compression::None => Ok(bytes),
        codec => {
            decompress_into(codec, bytes, max_decompressed_bytes, plain)?;
            Ok(plain)
        }
    }
}

/// Writes a batch header without records, as Kafka does.
fn write_empty(header: &BatchHeader, out: &mut Vec<u8>) -> Result<BatchHeader, BatchError> {
    let mut empty = *header;
    empty.attributes = BatchHeader::attributes_of(
        Compression::None,
        header.timestamp_type(),
        BatchFlags {
            transactional: header.is_transactional(),
            control: header.is_control(),
            delete_horizon: false,
        },
    );
    empty.base_timestamp = TimestampMs::NONE;
    empty.records_count = 0;
    let start = out.len();
    out.resize(start + HEADER_BYTES, 0);
    seal(&mut empty, out, start)?;
    Ok(empty)
}

/// Computes the length and CRC of the batch at `start` in `out`, and writes its header.
fn seal(header: &mut BatchHeader, out: &mut [u8], start: usize) -> Result<(), BatchError> {
    let batch = out.get_mut(start..).unwrap_or_default();
    header.batch_length = i32::try_from(batch.len().saturating_sub(LOG_OVERHEAD))
        .map_err(|_| BatchError::invalid("the compacted batch is too large"))?;
    for with_crc in [false, true] {
        if with_crc {
            header.crc = compute_crc(batch).unwrap_or_default();
        }
        if let Some(head) = batch.first_chunk_mut::<HEADER_BYTES>() {
            *head = header.to_bytes();
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests;
