//! Rewrites the commits that an old consumer reads from `__consumer_offsets` in the version of Kafka 3.9, which lag monitors such as Burrow decode.

use dohle_base::types::TopicId;
use dohle_group::records::{Decoded, Record};
use dohle_protocol::compression::Compression;
use dohle_protocol::legacy::ConversionError;
use dohle_protocol::legacy::message_set::Message;

/// Only this value version is newer than Kafka 3.9's.
const VERSION_4: [u8; 2] = [0, 4];

/// `messages` is the result of a down-conversion, so its wrappers are not nested. `limit` bounds a wrapper's uncompressed size.
pub(super) fn rewrite(mut messages: &[u8], limit: usize) -> Result<Vec<u8>, ConversionError> {
    let mut out = Vec::with_capacity(messages.len());
    while let Some(message) = Message::read(&mut messages)? {
        if message.codec == Compression::None {
            let value = legacy_value(&message);
            Message {
                value: value.as_deref().or(message.value),
                ..message
            }
            .write(&mut out);
        } else {
            let inner = rewrite(&message.inner_messages(limit)?, limit)?;
            message.write_wrapper(&inner, &mut out)?;
        }
    }
    out.shrink_to_fit();
    Ok(out)
}

fn legacy_value(message: &Message<'_>) -> Option<Vec<u8>> {
    let bytes = message
        .value
        .filter(|value| value.starts_with(&VERSION_4))?;
    let Ok(Decoded::Record(mut record)) = Record::decode(message.key, Some(bytes)) else {
        return None;
    };
    if let Record::OffsetCommit {
        value: Some(value), ..
    } = &mut record
    {
        value.topic_id = TopicId::ZERO;
    }
    record.encode_legacy().1
}
