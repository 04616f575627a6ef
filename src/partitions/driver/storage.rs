//! The threads that flush, check, clean, repair and move the logs of this node.

pub mod checkpoints;
pub mod cold_reads;
pub(crate) mod damage_query;
pub mod deletion_clock;
pub mod descriptor_budget;
pub mod directory_assignments;
pub mod directory_failures;
pub mod directory_reports;
pub mod disk_monitor;
pub mod disk_status;
pub mod flusher;
pub mod log_cleaner;
pub mod log_creator;
pub mod log_dirs;
pub(crate) mod log_shutdown;
pub mod maintenance;
mod mover_thread;
pub(crate) mod repair_fetch;
pub(crate) mod repair_guard;
pub(crate) mod repair_signals;
pub mod repairs;
pub mod replica_mover;
pub mod space_watch;
pub mod storage_report;
pub(crate) mod upkeep;
pub mod write_window;
