//! Opens a partition's log after a clean shutdown or a crash.

mod failed_writes;
pub(crate) mod folder_contents;
pub(crate) mod log_summary;
pub mod recovery;
pub(crate) mod recovery_progress;
pub(crate) mod recovery_scan;
pub(crate) mod resume_point;
