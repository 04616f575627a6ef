//! The state of idempotent and transactional producers, and its snapshots.

mod batch_checks;
pub(crate) mod earlier_batches;
pub(crate) mod expiry_marker;
pub(crate) mod lost_batches;
pub(crate) mod memory_limit;
pub(crate) mod producer_recovery;
pub mod producer_snapshot;
pub(crate) mod producer_state_manager;
pub(crate) mod rejected_batches;
pub(crate) mod retained_batches;
pub(crate) mod verification;
