//! The commands for partition logs, retention and the object store.

pub(crate) mod bucket;
pub(crate) mod log;
pub(crate) mod log_adopt;
pub(crate) mod log_damage;
pub(crate) mod retention;
