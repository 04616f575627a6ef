//! The body of a fuzz target: properties that must hold for any bytes from a peer. It fails by panicking.

use bytes::{Bytes, BytesMut};

use crate::codec::{decode, encode};

/// Every message has exactly one encoding. Any other input is an error.
pub fn messages(data: &[u8]) {
    if let Ok(message) = decode(&mut Bytes::copy_from_slice(data)) {
        let mut again = BytesMut::new();
        encode(&message, &mut again);
        assert_eq!(again, data);
    }
}
