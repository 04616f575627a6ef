//! `<offset>.snapshot`: a partition's producer state at an offset, in Kafka's format (version 1).
//!
//! The file has a version (2 bytes), a CRC32C of the rest, and an array of 46-byte entries: producer id, epoch, last sequence, last offset,
//! offset delta, timestamp, coordinator epoch, and first offset of the open transaction. As in Kafka, only a producer's last batch is stored.
//! The *complete* encoding, for the shutdown summary and for other replicas, appends `earlier_batches`.

use super::earlier_batches;
use super::producer_state_manager::{BatchMetadata, Producer, ProducerEntry, ProducerStateManager};
use super::retained_batches::RetainedBatches;
use crate::integrity::verify::now;
use dohle_base::types::{Offset, ProducerEpoch, ProducerId, TimestampMs};

const VERSION: i16 = 1;
const HEAD_BYTES: usize = 10;
const ENTRY_BYTES: usize = 46;

pub(crate) fn encode(state: &ProducerStateManager) -> Vec<u8> {
    let entries = state.entries();
    let mut body = Vec::with_capacity(4 + entries.len() * ENTRY_BYTES);
    body.extend(
        i32::try_from(entries.len())
            .unwrap_or(i32::MAX)
            .to_be_bytes(),
    );
    for (id, entry) in entries {
        let last = entry.batches.back().copied().unwrap_or(BatchMetadata {
            last_sequence: -1,
            last_offset: Offset(-1),
            offset_delta: 0,
            timestamp: entry.last_timestamp,
        });
        body.extend(id.0.to_be_bytes());
        body.extend(entry.epoch.0.to_be_bytes());
        body.extend(last.last_sequence.to_be_bytes());
        body.extend(last.last_offset.0.to_be_bytes());
        body.extend(last.offset_delta.to_be_bytes());
        body.extend(entry.last_timestamp.0.to_be_bytes());
        body.extend(entry.coordinator_epoch.to_be_bytes());
        let open = entry.current_txn_first_offset.unwrap_or(Offset(-1));
        body.extend(open.0.to_be_bytes());
    }
    let mut bytes = Vec::with_capacity(6 + body.len());
    bytes.extend(VERSION.to_be_bytes());
    bytes.extend(crc32c::crc32c(&body).to_be_bytes());
    bytes.extend(body);
    bytes
}

/// The snapshot and its earlier batches.
pub(crate) fn encode_parts(state: &ProducerStateManager) -> [Vec<u8>; 2] {
    let snapshot = encode(state);
    let earlier = earlier_batches::encode(state, &snapshot);
    [snapshot, earlier]
}

pub(crate) fn encode_complete(state: &ProducerStateManager) -> Vec<u8> {
    let [mut bytes, earlier] = encode_parts(state);
    bytes.extend(earlier);
    bytes
}

/// The length of the snapshot in Kafka's format at the start of a complete encoding. Never exceeds the length of `complete`.
pub fn kafka_snapshot_len(complete: &[u8]) -> usize {
    let head = complete.first_chunk::<HEAD_BYTES>();
    let count = head.and_then(|head| head.last_chunk());
    let count = count.map_or(0, |count| u32::from_be_bytes(*count) as usize);
    let len = count.saturating_mul(ENTRY_BYTES).saturating_add(HEAD_BYTES);
    len.min(complete.len())
}

pub(super) fn has_producers(snapshot: &[u8]) -> bool {
    snapshot.len() > HEAD_BYTES
}

/// Also accepts a snapshot without earlier batches.
pub(crate) fn decode_complete(bytes: &[u8]) -> Option<ProducerStateManager> {
    let (snapshot, earlier) = bytes.split_at(kafka_snapshot_len(bytes));
    decode_parts(snapshot, earlier)
}

/// Decodes only Kafka's format, so all producers count as active.
pub(crate) fn decode(bytes: &[u8]) -> Option<ProducerStateManager> {
    decode_parts(bytes, &[])
}

/// The entries in Kafka's format, or `None` for a corrupt snapshot.
pub(crate) fn entries(bytes: &[u8]) -> Option<impl Iterator<Item = (ProducerId, ProducerEntry)>> {
    let [v0, v1, c0, c1, c2, c3, n0, n1, n2, n3] = *bytes.first_chunk::<HEAD_BYTES>()?;
    let crc = u32::from_be_bytes([c0, c1, c2, c3]);
    if i16::from_be_bytes([v0, v1]) != VERSION || crc32c::crc32c(bytes.get(6..)?) != crc {
        return None;
    }
    let count = usize::try_from(i32::from_be_bytes([n0, n1, n2, n3])).ok()?;
    let (entries, rest) = bytes.get(HEAD_BYTES..)?.as_chunks::<ENTRY_BYTES>();
    (entries.len() == count && rest.is_empty())
        .then(|| entries.iter().map(|bytes| decode_entry(bytes)))
}

