//! The batches before each producer's last one, which Kafka's snapshot format omits. Without them, a retry would be rejected as out of order.
//!
//! The encoding has `DPB`, the format (1), a CRC-32C, and 32-byte entries, newest first: producer id, last sequence, last offset, offset delta and
//! timestamp. The CRC also covers the snapshot, so entries never apply to another snapshot. Missing or damaged entries leave the snapshot valid.

use bytes::{Buf, BufMut};

use super::producer_state_manager::{BatchMetadata, ProducerStateManager};
use dohle_base::types::{Offset, ProducerId, TimestampMs};

/// The suffix of the file beside `<offset>.snapshot`. Earlier releases delete it at startup. With a suffix that they do not know, they would refuse
/// to remove the directory of a deleted partition.
pub(crate) const EARLIER_BATCHES: &str = ".snapshot.tmp";

const MAGIC: &[u8] = b"DPB\x01";
const ENTRY_BYTES: usize = 32;

fn checksum(snapshot: &[u8], entries: &[u8]) -> [u8; 4] {
    crc32c::crc32c_append(crc32c::crc32c(snapshot), entries).to_be_bytes()
}

/// `snapshot` is the encoding of `state`. The result is empty if no producer has more than one batch.
pub(super) fn encode(state: &ProducerStateManager, snapshot: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::new();
    for (id, entry) in state.entries() {
        for batch in entry.batches.iter().rev().skip(1) {
            bytes.put_i64(id.0);
            bytes.put_i32(batch.last_sequence);
            bytes.put_i64(batch.last_offset.0);
            bytes.put_i32(batch.offset_delta);
            bytes.put_i64(batch.timestamp.0);
        }
    }
    if !bytes.is_empty() {
        let crc = checksum(snapshot, &bytes);
        bytes.splice(..0, MAGIC.iter().copied().chain(crc));
    }
    bytes
}

/// Adds the batches in `bytes` to the state that was decoded from `snapshot`, if they belong to that snapshot.
pub(super) fn restore(state: &mut ProducerStateManager, snapshot: &[u8], bytes: &[u8]) {
    let body = bytes.strip_prefix(MAGIC);
    let Some((crc, entries)) = body.and_then(<[u8]>::split_first_chunk::<4>) else {
        return;
    };
    if *crc != checksum(snapshot, entries) {
        return;
    }
    for entry in entries.as_chunks::<ENTRY_BYTES>().0 {
        let mut entry = entry.as_slice();
        let id = ProducerId(entry.get_i64());
        let batch = BatchMetadata {
            last_sequence: entry.get_i32(),
            last_offset: Offset(entry.get_i64()),
            offset_delta: entry.get_i32(),
            timestamp: TimestampMs(entry.get_i64()),
        };
        state.add_earlier_batch(id, batch);
    }
}

#[cfg(test)]
mod tests;
