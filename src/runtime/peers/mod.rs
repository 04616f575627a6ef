//! Kafka-protocol connections from this broker to other brokers.

pub mod broker_connection;
pub(crate) mod broker_pool;
pub(crate) mod request_batcher;
