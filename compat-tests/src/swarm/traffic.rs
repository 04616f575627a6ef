//! Checks that the bytes of a repair, and those to and from the object store, are in proportion to the data.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use super::model::Violation;
use super::node::files;
use super::workloads::Shared;
use crate::ensemble::Nodes as _;

/// Heartbeats, empty fetches, listings and indexes, for each node.
const IDLE_BYTES_PER_SECOND: u64 = 50_000;
/// A repair of a compacted log may read the leader's log to verify it and then fetch it, and an interrupted repair starts again.
const REPAIR_COPIES: u64 = 4;
/// The backup uploads a segment again after each merge and each compaction.
const BACKUP_COPIES: u64 = 10;

fn check(shared: &Shared, what: &str, bytes: u64, for_data: u64, elapsed: Duration) -> Result<()> {
    let idle = u64::from(shared.cluster.nodes()) * (elapsed.as_secs() + 1) * IDLE_BYTES_PER_SECOND;
    let limit = for_data + idle;
    let text = format!("{bytes} bytes {what}; the limit for this data is {limit}");
    shared.cluster.note(&text);
    ensure!(bytes <= limit, Violation::new("excessive traffic", text));
    Ok(())
}

/// The counters before a broker is damaged.
pub struct RepairMeter {
    started: Instant,
    forwarded_bytes: u64,
    written_bytes: u64,
    stored_bytes: u64,
}

impl RepairMeter {
    pub fn start(shared: &Shared, node: u16) -> Self {
        let dirs = shared.cluster.log_dirs(node);
        let segments = dirs
            .iter()
            .flat_map(|dir| files(dir))
            .filter(|file| file.extension().is_some_and(|extension| extension == "log"));
        Self {
            started: Instant::now(),
            forwarded_bytes: shared.cluster.network.forwarded_bytes(),
            written_bytes: shared.written_bytes(),
            stored_bytes: segments
                .filter_map(|file| Some(file.metadata().ok()?.len()))
                .sum(),
        }
    }

    pub fn check(&self, shared: &Shared) -> Result<()> {
        let sent = shared.cluster.network.forwarded_bytes() - self.forwarded_bytes;
        let replicated =
            u64::from(shared.cluster.nodes()) * (shared.written_bytes() - self.written_bytes);
        let for_data = REPAIR_COPIES * self.stored_bytes + replicated;
        check(
            shared,
            "between the nodes during a repair",
            sent,
            for_data,
            self.started.elapsed(),
        )
    }
}

/// The bytes that the brokers have counted since their last start.
fn reported_store_bytes(shared: &Shared) -> Result<u64> {
    const COUNTERS: [&str; 2] = [
        "dohle_remote_uploaded_bytes_total",
        "dohle_remote_downloaded_bytes_total",
    ];
    let mut sum = 0.0;
    for node in 1..=shared.cluster.nodes() {
        let metrics = shared.cluster.http_get(node, "/metrics")?;
        let lines = metrics
            .lines()
            .filter(|line| COUNTERS.iter().any(|name| line.starts_with(name)));
        sum += lines
            .filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok())
            .sum::<f64>();
    }
    Ok(sum as u64)
}

pub fn check_store(shared: &Shared, elapsed: Duration) -> Result<()> {
    let bytes = match shared.cluster.store.transferred_bytes() {
        Some(bytes) => bytes,
        None => reported_store_bytes(shared)?,
    };
    // Each step can cause a restore or leader changes, which download or upload all data again.
    let copies = BACKUP_COPIES + 3 * shared.cluster.plan.steps.len() as u64;
    check(
        shared,
        "to and from the store",
        bytes,
        copies * shared.written_bytes(),
        elapsed,
    )
}
