//! The temporary file in which a job lists the keys that it has written or deleted.
//!
//! An entry has a key hash, a file number and a position, in little-endian order. Entries are sorted by key, and then by offset. The
//! file ends with a checksum.

use bytes::{Buf as _, BufMut as _, Bytes};
use siphasher::sip128::SipHasher13;

use crate::environment::{KeyHash, RowId, Store};
use crate::error::{Result, TableError};

/// A key and its new row, or `None` for a tombstone.
pub(crate) type KeyChange = (KeyHash, Option<RowId>);

const ENTRY_BYTES: usize = 24;
const TOMBSTONE: RowId = RowId {
    file: u32::MAX,
    position: 0,
};

/// Must be the same in all releases, because a job and its committer can run different ones.
pub(crate) fn key_hash(partition: i32, key: &[u8]) -> KeyHash {
    SipHasher13::new_with_keys(partition as u64, 0)
        .hash(key)
        .as_u128()
}

/// The number of changes that the holder of a permit may keep in memory.
pub(crate) fn max_changes(permit_bytes: usize) -> usize {
    permit_bytes / (8 * size_of::<KeyChange>())
}

/// The changes of each key must be in offset order.
pub(crate) fn encode(mut changes: Vec<KeyChange>) -> Bytes {
    changes.sort_by_key(|(key, _)| *key);
    let mut data = Vec::with_capacity((changes.len() + 1) * ENTRY_BYTES);
    for (key, row) in changes {
        let row = row.unwrap_or(TOMBSTONE);
        data.put_u128_le(key);
        data.put_u32_le(row.file);
        data.put_u32_le(row.position);
    }
    data.put_u128_le(key_hash(0, &data));
    data.into()
}

pub(crate) async fn read(store: &dyn Store, path: &str) -> Result<Vec<KeyChange>> {
    decode(&store.get(path).await?).ok_or_else(|| TableError::unreadable(path, "checksum mismatch"))
}

fn decode(data: &[u8]) -> Option<Vec<KeyChange>> {
    let (entries, _) = data
        .split_last_chunk()
        .filter(|(entries, checksum)| key_hash(0, entries) == u128::from_le_bytes(**checksum))?;
    let changes = entries.chunks_exact(ENTRY_BYTES).map(|mut entry| {
        let key = entry.get_u128_le();
        let row = RowId {
            file: entry.get_u32_le(),
            position: entry.get_u32_le(),
        };
        (key, (row != TOMBSTONE).then_some(row))
    });
    Some(changes.collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    const ROW: Option<RowId> = Some(RowId {
        file: 3,
        position: 4,
    });

    #[test]
    fn the_bytes_are_the_same_in_all_releases() {
        let key = key_hash(7, b"key");
        let data = encode(vec![(key, ROW), (1, ROW), (1, None)]);
        let hex = |entry: &[u8]| entry.iter().map(|byte| format!("{byte:02x}")).collect();
        let entries: Vec<String> = data.chunks(ENTRY_BYTES).map(hex).collect();
        let expected = [
            "010000000000000000000000000000000300000004000000",
            "01000000000000000000000000000000ffffffff00000000",
            "7b0e6c8edcfb8f0bc41bfdc13ff74b510300000004000000",
            "1c776c49450d510c5f27c0ce6c7213d4",
        ];
        assert_eq!(entries, expected);
        assert_eq!(decode(&data).unwrap(), [(1, ROW), (1, None), (key, ROW)]);
    }

    #[test]
    fn damage_and_truncation_are_detected() {
        let data = encode(vec![(1, ROW), (2, None)]);
        for index in 0..data.len() {
            let mut damaged = data.to_vec();
            damaged[index] ^= 1;
            assert_eq!((decode(&damaged), decode(&data[..index])), (None, None));
        }
    }
}
