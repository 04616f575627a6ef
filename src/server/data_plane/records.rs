//! Produce, fetch, and look up offsets.

mod append_hooks;
mod copied_producers;
pub mod decompression;
pub mod fetch;
pub(crate) mod flush_report;
mod forwarded_produce;
mod leader_hints;
pub mod list_offsets;
mod long_appends;
mod long_polls;
pub mod produce;
pub(crate) mod refused_batches;
pub(crate) mod transactional_produce;
pub mod unflushed_acks;
mod write_admission;
