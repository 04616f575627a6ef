//! Continues a table in a restored topic, and finds the restored records that the table lacks.
//!
//! A range of offsets is *missed* only if the table certainly has no row of it, so adding its records repeats no row. A table without this
//! state keeps its gaps. An upsert table has no missed ranges, because an old record would replace a newer row.

use std::collections::BTreeMap;
use std::ops::Range;

use serde::{Deserialize, Serialize};

use crate::progress::{Gap, GapCause, Position, Progress};
use crate::rows::Mode;

/// The limit for each partition. Older gaps are never filled.
const MAX_MISSED_RANGES: usize = 8;

/// An earlier topic whose records a restored topic has.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ancestor {
    pub topic_id: String,
    /// For each partition, the end of those records in the earlier topic, and what was added to their offsets.
    pub partitions: Vec<(i64, i64)>,
    /// The topic whose records a merge has put before those records.
    pub merged_after: Option<Box<Ancestor>>,
}

/// Offsets below a partition's position that the table has never read.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Missed {
    pub offsets: Range<i64>,
    /// The offsets are reported as a gap. Those before a table's first record are not.
    pub is_gap: bool,
    /// A restore may have brought the records back, and no job has looked for them yet.
    pub is_due: bool,
}

/// The first offsets of a due range, which a job has looked for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Refill {
    pub partition: i32,
    pub offsets: Range<i64>,
    /// Otherwise the log lacks these offsets.
    pub is_added: bool,
}

/// The rows that a table had when it was given to its current topic. A new table has the default.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Predecessor {
    pub topic_id: Option<String>,
    pub offsets: BTreeMap<i32, i64>,
    pub missed: BTreeMap<i32, Vec<Missed>>,
}

impl Ancestor {
    /// Finds the merges in a topic's lineage, where a merged topic directly follows the restored topic whose records precede its own.
    pub fn link_merges(lineage: &mut [Self]) {
        let is_shifted = |own: &Self| own.partitions.iter().any(|(_, shift)| *shift != 0);
        let mut previous: Option<&Self> = None;
        for ancestor in lineage {
            let restored = previous.filter(|own| !own.partitions.is_empty() && !is_shifted(own));
            if is_shifted(ancestor) {
                ancestor.merged_after = restored.cloned().map(Box::new);
            }
            previous = Some(ancestor);
        }
    }

    fn partition(&self, index: i32) -> Option<(i64, i64)> {
        self.partitions.get(usize::try_from(index).ok()?).copied()
    }
}

impl Missed {
    fn new(offsets: Range<i64>, is_gap: bool) -> Self {
        Self {
            offsets,
            is_gap,
            is_due: false,
        }
    }
}

impl Progress {
    /// `offsets` follow the partition's other missed ranges.
    pub(crate) fn add_missed(&mut self, partition: i32, offsets: Range<i64>, is_gap: bool) {
        if offsets.is_empty() || self.mode == Some(Mode::Upsert) {
            return;
        }
        let (ranges, new) = (
            self.missed.entry(partition).or_default(),
            Missed::new(offsets, is_gap),
        );
        match ranges.last_mut() {
            Some(last)
                if (last.offsets.end, last.is_gap, last.is_due)
                    == (new.offsets.start, is_gap, false) =>
            {
                last.offsets.end = new.offsets.end
            }
            _ => ranges.push(new),
        }
        ranges.drain(..ranges.len().saturating_sub(MAX_MISSED_RANGES));
    }

    /// Forgets the missed offsets from `end` on.
    pub(crate) fn limit_missed(&mut self, partition: i32, end: i64) {
        let mut ranges = self.missed.remove(&partition).unwrap_or_default();
        ranges.retain_mut(|range| {
            range.offsets.end = range.offsets.end.min(end);
            !range.offsets.is_empty()
        });
        if !ranges.is_empty() {
            self.missed.insert(partition, ranges);
        }
    }

    pub(crate) fn due_ranges(&self, partition: i32) -> impl Iterator<Item = &Missed> {
        let ranges = self.missed.get(&partition).into_iter().flatten();
        ranges.filter(|range| range.is_due)
    }

    /// The refills of one range must arrive in order.
    pub(crate) fn on_refill(&mut self, refill: &Refill) {
        let (partition, offsets) = (refill.partition, refill.offsets.clone());
        let mut ranges = self.missed.remove(&partition).unwrap_or_default();
        let starts_here = |range: &&mut Missed| range.offsets.start == offsets.start;
        if let Some(range) = ranges.iter_mut().find(starts_here) {
            range.offsets.start = offsets.end;
            let is_gap = range.is_gap;
            if !refill.is_added {
                // The records may have been deleted again, and can then come back with another restore.
                let at = ranges.partition_point(|own| own.offsets.start < offsets.start);
                ranges.insert(at, Missed::new(offsets, is_gap));
            } else if is_gap {
                self.remove_gap(partition, offsets);
            }
        }
        self.missed.insert(partition, ranges);
        self.limit_missed(partition, i64::MAX);
    }

