//! Converts stored batches to a message set. As in Kafka 3.9, the codec is kept, headers and transaction markers are dropped, and zstd is an error.

use super::ConversionError;
use super::message_set::Message;
use crate::compression::{Compression, DecompressError};
use crate::record_batch::{BatchError, BatchHeader, Batches, Records, TimestampType, verify_crc};
use dohle_base::error::ErrorCode;
use dohle_base::types::{Offset, TimestampMs};

#[derive(Debug, Clone, Copy)]
pub struct DownConversion {
    pub magic: u8,
    pub fetch_offset: Offset,
    /// The size of the message set. Only its first batch may exceed it.
    pub max_bytes: usize,
    /// The limit on the uncompressed size of one batch, in either format.
    pub limit: usize,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Converted {
    pub messages: Vec<u8>,
    /// The offset after the converted batches. It advances even if they yield no message.
    pub next_offset: Offset,
}

impl DownConversion {
    /// Converts whole batches. A batch that cannot be converted is an error only if no message precedes it.
    pub fn run(&self, batches: &[u8]) -> Result<Converted, ConversionError> {
        let (mut messages, mut next_offset) = (Vec::new(), self.fetch_offset);
        for batch in Batches::new(batches) {
            let start = messages.len();
            let appended = match batch {
                Ok((header, bytes)) => self.append(&header, bytes, &mut messages).map(|()| header),
                Err(BatchError::Truncated { .. }) => break,
                Err(_) => Err(ConversionError::CORRUPT),
            };
            if start > 0 && (appended.is_err() || messages.len() > self.max_bytes) {
                messages.truncate(start);
                break;
            }
            next_offset = next_offset.max(appended?.next_offset());
        }
        messages.shrink_to_fit();
        Ok(Converted {
            messages,
            next_offset,
        })
    }

    fn append(
        &self,
        header: &BatchHeader,
        batch: &[u8],
        out: &mut Vec<u8>,
    ) -> Result<(), ConversionError> {
        // The messages get new checksums, so the consumer could not detect damage itself.
        if !verify_crc(batch) {
            return Err(ConversionError::CORRUPT);
        }
        if header.is_control() || header.records_count == 0 {
            return Ok(());
        }
        let codec = header.compression().map_err(unreadable)?;
        if codec == Compression::Zstd {
            return Err(ConversionError::Invalid(
                ErrorCode::UnsupportedCompressionType,
            ));
        }
        let is_compressed = codec != Compression::None;
        let mut wrapper = Message {
            offset: -1,
            magic: self.magic,
            codec,
            is_log_append_time: header.timestamp_type() == TimestampType::LogAppendTime,
            timestamp: TimestampMs::NONE,
            key: None,
            value: None,
        };
        let mut inner = Vec::new();
        let mut base_offset = (!is_compressed || self.magic == 0).then_some(0);
        for record in Records::new(batch, self.limit).map_err(unreadable)?.iter() {
            let record = record.map_err(unreadable)?;
            // Old consumers skip earlier records only inside a wrapper.
            if !is_compressed && record.offset < self.fetch_offset {
                continue;
            }
            wrapper.offset = record.offset.0;
            wrapper.timestamp = wrapper.timestamp.max(record.timestamp);
            let message = Message {
                offset: record
                    .offset
                    .0
                    .wrapping_sub(*base_offset.get_or_insert(record.offset.0)),
                codec: Compression::None,
                timestamp: record.timestamp,
                key: record.key,
                value: record.value,
                ..wrapper
            };
            message.write(&mut inner);
            if inner.len() > self.limit {
                return Err(ConversionError::TooLarge);
            }
        }
        if !is_compressed {
            out.append(&mut inner);
        } else if wrapper.offset >= self.fetch_offset.0 {
            wrapper.write_wrapper(&inner, out)?;
        }
        Ok(())
    }
}

fn unreadable(error: BatchError) -> ConversionError {
    match error {
        BatchError::Decompress(DecompressError::TooLarge { .. }) => ConversionError::TooLarge,
        _ => ConversionError::CORRUPT,
    }
}
