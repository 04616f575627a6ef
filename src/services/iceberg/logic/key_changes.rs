//! The temporary file in which a job lists the keys that it has written or deleted.
//!
//! An entry has a key hash and the encoded `KeyState`, in little-endian order. Entries are sorted by key, and those of one
//! partition by offset. The file ends with a checksum.

use bytes::{Buf as _, BufMut as _, Bytes};
use siphasher::sip128::SipHasher13;

use crate::environment::{IndexValue, KeyHash, RowId, Store};
use crate::error::{Result, TableError};
use crate::key_order::Stamp;
use crate::rows::DecodedKey;

pub(crate) type KeyChange = (KeyHash, KeyState);

const TOMBSTONE: RowId = RowId {
    file: u32::MAX,
    position: 0,
};

const ENTRY_BYTES: usize = size_of::<KeyHash>() + size_of::<IndexValue>();

/// The key's hash and its `KeyState::encoding`.
pub(crate) fn identify(key: &[u8], decoded: Option<&DecodedKey>) -> (KeyHash, u32) {
    let of_bytes = key_hash(0, key);
    (
        decoded.map_or(of_bytes, |decoded| key_hash(-1, &decoded.identity)),
        of_bytes as u32 >> 1,
    )
}

/// The effect of one record on its key.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct KeyState {
    /// `None` for a delete.
    pub row: Option<RowId>,
    pub stamp: Stamp,
    /// A 31-bit hash of the key's bytes.
    pub encoding: u32,
    /// The record had placeholders for unchanged values.
    pub is_partial: bool,
}

impl KeyState {
    pub(crate) fn encode(self) -> IndexValue {
        let (mut value, row) = ([0; size_of::<IndexValue>()], self.row.unwrap_or(TOMBSTONE));
        let mut out = value.as_mut_slice();
        out.put_u32_le(row.file);
        out.put_u32_le(row.position);
        out.put_i32_le(self.stamp.partition);
        out.put_i64_le(self.stamp.offset);
        out.put_i64_le(self.stamp.timestamp_ms);
        out.put_i64_le(self.stamp.sequence);
        out.put_u32_le((self.encoding << 1) | u32::from(self.is_partial));
        value
    }

    pub(crate) fn decode(value: &IndexValue) -> Self {
        let mut data = value.as_slice();
        let row = RowId {
            file: data.get_u32_le(),
            position: data.get_u32_le(),
        };
        let stamp = Stamp {
            partition: data.get_i32_le(),
            offset: data.get_i64_le(),
            timestamp_ms: data.get_i64_le(),
            sequence: data.get_i64_le(),
        };
        let bits = data.get_u32_le();
        Self {
            row: (row != TOMBSTONE).then_some(row),
            stamp,
            encoding: bits >> 1,
            is_partial: bits & 1 == 1,
        }
    }

    /// Restores the facts that a data file lacks, if `known` is from the same record.
    pub(crate) fn completed_by(self, known: Option<Self>) -> Self {
        let same = known.filter(|known| {
            Stamp {
                sequence: 0,
                ..known.stamp
            } == self.stamp
        });
        Self {
            row: self.row,
            ..same.unwrap_or(self)
        }
    }
}

/// Must be the same in all releases, because a job and its committer can run different ones.
pub(crate) fn key_hash(partition: i32, key: &[u8]) -> KeyHash {
    SipHasher13::new_with_keys(partition as u64, 0)
        .hash(key)
        .as_u128()
}

/// The number of changes that the holder of a permit may keep in memory.
pub(crate) fn max_changes(permit_bytes: usize) -> usize {
    permit_bytes / (6 * size_of::<KeyChange>())
}

/// Sorts by key, and keeps the order of each key's changes.
pub(crate) fn sort(changes: &mut [KeyChange]) {
    changes.sort_by_key(|(key, _)| *key);
}

/// The changes of each key must be in offset order.
pub(crate) fn encode(mut changes: Vec<KeyChange>) -> Bytes {
    sort(&mut changes);
    let mut data = Vec::with_capacity((changes.len() + 1) * ENTRY_BYTES);
    for (key, state) in changes {
        data.put_u128_le(key);
        data.put_slice(&state.encode());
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
        let (key, mut state) = (entry.get_u128_le(), [0; size_of::<IndexValue>()]);
        state.as_mut_slice().put_slice(entry);
        (key, KeyState::decode(&state))
    });
    Some(changes.collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row() -> KeyState {
        KeyState {
            row: Some(RowId {
                file: 3,
                position: 4,
            }),
            ..KeyState::default()
        }
    }

    #[test]
    fn an_entry_keeps_the_whole_state() {
        let stamp = Stamp {
            partition: 5,
            offset: 6,
            timestamp_ms: 7,
            sequence: 8,
        };
        let changes = vec![(
            1,
            KeyState {
                stamp,
                encoding: 4,
                is_partial: true,
                ..row()
            },
        )];
        let data = encode(changes.clone());
        assert_eq!(
            Vec::from_iter(data[16..56].iter().copied().step_by(4)),
            [3, 4, 5, 6, 0, 7, 0, 8, 0, 9]
        );
        assert_eq!(decode(&data), Some(changes));
    }

    #[test]
    fn damage_and_truncation_are_detected() {
        let data = encode(vec![(1, row()), (2, KeyState::default())]);
        for index in 0..data.len() {
            let mut damaged = data.to_vec();
            damaged[index] ^= 1;
            assert_eq!((decode(&damaged), decode(&data[..index])), (None, None));
        }
    }
}
