//! Self-describing test records, so that a reader can check whether a record belongs where it was found.

use anyhow::{Context as _, Result, ensure};
use rdkafka::Message;

/// The index of a topic in the workload, and a partition.
pub type Place = (usize, i32);

/// Identifies a record by its producer and that producer's sequence number for the partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Stamp {
    pub producer: u32,
    pub number: u64,
}

/// The parts of a record that are compared.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Record {
    pub stamp: Stamp,
    /// Set only in compacted topics.
    pub key: Option<u32>,
}

/// The padding that follows a value's header. It is derived from the stamp, so that it can be verified.
fn filler(stamp: Stamp, len: usize) -> impl Iterator<Item = u8> {
    let mut state = (u64::from(stamp.producer) << 48 | stamp.number).wrapping_add(1);
    std::iter::repeat_with(move || {
        state = state
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1_442_695_040_888_963_407);
        // A small alphabet makes the padding moderately compressible.
        b'a' + (state >> 60) as u8
    })
    .take(len)
}

/// Builds a value from a header and `len` bytes of padding.
pub fn value(place: Place, record: Record, len: usize) -> Vec<u8> {
    let Stamp { producer, number } = record.stamp;
    let mut value = format!("{producer} {} {} {number} {len}\n", place.0, place.1).into_bytes();
    value.extend(filler(record.stamp, len));
    value
}

pub fn key_text(key: u32) -> String {
    format!("key-{key}")
}

/// Parses a consumed record. Fails if no producer could have sent it to this partition.
pub fn parse(place: Place, message: &impl Message) -> Result<Record> {
    let value = message.payload().context("without a value")?;
    let head = value.split(|byte| *byte == b'\n').next().unwrap_or(value);
    let numbers = std::str::from_utf8(head)?
        .split(' ')
        .map(str::parse::<u64>)
        .collect::<Result<Vec<_>, _>>()?;
    let [producer, topic, partition, number, len] = numbers[..] else {
        anyhow::bail!("the head is {}", String::from_utf8_lossy(head));
    };
    ensure!(
        (topic, partition) == (place.0 as u64, place.1 as u64),
        "sent to partition {partition} of topic {topic}"
    );
    let stamp = Stamp {
        producer: u32::try_from(producer)?,
        number,
    };
    ensure!(
        filler(stamp, len as usize).eq(value[head.len() + 1..].iter().copied()),
        "the bytes behind the head are others"
    );
    let key = message.key().and_then(|key| {
        std::str::from_utf8(key)
            .ok()?
            .strip_prefix("key-")?
            .parse()
            .ok()
    });
    Ok(Record { stamp, key })
}
