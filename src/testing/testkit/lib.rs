//! Shared code for tests that run brokers. README.md lists the modules.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::indexing_slicing,
    clippy::panic,
    reason = "a test fails by panicking"
)]

pub mod certificates;
pub mod http;
pub mod kafka;
pub mod messages;
pub mod ports;
pub mod process;
pub mod requests;
pub mod wait;
