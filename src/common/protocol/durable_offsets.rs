//! dohle's extension of Fetch for pipelined replication: a follower tells its leader how much of its log is on disk.
//!
//! * A Fetch request with the tagged field [`TAG`] lists the partitions that are not flushed up to their fetch offset. For all other
//!   partitions of the session, the fetch offset is the acknowledgment, as in Kafka.
//! * A leader that understands the field returns it in the response. Until a follower has seen that on a connection, it flushes
//!   before it fetches, because any other leader ignores the field.
//! * A flush report amends the list of a fetch that is still waiting. It is a frame with the API key [`REPORT_KEY`], and has no response.
//! * A report without entries is an *interrupt*: the leader responds to that fetch at once. A leader that supports interrupts returns [`LEVEL`] as
//!   the field's first byte.
//! * The rest of the response's field has 32-byte entries with the leader's producer expiry markers: topic id, partition, offset and leader epoch.
//!
//! A list consists of the fetch id (8 bytes) and 28-byte entries: topic id, partition and offset. A report consists of the key, the
//! follower's node id, and a list. All numbers are big-endian.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use uuid::Uuid;

use dohle_base::types::{LeaderEpoch, NodeId, Offset, PartitionId, TopicId};

/// Far above the tags that Kafka assigns.
pub const TAG: u32 = 25_711;
/// Far above the API keys that Kafka assigns.
pub const REPORT_KEY: i16 = 25_711;
/// The level of this extension that a leader announces. Level 1 adds interrupts.
pub const LEVEL: u8 = 1;

const ENTRY_BYTES: usize = 16 + 4 + 8;
const REPORT_HEADER_BYTES: usize = 2 + 4;

/// A random number that ties flush reports to one fetch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FetchId(pub u64);

/// A partition, and the offset below which all of its records are on the follower's disk.
pub type DurableOffset = ((TopicId, PartitionId), Offset);

/// A partition, and the offset and leader epoch of its producer expiry marker.
pub type ExpiryEntry = ((TopicId, PartitionId), Offset, LeaderEpoch);

/// The value of the field in a response.
pub fn response_field(markers: impl Iterator<Item = ExpiryEntry>) -> Bytes {
    let mut markers = markers.peekable();
    if markers.peek().is_none() {
        return Bytes::from_static(&[LEVEL]);
    }
    let mut field = vec![LEVEL];
    for ((topic_id, partition), offset, epoch) in markers {
        field.put_slice(topic_id.0.as_bytes());
        field.put_i32(partition.0);
        field.put_i64(offset.0);
        field.put_i32(epoch.0);
    }
    field.into()
}

pub fn expiry_entries(response_field: &[u8]) -> impl Iterator<Item = ExpiryEntry> {
    let entries = response_field.get(1..).unwrap_or_default();
    entries.chunks_exact(ENTRY_BYTES + 4).map(|mut entry| {
        let topic_id = TopicId(Uuid::from_u128(entry.get_u128()));
        let key = (topic_id, PartitionId(entry.get_i32()));
        (key, Offset(entry.get_i64()), LeaderEpoch(entry.get_i32()))
    })
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DurableOffsets {
    pub fetch: FetchId,
    pub offsets: Vec<DurableOffset>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FlushReport {
    pub follower: NodeId,
    pub durable: DurableOffsets,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the list of durable offsets is truncated")]
pub struct Truncated;

impl DurableOffsets {
    pub fn encode(&self) -> Bytes {
        let mut list = BytesMut::with_capacity(8 + self.offsets.len() * ENTRY_BYTES);
        list.put_u64(self.fetch.0);
        for ((topic_id, partition), offset) in &self.offsets {
            list.put_slice(topic_id.0.as_bytes());
            list.put_i32(partition.0);
            list.put_i64(offset.0);
        }
        list.freeze()
    }

    pub fn decode(mut list: &[u8]) -> Result<Self, Truncated> {
        let fetch = FetchId(list.try_get_u64().map_err(|_| Truncated)?);
        if !list.len().is_multiple_of(ENTRY_BYTES) {
            return Err(Truncated);
        }
        let offsets = list.chunks_exact(ENTRY_BYTES).map(|mut entry| {
            let topic_id = TopicId(Uuid::from_u128(entry.get_u128()));
            let partition = PartitionId(entry.get_i32());
            ((topic_id, partition), Offset(entry.get_i64()))
        });
        let offsets = offsets.collect();
        Ok(Self { fetch, offsets })
    }
}

impl FlushReport {
    /// Whether a frame, without its length, is a flush report.
    pub fn is_in(frame: &[u8]) -> bool {
        frame.starts_with(&REPORT_KEY.to_be_bytes())
    }

    /// The frame, including its length.
    pub fn to_frame(&self) -> Bytes {
        let list = self.durable.encode();
        let length = REPORT_HEADER_BYTES + list.len();
        let mut frame = BytesMut::with_capacity(4 + length);
        frame.put_i32(i32::try_from(length).unwrap_or(i32::MAX));
        frame.put_i16(REPORT_KEY);
        frame.put_i32(self.follower.0);
        frame.put_slice(&list);
        frame.freeze()
    }

    /// Parses a frame without its length.
    pub fn parse(frame: &[u8]) -> Result<Self, Truncated> {
        let (mut header, list) = frame
            .split_at_checked(REPORT_HEADER_BYTES)
            .ok_or(Truncated)?;
        header.advance(size_of::<i16>());
        Ok(Self {
            follower: NodeId(header.get_i32()),
            durable: DurableOffsets::decode(list)?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report() -> FlushReport {
        let partition = (TopicId(Uuid::from_u128(4)), PartitionId(5));
        FlushReport {
            follower: NodeId(2),
            durable: DurableOffsets {
                fetch: FetchId(3),
                offsets: vec![(partition, Offset(6))],
            },
        }
    }

    #[test]
    fn the_layout_is_stable_across_releases() {
        let header = [0, 0, 0, 42, 0x64, 0x6f, 0, 0, 0, 2, 0, 0, 0, 0, 0, 0, 0, 3];
        let entry = [0, 0, 0, 5, 0, 0, 0, 0, 0, 0, 0, 6];
        let expected = [&header[..], &4_u128.to_be_bytes(), &entry].concat();
        assert_eq!(report().to_frame(), expected);
        assert!(FlushReport::is_in(&expected[4..]));
        assert_eq!(FlushReport::parse(&expected[4..]), Ok(report()));
    }

    #[test]
    fn a_truncated_report_is_rejected() {
        let frame = report().to_frame().slice(4..);
        for length in (0..frame.len()).filter(|length| *length != frame.len() - ENTRY_BYTES) {
            assert_eq!(FlushReport::parse(&frame[..length]), Err(Truncated));
        }
    }
}
