//! The findings about tables. Tables with the same kind of problem share a finding, because an outage of the store affects them all.

use super::{GapCause, State, TableStatus};
use dohle_base::units::counted;
use dohle_explain::{Finding, span};

/// A leader change or a lost response causes shorter failures.
const TOLERATED_FAILURE_MS: i64 = 10_000;
const RECENT_GAP_MS: i64 = 24 * 3_600_000;
const RECENT_DEAD_LETTER_MS: i64 = 3_600_000;
const MAX_EVIDENCE_LINES: usize = 10;

struct Rule {
    /// Followed by the tables.
    cause: &'static str,
    /// Empty if the table does not have this problem.
    evidence: fn(&TableStatus) -> Vec<String>,
    next: &'static str,
}

const RULES: [Rule; 9] = [
    Rule {
        cause: "the retention wait is ending or has ended for",
        evidence: ending_wait,
        next: "raise the topic's iceberg.retention.wait.ms until the table has caught up, and check that the disks have room",
    },
    Rule {
        cause: "cannot update",
        evidence: failure,
        next: "remove the cause of the error; the committer retries automatically and resumes at the last committed offsets",
    },
    Rule {
        cause: "no committer is reachable for",
        evidence: unreachable_committer,
        next: "check the topic's leaders with `dohle explain TOPIC`, and start any broker that is down; if all are running, `dohle explain` reports a wrong inter-broker listener",
    },
    Rule {
        cause: "records are late in",
        evidence: lag,
        next: "if the lag in `dohle tables list` shrinks, as during a backfill, wait; otherwise check that the object store and the catalog respond quickly, raise iceberg.threads, or spread the topic's leaders over more brokers",
    },
    Rule {
        cause: "records are missing from",
        evidence: |status| gaps(status, false),
        next: "produce the records again if the table needs them; a gap is expected after DeleteRecords or `dohle topics truncate`, or if the topic was deleted while its table was behind; if retention or compaction caused it, check the free disk space, keep the table enabled and raise the topic's iceberg.retention.wait.ms",
    },
    Rule {
        cause: "the log has lost records that remain in",
        evidence: |status| gaps(status, true),
        next: "check for an unclean leader election or a restore; the table may have the only copy of these records, and `dohle tables drop TABLE` would delete them",
    },
    Rule {
        cause: "records could not be converted to rows of",
        evidence: dead_letters,
        next: "query the error column of the dead-letter table, and correct the producer or the schema",
    },
    Rule {
        cause: "rows may differ from their source in",
        evidence: |status| status.differences.clone(),
        next: "send all rows again, for example with an incremental snapshot in Debezium; if deleted rows remain, set another iceberg.table.name to rebuild the table from the records that the topic still has",
    },
    Rule {
        cause: "the committer reports warnings for",
        evidence: |status| status.warnings.clone(),
        next: "check the catalog or the store if a request failed; otherwise review the iceberg.* options with `dohle configs describe topic/TOPIC`",
    },
];

pub fn explain(statuses: &[TableStatus]) -> Vec<Finding> {
    RULES
        .iter()
        .filter_map(|rule| rule.apply(statuses))
        .collect()
}

/// For `dohle explain retention`.
pub fn delayed_retention(statuses: &[TableStatus]) -> Option<Finding> {
    let rule = Rule {
        cause: "retention may be waiting for records to reach",
        evidence: |status| [failure(status), lag(status), unreachable_committer(status)].concat(),
        next: "run `dohle explain TOPIC`; to free the space and accept a gap in the table, lower the topic's iceberg.retention.wait.ms",
    };
    rule.apply(statuses)
}

