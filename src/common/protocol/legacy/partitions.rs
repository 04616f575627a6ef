//! Reads and writes the array of topics and partitions that ends the old versions of Produce, Fetch and ListOffsets, as a flat list.

use anyhow::Result;
use bytes::{BufMut, Bytes};
use kafka_protocol::protocol::StrBytes;

use crate::messages::wire;

/// A topic name and a partition index.
pub type Key = (StrBytes, i32);

/// `fields` reads the fields that follow a partition's index.
pub fn read<T>(
    input: &mut Bytes,
    mut fields: impl FnMut(&mut Bytes) -> Result<T>,
) -> Result<Vec<(Key, T)>> {
    let mut entries = Vec::new();
    for _ in 0..wire::int32(input)? {
        // A slice would keep the whole frame in memory while the request waits.
        let topic = wire::some(wire::string(input, false)?)?;
        let topic = StrBytes::from_string(topic.to_string());
        for _ in 0..wire::int32(input)? {
            let key = (topic.clone(), wire::int32(input)?);
            entries.push((key, fields(input)?));
        }
    }
    Ok(entries)
}

/// Null records are returned as empty.
pub fn read_records(input: &mut Bytes) -> Result<Bytes> {
    Ok(wire::bytes(input, false)?.unwrap_or_default())
}

/// Consecutive partitions of a topic share its entry. `fields` writes the fields that follow a partition's index.
pub fn write<'a, T>(
    out: &mut Vec<u8>,
    entries: impl IntoIterator<Item = (&'a Key, T)>,
    mut fields: impl FnMut(&mut Vec<u8>, &T),
) {
    let entries = Vec::from_iter(entries);
    let topics = || entries.chunk_by(|(left, _), (right, _)| left.0 == right.0);
    out.put_i32(topics().count() as i32);
    for partitions in topics() {
        let topic = partitions.first().map_or("", |(key, _)| key.0.as_str());
        out.put_i16(topic.len() as i16);
        out.put_slice(topic.as_bytes());
        out.put_i32(partitions.len() as i32);
        for (key, value) in partitions {
            out.put_i32(key.1);
            fields(out, value);
        }
    }
}
