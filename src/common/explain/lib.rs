//! The diagnoses behind `dohle explain`: each module turns facts into findings. The caller collects the facts, either through a client connected to
//! any cluster or from the broker's own state.
//!
//! The code is pure: findings depend only on the facts. Facts that show no problem produce no findings.

pub mod broker;
pub mod capacity;
pub mod client;
pub mod client_state;
pub mod client_totals;
pub mod clocks;
pub mod cluster;
pub mod damage;
pub mod dead_letters;
pub mod declared_access;
pub mod delivery;
pub mod diagnostics;
pub mod disk;
pub mod gaps;
pub mod group;
pub mod hanging;
pub mod internal_topics;
pub mod lag;
pub mod legacy_clients;
pub mod low_space;
pub mod memory;
pub mod moves;
pub mod options;
pub mod partition;
pub mod probes;
pub mod refusals;
pub mod replication_limits;
pub mod retention;
pub mod retention_hold;
pub mod running;
pub mod slow_replicas;
pub mod slow_settings;
pub mod stalled_disk;
pub mod storage;
pub mod suspects;
pub mod tiers;
pub mod traffic;
pub mod unreplicated;

use std::collections::BTreeMap;
use std::fmt;

use serde::{Serialize, Serializer};

use dohle_base::cold::ColdSort;
use dohle_base::types::TopicPartition;
pub use dohle_base::units::bytes;
use dohle_base::units::counted;

/// One problem, with its cause, the evidence and the recommended action.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Finding {
    /// One sentence that states the problem and its cause.
    pub cause: String,
    /// The observations that support the finding.
    pub evidence: Vec<String>,
    /// The recommended action.
    pub next: String,
    /// JSON has `"notice": true` for a notice, and nothing for a problem.
    #[serde(
        rename = "notice",
        skip_serializing_if = "Kind::is_problem",
        serialize_with = "serialize_notice"
    )]
    pub kind: Kind,
}

/// The facts by which later steps select a finding, to correct or extend it. An `i32` is a broker's id.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Kind {
    Other,
    /// The finding advises a restart. A broker that is not down is active, but does not respond.
    AbsentBroker {
        id: i32,
        is_down: bool,
    },
    /// Replicas of one partition are unavailable.
    Outage {
        /// The partition, if it has no leader.
        leaderless: Option<TopicPartition>,
        /// The unavailable replicas are known to have all records.
        are_complete: bool,
        /// The brokers that are down, each with the index of its line in the evidence.
        down: BTreeMap<i32, usize>,
        /// Like `down`, for the live brokers whose replica is offline.
        offline: BTreeMap<i32, usize>,
    },
    LaggingBroker(i32),
    LaggingPartition(TopicPartition),
    SlowAppends(i32),
    SlowFlushes(i32),
    /// The followers of the partitions that the broker leads are slow.
    SlowFollowers(i32),
    /// The broker's own in-sync replicas are slow.
    SlowReplicas(i32),
    OpenTransaction,
    /// Old clients that need no action.
    ServedLegacyClients,
    /// A notice about the new replicas that the broker is copying.
    CopyingBroker(i32),
    /// A notice about the partition's new replicas.
    CopyingPartition(TopicPartition),
    /// Any other state that is no problem.
    Notice,
}

impl Kind {
    pub fn is_problem(&self) -> bool {
        !matches!(
            self,
            Self::CopyingBroker(_) | Self::CopyingPartition(_) | Self::Notice
        )
    }
}

fn serialize_notice<S: Serializer>(kind: &Kind, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_bool(!kind.is_problem())
}

impl Finding {
    pub fn new(cause: impl Into<String>, evidence: Vec<String>, next: impl Into<String>) -> Self {
        Self {
            cause: cause.into(),
            evidence,
            next: next.into(),
            kind: Kind::Other,
        }
    }

    #[must_use]
    pub fn with_kind(self, kind: Kind) -> Self {
        Self { kind, ..self }
    }

    fn advises_restart(&self, broker: i32) -> bool {
        matches!(self.kind, Kind::AbsentBroker { id, .. } if id == broker)
    }
}

/// All findings, most important first.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Answer {
    pub findings: Vec<Finding>,
    /// The message to show if no finding is a problem.
    pub well: Option<String>,
}

impl Answer {
    /// Moves the notices to the end. They replace `all_clear` with a general message, because they may contradict it.
    pub fn of(mut findings: Vec<Finding>, all_clear: String) -> Self {
        findings.cold_sort_by_key(|finding| !finding.kind.is_problem());
        let all_clear = match findings.first() {
            None => Some(all_clear),
            Some(first) if first.kind.is_problem() => None,
            Some(_) => Some("no problems found".to_owned()),
        };
        Self {
            findings,
            well: all_clear,
        }
    }

    /// False if all findings are notices.
    pub fn has_problem(&self) -> bool {
        self.well.is_none()
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}", self.cause)?;
        for line in &self.evidence {
            writeln!(f, "  {line}")?;
        }
        writeln!(f, "  next: {}", self.next)
    }
}

/// Quotes a word for a shell, if necessary. Clients choose the names that advice puts into commands.
pub fn quoted(word: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "_-.,:/=@".contains(c);
    match !word.is_empty() && word.chars().all(is_plain) {
        true => word.to_owned(),
        false => format!("'{}'", word.replace('\'', r"'\''")),
    }
}

/// Formats a list as `a`, `a and b` or `a, b and c`.
pub fn listed(items: &[String]) -> String {
    match items {
        [] => String::new(),
        [one] => one.clone(),
        [all @ .., last] => format!("{} and {last}", all.join(", ")),
    }
}

/// Formats a duration, such as `40 s`, `12 h` or `3 days`.
pub fn span(ms: i64) -> String {
    const UNITS: [(i64, &str); 3] = [(86_400_000, "days"), (3_600_000, "h"), (60_000, "min")];
    // Use a unit only for values of at least 2, because "36 h" is more precise than "1 day".
    let unit = UNITS.iter().find(|(unit, _)| ms >= 2 * unit);
    let (unit, name) = unit.copied().unwrap_or((1000, "s"));
    format!("{} {name}", ms / unit)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_short() {
        let table = [
            (0, "0 s"),
            (90_000, "90 s"),
            (5_400_000, "90 min"),
            (86_400_000, "24 h"),
            (259_200_000, "3 days"),
        ];
        for (ms, expected) in table {
            assert_eq!(span(ms), expected);
        }
    }
}
