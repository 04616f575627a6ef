//! The fuzz targets by name, and a regular test that replays their stored corpora.
//!
//! `tests/fuzz` builds a separate fuzzer for each target; `src/testing/sim/README.md` explains how to run them.

/// A target's name and its body, which fails by panicking.
pub type Target = (&'static str, fn(&[u8]));

/// Every target.
pub const TARGETS: &[Target] = &[
    ("batches", dohle_protocol::fuzz::batches),
    ("records", dohle_protocol::fuzz::records),
    ("decompression", dohle_protocol::fuzz::decompression),
    ("request", dohle_protocol::fuzz::request),
    ("request_bodies", dohle_protocol::fuzz::request_bodies),
    ("legacy_requests", dohle_protocol::legacy::fuzz::requests),
    ("message_sets", dohle_protocol::legacy::fuzz::message_sets),
    ("validation", dohle_log::fuzz::validation),
    ("offset_index", dohle_log::fuzz::offset_index),
    ("time_index", dohle_log::fuzz::time_index),
    ("transaction_index", dohle_log::fuzz::transaction_index),
    ("producer_snapshot", dohle_log::fuzz::producer_snapshot),
    ("checkpoints", dohle_log::fuzz::checkpoints),
    ("recovery", dohle_log::fuzz::recovery),
    ("journal", dohle_log::fuzz::journal),
    ("login", dohle_security::fuzz::login),
    ("tokens", dohle_security::fuzz::tokens),
    ("ensemble_messages", dohle_zab::fuzz::messages),
];

/// Runs one of them.
#[expect(
    clippy::panic,
    reason = "an unknown fuzz target is a programming error"
)]
pub fn run(name: &str, data: &[u8]) {
    match TARGETS.iter().find(|(known, _)| *known == name) {
        Some((_, target)) => target(data),
        None => panic!("unknown fuzz target {name}"),
    }
}

#[cfg(test)]
mod tests;
