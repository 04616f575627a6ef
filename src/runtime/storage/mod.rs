//! The threads that flush, check, clean, repair and move the logs of this node.

pub mod checkpoints;
pub mod cold_reads;
pub mod descriptor_budget;
pub mod directory_assignments;
pub mod disk_monitor;
pub mod flusher;
pub(crate) mod journal_release;
pub mod log_cleaner;
pub mod log_creator;
pub mod log_dirs;
pub(crate) mod log_shutdown;
pub mod maintenance;
pub(crate) mod repair_guard;
pub mod repairs;
pub mod replica_mover;
pub mod space_watch;
