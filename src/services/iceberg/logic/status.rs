//! The status of Iceberg tables, and the findings about them. Any broker returns the statuses as JSON in a tagged field of DescribeCluster.

pub mod duckdb;
mod findings;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

pub use findings::{delayed_retention, explain};

/// The number of the tagged field. In a request, the field holds a topic name, or is empty for all topics.
pub const TAG: i32 = 9488;
/// The delay beyond two commit intervals from which a table is lagging.
const TOLERATED_LAG_MS: i64 = 5 * 60_000;
/// A step may take this long, plus up to twice as much for a long commit interval.
const TOLERATED_STEP_MS: i64 = 10_000;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum State {
    #[default]
    Starting,
    Running,
    Lagging,
    Failing,
    /// The topic has no committer, or its committer did not respond.
    Unreachable,
    /// The topic was deleted, or no longer writes to this table.
    Kept,
    Dropping,
}

impl State {
    pub fn name(self) -> &'static str {
        match self {
            Self::Starting => "starting",
            Self::Running => "running",
            Self::Lagging => "lagging",
            Self::Failing => "failing",
            Self::Unreachable => "unreachable",
            Self::Kept => "kept",
            Self::Dropping => "dropping",
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum GapCause {
    Deleted,
    Compacted,
    Truncated,
}

/// Offsets at which the table differs from the records that were produced.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Gap {
    pub partition: i32,
    pub from: i64,
    /// Exclusive.
    pub to: i64,
    pub cause: GapCause,
    pub at_ms: i64,
}

impl Gap {
    /// The value of `to` for a partition that was offline when its topic was deleted.
    pub const UNKNOWN_END: i64 = i64::MAX;
}

impl fmt::Display for Gap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.to == Self::UNKNOWN_END {
            return write!(
                f,
                "partition {} was offline when its topic was deleted, so the table lacks any records from offset {}",
                self.partition, self.from
            );
        }
        let cause = match self.cause {
            GapCause::Deleted => "deleted before they reached the table",
            GapCause::Compacted => "compacted before they reached the table",
            GapCause::Truncated => "truncated from the log after they reached the table",
        };
        write!(
            f,
            "partition {}: offsets {} to {} were {cause}",
            self.partition,
            self.from,
            self.to.saturating_sub(1)
        )
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TableStatus {
    pub topic: String,
    pub table: String,
    pub namespace: String,
    /// -1 if there is none.
    pub committer: i32,
    pub mode: Option<String>,
    /// `None` until the committer has loaded the table.
    pub location: Option<String>,
    pub metadata_location: Option<String>,
    pub columns: Option<String>,
    pub partitioning: Option<String>,
    pub rows: u64,
    pub files: u64,
    pub size_bytes: u64,
    pub dead_letters: u64,
    /// In offsets.
    pub lag: u64,
    pub missing_offsets: u64,
    /// Since this committer started.
    pub errors: u64,
    pub last_commit_ms: Option<i64>,
    /// The table has all records up to this time.
    pub caught_up_ms: Option<i64>,
    pub failing_since_ms: Option<i64>,
    pub last_dead_letter_ms: Option<i64>,
    pub error: Option<String>,
    /// Retries are unlikely to resolve the error.
    pub needs_operator: bool,
    /// The start of the current step, if that step is slow.
    pub busy_since_ms: Option<i64>,
    /// The reason, which can quote the record.
    pub last_dead_letter: Option<String>,
    pub warnings: Vec<String>,
    /// The reasons why rows may differ from their source.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub differences: Vec<String>,
    /// The last ten.
    pub gaps: Vec<Gap>,
    /// The next offset of each partition.
    pub offsets: BTreeMap<i32, i64>,
    /// How long retention has waited for the table, across restarts.
    pub retention_waited_ms: i64,

    // The committer does not set the following fields. They are filled in for each report.
    pub state: State,
    /// The time of the report on the committer's clock.
    pub reported_ms: i64,
    /// The time since the table last had all records.
    pub lag_ms: i64,
    pub retention_wait_ms: i64,
    /// Statements for DuckDB, if the caller asked for one table and may read it.
    pub query: Option<String>,
}

impl TableStatus {
    /// Derives the state and the lag in time. A table that has never caught up lags since `started_ms`.
    pub fn evaluate(&mut self, now_ms: i64, started_ms: i64, commit_interval_ms: i64) {
        self.reported_ms = now_ms;
        self.lag_ms = self.age_ms(self.caught_up_ms.unwrap_or(started_ms));
        let overdue_ms = self
            .lag_ms
            .saturating_sub(commit_interval_ms.saturating_mul(2));
        let limit_ms = TOLERATED_STEP_MS + commit_interval_ms.min(2 * TOLERATED_STEP_MS);
        let is_stalled = self.known_lag() != Some(0)
            && self
                .busy_since_ms
                .is_some_and(|at_ms| self.age_ms(at_ms) > limit_ms);
        self.state = if self.error.is_some() {
            State::Failing
        } else if is_stalled || overdue_ms > TOLERATED_LAG_MS {
            State::Lagging
        } else if self.location.is_none() {
            State::Starting
        } else {
            State::Running
        };
    }

