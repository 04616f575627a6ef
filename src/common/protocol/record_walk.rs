//! Validates the structure of a batch's records without decoding their contents.
//!
//! This runs for every appended batch, so it is cheap: one pass over the length fields, with no copies and no record objects. A compressed
//! payload is decompressed in steps and is never fully in memory, however large it becomes.
//!
//! In both compressed and uncompressed batches, a record's fields must exactly fill its declared size.

use crate::compression::Compression;
use crate::decompressor::Decompressor;
use crate::record_batch::{BatchError, BatchHeader, HEADER_BYTES};
use crate::varint;

/// The maximum decompressed size of a batch. This is Java's maximum array size, which no Java reader can exceed.
pub const MAX_DECOMPRESSED_BYTES: usize = 2_147_483_639;

/// The maximum size of a 32-bit varint.
const VARINT_BYTES: usize = 5;
/// Attributes, timestamp delta and offset delta.
const HEAD_BYTES: usize = 1 + 10 + VARINT_BYTES;

/// The fields at the start of a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RecordHead {
    pub timestamp_delta: i64,
    pub offset_delta: i32,
    /// The size of the rest of the record: key, value and headers, including their length fields.
    pub rest_bytes: usize,
}

/// A record without its contents. Negative sizes all mean null, and are kept as written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RecordShape {
    pub timestamp_delta: i64,
    pub offset_delta: i32,
    pub key_size: i32,
    pub value_size: i32,
}

/// Receives every record in order. If the walk fails, everything received must be discarded.
pub trait RecordSink {
    #[inline]
    fn head(&mut self, _head: RecordHead) {}
    /// Receives the next chunk of the bytes after the record's head.
    #[inline]
    fn rest(&mut self, _bytes: &[u8]) {}
    fn record(&mut self, shape: RecordShape);
}

/// Walks a complete batch whose header and CRC are already verified. In a compressed batch, a record whose body exceeds `max_record_bytes` is rejected.
pub fn walk_records<S: RecordSink>(
    batch: &[u8],
    header: &BatchHeader,
    max_record_bytes: usize,
    sink: &mut S,
) -> Result<(), BatchError> {
    walk_records_within(
        batch,
        header,
        max_record_bytes,
        MAX_DECOMPRESSED_BYTES,
        sink,
    )
}

/// Like `walk_records`, but decompresses at most `max_batch_bytes`.
pub fn walk_records_within<S: RecordSink>(
    batch: &[u8],
    header: &BatchHeader,
    max_record_bytes: usize,
    max_batch_bytes: usize,
    sink: &mut S,
) -> Result<(), BatchError> {
    let payload = batch
        .get(HEADER_BYTES..header.size_in_bytes())
        .ok_or(BatchError::Truncated {
            have: batch.len(),
            need: header.size_in_bytes(),
        })?;
    let count = header.records_count;
    match header.compression()? {
        Compression::None => walk(Plain(payload), count, usize::MAX, sink),
        codec => {
            let source = Decompressor::new(codec, payload, max_batch_bytes)?;
            walk(source, count, max_record_bytes, sink)
        }
    }
}

/// A stream of bytes that need not all be in memory at once.
trait Source {
    /// The error for an unterminated size varint. Kafka's error differs between compressed and uncompressed batches.
    const ENDLESS_SIZE: BatchError;

    /// Returns at least `want` bytes, unless the stream ends first.
    fn peek(&mut self, want: usize) -> Result<&[u8], BatchError>;
    fn consume(&mut self, bytes: usize);
}

struct Plain<'a>(&'a [u8]);

impl Source for Plain<'_> {
    const ENDLESS_SIZE: BatchError = BatchError::EndlessSize;

    #[inline]
    fn peek(&mut self, _: usize) -> Result<&[u8], BatchError> {
        Ok(self.0)
    }

    #[inline]
    fn consume(&mut self, bytes: usize) {
        self.0 = self.0.get(bytes..).unwrap_or_default();
    }
}

impl Source for Decompressor<'_> {
    const ENDLESS_SIZE: BatchError = BatchError::Structure("truncated record");

    #[inline]
    fn peek(&mut self, want: usize) -> Result<&[u8], BatchError> {
        while self.available().len() < want && self.fill()? {}
        Ok(self.available())
    }

    #[inline]
    fn consume(&mut self, bytes: usize) {
        Decompressor::consume(self, bytes);
    }
}

const ENDS_EARLY: BatchError = BatchError::Structure("truncated record");

/// Like `ok_or`, which is avoided here: it would construct and drop the error for every field, in a call that `release` builds do not inline.
#[inline(always)]
fn there<T>(found: Option<T>) -> Result<T, BatchError> {
    let Some(found) = found else {
        return Err(ENDS_EARLY);
    };
    Ok(found)
}

