//! Length-prefixed framing for peer connections. Pure.
//!
//! Memory is never allocated on the basis of a declared length. A reader first checks the length against the limit, then grows its buffer
//! as data arrives.

use bytes::{BufMut, BytesMut};

use dohle_zab::{Message, previous_release};

/// The size of the length prefix.
pub const LENGTH_LEN: usize = 4;
/// The size limit of a handshake frame, whose sender is not authenticated yet.
pub const HANDSHAKE_LIMIT: usize = 4 << 10;
/// The start of a TLS handshake record, of any version.
pub(super) const TLS_RECORD: [u8; 2] = [0x16, 0x03];

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    #[error("frame of {len} bytes exceeds the limit of {limit} bytes")]
    TooLong { len: usize, limit: usize },
    #[error("empty frame")]
    Empty,
    #[error("the peer uses TLS, but ensemble.tls.* is not set on this node")]
    Tls,
}

/// Parses and validates a length prefix.
pub fn check_len(length: [u8; LENGTH_LEN], limit: usize) -> Result<usize, FrameError> {
    let len = u32::from_be_bytes(length) as usize;
    match len {
        0 => Err(FrameError::Empty),
        _ if len <= limit => Ok(len),
        _ if length.starts_with(&TLS_RECORD) => Err(FrameError::Tls),
        _ => Err(FrameError::TooLong { len, limit }),
    }
}

/// Appends a framed message to `into`, which is unchanged on error.
pub fn put_message(
    message: &Message,
    version: u16,
    into: &mut BytesMut,
    limit: usize,
) -> Result<(), FrameError> {
    let start = into.len();
    into.put_u32(0);
    previous_release::encode(message, version, into);
    let len = into.len() - start - LENGTH_LEN;
    if len > limit {
        into.truncate(start);
        return Err(FrameError::TooLong { len, limit });
    }
    if let Some(length) = into.get_mut(start..start + LENGTH_LEN) {
        length.copy_from_slice(&(len as u32).to_be_bytes());
    }
    Ok(())
}

/// Appends a short byte string as a frame.
pub fn put_bytes(bytes: &[u8], into: &mut BytesMut) {
    into.put_u32(bytes.len() as u32);
    into.put_slice(bytes);
}

#[cfg(test)]
mod tests {
    use super::*;
    use dohle_base::types::Zxid;
    use dohle_zab::{PROTOCOL_VERSION, codec};

    #[test]
    fn a_length_is_believed_up_to_the_limit() {
        let check = |len: u32, limit| check_len(len.to_be_bytes(), limit);
        assert_eq!(check(0, 10), Err(FrameError::Empty));
        assert_eq!(check(1, 10), Ok(1));
        assert_eq!(check(10, 10), Ok(10));
        let too_long = |len| Err(FrameError::TooLong { len, limit: 10 });
        assert_eq!(check(11, 10), too_long(11));
        assert_eq!(check(u32::MAX, 10), too_long(u32::MAX as usize));
        assert_eq!(check(0x1603_0102, 10), Err(FrameError::Tls));
    }

    #[test]
    fn a_message_that_is_too_long_leaves_nothing_behind() {
        let mut frames = BytesMut::new();
        let message = Message::Commit(Zxid::new(1, 2));
        put_message(&message, PROTOCOL_VERSION, &mut frames, 1000).unwrap();
        let frame_len = frames.len();
        let len = check_len(frames[..LENGTH_LEN].try_into().unwrap(), 1000).unwrap();
        assert_eq!(len + LENGTH_LEN, frame_len);
        let refused = put_message(&message, PROTOCOL_VERSION, &mut frames, len - 1);
        let limit = len - 1;
        assert_eq!(refused, Err(FrameError::TooLong { len, limit }));
        assert_eq!(frames.len(), frame_len);
        let mut body = frames.split_off(LENGTH_LEN).freeze();
        assert_eq!(codec::decode(&mut body).unwrap(), message);
    }
}
