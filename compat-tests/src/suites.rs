//! Divides the tests into the quick suite, which `cargo test` runs, and the extended suite. Also records how long each test took.

use std::fs;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use anyhow::{Result, bail};

use crate::client::CLIENTS;
use crate::paths;
use crate::scenarios::Test;

/// The name prefixes of tests that are in the extended suite only because they are slow, or need root.
const SLOW: &[&str] = &[
    "cluster::a_loop_of_three_workers_is_exactly_once",
    "cluster::what_one_node_has_told_every_other_knows",
    "damage::files_of_partitions",
    "dohle::a_loop_of_three_workers_is_exactly_once",
    "dohle::compaction_keeps_the_last_of_each_key",
    "dohle::spoiled_frames_are_answered_or_shut_out",
    "founding::",
    "kafka-tools::",
    "log_dirs::a_full_disk_refuses_producers_and_loses_nothing",
    "manual::",
    "memory::producers_wait_with_tls_and_zstd",
    "moving::",
    "peer_credentials::",
    "recovery::",
    "registry::commands",
    "swarm::",
    "transactions::two_million_aborted_records_are_passed_over",
    "zones::switching_and_failover",
];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Suite {
    Quick,
    /// The part of the extended suite that CI runs: the tests that are named after a client.
    Clients,
    Extended,
    All,
}

impl Suite {
    /// Tests that are selected by name run regardless of their suite.
    pub fn selected(has_filter: bool) -> Result<Self> {
        match std::env::var("DOHLE_COMPAT").unwrap_or_default().as_str() {
            "" if has_filter => Ok(Self::All),
            "" | "quick" => Ok(Self::Quick),
            "clients" => Ok(Self::Clients),
            "extended" => Ok(Self::Extended),
            "all" => Ok(Self::All),
            other => bail!("DOHLE_COMPAT={other}: expected quick, clients, extended or all"),
        }
    }

    pub fn contains(self, test: &Test) -> bool {
        let is_slow = SLOW.iter().any(|prefix| test.name.starts_with(prefix));
        let is_extended = test.is_extended || is_slow;
        match self {
            Self::Quick => !is_extended,
            Self::Clients => is_extended && is_named_after_client(&test.name),
            Self::Extended => is_extended,
            Self::All => true,
        }
    }
}

fn is_named_after_client(test: &str) -> bool {
    let prefix = test.split_once("::").map_or(test, |(prefix, _)| prefix);
    prefix == "kcat" || CLIENTS.iter().any(|client| client.name == prefix)
}

static TIMES: Mutex<Vec<(Duration, String)>> = Mutex::new(Vec::new());

pub fn record_time(test: String, time: Duration) {
    let mut times = TIMES.lock().unwrap_or_else(PoisonError::into_inner);
    times.push((time, test));
}

/// Writes `target/compat/times.tsv`, with the slowest test first.
pub fn write_times() -> Result<()> {
    let mut times = TIMES.lock().unwrap_or_else(PoisonError::into_inner);
    times.sort();
    let line = |(time, test): &(Duration, String)| format!("{:.1}\t{test}\n", time.as_secs_f64());
    let text: String = times.iter().rev().map(line).collect();
    fs::create_dir_all(paths::work_dir())?;
    Ok(fs::write(paths::work_dir().join("times.tsv"), text)?)
}