/// Returns `None` for a corrupt snapshot. The state is then rebuilt from an earlier point.
pub(super) fn decode_parts(bytes: &[u8], earlier: &[u8]) -> Option<ProducerStateManager> {
    let entries = entries(bytes)?;
    let (earlier, now) = (earlier_batches::Entries::of(bytes, earlier), now());
    let mut activities = earlier.activities().peekable();
    let mut state = ProducerStateManager::from_producers(entries.map(|(id, entry)| {
        let mut producer = Producer::new(entry, now);
        // A snapshot may lack the idle time, as Kafka's do.
        if let Some(stored) = activities.next_if(|stored| stored.producer == id) {
            producer.active_at = TimestampMs(now.0 - stored.idle_ms);
            producer.last_offset = stored.last_offset.unwrap_or(producer.last_offset);
        }
        (id, producer)
    }));
    for (id, batch) in earlier.batches() {
        state.add_earlier_batch(id, batch);
    }
    Some(state)
}

fn decode_entry(mut bytes: &[u8]) -> (ProducerId, ProducerEntry) {
    use bytes::Buf;
    let id = ProducerId(bytes.get_i64());
    let epoch = ProducerEpoch(bytes.get_i16());
    let last_sequence = bytes.get_i32();
    let last_offset = Offset(bytes.get_i64());
    let offset_delta = bytes.get_i32();
    let timestamp = TimestampMs(bytes.get_i64());
    let coordinator_epoch = bytes.get_i32();
    let open = bytes.get_i64();
    let mut batches = RetainedBatches::default();
    if last_offset.0 >= 0 {
        batches.push(BatchMetadata {
            last_sequence,
            last_offset,
            offset_delta,
            timestamp,
        });
    }
    (
        id,
        ProducerEntry {
            epoch,
            batches,
            last_timestamp: timestamp,
            coordinator_epoch,
            current_txn_first_offset: (open >= 0).then_some(Offset(open)),
        },
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn state_of(entries: [(ProducerId, ProducerEntry); 2]) -> ProducerStateManager {
        let active_at = TimestampMs(5000);
        ProducerStateManager::from_producers(
            entries.map(|(id, entry)| (id, Producer::new(entry, active_at))),
        )
    }

    #[test]
    fn only_the_complete_encoding_preserves_idle_times() {
        let mut complete = decode_complete(&encode_complete(&state())).unwrap();
        let mut kafkas = decode(&encode(&state())).unwrap();
        for state in [&mut complete, &mut kafkas] {
            state.expire(TimestampMs(now().0 - 60_000));
        }
        assert_eq!((complete.len(), kafkas.len()), (1, 2));
    }

    fn state() -> ProducerStateManager {
        let entry = |sequence, open| ProducerEntry {
            epoch: ProducerEpoch(2),
            batches: RetainedBatches(
                [BatchMetadata {
                    last_sequence: sequence,
                    last_offset: Offset(99),
                    offset_delta: 9,
                    timestamp: TimestampMs(1234),
                }]
                .into_iter()
                .collect(),
            ),
            last_timestamp: TimestampMs(1234),
            coordinator_epoch: -1,
            current_txn_first_offset: open,
        };
        state_of([
            (ProducerId(5), entry(41, None)),
            (ProducerId(3), entry(0, Some(Offset(7)))),
        ])
    }

    #[test]
    fn a_snapshot_is_read_back() {
        let bytes = encode(&state());
        assert_eq!(bytes.len(), HEAD_BYTES + 2 * ENTRY_BYTES);
        assert_eq!(decode(&bytes), Some(state()));
        assert_eq!(
            decode(&encode(&ProducerStateManager::default())),
            Some(ProducerStateManager::default())
        );
    }

    /// Kafka's `kafka-dump-log` reads these bytes without errors.
    #[test]
    fn the_bytes_are_kafkas() {
        let entry = |offset, delta, sequence, timestamp| ProducerEntry {
            epoch: ProducerEpoch(0),
            batches: RetainedBatches(
                [BatchMetadata {
                    last_sequence: sequence,
                    last_offset: Offset(offset),
                    offset_delta: delta,
                    timestamp: TimestampMs(timestamp),
                }]
                .into_iter()
                .collect(),
            ),
            last_timestamp: TimestampMs(timestamp),
            coordinator_epoch: -1,
            current_txn_first_offset: None,
        };
        let state = state_of([
            (ProducerId(1000), entry(735, 2, 99, 1_700_000_029_407)),
            (ProducerId(1001), entry(742, 1, 101, 1_700_000_029_707)),
        ]);
        let kafkas = concat!(
            "000198bc46c200000002",
            "00000000000003e800000000006300000000000002df00000002",
            "0000018bcfe5dadfffffffffffffffffffffffff",
            "00000000000003e900000000006500000000000002e600000001",
            "0000018bcfe5dc0bffffffffffffffffffffffff",
        );
        let hex = hex::encode(encode(&state));
        assert_eq!(hex, kafkas);
    }

    #[test]
    fn another_version_is_not_read() {
        let mut bytes = encode(&state());
        bytes[1] = 2;
        assert_eq!(decode(&bytes), None);
    }

    #[test]
    fn any_damage_is_seen() {
        let bytes = encode(&state());
        for at in 0..bytes.len() {
            let mut damaged = bytes.clone();
            damaged[at] ^= 0x10;
            assert_eq!(decode(&damaged), None, "byte {at}");
            assert_eq!(decode(&bytes[..at]), None, "cut at {at}");
        }
    }
}
