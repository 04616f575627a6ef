//! The commands for partition logs and retention.

pub(crate) mod log;
pub(crate) mod log_adopt;
pub(crate) mod log_damage;
pub(crate) mod retention;