    fn remove_gap(&mut self, partition: i32, offsets: Range<i64>) {
        let count = offsets.end.abs_diff(offsets.start);
        self.missing_offsets = self.missing_offsets.saturating_sub(count);
        for gap in std::mem::take(&mut self.gaps) {
            if (gap.partition, gap.cause) != (partition, GapCause::Deleted) {
                self.gaps.push(gap);
                continue;
            }
            let (to, from) = (gap.to.min(offsets.start), gap.from.max(offsets.end));
            let parts = [Gap { to, ..gap }, Gap { from, ..gap }].into_iter();
            self.gaps.extend(parts.filter(|part| part.from < part.to));
        }
    }

    /// Records what the table has of its topic, before it is given to an unrelated one.
    pub(crate) fn leave_topic(&mut self) {
        let had_other_topic = self
            .predecessor
            .as_ref()
            .is_some_and(|earlier| earlier.topic_id.is_some());
        let offsets = self.positions.iter();
        self.predecessor = (!had_other_topic).then(|| Predecessor {
            topic_id: Some(self.identity.topic_id.clone()),
            offsets: offsets.map(|(index, at)| (*index, at.offset)).collect(),
            missed: std::mem::take(&mut self.missed),
        });
    }

    /// Returns an append table to the topic that it had before its current one, if `is_wanted` accepts that topic's id.
    pub(crate) fn return_to_predecessor(&mut self, is_wanted: impl Fn(&str) -> bool) {
        let is_append = self.mode == Some(Mode::Append);
        let applies = |earlier: &mut Predecessor| {
            is_append && earlier.topic_id.as_deref().is_some_and(&is_wanted)
        };
        if let Some(earlier) = self.predecessor.take_if(applies) {
            let position = |offset| Position {
                offset,
                epoch: None,
                end: offset,
            };
            let offsets = earlier.offsets.into_iter();
            self.positions = offsets.map(|(index, at)| (index, position(at))).collect();
            self.identity.topic_id = earlier.topic_id.unwrap_or_default();
            self.missed = earlier.missed;
        }
    }

    /// Moves the positions to the topic `topic_id`, which was restored from `ancestor`. Rows of records that were not restored remain, as a gap.
    pub(crate) fn follow_restore(&mut self, ancestor: &Ancestor, topic_id: &str, now_ms: i64) {
        // A dead-letter table must never get positions, and a table that has read nothing needs none.
        let has_read = self.mode.is_some() || !self.positions.is_empty();
        let restored = ancestor.merged_after.as_deref().filter(|_| has_read);
        for (partition, old) in std::mem::take(&mut self.positions) {
            let inherited = ancestor.partition(partition);
            let (end, shift) = inherited.unwrap_or_default();
            let first = restored.and_then(|restored| restored.partition(partition));
            let first = first.map_or(0, |(end, _)| end);
            for (from, to, cause) in [
                (end, old.offset, GapCause::Truncated),
                (old.offset, first - shift, GapCause::Deleted),
            ] {
                if from < to {
                    self.add_gap(Gap {
                        partition,
                        from,
                        to,
                        cause,
                        at_ms: now_ms,
                    });
                }
            }
            // A merge omits the deleted records of the topic whose offsets it shifts.
            if restored.is_some() || shift != 0 {
                self.missed.remove(&partition);
            }
            // A restore may raise the leader epochs.
            let position = Position {
                offset: (old.offset.min(end) + shift).max(first),
                epoch: None,
                end: old.end.min(end) + shift,
            };
            self.positions
                .extend(inherited.map(|_| (partition, position)));
        }
        if let Some(restored) = restored {
            self.miss_merged_records(restored);
        }
        match self.mode {
            Some(Mode::Upsert) => self.missed.clear(),
            Some(Mode::Append) => {
                let ranges = self.missed.values_mut().flatten();
                ranges.for_each(|range| range.is_due = true);
            }
            None => self.rewind(),
        }
        self.epochs.clear();
        self.takeovers.clear();
        topic_id.clone_into(&mut self.identity.topic_id);
    }

