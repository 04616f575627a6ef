//! Decides when a mirror topic can be promoted: all records are copied, no transaction is open, and writes to the source have stopped.
//!
//! It is impossible to know that no producer will write to the source again, so the source's end offsets must instead stay unchanged for a quiet
//! period. Later writes are detected by comparing with the end offsets recorded at promotion.

use dohle_base::state_machine::Tick;

/// The quiet period. It exceeds a producer's linger time and its first retries.
pub const QUIET_MS: u64 = 1_000;

/// The end of one partition on the source.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct SourceEnd {
    pub end: i64,
    /// The last stable offset.
    pub stable: i64,
}

/// The source's end offsets, and when they last changed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Seen {
    ends: Vec<SourceEnd>,
    since: Tick,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Progress {
    /// The number of records that remain to be copied.
    Copying(i64),
    /// The number of records at or after the last stable offset.
    Open(i64),
    /// The source has lost records that were copied.
    Ahead,
    /// The quiet period is not over.
    Written,
    /// The end of each partition, and the time since the last write.
    Complete { ends: Vec<i64>, closed_ms: u64 },
}

/// Evaluates one observation of a topic's partitions. `local_ends` has the local high watermarks.
pub fn look(
    seen: &mut Option<Seen>,
    source: &[SourceEnd],
    local_ends: &[i64],
    now: Tick,
) -> Progress {
    let since = match seen {
        Some(seen) if seen.ends == source => seen.since,
        _ => {
            *seen = Some(Seen {
                ends: source.to_vec(),
                since: now,
            });
            now
        }
    };
    let missing = source.iter().zip(local_ends);
    let missing: i64 = missing
        .map(|(source_end, local_end)| (source_end.end - local_end).max(0))
        .sum();
    if missing > 0 || source.len() != local_ends.len() {
        return Progress::Copying(missing);
    }
    if source
        .iter()
        .zip(local_ends)
        .any(|(source_end, local_end)| source_end.end < *local_end)
    {
        return Progress::Ahead;
    }
    let open: i64 = source
        .iter()
        .map(|source_end| source_end.end - source_end.stable)
        .sum();
    if open > 0 {
        return Progress::Open(open);
    }
    let closed_ms = now.0.saturating_sub(since.0);
    if closed_ms < QUIET_MS {
        return Progress::Written;
    }
    Progress::Complete {
        ends: local_ends.to_vec(),
        closed_ms,
    }
}

/// For how long after the last write the status still reports that a producer is writing.
const REPORT_WRITES_FOR_MS: u64 = 3_000;

/// Observes the same partitions repeatedly.
#[derive(Debug, Default)]
pub(crate) struct Watch {
    seen: Option<Seen>,
    started: Option<Tick>,
}

impl Watch {
    /// Like `look`, for ends that were read at some time between `queried_at` and `now`.
    pub(crate) fn observe(
        &mut self,
        source: &[SourceEnd],
        local_ends: &[i64],
        queried_at: Tick,
        now: Tick,
    ) -> Progress {
        self.started.get_or_insert(now);
        let delay_ms = now.0.saturating_sub(queried_at.0);
        match look(&mut self.seen, source, local_ends, now) {
            // A slow response does not count as quiet time.
            Progress::Complete { closed_ms, .. } if closed_ms < QUIET_MS + delay_ms => {
                Progress::Written
            }
            progress => progress,
        }
    }

    /// Whether writes have continued for longer than a stopping producer needs.
    pub(crate) fn is_written(&self, now: Tick) -> bool {
        let known = self.seen.as_ref().zip(self.started);
        known.is_some_and(|(seen, started)| {
            seen.since.0 >= started.0 + QUIET_MS && now.0 < seen.since.0 + REPORT_WRITES_FOR_MS
        })
    }
}

/// Whether all missing records are at or after the source's last stable offset, so that a fetch may not return them yet.
pub fn is_held_back(source: &[SourceEnd], local_ends: &[i64]) -> bool {
    let both = || source.iter().zip(local_ends);
    both().any(|(source_end, local_end)| source_end.end > *local_end)
        && both().all(|(source_end, local_end)| source_end.stable <= *local_end)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn uncommitted_records_are_distinguished_from_lag() {
        let source = [SourceEnd { end: 9, stable: 5 }];
        let found = [4, 5, 8, 9].map(|here| is_held_back(&source, &[here]));
        assert_eq!(found, [false, true, true, false]);
    }

    #[test]
    fn a_topic_is_complete_when_its_source_is_silent_and_decided() {
        let mut seen = None;
        let mut at = |ms: u64, source: &[(i64, i64)], here: &[i64]| {
            let source = source.iter().map(|(end, stable)| SourceEnd {
                end: *end,
                stable: *stable,
            });
            look(&mut seen, &source.collect::<Vec<_>>(), here, Tick(ms))
        };
        assert_eq!(at(0, &[(10, 10), (5, 5)], &[8, 5]), Progress::Copying(2));
        assert_eq!(at(500, &[(10, 10), (5, 5)], &[10, 5]), Progress::Written);
        // One last record arrives, within a transaction.
        assert_eq!(at(900, &[(10, 10), (7, 5)], &[10, 7]), Progress::Open(2));
        assert_eq!(at(2500, &[(10, 10), (7, 5)], &[10, 7]), Progress::Open(2));
        // The transaction's marker arrives.
        assert_eq!(
            at(3000, &[(10, 10), (8, 8)], &[10, 7]),
            Progress::Copying(1)
        );
        assert_eq!(at(3900, &[(10, 10), (8, 8)], &[10, 8]), Progress::Written);
        let complete = Progress::Complete {
            ends: vec![10, 8],
            closed_ms: 1000,
        };
        assert_eq!(at(4000, &[(10, 10), (8, 8)], &[10, 8]), complete);
        // The source's leader has lost the tail of its log.
        for ms in [5000, 8000] {
            assert_eq!(at(ms, &[(9, 9), (8, 8)], &[10, 8]), Progress::Ahead);
        }
        // A partition that is new on the source does not exist here yet.
        assert_eq!(
            at(9000, &[(10, 10), (8, 8), (0, 0)], &[10, 8]),
            Progress::Copying(0)
        );
    }
}
