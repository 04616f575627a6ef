//! Message formats 0 and 1, which Kafka used before 0.11.
//!
//! A message set is a sequence of messages with one record each: offset, size, CRC-32, magic, attributes, a timestamp (only in format 1), key and
//! value. A *wrapper* is a message whose value is a compressed message set.

use std::borrow::Cow;

use bytes::{Buf, BufMut};

use super::ConversionError;
use crate::compression::{Compression, compress, decompress};
use crate::decompressor::{LZ4_CONTENT_SIZE, LZ4_MAGIC, lz4_head_checksum};
use crate::record_batch::{LOG_OVERHEAD, MAGIC, next_batch};
use dohle_base::types::TimestampMs;

const CODEC_MASK: u8 = 0x07;
const LOG_APPEND_TIME: u8 = 0x08;
/// The CRC covers the bytes from here on.
const MAGIC_AT: usize = 16;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Message<'a> {
    /// A wrapper has the offset of its last record. In format 1, the offsets inside a wrapper are relative.
    pub offset: i64,
    pub magic: u8,
    pub codec: Compression,
    pub is_log_append_time: bool,
    pub timestamp: TimestampMs,
    pub key: Option<&'a [u8]>,
    pub value: Option<&'a [u8]>,
}

/// Whether the bytes start with a batch of the current format.
pub fn is_batch(records: &[u8]) -> bool {
    records.get(MAGIC_AT) == Some(&(MAGIC as u8))
}

pub(super) fn crc32(bytes: &[u8]) -> u32 {
    let mut crc = flate2::Crc::new();
    crc.update(bytes);
    crc.sum()
}

fn read_nullable<'a>(input: &mut &'a [u8]) -> Result<Option<&'a [u8]>, ConversionError> {
    let length = input.try_get_i32().map_err(|_| ConversionError::CORRUPT)?;
    match usize::try_from(length) {
        Ok(length) => input
            .split_off(..length)
            .map(Some)
            .ok_or(ConversionError::CORRUPT),
        Err(_) => Ok(None),
    }
}

impl<'a> Message<'a> {
    /// Reads the next message and verifies its CRC. Like Kafka, ignores an incomplete message at the end.
    pub fn read(input: &mut &'a [u8]) -> Result<Option<Self>, ConversionError> {
        let all = *input;
        let next = next_batch(all).map_err(|error| ConversionError::Invalid(error.code()))?;
        let Some(mut fields) = next else {
            return Ok(None);
        };
        if is_batch(fields) {
            return Err(ConversionError::MALFORMED);
        }
        input.advance(fields.len());
        // `next_batch` guarantees 26 bytes, which include the timestamp.
        let (offset, _size, crc) = (fields.get_i64(), fields.get_i32(), fields.get_u32());
        if crc != crc32(fields) {
            return Err(ConversionError::CORRUPT);
        }
        let (magic, attributes) = (fields.get_u8(), fields.get_u8());
        Ok(Some(Self {
            offset,
            magic,
            codec: Compression::from_id(attributes & CODEC_MASK).ok_or(ConversionError::UNKNOWN)?,
            is_log_append_time: magic > 0 && attributes & LOG_APPEND_TIME != 0,
            timestamp: match magic {
                0 => TimestampMs::NONE,
                _ => TimestampMs(fields.get_i64()),
            },
            key: read_nullable(&mut fields)?,
            value: read_nullable(&mut fields)?,
        }))
    }

    pub fn write(&self, out: &mut Vec<u8>) {
        let start = out.len();
        out.put_bytes(0, MAGIC_AT);
        out.put_u8(self.magic);
        if self.magic == 0 {
            out.put_u8(self.codec.id());
        } else {
            out.put_u8(self.codec.id() | (u8::from(self.is_log_append_time) * LOG_APPEND_TIME));
            out.put_i64(self.timestamp.0);
        }
        for bytes in [self.key, self.value] {
            out.put_i32(bytes.map_or(-1, |bytes| bytes.len() as i32));
            out.put_slice(bytes.unwrap_or_default());
        }
        let size = out.len() - start - LOG_OVERHEAD;
        let (mut head, covered) = out.split_at_mut(start).1.split_at_mut(MAGIC_AT);
        head.put_i64(self.offset);
        head.put_i32(size as i32);
        head.put_u32(crc32(covered));
    }

    /// Decompresses the message set in a wrapper.
    pub fn inner_messages(&self, limit: usize) -> Result<Vec<u8>, ConversionError> {
        let value = self.value.filter(|_| self.codec != Compression::Zstd);
        let mut payload = Cow::Borrowed(value.ok_or(ConversionError::MALFORMED)?);
        if self.has_old_lz4_checksum() {
            set_lz4_checksum(payload.to_mut(), LZ4_MAGIC.len());
        }
        Ok(decompress(self.codec, &payload, limit)?)
    }

    /// Writes a wrapper with this message's fields, and with `inner` as its compressed value.
    pub fn write_wrapper(&self, inner: &[u8], out: &mut Vec<u8>) -> Result<(), ConversionError> {
        let mut payload = Vec::new();
        compress(self.codec, inner, &mut payload).map_err(|_| ConversionError::UNKNOWN)?;
        if self.has_old_lz4_checksum() {
            set_lz4_checksum(&mut payload, 0);
        }
        Message {
            key: None,
            value: Some(&payload),
            ..*self
        }
        .write(out);
        Ok(())
    }

    /// In format 0, the checksum of an LZ4 frame's header also covers the magic number (KIP-57). Kafka writes that checksum, and accepts any.
    fn has_old_lz4_checksum(&self) -> bool {
        self.magic == 0 && self.codec == Compression::Lz4
    }
}

fn set_lz4_checksum(frame: &mut [u8], covered_from: usize) {
    let flags = frame.get(LZ4_MAGIC.len()).copied().unwrap_or(0);
    let at = if flags & LZ4_CONTENT_SIZE == 0 { 6 } else { 14 };
    if let Some([covered @ .., checksum]) = frame.get_mut(covered_from..=at) {
        *checksum = lz4_head_checksum(covered);
    }
}
