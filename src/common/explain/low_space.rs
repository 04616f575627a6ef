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
}

pub fn explain(broker: i32, dir: &LowSpace) -> Finding {
    let (free, minimum) = (bytes(dir.free_bytes), bytes(dir.min_free_bytes));
    Finding {
        cause: format!("log directory {} of broker {broker} has too little free space", dir.path),
        evidence: vec![
            format!("free: {free}; minimum: {minimum}"),
            "produce requests to this directory are rejected; leadership moves to in-sync replicas that have enough space, if there are any".to_owned(),
        ],
        next: "free space or enlarge the disk, or lower log.dirs.min.free.bytes and log.dirs.min.free.percent".to_owned(),
    }
}
