//! The brokers and hosts that a client sees.

pub(crate) mod broker_hosts;
pub mod shown_brokers;
