//! The harness behind `tests/compat.rs`, which runs real Kafka clients against a real broker.
//!
//! Each scenario is written once, in this crate. A client takes part through a driver under `clients/`, written in the client's
//! language. README.md describes the driver protocol and how to run the suite.

pub mod apache_kafka;
pub mod binary;
pub mod broker;
mod change_event;
pub mod client;
pub mod corpus;
pub mod driver;
pub mod ensemble;
pub mod hostile_frames;
pub mod kafka_log;
pub mod kafka_release;
pub mod kcat;
pub mod kdc;
pub mod manual;
pub mod memory_load;
pub mod netns;
pub mod object_stores;
pub mod our_log;
pub mod paths;
pub mod prepare;
pub mod run_dirs;
pub mod scenarios;
pub mod seen;
pub mod soak;
pub mod spoken;
pub mod suites;
pub mod swarm;
pub mod switch;
pub mod table_scanner;
pub mod tools;
pub mod wire;
pub mod workers;
