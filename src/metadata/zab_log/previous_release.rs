//! Writes the files in the form that release 0.6 reads, as long as their log directory has not been converted.

use std::path::Path;

use crate::migrate::blank_checksum;
use dohle_base::cluster_format::ClusterFormat;
use dohle_base::disk::log_dir::FORMAT_FILE;
use dohle_base::disk::previous_release;
use dohle_base::disk::storage::Storage;

/// Release 0.6 stops at a later version, before it could take the new form of the epoch files for damage.
pub(crate) const SEGMENT_VERSION: u32 = 3;

/// The form in which to write in the metadata directory `dir`.
pub(crate) fn format_of(storage: &dyn Storage, dir: &Path) -> ClusterFormat {
    previous_release::format_of(storage, dir.parent().unwrap_or(dir))
}

/// Whether the log directory around `dir` has been converted. Unlike `format_of`, it is false if that directory has lost its files.
pub(crate) fn is_converted(storage: &dyn Storage, dir: &Path) -> bool {
    storage.exists(&dir.with_file_name(FORMAT_FILE))
}

/// Release 0.6 accepts only whitespace after the value.
pub(crate) fn epoch_text(value: &str) -> String {
    format!("{value}\n{}", blank_checksum(value))
}
