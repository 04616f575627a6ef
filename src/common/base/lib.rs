//! The foundation of all other crates: identifiers, error codes, options, logging, metrics and file access.

pub mod backoff;
pub mod cluster_format;
pub mod cold;
pub mod collections;
pub mod config;
pub mod disk;
pub mod error;
pub mod fairness;
pub mod fallback;
pub mod internal_topics;
pub mod kept_log;
pub mod logging;
pub mod memory;
pub mod metrics;
pub mod parallel;
pub mod percent;
pub mod rate_windows;
pub mod shortfall;
pub mod small_map;
pub mod state_machine;
pub mod text;
pub mod types;
pub mod units;
pub mod url_credentials;

/// The Apache Kafka release whose behavior dohle follows.
pub const KAFKA_VERSION: &str = "4.4.0";
