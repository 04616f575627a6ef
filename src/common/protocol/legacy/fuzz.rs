//! The bodies of the fuzz targets for removed request versions and message formats.

#![expect(
    clippy::unwrap_used,
    reason = "a fuzz target finds something by panicking"
)]

use bytes::{BufMut, Bytes};

use super::down_conversion::DownConversion;
use super::message_set::{Message, crc32};
use super::up_conversion::to_batch;
use super::{partitions, translate};
use crate::compression::Compression;
use crate::fuzz::{Input, sealed};
use crate::record_batch::{next_batch, single_batch, validate_batch_header};
use crate::{guard, schema};
use dohle_base::types::{Offset, TimestampMs};

const LIMIT: usize = 1 << 20;

/// A valid request in a removed version translates to a valid current request.
pub fn requests(data: &[u8]) {
    let mut input = Input(data);
    let (key, version) = (i16::from(input.u8()), i16::from(input.u8()));
    let body = Bytes::copy_from_slice(input.0);
    let _ = partitions::read(&mut body.clone(), partitions::read_records);
    let Some(api) = super::api(key, version) else {
        return;
    };
    let (current, mut out) = (&schema::api(key).unwrap().request, Vec::new());
    let translated = translate(&api.request, version, current.versions.min, body, &mut out);
    if guard::check(&api.request, version, input.0).is_ok() {
        translated.unwrap();
        assert_eq!(
            guard::check(current, current.versions.min, &out),
            Ok(out.len())
        );
    }
}

/// Uses the input as a message set, as the contents of a wrapper, and as the records of a batch.
pub fn message_sets(data: &[u8]) {
    let mut input = Input(data);
    let (magic, codec) = (input.u8() % 2, input.codec());
    let messages = with_valid_checksums(input.0);
    let wrapper = Message {
        offset: 0,
        magic,
        codec,
        is_log_append_time: false,
        timestamp: TimestampMs::NONE,
        key: None,
        value: Some(input.0),
    };
    let (mut compressed, mut raw) = (Vec::new(), Vec::new());
    wrapper.write_wrapper(&messages, &mut compressed).unwrap();
    wrapper.write(&mut raw);
    let down = DownConversion {
        magic: 1,
        fetch_offset: Offset::ZERO,
        max_bytes: 0,
        limit: 2 * LIMIT,
    };
    for set in [input.0, &messages[..], &compressed[..], &raw[..]] {
        if let Ok(Some(batch)) = to_batch(set, LIMIT) {
            validate_batch_header(&single_batch(&batch, 3).unwrap().0).unwrap();
            let converted = down.run(&batch).unwrap();
            assert_eq!(to_batch(&converted.messages, 2 * LIMIT), Ok(Some(batch)));
        }
    }
    let _ = DownConversion { magic, ..down }.run(&sealed(Compression::None, 2, input.0));
}

/// A fuzzer cannot guess checksums.
fn with_valid_checksums(mut messages: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    while let Ok(Some(message)) = next_batch(messages) {
        let covered = message.split_at(16).1;
        out.put_slice(message.split_at(12).0);
        out.put_u32(crc32(covered));
        out.put_slice(covered);
        messages = messages.split_at(message.len()).1;
    }
    out.put_slice(messages);
    out
}
