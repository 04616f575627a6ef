//! The opening frame of protocol version 1, which release 0.6 speaks. It has no field for the cluster mark, which replaces the start of the nonce.

use super::handshake::NONCE_LEN;

/// Without this flag, release 0.6 ignores the one that marks a new node.
pub(super) const FLAGS: u8 = 4;

pub(super) fn put_mark(nonce: &mut [u8; NONCE_LEN], mark: Option<u64>) {
    if let (Some(mark), Some(first)) = (mark, nonce.first_chunk_mut()) {
        *first = mark.to_be_bytes();
    }
}

pub(super) fn mark_in(nonce: &[u8; NONCE_LEN]) -> Option<u64> {
    nonce.first_chunk().copied().map(u64::from_be_bytes)
}
