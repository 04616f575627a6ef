//! Estimates the processor time of validating and recompressing a batch, from its size and its codecs.
//!
//! The figures are rough, and are those of a slow server core. They only decide whether the work is long enough to leave a network thread.

use std::time::Duration;

use crate::compression::{CodecLevel, Compression};
use crate::record_walk::MAX_DECOMPRESSED_BYTES;

/// The ratio that is assumed for a compressed batch.
const USUAL_RATIO: usize = 4;

/// `stored` is the topic's codec, if it has one.
pub fn estimate(batch_bytes: usize, received: Compression, stored: Option<CodecLevel>) -> Duration {
    let (ratio, decoding_ns) = match received {
        Compression::None => (1, 0),
        Compression::Lz4 | Compression::Snappy => (USUAL_RATIO, 1),
        Compression::Zstd => (USUAL_RATIO, 2),
        Compression::Gzip => (USUAL_RATIO, 3),
    };
    let recompressed = stored.filter(|stored| stored.codec != received);
    let ns_per_byte = decoding_ns + recompressed.map_or(0, encoding_ns);
    Duration::from_nanos((batch_bytes * ratio) as u64 * ns_per_byte)
}

/// The memory of recompressing a batch, if the topic's codec requires that.
pub fn compressor_bytes(received: Compression, stored: Option<CodecLevel>) -> usize {
    let recompressed = stored.filter(|stored| stored.codec != received);
    recompressed.map_or(0, crate::compressor::working_bytes)
}

fn encoding_ns(CodecLevel { codec, level }: CodecLevel) -> u64 {
    match (codec, level.unwrap_or(0)) {
        (Compression::None, _) => 1,
        (Compression::Snappy, _) | (Compression::Lz4, ..=9) => 4,
        (Compression::Zstd, ..=4) => 8,
        (Compression::Gzip | Compression::Lz4, _) | (Compression::Zstd, ..=12) => 40,
        (Compression::Zstd, _) => 1_000,
    }
}

/// The decompressed size beyond which `estimate` is far too low.
pub fn max_expected_bytes(batch_bytes: usize) -> usize {
    (batch_bytes * 8 * USUAL_RATIO).clamp(128 << 10, MAX_DECOMPRESSED_BYTES)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_decompression_and_recompression_count() {
        let (gzip, none) = (Compression::Gzip, Compression::None);
        assert_eq!(estimate(1 << 20, none, None), Duration::ZERO);
        let kept = estimate(1 << 20, gzip, None);
        assert_eq!(estimate(1 << 20, gzip, Some(gzip.into())), kept);
        assert!(Duration::ZERO < kept && kept < estimate(1 << 20, none, Some(gzip.into())));
    }
}
