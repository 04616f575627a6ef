//! Produce, fetch, and look up offsets.

mod append_hooks;
mod copied_producers;
pub(crate) mod decompression;
pub(crate) mod delete_records;
pub(crate) mod describe_producers;
pub(crate) mod fetch;
pub(crate) mod flush_report;
mod forwarded_produce;
mod leader_hints;
pub(crate) mod list_offsets;
mod long_polls;
pub(crate) mod offset_for_leader_epoch;
pub(crate) mod produce;
pub(crate) mod refused_batches;
pub(crate) mod transactional_produce;
mod unflushed_acks;
mod write_admission;