fn walk<R: Source, S: RecordSink>(
    source: R,
    count: i32,
    max_record_bytes: usize,
    sink: &mut S,
) -> Result<(), BatchError> {
    if count < 0 {
        return Err(BatchError::Invalid(format!(
            "found invalid record count {count} in magic v2 batch"
        )));
    }
    let mut walker = Walker { source, left: 0 };
    for _ in 0..count {
        walker.record(max_record_bytes, sink)?;
    }
    if count > 0 && !walker.source.peek(1)?.is_empty() {
        return Err(BatchError::Structure(
            "incorrect declared batch size, records still remaining",
        ));
    }
    Ok(())
}

struct Walker<R> {
    source: R,
    /// The bytes remaining in the record.
    left: usize,
}

impl<R: Source> Walker<R> {
    #[inline]
    fn record<S: RecordSink>(
        &mut self,
        max_record_bytes: usize,
        sink: &mut S,
    ) -> Result<(), BatchError> {
        let left = self.size(max_record_bytes)?;
        // Most records are in memory as a whole, and are walked without a check for more input at every field.
        let Some(record) = self.source.peek(0)?.get(..left) else {
            self.left = left;
            return self.fields(sink);
        };
        Walker {
            source: Plain(record),
            left,
        }
        .fields(sink)?;
        self.source.consume(left);
        Ok(())
    }

    #[inline(always)]
    fn fields<S: RecordSink>(&mut self, sink: &mut S) -> Result<(), BatchError> {
        let head = self.head()?;
        sink.head(head);
        let key_size = self.nullable(sink)?;
        let value_size = self.nullable(sink)?;
        let headers = self.varint(sink)?;
        if usize::try_from(headers).map_or(true, |headers| headers > self.left) {
            return Err(BatchError::Invalid(format!(
                "found invalid number of record headers {headers}"
            )));
        }
        for _ in 0..headers {
            if self.nullable(sink)? < 0 {
                return Err(BatchError::Structure("invalid negative header key size"));
            }
            self.nullable(sink)?;
        }
        if self.left != 0 {
            return Err(BatchError::Structure(
                "a record's fields do not add up to its declared size",
            ));
        }
        sink.record(RecordShape {
            timestamp_delta: head.timestamp_delta,
            offset_delta: head.offset_delta,
            key_size,
            value_size,
        });
        Ok(())
    }

    #[inline(always)]
    fn size(&mut self, max_record_bytes: usize) -> Result<usize, BatchError> {
        let bytes = self.source.peek(VARINT_BYTES)?;
        let Some((size, read)) = varint::read_i32(bytes) else {
            return Err(if bytes.len() < VARINT_BYTES {
                ENDS_EARLY
            } else {
                R::ENDLESS_SIZE
            });
        };
        self.source.consume(read);
        let size = usize::try_from(size)
            .map_err(|_| BatchError::Invalid(format!("invalid record size: {size}")))?;
        if size > max_record_bytes {
            return Err(BatchError::Invalid(format!(
                "invalid record size: {size} exceeds the configured maximum of {max_record_bytes}"
            )));
        }
        Ok(size)
    }

    #[inline(always)]
    fn head(&mut self) -> Result<RecordHead, BatchError> {
        let bytes = self.source.peek(HEAD_BYTES.min(self.left))?;
        // Record attributes are unused.
        let bytes = there(bytes.get(1..self.left.min(bytes.len())))?;
        let (timestamp_delta, first) = there(varint::read_i64(bytes))?;
        let bytes = bytes.get(first..).unwrap_or_default();
        let (offset_delta, second) = there(varint::read_i32(bytes))?;
        let read = 1 + first + second;
        self.source.consume(read);
        self.left -= read;
        Ok(RecordHead {
            timestamp_delta,
            offset_delta,
            rest_bytes: self.left,
        })
    }

    #[inline(always)]
    fn varint<S: RecordSink>(&mut self, sink: &mut S) -> Result<i32, BatchError> {
        let bytes = self.source.peek(VARINT_BYTES.min(self.left))?;
        let bytes = bytes.get(..self.left).unwrap_or(bytes);
        let (value, read) = there(varint::read_i32(bytes))?;
        sink.rest(bytes.get(..read).unwrap_or_default());
        self.source.consume(read);
        self.left -= read;
        Ok(value)
    }

    /// Reads a size and its bytes. Any negative size means null, with no bytes.
    #[inline(always)]
    fn nullable<S: RecordSink>(&mut self, sink: &mut S) -> Result<i32, BatchError> {
        let size = self.varint(sink)?;
        let mut ahead = usize::try_from(size).unwrap_or(0);
        if ahead > self.left {
            return Err(ENDS_EARLY);
        }
        self.left -= ahead;
        while ahead > 0 {
            let bytes = self.source.peek(1)?;
            let now = bytes.get(..ahead).unwrap_or(bytes);
            if now.is_empty() {
                return Err(ENDS_EARLY);
            }
            sink.rest(now);
            let now = now.len();
            self.source.consume(now);
            ahead -= now;
        }
        Ok(size)
    }
}

#[cfg(test)]
mod tests;
