//! The part of a table's progress that only upserts need. If a commit lacks it, `migrate` reports the consequences.

use serde::{Deserialize, Serialize};

use crate::drift::Drifts;
use crate::job::JobOutput;
use crate::key_encodings::KeyEncodings;
use crate::key_order::Stamp;
use crate::migrate::KeyFormat;
use crate::source_table::SourceTable;

pub(crate) const MAX_KEPT_DELETES: usize = 128;
/// Exceeds a producer's default delivery timeout, within which earlier events can still reach other partitions.
const TRUNCATION_MEMORY_MS: u64 = 300_000;
const GAP: &str = "the table has a gap in its change events, so rows may be missing or stale";

/// The reason why the same key bytes are in several Kafka partitions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum SharedKeys {
    /// Partitions may have been added before the table could notice.
    Unexplained,
    /// Producers do not choose the partition by the key.
    Intended,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct UpsertState {
    pub shared_keys: Option<SharedKeys>,
    /// See `Progress::partition_counts`.
    pub partition_counts: Vec<i32>,
    /// The format of the last commit with records.
    pub format: KeyFormat,
    /// The key changes with deletes, until a later round has read all partitions to their ends. Those can still have older rows of those keys.
    pub kept_deletes: Vec<String>,
    /// The latest truncate event, and the time of its commit.
    pub truncation: Option<(Stamp, i64)>,
    pub source: SourceTable,
    pub drifts: Drifts,
    pub key_encodings: KeyEncodings,
    /// See `inspection`.
    pub is_inspected: bool,
}

impl UpsertState {
    pub(crate) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Returns the truncate events to apply.
    pub(crate) fn on_jobs(
        &mut self,
        outputs: &[JobOutput],
        is_caught_up: bool,
        now_ms: i64,
    ) -> Vec<Stamp> {
        let summaries: Vec<_> = outputs
            .iter()
            .filter_map(|output| output.keys.as_ref())
            .collect();
        self.source.on_jobs(&summaries, &mut self.drifts);
        if !self.source.sources.is_empty() {
            // The finding for the gap itself ends after a day, but its rows stay wrong.
            for gap in outputs.iter().flat_map(|output| &output.gaps) {
                self.drifts.add(GAP, gap.at_ms);
            }
        }
        self.truncation
            .take_if(|(_, at_ms)| is_caught_up && now_ms.abs_diff(*at_ms) > TRUNCATION_MEMORY_MS);
        let mut truncations = Vec::new();
        for summary in summaries {
            self.drifts.add_all(&summary.drifts);
            for &stamp in &summary.truncations {
                if self.source.sources.has_several() {
                    self.drifts.add("a truncate event was not applied, because several database tables share the topic", stamp.timestamp_ms);
                    continue;
                }
                if self
                    .truncation
                    .is_none_or(|(known, _)| known.compare_time(&stamp).is_le())
                {
                    self.truncation = Some((stamp, now_ms));
                }
                truncations.push(stamp);
            }
        }
        truncations
    }

    pub(crate) fn keep_deletes(&mut self, outputs: &[JobOutput]) {
        let with_deletes = outputs
            .iter()
            .filter(|output| output.keys.as_ref().is_some_and(|keys| keys.deletes > 0));
        let kept = &mut self.kept_deletes;
        kept.extend(with_deletes.filter_map(|output| output.key_changes.clone()));
        kept.drain(..kept.len().saturating_sub(MAX_KEPT_DELETES));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::progress::{Gap, GapCause};

    #[test]
    fn a_gap_in_change_events_is_a_drift() {
        let gap = Gap {
            partition: 0,
            from: 1,
            to: 2,
            cause: GapCause::Deleted,
            at_ms: 3,
        };
        let outputs = [JobOutput {
            gaps: vec![gap],
            ..JobOutput::default()
        }];
        let mut state = UpsertState::default();
        state.on_jobs(&outputs, true, 3);
        assert!(state.is_empty());
        state.source.sources.add("shop.orders");
        state.on_jobs(&outputs, true, 3);
        assert_eq!(state.drifts.causes(), [GAP]);
    }
}
