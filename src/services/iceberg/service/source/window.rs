//! A part of a batch's records in memory. The broker accepts batches that decompress to 2 GiB, so a table cannot hold a whole one.

use std::ops::ControlFlow;

use bytes::{Buf, Bytes};

use dohle_base::memory::{Lease, Purpose, budget};
use dohle_iceberg_logic::rows::Record;
use dohle_protocol::compression::Compression;
use dohle_protocol::decompressor::Decompressor;
use dohle_protocol::record::parse_record;
use dohle_protocol::record_batch::{BatchError, BatchHeader, HEADER_BYTES};
use dohle_protocol::record_walk::MAX_DECOMPRESSED_BYTES;
use dohle_protocol::varint;

/// The maximum size of a record's length, attributes, timestamp delta and offset delta.
const HEAD_BYTES: usize = 5 + 1 + 10 + 5;
pub(super) const MAX_HEADERS: usize = dohle_protocol::record::MAX_COPIED_HEADERS;
const TOO_MANY_HEADERS: &str = "the record has more than 100,000 headers, which were not copied";
const TOO_LARGE: &str = "the decompressed record is too large for memory.budget.bytes, and was not copied; read it from the topic";

struct Head {
    offset: i64,
    timestamp_ms: i64,
    /// The size of the whole record.
    size_bytes: usize,
}

impl Head {
    fn parse(header: &BatchHeader, bytes: &[u8]) -> Option<Self> {
        let (length, length_bytes) = varint::read_i32(bytes)?;
        let deltas = bytes.get(length_bytes + 1..)?;
        let (timestamp_delta, timestamp_bytes) = varint::read_i64(deltas)?;
        let (offset_delta, _) = varint::read_i32(deltas.get(timestamp_bytes..)?)?;
        Some(Self {
            offset: header.base_offset.0.checked_add(offset_delta.into())?,
            timestamp_ms: header.record_timestamp(timestamp_delta).0,
            size_bytes: length_bytes + usize::try_from(length).ok()?,
        })
    }
}

pub(super) struct Window {
    /// The first offset to visit.
    pub start: i64,
    /// The start of the next window.
    pub end: i64,
    records: Bytes,
    /// A record that follows `records`, and does not fit in any window.
    oversized: Option<Head>,
    _lease: Option<Lease>,
}

impl Window {
    /// `batch` is complete, and ends after `start`.
    pub(super) fn read(
        header: &BatchHeader,
        batch: &Bytes,
        start: i64,
        max_bytes: usize,
    ) -> Result<Self, BatchError> {
        let (payload, codec) = (batch.slice(HEADER_BYTES..), header.compression()?);
        let mut window = Self {
            start,
            end: header.next_offset().0,
            records: payload.clone(),
            oversized: None,
            _lease: None,
        };
        if codec == Compression::None {
            return Ok(window);
        }
        let mut input = Decompressor::new(codec, &payload, MAX_DECOMPRESSED_BYTES)?;
        let mut records = Vec::new();
        for _ in 0..header.records_count {
            let head = Head::parse(header, peek(&mut input, HEAD_BYTES)?).ok_or_else(truncated)?;
            let is_needed = head.offset >= start;
            if is_needed && records.len() + head.size_bytes > max_bytes {
                let is_oversized = head.size_bytes > max_bytes;
                window.end = head.offset + i64::from(is_oversized);
                window.oversized = is_oversized.then_some(head);
                break;
            }
            let mut remaining = head.size_bytes;
            while remaining > 0 {
                let available = peek(&mut input, 1)?;
                let part = available.get(..remaining).unwrap_or(available);
                let count = part.len();
                if is_needed {
                    records.extend_from_slice(part);
                }
                input.consume(count);
                remaining -= count;
            }
        }
        // The job's own lease covers ordinary batches.
        window._lease = (records.len() > super::READ_BYTES)
            .then(|| budget().charge(Purpose::Tables, records.len()));
        window.records = records.into();
        Ok(window)
    }

    /// After `Break`, the window starts at the record for which `see` returned it.
    pub(super) fn visit(
        &mut self,
        header: &BatchHeader,
        partition: i32,
        see: &mut dyn FnMut(&Record<'_>) -> ControlFlow<()>,
    ) -> Result<ControlFlow<()>, BatchError> {
        let records = self.records.clone();
        let mut remaining: &[u8] = &records;
        let mut headers = Vec::new();
        while !remaining.is_empty() {
            let record = parse_record(header, &mut remaining)?;
            if record.offset.0 >= self.start {
                let omission = (record.headers.len() > MAX_HEADERS).then_some(TOO_MANY_HEADERS);
                headers.clear();
                if omission.is_none() {
                    headers.extend(record.headers.map(|header| (header.key, header.value)));
                }
                let flow = see(&Record {
                    partition,
                    offset: record.offset.0,
                    timestamp_ms: record.timestamp.0,
                    key: record.key,
                    value: record.value,
                    headers: &headers,
                    omission,
                });
                if flow.is_break() {
                    self.start = record.offset.0;
                    return Ok(flow);
                }
            }
            self.records.advance(record.size_in_bytes);
        }
        let Some(head) = &self.oversized else {
            return Ok(ControlFlow::Continue(()));
        };
        self.start = head.offset;
        Ok(see(&Record {
            partition,
            offset: head.offset,
            timestamp_ms: head.timestamp_ms,
            key: None,
            value: None,
            headers: &[],
            omission: Some(TOO_LARGE),
        }))
    }
}

/// Returns fewer than `bytes` only at the end of the input, and never none.
fn peek<'a>(input: &'a mut Decompressor<'_>, bytes: usize) -> Result<&'a [u8], BatchError> {
    while input.available().len() < bytes && input.fill()? {}
    match input.available() {
        [] => Err(truncated()),
        available => Ok(available),
    }
}

fn truncated() -> BatchError {
    BatchError::invalid("truncated record")
}
