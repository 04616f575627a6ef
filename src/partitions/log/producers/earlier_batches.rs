//! The producer state that Kafka's snapshot format omits: the batches before each producer's last one, and its idle time.
//! Without the batches, a retry would be rejected as out of order.
//!
//! The encoding has `DPB`, the format (1), a CRC-32C, and 32-byte entries, sorted by producer. A batch's entry has the producer id, last sequence,
//! last offset, offset delta and timestamp; the newest comes first. The entry of an idle time has `IDLE` as its producer id, the real id as its
//! last offset, and the milliseconds as its timestamp. Its two 32-bit fields hold the offset after the producer's last batch or marker, or 0 if
//! that is unknown. The CRC also covers the snapshot, so entries never apply to another snapshot. Missing or
//! damaged entries leave the snapshot valid.
//!
//! An idle time is stored as a duration. It then excludes the time in which the broker is down, and does not depend on another broker's clock.

use bytes::{Buf, BufMut};

use super::producer_state_manager::{BatchMetadata, ProducerStateManager};
use crate::integrity::verify::now;
use dohle_base::types::{Offset, ProducerId, TimestampMs};

/// The suffix of the file beside `<offset>.snapshot`.
pub(crate) const EARLIER_BATCHES: &str = ".batches";

const MAGIC: &[u8] = b"DPB\x01";
const ENTRY_BYTES: usize = 32;
/// No producer has this id.
const IDLE: ProducerId = ProducerId(i64::MIN);

fn checksum(snapshot: &[u8], entries: &[u8]) -> [u8; 4] {
    crc32c::crc32c_append(crc32c::crc32c(snapshot), entries).to_be_bytes()
}

/// `snapshot` is the encoding of `state`. The result is empty if there are no producers.
pub(super) fn encode(state: &ProducerStateManager, snapshot: &[u8]) -> Vec<u8> {
    let (mut bytes, now) = (Vec::new(), now());
    let mut put = |id: ProducerId, batch: &BatchMetadata| {
        bytes.put_i64(id.0);
        bytes.put_i32(batch.last_sequence);
        bytes.put_i64(batch.last_offset.0);
        bytes.put_i32(batch.offset_delta);
        bytes.put_i64(batch.timestamp.0);
    };
    for (id, entry) in state.entries() {
        if let Some(producer) = state.producer(id) {
            let end = producer.last_offset.0.checked_add(1).unwrap_or(0);
            let idle = BatchMetadata {
                last_sequence: (end >> 32) as i32,
                last_offset: Offset(id.0),
                offset_delta: end as i32,
                timestamp: TimestampMs(now.0.saturating_sub(producer.active_at.0)),
            };
            put(IDLE, &idle);
        }
        for batch in entry.batches.iter().rev().skip(1) {
            put(id, batch);
        }
    }
    if !bytes.is_empty() {
        let crc = checksum(snapshot, &bytes);
        bytes.splice(..0, MAGIC.iter().copied().chain(crc));
    }
    bytes
}

/// The entries that belong to one snapshot.
#[derive(Clone, Copy)]
pub(super) struct Entries<'a>(&'a [[u8; ENTRY_BYTES]]);

impl<'a> Entries<'a> {
    /// Has no entries if `bytes` is damaged or belongs to another snapshot.
    pub fn of(snapshot: &[u8], bytes: &'a [u8]) -> Self {
        let body = bytes.strip_prefix(MAGIC);
        match body.and_then(<[u8]>::split_first_chunk::<4>) {
            Some((crc, entries)) if *crc == checksum(snapshot, entries) => {
                Self(entries.as_chunks().0)
            }
            _ => Self(&[]),
        }
    }

    fn all(self) -> impl Iterator<Item = (ProducerId, BatchMetadata)> {
        self.0.iter().map(|entry| {
            let mut entry = entry.as_slice();
            let id = ProducerId(entry.get_i64());
            let batch = BatchMetadata {
                last_sequence: entry.get_i32(),
                last_offset: Offset(entry.get_i64()),
                offset_delta: entry.get_i32(),
                timestamp: TimestampMs(entry.get_i64()),
            };
            (id, batch)
        })
    }

    pub fn batches(self) -> impl Iterator<Item = (ProducerId, BatchMetadata)> {
        self.all().filter(|(id, _)| *id != IDLE)
    }

    /// Each producer's last activity, in the order of the snapshot.
    pub fn activities(self) -> impl Iterator<Item = Activity> {
        self.all().filter(|(id, _)| *id == IDLE).map(|(_, entry)| {
            let end = i64::from(entry.last_sequence) << 32 | i64::from(entry.offset_delta as u32);
            Activity {
                producer: ProducerId(entry.last_offset.0),
                idle_ms: entry.timestamp.0.max(0),
                last_offset: (end > 0).then(|| Offset(end - 1)),
            }
        })
    }
}

pub(super) struct Activity {
    pub producer: ProducerId,
    pub idle_ms: i64,
    pub last_offset: Option<Offset>,
}

#[cfg(test)]
mod tests;
