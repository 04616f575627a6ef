//! The thread that takes the partitions of a failed log directory offline, and reports the failure to the controller.

use crate::partitions::Partitions;
use dohle_controller::records::DirectoryId;

/// The thread's main loop. Runs until the failure channel is closed.
pub fn handle_failures(partitions: &Partitions) {
    while let Some(dir) = partitions.logs().failures().take_next() {
        let closed = partitions.close_dir(&dir);
        if let Some(id) = dir.id() {
            partitions.assignments().add_failed(DirectoryId(id.0));
        }
        partitions.log_dirs().on_failure(&dir, closed);
    }
}
