//! Log directories that have less than their minimum free space. Each broker lists its own as JSON in a tagged field of DescribeCluster.
//!
//! DescribeLogDirs does not show this state: the minimum is configurable, so a disk can be below the minimum and still be far from full.

use serde::{Deserialize, Serialize};

use super::{Finding, bytes};

/// The tagged field: empty in a request, a list of `LowSpace` in the response.
pub const TAG: i32 = 9420;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LowSpace {
    pub path: String,
    pub free_bytes: u64,
    pub min_free_bytes: u64,
    /// The number of free inodes, if they are what is missing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub low_inodes: Option<u64>,
    /// The directory is still above its minimum, but has no room for a replica that catches up or moves there.
    #[serde(default)]
    pub pauses_only_copies: bool,
}

pub fn explain(broker: i32, dir: &LowSpace) -> Finding {
    let (free, minimum) = (bytes(dir.free_bytes), bytes(dir.min_free_bytes));
    let effect = match dir.pauses_only_copies {
        true => {
            "replicas cannot catch up in this directory or move to it, because that would take it below the minimum"
        }
        false => {
            "produce requests to this directory are rejected; leadership moves to in-sync replicas that have enough space, if there are any"
        }
    };
    if let Some(inodes) = dir.low_inodes {
        return Finding {
            cause: format!("log directory {} of broker {broker} has too few free inodes", dir.path),
            evidence: vec![format!("free inodes: {inodes}; free space: {free}"), effect.to_owned()],
            next: "delete topics, shorten retention, raise segment.bytes, or enlarge the file system; df -i shows the inodes".to_owned(),
        };
    }
    Finding {
        cause: format!("log directory {} of broker {broker} has too little free space", dir.path),
        evidence: vec![
            format!("free: {free}; minimum: {minimum}"),
            effect.to_owned(),
        ],
        next: "free space or enlarge the disk, or lower log.dirs.min.free.bytes and log.dirs.min.free.percent".to_owned(),
    }
}
