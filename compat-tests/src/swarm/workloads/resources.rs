//! Watches the nodes' descriptors and memory from outside, during all steps.
//!
//! Flushes, responses and the allocator hold more than their share for a moment, so only a lasting excess is a violation.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use rand::rngs::StdRng;

use super::{Shared, Workload};
use crate::ensemble::Nodes as _;
use crate::swarm::checks::eventually;
use crate::swarm::client::Client;
use crate::swarm::cluster::SMALL_BUDGET_BYTES;
use crate::swarm::model::Violation;
use crate::swarm::plan::Feature;

const LASTING: Duration = Duration::from_secs(15);
/// `log.max.open.files` with `small-limits`, and as many again for the work in progress.
const MAX_SEGMENT_FILES: usize = 2 * 32;
/// The memory of a process beside its budget. A heap profile of a full debug node shows 4 MiB above the budget, 6 of relocated code, 6 of stacks, and
/// 12 of the allocator's unused pages. The last two vary with the load.
const PROCESS_BYTES: u64 = 48 << 20;
/// A table's job gets this much even with the smallest budget.
const TABLE_JOB_BYTES: u64 = 16 << 20;
/// Background work may be using this many files when the others are counted.
const MAX_BUSY_FILES: usize = 4;

/// The files of partitions that a process has open.
fn segment_files(process: u32) -> Result<Vec<PathBuf>> {
    let descriptors = fs::read_dir(format!("/proc/{process}/fd"))?.flatten();
    let paths = descriptors.filter_map(|descriptor| fs::read_link(descriptor.path()).ok());
    let is_of_partition = |path: &PathBuf| {
        let dir = path.parent().and_then(|dir| dir.file_name()?.to_str());
        let suffix = dir.and_then(|dir| dir.rsplit_once('-'));
        path.components().any(|part| part.as_os_str() == "disks")
            && suffix.is_some_and(|(_, index)| index.parse::<u32>().is_ok())
    };
    Ok(paths.filter(is_of_partition).collect())
}

/// Describes what a running process uses beyond its limits.
fn excess(shared: &Shared, process: u32) -> Result<Option<String>> {
    let status = fs::read_to_string(format!("/proc/{process}/status"))?;
    let field = |name| status.lines().find_map(|line| line.strip_prefix(name));
    if field("State:").is_some_and(|state| state.contains("stopped")) {
        return Ok(None);
    }
    let kib = field("RssAnon:").and_then(|kib| kib.trim().strip_suffix(" kB")?.parse().ok());
    let has_tables = shared.has(Feature::Tables) || shared.has(Feature::ChangeEvents);
    let max_bytes = SMALL_BUDGET_BYTES + PROCESS_BYTES + u64::from(has_tables) * TABLE_JOB_BYTES;
    if shared.has(Feature::MemoryLimit) && kib > Some(max_bytes >> 10) {
        return Ok(Some(format!("{kib:?} KiB of memory")));
    }
    let files = segment_files(process)?;
    let has_too_many = shared.has(Feature::SmallLimits) && files.len() > MAX_SEGMENT_FILES;
    Ok(has_too_many.then(|| format!("{} files: {files:?}", files.len())))
}

/// Since when each process has been above a limit.
#[derive(Default)]
pub struct Monitor(BTreeMap<u32, Instant>);

impl Workload for Monitor {
    fn operate(&mut self, shared: &Shared, _: &mut Client, _: &mut StdRng) -> Result<()> {
        let before = std::mem::take(&mut self.0);
        if shared.has_previous_release.load(Ordering::Relaxed) {
            return Ok(());
        }
        for (node, process) in shared.cluster.processes() {
            // An error means that the process has ended.
            if let Ok(Some(excess)) = excess(shared, process) {
                let since = before.get(&process).copied().unwrap_or_else(Instant::now);
                ensure!(
                    since.elapsed() < LASTING,
                    Violation::new("a limit is exceeded", format!("node {node} has {excess}"))
                );
                self.0.insert(process, since);
            }
        }
        Ok(())
    }

    fn writes(&self) -> bool {
        false
    }
}

/// Without requests, each node closes its partitions' files again.
pub fn check_files_are_closed(shared: &Shared) -> Result<()> {
    let _paused = shared.pause();
    for node in 1..=shared.cluster.nodes() {
        let process = shared.cluster.with(node, |node| node.process_id());
        let process = process.context("the node is not running")?;
        eventually(shared, "files stay open", || {
            let files = segment_files(process)?;
            ensure!(files.len() <= MAX_BUSY_FILES, "node {node}: {files:?}");
            Ok(())
        })?;
    }
    Ok(())
}
