//! The extensions with which a node asks whether a peer's process is still running, after another process has claimed that peer's node id.
//!
//! The peer connection answers them itself, so they never reach a `Peer`.
//!
//! ```text
//! CHALLENGE 4 | the other process's incarnation id u128 | its address, in UTF-8
//! ALIVE     5 | the incarnation id of the challenge u128
//! ```

use core::net::IpAddr;

use bytes::{Buf, BufMut, BytesMut};
use uuid::Uuid;

use crate::extension::{ALIVE, CHALLENGE, MARK};
use crate::message::Message;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Liveness {
    Challenge {
        claimant: Uuid,
        address: IpAddr,
    },
    /// Proves that the sender was running after the claimant had started.
    Alive {
        claimant: Uuid,
    },
}

impl Liveness {
    pub fn to_message(self) -> Message {
        let (tag, claimant, rest) = match self {
            Self::Challenge { claimant, address } => (CHALLENGE, claimant, address.to_string()),
            Self::Alive { claimant } => (ALIVE, claimant, String::new()),
        };
        let mut payload = BytesMut::new();
        payload.put_u8(tag);
        payload.put_u128(claimant.as_u128());
        payload.put_slice(rest.as_bytes());
        Message::Answer {
            seq: 0,
            after: MARK,
            payload: payload.freeze(),
        }
    }

    /// `None` for any other message.
    pub fn of(message: &Message) -> Option<Self> {
        let Message::Answer {
            after: MARK,
            payload,
            ..
        } = message
        else {
            return None;
        };
        let mut rest: &[u8] = payload;
        let tag = rest.try_get_u8().ok()?;
        let claimant = Uuid::from_u128(rest.try_get_u128().ok()?);
        match tag {
            CHALLENGE => {
                let address = str::from_utf8(rest).ok()?.parse().ok()?;
                Some(Self::Challenge { claimant, address })
            }
            ALIVE => Some(Self::Alive { claimant }),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dohle_base::types::Zxid;

    #[test]
    fn liveness_messages_round_trip() {
        let (claimant, address) = (Uuid::from_u128(7), "::1".parse().unwrap());
        for sent in [
            Liveness::Challenge { claimant, address },
            Liveness::Alive { claimant },
        ] {
            assert_eq!(Liveness::of(&sent.to_message()), Some(sent));
        }
        assert_eq!(Liveness::of(&Message::Commit(Zxid::new(1, 1))), None);
    }
}
