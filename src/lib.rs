//! dohle is a drop-in replacement for an Apache Kafka broker. This library runs a real broker, or a cluster, inside a Rust test.
//!
//! ```
//! let kafka = dohle::Embedded::builder().set("num.partitions", 3).start()?;
//!
//! // Pass this address to any Kafka client as `bootstrap.servers`.
//! let address = kafka.bootstrap_servers();
//! std::net::TcpStream::connect(&address)?;
//!
//! // The broker stops and its data is deleted when `kafka` is dropped.
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! [`Embedded`] also starts several brokers, and kills, pauses and restarts them. [`Control`] injects faults into requests, moves
//! leaders, and waits for groups.
//!
//! # Features
//!
//! * `cli` (default) builds the `dohle` command. The library does not need it.
//! * `jemalloc` makes the `dohle` command use jemalloc.

#[cfg(any(test, fuzzing))]
pub mod fuzz;
#[cfg(test)]
mod references;
#[cfg(test)]
mod tidy;

pub use dohle_embedded::{
    Control, Coordinator, Embedded, EmbeddedBuilder, EmbeddedError, Fault, InjectedFault, Record,
};

/// Runs the examples in the manual as doctests.
#[cfg(doctest)]
#[doc = include_str!("../docs/library.md")]
struct Manual;
