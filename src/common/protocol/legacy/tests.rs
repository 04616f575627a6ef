//! Tests the table against the current schema, and the limits of conversion. `conformance` compares the bytes with Kafka 3.9.

use proptest::prelude::*;

use super::down_conversion::DownConversion;
use super::message_set::Message;
use super::up_conversion::to_batch;
use super::*;
use crate::compression::Compression;
use crate::record_batch::BatchBuilder;
use crate::schema::sample::{self, Choices};
use crate::{guard, schema};
use dohle_base::types::{Offset, TimestampMs};

const DOWN: DownConversion = DownConversion {
    magic: 1,
    fetch_offset: Offset::ZERO,
    max_bytes: 1 << 20,
    limit: 1 << 20,
};

/// A batch that ends at offset 9, after compaction has kept only `offsets`.
fn batch(codec: Compression, offsets: &[i64], value: &[u8]) -> Vec<u8> {
    let mut builder = BatchBuilder::new(Offset::ZERO, codec).last_offset(Offset(9));
    for offset in offsets {
        builder.append_at(Offset(*offset), TimestampMs(5), (None, Some(value)), &[]);
    }
    builder.build()
}

fn offsets(mut messages: &[u8]) -> Vec<i64> {
    std::iter::from_fn(|| Some(Message::read(&mut messages).unwrap()?.offset)).collect()
}

#[test]
fn every_api_of_kafka_3_starts_at_version_0() {
    for current in schema::apis()
        .iter()
        .filter(|api| !api.name.starts_with("Share"))
    {
        let target = api(current.key, 0).map_or(0, |api| api.request.versions.max);
        assert_eq!(target, current.request.versions.min, "{}", current.name);
    }
}

#[test]
fn wrappers_keep_the_gaps_of_compaction() {
    for (magic, expected) in [(0, [2, 5]), (1, [0, 3])] {
        let converted = DownConversion { magic, ..DOWN }
            .run(&batch(Compression::Lz4, &[2, 5], b"v"))
            .unwrap();
        let wrapper = Message::read(&mut &converted.messages[..])
            .unwrap()
            .unwrap();
        assert_eq!(wrapper.offset, 5);
        assert_eq!(offsets(&wrapper.inner_messages(1000).unwrap()), expected);
    }
}

#[test]
fn a_batch_without_later_records_advances_the_offset() {
    for codec in [Compression::None, Compression::Gzip] {
        for kept in [&[2, 5][..], &[]] {
            let down = DownConversion {
                fetch_offset: Offset(6),
                ..DOWN
            };
            let converted = down.run(&batch(codec, kept, b"v")).unwrap();
            assert_eq!(
                (converted.messages.len(), converted.next_offset),
                (0, Offset(10))
            );
        }
    }
}

#[test]
fn a_damaged_batch_gets_no_new_checksum() {
    let intact = batch(Compression::None, &[0], b"value");
    let mut damaged = intact.clone();
    damaged[intact.len() - 2] ^= 1;
    assert_eq!(DOWN.run(&damaged), Err(ConversionError::CORRUPT));
    assert_eq!(
        offsets(&DOWN.run(&[intact, damaged].concat()).unwrap().messages),
        [0]
    );
}

#[test]
fn conversion_stops_at_its_limit() {
    for codec in &Compression::ALL[..4] {
        let batch = batch(*codec, &[0], &[0; 100_000]);
        let limit = 50_000;
        assert_eq!(
            DownConversion { limit, ..DOWN }.run(&batch),
            Err(ConversionError::TooLarge)
        );
        assert_eq!(
            to_batch(&DOWN.run(&batch).unwrap().messages, limit),
            Err(ConversionError::TooLarge)
        );
    }
}

proptest! {
    #[test]
    fn translated_messages_match_the_target_schema(choices: Vec<u8>) {
        for old in APIS.iter() {
            let (current, target) = (schema::api(old.key).unwrap(), old.request.versions.max);
            for version in 0..target {
                let request = sample::body(&old.request, version, &mut Choices::new(&choices));
                fuzz::requests(&[vec![old.key as u8, version as u8], request].concat());
                let (response, mut out) = (sample::body(&current.response, target, &mut Choices::new(&choices)), Vec::new());
                translate(&old.response, target, version, response.into(), &mut out).unwrap();
                prop_assert_eq!(guard::check(&old.response, version, &out), Ok(out.len()));
            }
        }
    }

    #[test]
    fn mutated_message_sets_are_rejected_or_round_trip(magic in 0u8..2, codec in 0usize..4, outer: u8, at: usize, byte: u8) {
        let batch = batch(Compression::ALL[codec], &[0, 1], b"value");
        let mut messages = DownConversion { magic, ..DOWN }.run(&batch).unwrap().messages;
        let at = at % messages.len();
        messages[at] = byte;
        fuzz::message_sets(&[vec![magic, outer], messages].concat());
    }
}