    /// `end_offsets` may lack partitions, so the lag can only grow.
    pub fn on_long_step(&mut self, started_ms: i64, end_offsets: &BTreeMap<i32, i64>) {
        let lags = end_offsets
            .iter()
            .map(|(partition, end)| end - self.offsets.get(partition).unwrap_or(&0));
        let lag: u64 = lags.map(|lag| lag.max(0).unsigned_abs()).sum();
        self.lag = self.lag.max(lag);
        self.busy_since_ms = Some(started_ms);
    }

    /// For the deletion of the topic. It does not depend on the lag, which is measured only once per commit interval.
    pub fn deletion_warning(&self) -> Option<String> {
        (!matches!(self.state, State::Kept | State::Dropping)).then(|| format!(
"Iceberg table {} is kept unless iceberg.delete.with.topic is true. A table that is kept first gets the last records of {}.", self.table, self.topic))
    }

    fn age_ms(&self, at_ms: i64) -> i64 {
        self.reported_ms.saturating_sub(at_ms).max(0)
    }

    /// One of the table's counts, or `None` if no committer has reported them.
    pub fn known(&self, count: u64) -> Option<u64> {
        self.location.is_some().then_some(count)
    }

    /// An upper bound while the committer cannot load the table.
    pub fn known_lag(&self) -> Option<u64> {
        (self.state != State::Kept && (self.location.is_some() || self.lag > 0)).then_some(self.lag)
    }

    pub fn lag_time(&self) -> Option<String> {
        (self.reported_ms > 0 && self.state != State::Kept)
            .then(|| dohle_explain::span(self.lag_ms))
    }

    /// For a caller who may describe the topic, but not read it.
    pub fn hide_records(&mut self) {
        self.last_dead_letter = None;
        self.columns = None;
        self.partitioning = None;
    }

    /// Counts that no committer has reported are omitted from JSON for users, because they are not zero.
    pub fn unknown_fields(&self) -> Vec<&'static str> {
        let mut names = Vec::from_iter(self.known_lag().is_none().then_some("lag"));
        names.extend(self.lag_time().is_none().then_some("lag_ms"));
        if self.location.is_none() {
            names.extend([
                "rows",
                "files",
                "size_bytes",
                "dead_letters",
                "missing_offsets",
            ]);
        }
        names
    }

    /// The known details as labels and values, for the console and the command line.
    pub fn details(&self) -> Vec<(&'static str, String)> {
        let count = |count: u64| self.known(count).map(|count| count.to_string());
        let ago = |at_ms: i64| format!("{} ago", dohle_explain::span(self.age_ms(at_ms)));
        let details = [
            ("table", Some(format!("{}.{}", self.namespace, self.table))),
            ("topic", Some(self.topic.clone())),
            ("state", Some(self.state.name().to_owned())),
            (
                "error",
                self.error
                    .clone()
                    .filter(|_| findings::failure(self).is_empty()),
            ),
            ("mode", self.mode.clone()),
            ("columns", self.columns.clone()),
            ("partitioned by", self.partitioning.clone()),
            (
                "committer",
                (self.committer >= 0).then(|| format!("broker {}", self.committer)),
            ),
            ("rows", count(self.rows)),
            ("files", count(self.files)),
            (
                "size",
                self.known(self.size_bytes).map(dohle_explain::bytes),
            ),
            (
                "lag in offsets",
                self.known_lag().map(|lag| lag.to_string()),
            ),
            ("lag in time", self.lag_time()),
            ("last commit", self.last_commit_ms.map(ago)),
            ("dead letters", count(self.dead_letters)),
            (
                "last dead letter",
                self.last_dead_letter
                    .clone()
                    .filter(|_| findings::dead_letters(self).is_empty()),
            ),
            ("missing offsets", count(self.missing_offsets)),
            ("location", self.location.clone()),
            ("metadata file", self.metadata_location.clone()),
        ];
        let details = details
            .into_iter()
            .filter_map(|(label, value)| Some((label, value?)));
        details
            .chain(self.gaps.iter().map(|gap| ("gap", gap.to_string())))
            .collect()
    }
}

/// For `dohle explain disk`. A lower bound, because it omits earlier snapshots, dead letters and kept tables.
pub fn disk_usage(statuses: &[TableStatus], broker: i32, directory: &str) -> Option<String> {
    let prefix = format!("file://{}/", directory.trim_end_matches('/'));
    let local = statuses.iter().filter(|status| {
        status
            .location
            .as_ref()
            .is_some_and(|location| location.starts_with(&prefix))
    });
    let size: u64 = local.map(|status| status.size_bytes).sum();
    (size > 0).then(|| {
        format!(
            "Iceberg tables use at least {} in {directory} on broker {broker}",
            dohle_explain::bytes(size)
        )
    })
}
