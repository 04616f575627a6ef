//! Buffers that hold their memory lease until their last slice is dropped.

use bytes::Bytes;

use dohle_base::memory::Lease;

struct Leased {
    bytes: Bytes,
    _lease: Lease,
}

impl AsRef<[u8]> for Leased {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

pub(crate) fn leased(bytes: impl Into<Bytes>, lease: Lease) -> Bytes {
    Bytes::from_owner(Leased {
        bytes: bytes.into(),
        _lease: lease,
    })
}
