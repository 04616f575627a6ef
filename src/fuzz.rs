//! The fuzz targets by name, and a regular test that replays their stored corpora.
//!
//! `tests/fuzz` builds a separate fuzzer for each target; `src/sim/README.md` explains how to run them.

use crate::{log, protocol, security, zab};

/// A target's name and its body, which fails by panicking.
pub type Target = (&'static str, fn(&[u8]));

/// Every target.
pub const TARGETS: &[Target] = &[
    ("batches", protocol::fuzz::batches),
    ("records", protocol::fuzz::records),
    ("decompression", protocol::fuzz::decompression),
    ("request", protocol::fuzz::request),
    ("request_bodies", protocol::fuzz::request_bodies),
    ("validation", log::fuzz::validation),
    ("offset_index", log::fuzz::offset_index),
    ("time_index", log::fuzz::time_index),
    ("transaction_index", log::fuzz::transaction_index),
    ("producer_snapshot", log::fuzz::producer_snapshot),
    ("checkpoints", log::fuzz::checkpoints),
    ("recovery", log::fuzz::recovery),
    ("journal", log::fuzz::journal),
    ("login", security::fuzz::login),
    ("tokens", security::fuzz::tokens),
    ("ensemble_messages", zab::fuzz::messages),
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
