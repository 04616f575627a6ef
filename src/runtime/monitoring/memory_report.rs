//! Builds this node's memory report for the console and `dohle explain`.

use dohle_base::memory::{budget, system_limit_bytes};
use dohle_base::types::NodeId;
use dohle_explain::memory::Report;

pub fn of(node: NodeId) -> Report {
    Report::new(
        node.0,
        &budget().snapshot(),
        resident_bytes(),
        system_limit_bytes() as u64,
    )
}

fn resident_bytes() -> Option<u64> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let kibibytes: u64 = status
        .split_once("VmRSS:")?
        .1
        .split_whitespace()
        .next()?
        .parse()
        .ok()?;
    Some(kibibytes << 10)
}
