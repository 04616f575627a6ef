//! Version 1 of the protocol, which release 0.6 speaks. It has no tags for six messages, and sends each as an ANSWER after the zxid `MARK`, which
//! no proposal can have. The payload is the message, with the tag reduced by `TAG_OFFSET`.

use bytes::{BufMut, Bytes, BytesMut};

use crate::admission::PROTOCOL_VERSION;
use crate::codec::{self, tag};
use crate::message::Message;
use dohle_base::cluster_format::ClusterFormat;
use dohle_base::types::Zxid;

pub const VERSION: u16 = 1;
const MARK: Zxid = Zxid(u64::MAX);
const TAG_OFFSET: u8 = tag::GREETING - 1;

/// The version that a node speaks. It understands both.
pub fn version(format: ClusterFormat) -> u16 {
    match format {
        ClusterFormat::Previous => VERSION,
        ClusterFormat::Current => PROTOCOL_VERSION,
    }
}

/// Like `codec::encode`, in this version of the protocol.
pub fn encode(message: &Message, version: u16, into: &mut BytesMut) {
    let start = into.len();
    codec::encode(message, into);
    let old_tag = into.get(start).and_then(|tag| tag.checked_sub(TAG_OFFSET));
    if let (VERSION, Some(old_tag @ 1..)) = (version, old_tag) {
        let fields = into.split_off(start + 1);
        into.truncate(start);
        let (seq, after, payload) = (0, MARK, Bytes::new());
        codec::encode(
            &Message::Answer {
                seq,
                after,
                payload,
            },
            into,
        );
        into.put_u8(old_tag);
        into.put_slice(&fields);
    }
}

/// Like `codec::decode`, for both versions.
pub fn decode(from: &mut Bytes) -> Result<Message, codec::MessageError> {
    let message = codec::decode(from)?;
    let Message::Answer {
        after: MARK,
        payload,
        ..
    } = &message
    else {
        return Ok(message);
    };
    let (old_tag, fields) = payload.split_first().ok_or(codec::MessageError::Short)?;
    let mut bytes = [&[old_tag.saturating_add(TAG_OFFSET)], fields]
        .concat()
        .into();
    codec::decode(&mut bytes)
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;
    use crate::checksums::Digest;
    use crate::lost_proposals::Position;
    use crate::message::Liveness;

    #[test]
    fn six_messages_are_sent_as_answers() {
        let (zxid, claimant) = (Zxid::new(2, 5), Uuid::from_u128(7));
        let (position, address) = (
            Position {
                epoch: 3,
                last: zxid,
            },
            "::1".parse().unwrap(),
        );
        let sums = vec![Digest { zxid, crc: 9 }];
        let (z, c) = (&zxid.0.to_be_bytes()[..], &claimant.as_bytes()[..]);
        let table: [(Message, &[&[u8]]); 6] = [
            (
                Message::Greeting {
                    position,
                    format: 11,
                },
                &[&[1, 0, 0, 0, 3], z, &[0, 0, 0, 11]],
            ),
            (
                Message::Checksums { common: zxid, sums },
                &[&[2], z, &[1], z, &[0, 0, 0, 9]],
            ),
            (Message::WantsSnapshot, &[&[3]]),
            (
                Message::Liveness(Liveness::Challenge { claimant, address }),
                &[&[4], c, b"::1"],
            ),
            (Message::Liveness(Liveness::Alive { claimant }), &[&[5], c]),
            (Message::Driver("ab".into()), &[&[6], b"ab"]),
        ];
        for (message, payload) in table {
            let (seq, after, payload) = (0, MARK, payload.concat().into());
            let answer = Message::Answer {
                seq,
                after,
                payload,
            };
            for (version, expected) in [(VERSION, &answer), (PROTOCOL_VERSION, &message)] {
                let mut bytes = BytesMut::new();
                encode(&message, version, &mut bytes);
                let mut bytes = bytes.freeze();
                assert_eq!(&codec::decode(&mut bytes.clone()).unwrap(), expected);
                assert_eq!(decode(&mut bytes).unwrap(), message);
            }
        }
    }
}
