//! Finds log directories and journal directories that the node's user cannot write, for `dohle check`.
//!
//! A package upgrade runs the check as root, so the node's user is taken from the owner of its metadata.

use std::fs::Metadata;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use rustix::fs::{Access, access};
use rustix::io::Errno;

use dohle_base::config::BrokerConfig;
use dohle_base::config::broker::absolute;
use dohle_log::ZAB_DIR;

pub(crate) fn faults(config: &BrokerConfig) -> Vec<String> {
    let metadata = config.log_dirs.first().map(|dir| dir.join(ZAB_DIR));
    let owner = metadata.and_then(|dir| Some(dir.metadata().ok()?.uid()));
    let other_user = owner.filter(|uid| *uid != rustix::process::geteuid().as_raw());
    // A service manager or a container runtime creates the log directory of a new node.
    let logs = config.log_dirs.iter();
    let logs = logs.filter(|dir| owner.is_some() || dir.exists());
    let journal = Some(Path::new(&config.log_durable_journal_dir));
    let journal = journal.filter(|dir| !dir.as_os_str().is_empty());
    let dirs = logs
        .map(|dir| ("log.dirs", dir.as_path()))
        .chain(journal.map(|dir| ("log.durable.journal.dir", dir)));
    dirs.filter_map(|(option, dir)| Some(format!("{option}: {}", obstacle(dir, other_user)?)))
        .collect()
}

/// The node creates a missing directory, so its nearest existing ancestor decides. `other_user` is the node's user, unless it runs this process.
fn obstacle(dir: &Path, other_user: Option<u32>) -> Option<String> {
    let dir = absolute(dir);
    let (existing, metadata) = dir
        .ancestors()
        .find_map(|path| Some((path, path.metadata().ok()?)))
        .filter(|(_, metadata)| metadata.is_dir())?;
    let name = existing.display();
    let own_access = access(existing, Access::WRITE_OK | Access::EXEC_OK);
    if own_access == Err(Errno::ROFS) {
        return Some(format!(
            "{name} is on a read-only file system: remount it read-write, or specify another directory"
        ));
    }
    let uid = match other_user {
        Some(uid) => is_closed_to(uid, &metadata).then_some(uid)?,
        None => own_access
            .err()
            .map(|_| rustix::process::geteuid().as_raw())?,
    };
    Some(format!(
        "{name} is not writable by the node's user (uid {uid}): change its owner or mode, or specify another directory"
    ))
}

/// Another user's groups are unknown, so a directory that its group may write counts as open.
fn is_closed_to(uid: u32, dir: &Metadata) -> bool {
    let write_bits = if dir.uid() == uid { 0o200 } else { 0o022 };
    uid != 0 && dir.mode() & write_bits == 0
}

#[cfg(test)]
mod tests {
    use std::fs::{Permissions, set_permissions};
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn a_volume_that_only_another_user_may_write_is_a_fault() {
        const NODE_USER: Option<u32> = Some(54_321);
        let volume = tempfile::tempdir().unwrap();
        for (mode, is_fault) in [(0o755, true), (0o775, false), (0o777, false)] {
            set_permissions(volume.path(), Permissions::from_mode(mode)).unwrap();
            for dir in [volume.path().to_owned(), volume.path().join("missing")] {
                assert_eq!(obstacle(&dir, NODE_USER).is_some(), is_fault, "{mode:o}");
                assert_eq!(obstacle(&dir, None), None);
            }
        }
    }
}