    /// Adds the offsets that the table lacks of `restored`, if it knows which rows it had before its topic.
    fn miss_merged_records(&mut self, restored: &Ancestor) {
        let is_known = |earlier: &mut Predecessor| {
            let id = earlier.topic_id.as_ref();
            id.is_none_or(|id| *id == restored.topic_id)
        };
        let Some(earlier) = self.predecessor.take_if(is_known) else {
            return;
        };
        if earlier.topic_id.is_none() {
            self.predecessor = Some(Predecessor::default());
        }
        for (partition, &(end, _)) in (0..).zip(&restored.partitions) {
            let read = earlier.offsets.get(&partition).copied().unwrap_or(0);
            let mut ranges = earlier.missed.get(&partition).cloned().unwrap_or_default();
            ranges.push(Missed::new(read..end, false));
            self.missed.insert(partition, ranges);
            self.limit_missed(partition, end);
            self.positions.entry(partition).or_insert(Position {
                offset: end,
                epoch: None,
                end,
            });
        }
    }

    /// A table without a mode has no rows, so it reads the missed offsets in order. Its jobs report the remaining gaps again.
    fn rewind(&mut self) {
        for (partition, ranges) in std::mem::take(&mut self.missed) {
            let gaps = || ranges.iter().filter(|range| range.is_gap);
            gaps().for_each(|range| self.remove_gap(partition, range.offsets.clone()));
            let first = gaps().next().and(ranges.first());
            match (first, self.positions.get_mut(&partition)) {
                (Some(first), Some(position)) => position.offset = first.offsets.start,
                _ => _ = self.positions.remove(&partition),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::progress::Identity;
    use crate::tests::metadata;

    fn read_to(progress: &mut Progress, offset: i64) {
        let (epoch, end) = (Some(1), 0);
        progress
            .positions
            .insert(0, Position { offset, epoch, end });
    }

    fn add_gap(progress: &mut Progress, offsets: Range<i64>, cause: GapCause) {
        progress.add_gap(Gap {
            partition: 0,
            from: offsets.start,
            to: offsets.end,
            cause,
            at_ms: 1,
        });
    }

    fn identity(topic: &str) -> Identity {
        Identity {
            topic_id: topic.to_owned(),
            owner: String::new(),
        }
    }

    /// A table of `topic` that has reached offset 50, and lacks the offsets 10 to 29.
    fn table(topic: &str, mode: Option<Mode>) -> Progress {
        let mut progress = Progress {
            identity: identity(topic),
            predecessor: Some(Predecessor::default()),
            mode,
            ..Progress::default()
        };
        add_gap(&mut progress, 10..20, GapCause::Deleted);
        add_gap(&mut progress, 20..30, GapCause::Deleted);
        read_to(&mut progress, 50);
        Progress::of(&metadata("a", &progress)).unwrap().unwrap()
    }

    fn ancestor(topic: &str, end: i64, shift: i64) -> Ancestor {
        Ancestor {
            topic_id: topic.to_owned(),
            partitions: vec![(end, shift)],
            merged_after: None,
        }
    }

    /// The offsets `start..70` of topic "new" follow the 100 offsets of topic "old".
    fn merged(start: i64) -> Ancestor {
        Ancestor {
            merged_after: Some(Box::new(ancestor("old", 100, 0))),
            ..ancestor("new", 70, 100 - start)
        }
    }

    /// The position and the due ranges after a restore.
    fn follow(progress: &mut Progress, ancestor: &Ancestor) -> (i64, Vec<(i64, i64)>) {
        progress.follow_restore(ancestor, "restored", 2);
        let due = progress.due_ranges(0).map(|range| &range.offsets);
        let due = due.map(|offsets| (offsets.start, offsets.end));
        (progress.positions[&0].offset, due.collect())
    }

    fn gaps(progress: &Progress) -> (Vec<(i64, i64)>, u64) {
        let gaps = progress.gaps.iter().map(|gap| (gap.from, gap.to));
        (gaps.collect(), progress.missing_offsets)
    }

    #[test]
    fn a_gap_shrinks_by_the_records_that_come_back() {
        let mut progress = table("old", Some(Mode::Append));
        assert_eq!(progress.due_ranges(0).count(), 0);
        let followed = follow(&mut progress, &ancestor("old", 60, 0));
        assert_eq!(followed, (50, vec![(10, 30)]));
        for (offsets, is_added, expected) in [
            (10..15, false, (vec![(10, 30)], 20)),
            (15..22, true, (vec![(10, 15), (22, 30)], 13)),
            (22..30, true, (vec![(10, 15)], 5)),
        ] {
            progress.on_refill(&Refill {
                partition: 0,
                offsets,
                is_added,
            });
            assert_eq!(gaps(&progress), expected);
        }
        assert_eq!(progress.missed[&0], [Missed::new(10..15, true)]);
    }

    #[test]
    fn offsets_that_may_have_rows_are_never_due() {
        type Change = fn(&mut Progress);
        let changes: [(Change, &[(i64, i64)]); 3] = [
            (|own| add_gap(own, 25..50, GapCause::Truncated), &[(10, 25)]),
            (|own| own.take_over(identity("old")), &[]),
            (|own| own.missed.clear(), &[]),
        ];
        for (change, expected) in changes {
            let mut progress = table("old", Some(Mode::Append));
            change(&mut progress);
            assert_eq!(follow(&mut progress, &ancestor("old", 60, 0)).1, expected);
        }
        for (mode, ancestor, expected) in [
            (Mode::Append, ancestor("old", 12, 0), (12, vec![(10, 12)])),
            (Mode::Append, ancestor("old", 60, 5), (55, vec![])),
            (Mode::Upsert, ancestor("old", 60, 0), (50, vec![])),
            (Mode::Upsert, merged(30), (120, vec![])),
        ] {
            assert_eq!(follow(&mut table("old", Some(mode)), &ancestor), expected);
        }
    }

    #[test]
    fn a_table_without_rows_returns_to_its_gap() {
        let mut progress = table("old", None);
        assert_eq!(follow(&mut progress, &ancestor("old", 60, 0)), (10, vec![]));
        assert_eq!(gaps(&progress), (vec![], 0));
    }

    #[test]
    fn a_table_without_rows_also_reads_what_precedes_its_gap() {
        let mut progress = table("old", None);
        progress
            .missed
            .get_mut(&0)
            .unwrap()
            .insert(0, Missed::new(0..10, false));
        assert_eq!(follow(&mut progress, &ancestor("old", 60, 0)), (0, vec![]));
    }

    #[test]
    fn a_dead_letter_table_gets_no_positions() {
        let mut progress = table("new", None);
        (progress.positions, progress.missed) = Default::default();
        let mut merged = merged(30);
        merged
            .merged_after
            .as_mut()
            .unwrap()
            .partitions
            .push((0, 0));
        progress.follow_restore(&merged, "restored", 2);
        assert!(progress.positions.is_empty() && progress.missed.is_empty());
    }

    #[test]
    fn a_merge_is_found_behind_later_restores() {
        let (old, new) = (ancestor("old", 100, 0), ancestor("new", 70, 70));
        let mut lineage = [
            ancestor("merged", 140, 0),
            old,
            new,
            ancestor("older", 9, 70),
        ];
        Ancestor::link_merges(&mut lineage);
        assert_eq!(lineage[2], merged(30));
        assert!(
            [0, 1, 3]
                .iter()
                .all(|at| lineage[*at].merged_after.is_none())
        );
    }

    #[test]
    fn a_table_resumes_in_its_earlier_topic() {
        let mut progress = table("old", Some(Mode::Append));
        progress.take_over(identity("new"));
        read_to(&mut progress, 7);
        progress.return_to_predecessor(|id| id == "other");
        assert_eq!(progress.identity, identity("new"));
        progress.return_to_predecessor(|id| id == "old");
        assert_eq!(
            follow(&mut progress, &ancestor("old", 60, 0)),
            (50, vec![(10, 30)])
        );
    }

    #[test]
    fn a_merge_adds_the_restored_records_that_the_table_certainly_lacks() {
        for (topics, expected) in [
            (&["new"][..], vec![(0, 100)]),
            (&["old", "new"], vec![(10, 30), (50, 100)]),
            (&["other", "new"], vec![]),
            (&["old", "other", "new"], vec![]),
        ] {
            let mut progress = table(topics[0], Some(Mode::Append));
            for topic in &topics[1..] {
                progress.take_over(identity(topic));
            }
            read_to(&mut progress, 40);
            assert_eq!(follow(&mut progress, &merged(30)), (110, expected));
        }
        let mut of_earlier_release = table("new", Some(Mode::Append));
        of_earlier_release.predecessor = None;
        assert_eq!(follow(&mut of_earlier_release, &merged(30)), (120, vec![]));
    }

    #[test]
    fn a_position_before_the_merged_records_is_a_gap() {
        let mut progress = table("new", Some(Mode::Append));
        assert_eq!(follow(&mut progress, &merged(60)), (100, vec![(0, 100)]));
        assert_eq!(gaps(&progress), (vec![(10, 30), (50, 60)], 30));
    }
}
