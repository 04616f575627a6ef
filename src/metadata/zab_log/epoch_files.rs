//! The single-line text files: `acceptedEpoch`, `currentEpoch` and `rival`.
//!
//! A second line holds the CRC32C of the first, encoded as one space or tab per bit. Release 0.6 must be able to read these files after a
//! rollback, and accepts only whitespace after the value. A file without the second line is valid.

use crate::segment::crc_of;
use dohle_base::types::NodeId;
use dohle_zab::Rival;

pub(crate) fn encode(value: &str) -> String {
    let crc = crc_of(&[value.as_bytes()]);
    let bits = (0..u32::BITS).map(|bit| if crc >> bit & 1 == 1 { '\t' } else { ' ' });
    format!("{value}\n{}\n", bits.collect::<String>())
}

pub(crate) fn encode_rival(rival: Rival) -> String {
    format!("{} {}", rival.node, rival.current_epoch)
}

fn decode(bytes: &[u8]) -> Option<&str> {
    let text = std::str::from_utf8(bytes).ok()?;
    let (value, checksum) = text.split_once('\n')?;
    (checksum.is_empty() || text == encode(value)).then_some(value)
}

pub(crate) fn decode_epoch(bytes: &[u8]) -> Option<u32> {
    decode(bytes)?.parse().ok()
}

pub(crate) fn decode_rival(bytes: &[u8]) -> Option<Rival> {
    let (node, epoch) = decode(bytes)?.split_once(' ')?;
    Some(Rival {
        node: NodeId(node.parse().ok()?),
        current_epoch: epoch.parse().ok()?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn damage_never_yields_another_epoch() {
        let text = encode("12");
        assert_eq!(text.trim_end(), "12", "as earlier releases read it");
        assert_eq!(decode_epoch(b"12\n"), Some(12), "as they write it");
        let bytes = text.into_bytes();
        assert_eq!(decode_epoch(&bytes), Some(12));
        for position in 0..bytes.len() {
            assert_eq!(decode_epoch(&bytes[..position]).unwrap_or(12), 12);
            for bit in 0..8 {
                let mut flipped = bytes.clone();
                flipped[position] ^= 1 << bit;
                assert_eq!(decode_epoch(&flipped), None, "{position} {bit}");
            }
        }
    }
}
