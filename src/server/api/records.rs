//! Delete records, and describe the producers and leader epochs of a log.

pub(crate) mod delete_records;
pub(crate) mod describe_producers;
pub(crate) mod offset_for_leader_epoch;
