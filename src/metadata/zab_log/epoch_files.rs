//! The single-line text files: `acceptedEpoch`, `currentEpoch` and `rival`. The value is followed by its checksum, as in `12 crc32c=7355c460`.

use crate::segment::crc_of;
use crate::{migrate, previous_release};
use dohle_base::cluster_format::ClusterFormat;
use dohle_base::types::NodeId;
use dohle_zab::Rival;

const CHECKSUM_PREFIX: &str = " crc32c=";

pub(crate) fn encode(value: &str, format: ClusterFormat) -> String {
    match format {
        ClusterFormat::Previous => previous_release::epoch_text(value),
        ClusterFormat::Current => {
            let crc = crc_of(&[value.as_bytes()]);
            format!("{value}{CHECKSUM_PREFIX}{crc:08x}\n")
        }
    }
}

pub(crate) fn encode_rival(rival: Rival) -> String {
    format!("{} {}", rival.node, rival.current_epoch)
}

fn decode(bytes: &[u8]) -> Option<&str> {
    let text = std::str::from_utf8(bytes).ok()?;
    let Some((value, _)) = text.split_once(CHECKSUM_PREFIX) else {
        return migrate::epoch_value(text);
    };
    (text == encode(value, ClusterFormat::Current)).then_some(value)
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
        assert_eq!(encode("12", ClusterFormat::Previous).trim_end(), "12");
        assert_eq!(decode_epoch(b"12\n"), Some(12));
        for format in [ClusterFormat::Previous, ClusterFormat::Current] {
            let bytes = encode("12", format).into_bytes();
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
}