impl Rule {
    fn apply(&self, statuses: &[TableStatus]) -> Option<Finding> {
        let (mut affected, mut evidence) = (Vec::new(), Vec::new());
        for status in statuses {
            let lines = (self.evidence)(status);
            affected.extend((!lines.is_empty()).then_some(status));
            evidence.extend(
                lines
                    .iter()
                    .map(|line| format!("topic {}: {line}", status.topic)),
            );
        }
        let omitted = evidence.len().saturating_sub(MAX_EVIDENCE_LINES);
        evidence.truncate(MAX_EVIDENCE_LINES);
        evidence
            .extend((omitted > 0).then(|| format!("and {omitted} more; see `dohle tables list`")));
        let (tables, next) = match affected.as_slice() {
            [] => return None,
            [one] => (
                format!("Iceberg table {}", one.table),
                self.next
                    .replace("TABLE", &one.table)
                    .replace("TOPIC", &one.topic),
            ),
            all => (
                format!("{} Iceberg tables", all.len()),
                self.next.to_owned(),
            ),
        };
        Some(Finding::new(
            format!("{} {tables}", self.cause),
            evidence,
            next,
        ))
    }
}

fn ending_wait(status: &TableStatus) -> Vec<String> {
    // A shrinking lag restarts the wait, so a long backfill is not at risk.
    let stalled_ms = match status.state {
        State::Lagging => status.last_commit_ms.map_or(status.lag_ms, |at_ms| {
            status.age_ms(at_ms).min(status.lag_ms)
        }),
        State::Failing => failure_ms(status),
        _ => 0,
    };
    let stalled_ms = stalled_ms.max(status.retention_waited_ms);
    let wait_ms = status.retention_wait_ms;
    let is_ending = wait_ms > 0
        && stalled_ms >= TOLERATED_FAILURE_MS.max(wait_ms / 4 * 3)
        && status.known_lag() != Some(0);
    Vec::from_iter(is_ending.then(|| format!("not catching up for {}; after {}, retention and compaction can delete records that the table lacks", span(stalled_ms), span(wait_ms))))
}

fn failure_ms(status: &TableStatus) -> i64 {
    status
        .failing_since_ms
        .map_or(status.lag_ms, |at_ms| status.age_ms(at_ms))
}

pub(super) fn failure(status: &TableStatus) -> Vec<String> {
    let age_ms = failure_ms(status);
    let error = status.error.as_ref().filter(|_| {
        status.state == State::Failing && (status.needs_operator || age_ms >= TOLERATED_FAILURE_MS)
    });
    Vec::from_iter(error.map(|error| {
        format!(
            "failing on broker {} for {}: {error}",
            status.committer,
            span(age_ms)
        )
    }))
}

fn unreachable_committer(status: &TableStatus) -> Vec<String> {
    Vec::from_iter(
        status
            .error
            .clone()
            .filter(|_| status.state == State::Unreachable),
    )
}

fn lag(status: &TableStatus) -> Vec<String> {
    Vec::from_iter((status.state == State::Lagging).then(|| {
        format!(
            "the table is {} offsets and {} behind",
            status.lag,
            span(status.lag_ms)
        )
    }))
}

fn gaps(status: &TableStatus, is_truncation: bool) -> Vec<String> {
    let gaps = status.gaps.iter().filter(|gap| {
        (gap.cause == GapCause::Truncated) == is_truncation
            && status.age_ms(gap.at_ms) < RECENT_GAP_MS
    });
    gaps.map(ToString::to_string).collect()
}

pub(super) fn dead_letters(status: &TableStatus) -> Vec<String> {
    let age_ms = status.last_dead_letter_ms.map(|at_ms| status.age_ms(at_ms));
    let Some(age_ms) = age_ms.filter(|age_ms| *age_ms < RECENT_DEAD_LETTER_MS) else {
        return Vec::new();
    };
    let line = format!(
        "{} sent to {}_dlq, the latest {} ago",
        counted(status.dead_letters, "dead letter"),
        status.table,
        span(age_ms)
    );
    vec![match &status.last_dead_letter {
        Some(reason) => format!("{line}: {reason}"),
        None => line,
    }]
}
