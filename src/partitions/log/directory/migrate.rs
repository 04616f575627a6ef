//! Converts a log directory of storage format 4 or earlier to format 5, once the operator has finished the upgrade.
//!
//! The files are renamed, the renames are synced, and then `FORMAT_FILE` is written. Every intermediate state is valid, and the next start
//! continues from it.

use std::io;
use std::path::Path;

use super::checkpoint::read_text;
use super::log_manager::{LogManager, OpenError};
use super::replica_store::is_log_folder;
use dohle_base::cluster_format::ClusterFormat;
use dohle_base::disk::is_disk_full;
use dohle_base::disk::log_dir::FORMAT_FILE;
use dohle_base::disk::previous_release::rename_files;
use dohle_base::disk::storage::{Storage, write_atomically};

const STORAGE_FORMAT: u32 = 5;

/// `None` if the file is missing or damaged. The conversion is then repeated, which is harmless.
fn stored_format(storage: &dyn Storage, dir: &Path) -> Option<u32> {
    let text = read_text(storage, &dir.join(FORMAT_FILE)).ok()??;
    text.trim().parse().ok()
}

fn convert(storage: &dyn Storage, dir: &Path) -> io::Result<()> {
    let mut folders = storage.list(dir)?;
    folders.retain(|entry| entry.is_dir && is_log_folder(&entry.name));
    for folder in &folders {
        // The folder stays usable with its old names.
        if let Err(error) = rename_files(&dir.join(&folder.name)) {
            dohle_base::info!(dir = %dir.display(), folder = folder.name, %error, "cannot rename the files of a log");
        }
    }
    if !folders.is_empty() {
        // A lost rename is harmless too, and the error may concern an unrelated file.
        let _ = storage.file_system(dir).and_then(|all| all.sync());
        dohle_base::info!(dir = %dir.display(), logs = folders.len(), "converted the log directory to storage format {STORAGE_FORMAT}");
    }
    let text = format!("{STORAGE_FORMAT}\n");
    write_atomically(storage, &dir.join(FORMAT_FILE), text.as_bytes())
}

impl LogManager {
    /// Fails if a later release has converted a directory. Writes nothing.
    pub(crate) fn check_formats(&self) -> Result<(), OpenError> {
        self.for_each_online(|dir| match stored_format(&**self.storage(), dir.path()) {
            Some(format) if format > STORAGE_FORMAT => {
                let dir = dir.path().to_owned();
                Err(OpenError::NewerFormat { dir, format })
            }
            _ => Ok(()),
        })
    }

    /// Brings the directories to the cluster's format. Call it after `claim`, and before any log is opened.
    pub fn follow_format(&self, format: ClusterFormat) -> Result<(), OpenError> {
        self.for_each_online(|dir| {
            let (storage, dir) = (&**self.storage(), dir.path());
            if format == ClusterFormat::Previous
                || stored_format(storage, dir) == Some(STORAGE_FORMAT)
            {
                return Ok(());
            }
            match convert(storage, dir) {
                // A node must start on a full disk, so that it can delete records.
                Err(error) if is_disk_full(&error) => Ok(()),
                converted => converted.map_err(OpenError::at(dir)),
            }
        })
    }
}
