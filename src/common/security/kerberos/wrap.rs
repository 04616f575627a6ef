//! GSSAPI wrap tokens (RFC 4121 section 4.2.6.2), which carry the negotiation of the security layer.
//!
//! The peer's sequence number is not checked. Each side sends only one token, and Go clients always number theirs 0.

use super::Cause;
use super::crypto::{Key, Usage};
use crate::is_same;

pub(super) const SENT_BY_ACCEPTOR: u8 = 1;
pub(super) const SEALED: u8 = 2;
pub(super) const ACCEPTOR_SUBKEY: u8 = 4;

const HEADER_BYTES: usize = 16;

/// An established security context.
pub(super) struct Context {
    key: Key,
    /// `ACCEPTOR_SUBKEY` or 0.
    key_flag: u8,
    /// `SENT_BY_ACCEPTOR` on a broker, and 0 on a client.
    sender_flag: u8,
    sequence: u64,
}

pub(super) fn header(flags: u8, extra_count: u16, rotation: u16, sequence: u64) -> Vec<u8> {
    let mut header = vec![5, 4, flags, 0xFF];
    header.extend(extra_count.to_be_bytes());
    header.extend(rotation.to_be_bytes());
    header.extend(sequence.to_be_bytes());
    header
}

impl Context {
    pub(super) fn with_initiator_key(key: Key, sequence: u64) -> Self {
        Self {
            key,
            key_flag: 0,
            sender_flag: SENT_BY_ACCEPTOR,
            sequence,
        }
    }

    pub(super) fn with_acceptor_key(key: Key, sequence: u64) -> Self {
        Self {
            key,
            key_flag: ACCEPTOR_SUBKEY,
            sender_flag: SENT_BY_ACCEPTOR,
            sequence,
        }
    }

    /// The client's side of the context.
    pub(super) fn for_initiator(self) -> Self {
        Self {
            sender_flag: 0,
            ..self
        }
    }

    /// Protects the integrity of `message`, without encrypting it.
    pub(super) fn wrap_token(&self, message: &[u8]) -> Vec<u8> {
        let flags = self.sender_flag | self.key_flag;
        let signed_header = header(flags, 0, 0, self.sequence);
        let checksum = self.key.checksum(usage(flags), &[message, &signed_header]);
        let extra_count = u16::try_from(checksum.len()).unwrap_or(0);
        [
            &header(flags, extra_count, 0, self.sequence),
            message,
            &checksum,
        ]
        .concat()
    }

    /// Verifies the peer's token, which may be encrypted and rotated, and returns its message.
    pub(super) fn unwrap_token(&self, token: &[u8]) -> Result<Vec<u8>, Cause> {
        let parts = token.split_first_chunk::<HEADER_BYTES>();
        let Some((&[5, 4, flags, 0xFF, e0, e1, r0, r1, ref sequence @ ..], body)) = parts else {
            return Err(Cause::Malformed);
        };
        if flags & SENT_BY_ACCEPTOR == self.sender_flag || body.is_empty() {
            return Err(Cause::Malformed);
        }
        let extra_count = u16::from_be_bytes([e0, e1]);
        let sequence = u64::from_be_bytes(*sequence);
        let mut data = body.to_vec();
        data.rotate_left(usize::from(u16::from_be_bytes([r0, r1])) % body.len());
        let (message, is_intact) = if flags & SEALED == 0 {
            let (message, checksum) =
                split_end(&data, self.key.encryption_type().checksum_bytes())?;
            let signed_header = header(flags, 0, 0, sequence);
            let expected = self.key.checksum(usage(flags), &[message, &signed_header]);
            (message, is_same(checksum, &expected))
        } else {
            data = self
                .key
                .decrypt(usage(flags), &data)
                .ok_or(Cause::WrongChecksum)?;
            let (padded, inner_header) = split_end(&data, HEADER_BYTES)?;
            let (message, _) = split_end(padded, usize::from(extra_count))?;
            (
                message,
                inner_header == header(flags, extra_count, 0, sequence),
            )
        };
        is_intact
            .then(|| message.to_vec())
            .ok_or(Cause::WrongChecksum)
    }
}

fn usage(flags: u8) -> Usage {
    match flags & SENT_BY_ACCEPTOR {
        0 => Usage::InitiatorSeal,
        _ => Usage::AcceptorSeal,
    }
}

fn split_end(data: &[u8], bytes: usize) -> Result<(&[u8], &[u8]), Cause> {
    let length = data.len().checked_sub(bytes).ok_or(Cause::Malformed)?;
    data.split_at_checked(length).ok_or(Cause::Malformed)
}
