//! Pointers to the batches of transport objects, and their encoding between brokers. Pointers are never stored.
//!
//! * In a forwarded Produce request, a partition's records are one pointer: the object id (8 bytes) and the batch's index (4 bytes).
//! * In a Fetch response, a *stub* replaces a batch: the base offset, the stub's own length, the leader epoch, the magic byte 127 and a pointer. If the leader has
//!   changed the batch's header, the header's remaining 44 bytes follow. No log accepts that magic byte.

use bytes::{Buf, BufMut, Bytes};

use dohle_protocol::record_batch::{HEADER_BYTES, LOG_OVERHEAD};

const POINTER_BYTES: usize = 12;
const MAGIC_AT: usize = 16;
const STUB_MAGIC: u8 = 127;

/// Unique among the objects of all brokers and their restarts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ObjectId(pub u64);

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Pointer {
    pub object: ObjectId,
    pub index: u32,
}

impl Pointer {
    pub fn encode(self) -> Bytes {
        [&self.object.0.to_be_bytes()[..], &self.index.to_be_bytes()]
            .concat()
            .into()
    }

    /// Returns `None` for a record batch, which is always longer.
    pub fn decode(mut bytes: &[u8]) -> Option<Self> {
        (bytes.len() == POINTER_BYTES).then(|| Self {
            object: ObjectId(bytes.get_u64()),
            index: bytes.get_u32(),
        })
    }
}

/// The complete batches and stubs in `records`.
pub(crate) fn entries(mut records: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let length = records.get(8..LOG_OVERHEAD)?.get_u32() as usize;
        records.split_off(..LOG_OVERHEAD + length)
    })
}

pub(crate) fn is_stub(entry: &[u8]) -> bool {
    entry.get(MAGIC_AT) == Some(&STUB_MAGIC)
}

pub fn has_stubs(records: &[u8]) -> bool {
    entries(records).any(is_stub)
}

/// `stored` is a batch in the leader's log, and `produced` is the batch at `pointer`. They must have the same records.
pub(crate) fn stub(stored: &[u8], produced: &[u8], pointer: Pointer) -> Option<Vec<u8>> {
    let header = stored.get(MAGIC_AT + 1..HEADER_BYTES)?;
    let changed = if produced.get(MAGIC_AT + 1..HEADER_BYTES)? == header {
        &[][..]
    } else {
        header
    };
    let mut stub = stored.get(..8)?.to_vec();
    stub.put_u32((MAGIC_AT + 1 - LOG_OVERHEAD + POINTER_BYTES + changed.len()) as u32);
    stub.put_slice(stored.get(LOG_OVERHEAD..MAGIC_AT)?);
    stub.put_u8(STUB_MAGIC);
    stub.put_slice(&pointer.encode());
    stub.put_slice(changed);
    Some(stub)
}

/// The leader's batch, as its header and its records. `find` returns the produced batch.
pub(crate) fn restore(
    stub: &[u8],
    find: impl FnOnce(Pointer) -> Option<Bytes>,
) -> Option<[Bytes; 2]> {
    let (pointer, changed) = stub.get(MAGIC_AT + 1..)?.split_at_checked(POINTER_BYTES)?;
    let produced = find(Pointer::decode(pointer)?)?;
    let unchanged = produced.get(MAGIC_AT + 1..HEADER_BYTES)?;
    let header = [
        stub.get(..8)?,
        produced.get(8..LOG_OVERHEAD)?,
        stub.get(LOG_OVERHEAD..MAGIC_AT)?,
        produced.get(MAGIC_AT..=MAGIC_AT)?,
        if changed.is_empty() {
            unchanged
        } else {
            changed
        },
    ];
    let header = header.concat();
    (header.len() == HEADER_BYTES).then(|| [header.into(), produced.slice(HEADER_BYTES..)])
}
