//! Detects that an open file was deleted or replaced. Writes and flushes of such a file still succeed, but a restart would not find them.

use std::path::Path;

use rustix::fs::{fstat, stat};
use rustix::io::Errno;

use super::storage::File;

/// Whether `path` no longer names the open file. False if that cannot be determined, as for a file in memory.
pub fn is_displaced(file: &dyn File, path: &Path) -> bool {
    let Some(fd) = file.fd() else {
        return false;
    };
    match (fstat(fd), stat(path)) {
        (Ok(open), Ok(named)) => (open.st_dev, open.st_ino) != (named.st_dev, named.st_ino),
        (Err(Errno::STALE), _) | (_, Err(Errno::NOENT | Errno::NOTDIR | Errno::STALE)) => true,
        _ => false,
    }
}
