//! Tests the CRC32C implementation that the crate `crc32c` selects for this processor. All of dohle's checksums use it.
//! The tests are in this crate because `compat-tests/arm.sh` can cross-build it quickly.

fn bit_by_bit(bytes: &[u8]) -> u32 {
    let mut crc = u32::MAX;
    for byte in bytes {
        crc ^= u32::from(*byte);
        for _ in 0..8 {
            crc = (crc >> 1) ^ ((crc & 1) * 0x82f6_3b78);
        }
    }
    !crc
}

#[test]
fn checksums_match_the_definition_at_every_alignment() {
    let bytes: Vec<u8> = (0..30_000_u32).map(|n| (n * n % 251) as u8).collect();
    // The hardware path changes its loop at 8, 768 and 24,576 bytes.
    for len in [0, 1, 7, 8, 9, 767, 768, 800, 24_576, 29_000] {
        for start in 0..8 {
            let part = &bytes[start..start + len];
            assert_eq!(crc32c::crc32c(part), bit_by_bit(part), "{start}+{len}");
        }
    }
}

/// Without the target feature, every eight bytes cost a function call.
#[cfg(target_arch = "aarch64")]
#[test]
fn arm_builds_inline_the_crc_instruction() {
    assert!(
        std::hint::black_box(cfg!(target_feature = "crc")),
        "RUSTFLAGS replaces the flags in .cargo/config.toml; add -C target-feature=+crc"
    );
}
