//! The requests of a running transaction.

pub mod add_offsets_to_txn;
pub mod add_partitions_to_txn;
pub mod end_txn;
pub mod txn_offset_commit;
pub mod txn_text;
pub mod write_txn_markers;
