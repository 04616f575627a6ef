//! Converts a producer's message set to one record batch with the same codec. The log validates that batch like any other.

use super::ConversionError;
use super::message_set::Message;
use crate::compression::Compression;
use crate::record_batch::BatchBuilder;
use dohle_base::types::{Offset, TimestampMs};

/// Returns `None` for a set without a complete message. `limit` bounds the uncompressed size.
///
/// As in Kafka 3.9, a set has either one wrapper or only uncompressed messages, all in the same format. The producer's offsets are ignored.
pub fn to_batch(messages: &[u8], limit: usize) -> Result<Option<Vec<u8>>, ConversionError> {
    let mut rest = messages;
    let Some(first) = Message::read(&mut rest)? else {
        return Ok(None);
    };
    let mut batch = BatchBuilder::new(Offset::ZERO, first.codec);
    match first.codec {
        _ if messages.len() > limit => return Err(ConversionError::TooLarge),
        Compression::None => append(&mut batch, messages, first.magic, None)?,
        _ if Message::read(&mut rest)?.is_some() => return Err(ConversionError::MALFORMED),
        _ => {
            let timestamp = first.is_log_append_time.then_some(first.timestamp);
            append(
                &mut batch,
                &first.inner_messages(limit)?,
                first.magic,
                timestamp,
            )?;
        }
    }
    if batch.is_empty() {
        return Err(ConversionError::MALFORMED);
    }
    Ok(Some(batch.build()))
}

fn append(
    batch: &mut BatchBuilder,
    mut messages: &[u8],
    magic: u8,
    wrapper_timestamp: Option<TimestampMs>,
) -> Result<(), ConversionError> {
    while let Some(message) = Message::read(&mut messages)? {
        if message.magic != magic || message.codec != Compression::None {
            return Err(ConversionError::MALFORMED);
        }
        let timestamp = wrapper_timestamp.unwrap_or(message.timestamp);
        if timestamp < TimestampMs::NONE {
            return Err(ConversionError::UNKNOWN);
        }
        batch.append(timestamp, message.key, message.value, &[]);
    }
    Ok(())
}
