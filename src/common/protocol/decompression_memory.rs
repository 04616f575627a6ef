//! Predicts the memory of streaming decompression from a payload's headers, without decompressing it.
//!
//! The prediction covers a malformed payload up to the point at which `Decompressor` rejects it.

use crate::compression::Compression;
use crate::decompressor::{STEP_BYTES, XERIAL_HEAD, XERIAL_MAGIC};

const ZSTD_MAGIC: u32 = 0xfd2f_b528;
const ZSTD_SKIPPABLE_MAGIC: u32 = 0x184d_2a50;
const ZSTD_BLOCK_BYTES: usize = 128 << 10;
/// The decoder rejects larger windows.
const ZSTD_MAX_WINDOW_BYTES: usize = 128 << 20;

/// The size of the largest block or window that the decoder fills.
pub fn working_bytes(codec: Compression, mut payload: &[u8]) -> usize {
    match codec {
        Compression::None => 0,
        Compression::Gzip => STEP_BYTES,
        Compression::Zstd => std::iter::from_fn(|| zstd_frame(&mut payload))
            .max()
            .unwrap_or(0),
        Compression::Snappy => snappy_stream(payload).unwrap_or(0),
        Compression::Lz4 => payload
            .get(5)
            .map_or(0, |descriptor| 1 << (8 + 2 * ((descriptor >> 4) & 7))),
    }
}

fn take<const N: usize>(input: &mut &[u8]) -> Option<[u8; N]> {
    input.split_off(..N)?.try_into().ok()
}

fn snappy_block(block: &[u8]) -> Option<usize> {
    snap::raw::decompress_len(block)
        .ok()
        .filter(|len| *len <= block.len().saturating_mul(22))
}

fn snappy_stream(mut rest: &[u8]) -> Option<usize> {
    if !rest.starts_with(&XERIAL_MAGIC) {
        return snappy_block(rest);
    }
    let chunks = std::iter::from_fn(|| {
        while rest.starts_with(&XERIAL_MAGIC) {
            rest = rest.get(XERIAL_HEAD..)?;
        }
        let len = u32::from_be_bytes(take(&mut rest)?);
        snappy_block(rest.split_off(..len as usize)?)
    });
    chunks.max()
}

/// Skips a frame (RFC 8878, section 3.1). Streaming encoders declare a large window for any input, but the decoder touches only as much of it
/// as the blocks can fill.
fn zstd_frame(input: &mut &[u8]) -> Option<usize> {
    let magic = u32::from_le_bytes(take(input)?);
    if magic & !0xf == ZSTD_SKIPPABLE_MAGIC {
        let len = u32::from_le_bytes(take(input)?);
        return input.split_off(..len as usize).map(|_| 0);
    }
    let [descriptor] = take(input).filter(|_| magic == ZSTD_MAGIC)?;
    let (is_single_segment, has_checksum) = (descriptor & 0x20 != 0, descriptor & 4 != 0);
    let declared = if is_single_segment { None } else { take(input) };
    let dictionary_id_len = (1 << (descriptor & 3)) / 2;
    let content_size_len = match descriptor >> 6 {
        0 => usize::from(is_single_segment),
        flag => 1 << flag,
    };
    input.split_off(..dictionary_id_len)?;
    let content_size = input.split_off(..content_size_len)?;
    let window = match declared {
        Some([window]) => (8 + u64::from(window & 7)) << (7 + (window >> 3)),
        // The two-byte form has an offset of 256.
        None => content_size
            .iter()
            .rfold(0, |size: u64, byte| (size << 8) | u64::from(*byte))
            .saturating_add(256),
    };
    let window = usize::try_from(window)
        .unwrap_or(usize::MAX)
        .min(ZSTD_MAX_WINDOW_BYTES);
    let mut output: usize = 0;
    while let Some([low, middle, high]) = take(input) {
        let header = u32::from_le_bytes([low, middle, high, 0]) as usize;
        let (is_last, is_run) = (header & 1 != 0, (header >> 1) & 3 == 1);
        let len =
            if is_run { 1 } else { header >> 3 } + if is_last && has_checksum { 4 } else { 0 };
        *input = input.get(len..).unwrap_or_default();
        output = output.saturating_add(ZSTD_BLOCK_BYTES);
        if is_last {
            break;
        }
    }
    Some(output.min(window))
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use proptest::prelude::*;

    use super::*;

    const MIB: usize = 1 << 20;

    fn zstd(window_log: u32, len: usize) -> Vec<u8> {
        let mut encoder = zstd::Encoder::new(Vec::new(), 1).unwrap();
        encoder.window_log(window_log).unwrap();
        encoder.include_checksum(true).unwrap();
        encoder.write_all(&vec![0; len]).unwrap();
        encoder.finish().unwrap()
    }

    #[test]
    fn zstd_needs_the_filled_part_of_its_largest_window() {
        let needs = |payload: &[u8]| working_bytes(Compression::Zstd, payload);
        assert_eq!(needs(&zstd(27, 100)), ZSTD_BLOCK_BYTES);
        assert_eq!(
            needs(&[zstd(20, 3 * MIB), zstd(22, 5 * MIB), zstd(20, 1)].concat()),
            4 * MIB
        );
        assert_eq!(needs(&zstd::bulk::compress(&[0; 5000], 1).unwrap()), 5000);
    }

    #[test]
    fn snappy_needs_its_largest_block() {
        let block = snap::raw::Encoder::new()
            .compress_vec(&vec![0; MIB])
            .unwrap();
        let framed = [
            &XERIAL_MAGIC[..],
            &[0; 8],
            &(block.len() as u32).to_be_bytes(),
            &block,
        ]
        .concat();
        for payload in [block, framed.repeat(2)] {
            assert_eq!(working_bytes(Compression::Snappy, &payload), MIB);
        }
    }

    proptest! {
        #[test]
        fn malformed_payloads_have_a_bounded_prediction(tail: Vec<u8>) {
            for (codec, magic) in [(Compression::Zstd, &ZSTD_MAGIC.to_le_bytes()[..]), (Compression::Snappy, &XERIAL_MAGIC), (Compression::Lz4, &[])] {
                prop_assert!(working_bytes(codec, &[magic, &tail].concat()) <= 8 * MIB);
            }
        }
    }
}
