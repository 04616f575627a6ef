//! Kafka-protocol connections from this broker to the brokers of its cluster, including itself.

pub mod broker_connection;
pub(crate) mod broker_pool;
pub mod request_batcher;
mod versions;
