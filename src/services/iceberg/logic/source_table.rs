//! Follows the schema of the database table behind a topic, and detects the changes that alter rows without a change event.

use std::collections::BTreeSet;

use dohle_base::cold::ColdSort;
use serde::{Deserialize, Serialize};

use crate::drift::Drifts;
use crate::key_order::Stamp;
use crate::key_recorder::KeySummary;
use crate::rows::{BYTES_LAYOUT, SourceColumn};

const MAX_DROPPED_COLUMNS: usize = 100;
const MAX_NAME_CHARS: usize = 200;

/// The names of the first two database tables that have written to the topic.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Sources(BTreeSet<String>);

impl Sources {
    pub(crate) fn add(&mut self, name: &str) {
        if !self.has_several() && !self.0.contains(name) {
            self.0.insert(name.chars().take(MAX_NAME_CHARS).collect());
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn has_several(&self) -> bool {
        self.0.len() > 1
    }
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Layout {
    /// See `KeyDecoder::layout`.
    pub key: String,
    pub columns: Vec<SourceColumn>,
}

/// Consecutive events of one partition that have the same layout.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Span {
    /// An index of `KeySummary::layouts`.
    pub layout: usize,
    pub first: Stamp,
    pub last: Stamp,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct Current {
    layout: Layout,
    since_ms: i64,
    last: Stamp,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct SourceTable {
    pub sources: Sources,
    current: Option<Current>,
    /// Each with the time of the last event that had the column.
    dropped: Vec<(String, i64)>,
}

impl Current {
    /// Whether `stamp` is of another partition, and of the only millisecond in which this layout has appeared.
    fn ties_with(&self, stamp: Stamp) -> bool {
        stamp.partition != self.last.partition
            && stamp.timestamp_ms >= 0
            && [self.since_ms, self.last.timestamp_ms] == [stamp.timestamp_ms; 2]
            && stamp.compare_time(&self.last).is_eq()
    }
}

impl Layout {
    fn column(&self, name: &str) -> Option<&SourceColumn> {
        self.columns.iter().find(|column| column.name == name)
    }

    /// The names of the columns that `other` has too, and of those that it lacks.
    fn split_by(&self, other: &Self) -> (Vec<&str>, Vec<&str>) {
        let names = self.columns.iter().map(|column| column.name.as_str());
        names.partition(|name| other.column(name).is_some())
    }
}

impl SourceTable {
    /// The table has started to decode its keys, which is no change in the database.
    pub(crate) fn on_keys_decoded(&mut self, layout: String) {
        if let Some(current) = &mut self.current
            && current.layout.key == BYTES_LAYOUT
        {
            current.layout.key = layout;
        }
    }

    pub(crate) fn on_jobs(&mut self, summaries: &[&KeySummary], drifts: &mut Drifts) {
        let mut events = Vec::new();
        for summary in summaries {
            summary
                .sources
                .0
                .iter()
                .for_each(|name| self.sources.add(name));
            for span in &summary.spans {
                if let Some(layout) = summary.layouts.get(span.layout) {
                    events.extend([(span.first, layout), (span.last, layout)]);
                }
            }
        }
        events.cold_sort_by_key(|(stamp, _)| (stamp.timestamp_ms, stamp.sequence));
        // Events without a sequence can tie. The layout that appeared first is then the older one.
        let mut layouts: Vec<&Layout> =
            Vec::from_iter(self.current.as_ref().map(|current| &current.layout));
        for &(_, layout) in &events {
            if !layouts.contains(&layout) {
                layouts.push(layout);
            }
        }
        events.sort_by_cached_key(|&(stamp, layout)| {
            (
                stamp.timestamp_ms,
                stamp.sequence,
                layouts.iter().position(|known| *known == layout),
            )
        });
        if self.sources.has_several() {
            return;
        }
        // The previous commit may have ended within the millisecond of a schema change. A tie is then more likely the older layout than a second
        // change, which the next event would reveal anyway.
        let committed = self.current.clone();
        for (stamp, layout) in events {
            let is_late = committed.as_ref().is_some_and(|committed| {
                let is_current = |current: &Current| current.layout == committed.layout;
                committed.ties_with(stamp) && self.current.as_ref().is_some_and(is_current)
            });
            self.on_event(stamp, layout, is_late, drifts);
        }
    }

    /// The events of a lagging partition arrive after newer ones. `is_late` is for those whose stamp does not show it.
    fn on_event(&mut self, stamp: Stamp, layout: &Layout, is_late: bool, drifts: &mut Drifts) {
        let start = || Current {
            layout: layout.clone(),
            since_ms: stamp.timestamp_ms,
            last: stamp,
        };
        let mut current = self.current.take().unwrap_or_else(start);
        match (
            current.layout == *layout,
            is_late || stamp.compare_time(&current.last).is_lt(),
        ) {
            (true, true) => current.since_ms = current.since_ms.min(stamp.timestamp_ms),
            (true, false) => current.last = stamp,
            (false, true) => {
                if stamp.timestamp_ms > current.since_ms {
                    self.note_dropped(current.layout.split_by(layout).1, stamp.timestamp_ms);
                }
                self.compare(layout, &current.layout, stamp.timestamp_ms, drifts);
            }
            (false, false) => {
                self.compare(&current.layout, layout, current.last.timestamp_ms, drifts);
                current = start();
            }
        }
        self.current = Some(current);
    }

    /// Rows up to `until_ms` have the layout `old`.
    fn compare(&mut self, old: &Layout, new: &Layout, until_ms: i64, drifts: &mut Drifts) {
        if old.key != new.key {
            drifts.add(
                &format!(
                    "the key changed from {} to {}, so updates and deletes can miss older rows",
                    old.key, new.key
                ),
                until_ms,
            );
        }
        let (kept, removed) = old.split_by(new);
        if let Some((name, _)) = kept
            .iter()
            .zip(new.split_by(old).0)
            .find(|(old, new)| **old != *new)
        {
            drifts.add(&format!("column {name} has moved; if it was dropped and added again, older rows have stale values"), until_ms);
        }
        for column in &new.columns {
            let (name, kind) = (&column.name, &column.kind);
            let dropped = self.dropped.iter().find(|(dropped, _)| dropped == name);
            let (change, until_ms) = match (old.column(name), dropped) {
                (Some(old), _) if old.kind != *kind => (
                    format!(
                        "changed from {} to {kind}, but older rows have the old type",
                        old.kind
                    ),
                    until_ms,
                ),
                (Some(old), _) if old.digits > column.digits => (
                    "lost precision, but older rows are not rounded".to_owned(),
                    until_ms,
                ),
                (Some(_), _) => continue,
                _ if !removed.is_empty() => (
                    format!(
                        "replaced {}; if it was renamed, older rows have their values under the old name",
                        removed.join(", ")
                    ),
                    until_ms,
                ),
                _ if column.is_filled => (
                    "was added with a default, which older rows lack".to_owned(),
                    until_ms,
                ),
                (None, Some((_, at_ms))) => (
                    "was dropped and added again, but older rows keep its former values".to_owned(),
                    *at_ms,
                ),
                (None, None) => continue,
            };
            drifts.add(&format!("column {name} {change}"), until_ms);
        }
        self.note_dropped(removed, until_ms);
    }

    fn note_dropped(&mut self, names: Vec<&str>, until_ms: i64) {
        for name in names {
            match self.dropped.iter_mut().find(|(dropped, _)| dropped == name) {
                Some((_, at_ms)) => *at_ms = until_ms.max(*at_ms),
                None => self.dropped.push((name.to_owned(), until_ms)),
            }
        }
        self.dropped
            .drain(..self.dropped.len().saturating_sub(MAX_DROPPED_COLUMNS));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each letter is a column. `d` has a default, and uppercase is another type. Each event is committed alone.
    fn causes_by_partition(events: &[(i32, i64, &str)]) -> String {
        let (mut table, mut drifts) = (SourceTable::default(), Drifts::default());
        for &(partition, timestamp_ms, letters) in events {
            let column = |letter: char| SourceColumn {
                name: letter.to_lowercase().to_string(),
                kind: letter.to_string(),
                digits: 0,
                is_filled: letter == 'd',
            };
            let stamp = Stamp {
                partition,
                timestamp_ms,
                ..Stamp::default()
            };
            let summary = KeySummary {
                layouts: vec![Layout {
                    key: String::new(),
                    columns: letters.chars().map(column).collect(),
                }],
                spans: vec![Span {
                    layout: 0,
                    first: stamp,
                    last: stamp,
                }],
                ..KeySummary::default()
            };
            table.on_jobs(&[&summary], &mut drifts);
        }
        serde_json::to_string(&drifts).unwrap()
    }

    fn causes(events: &[(i64, &str)]) -> String {
        causes_by_partition(&Vec::from_iter(
            events.iter().map(|&(at, letters)| (0, at, letters)),
        ))
    }

    #[test]
    fn a_commit_may_end_within_the_millisecond_of_a_schema_change() {
        for (events, expected) in [
            (
                &[(0, 1, "ab"), (0, 2, "a"), (1, 2, "ab"), (1, 3, "a")][..],
                "[]",
            ),
            (
                &[(0, 1, "a"), (0, 2, "ab"), (1, 2, "a"), (1, 3, "ab")],
                "[]",
            ),
            (&[(0, 1, "ab"), (0, 2, "a"), (0, 2, "ab")], "added again"),
            (
                &[(0, 1, "ab"), (0, 2, "a"), (1, 2, "ab"), (1, 3, "ab")],
                "added again",
            ),
        ] {
            let found = causes_by_partition(events);
            assert!(found.contains(expected), "{events:?}: {found}");
        }
    }

    #[test]
    fn only_changes_that_alter_rows_are_reported() {
        for (events, expected) in [
            (&[(1, "ad"), (2, "adb"), (3, "ab")][..], "[]"),
            (&[(1, "a"), (4, "a"), (2, "ab"), (3, "ab")], "[]"),
            (&[(1, "ab"), (2, "a"), (5, "ac"), (3, "ab")], "c replaced b"),
            (&[(2, "ac"), (1, "ab")], "c replaced b"),
            (&[(1, "a"), (2, "ad")], "with a default"),
            (&[(2, "ad"), (1, "a")], "with a default"),
            (&[(1, "ab"), (2, "ac")], "c replaced b"),
            (&[(1, "ab"), (2, "aB")], "from b to B"),
            (&[(1, "abc"), (2, "acb")], "b has moved"),
            (&[(1, "ab"), (2, "a"), (3, "ab")], "added again"),
            (&[(1, "ab"), (3, "ab"), (2, "a")], "added again"),
        ] {
            assert!(
                causes(events).contains(expected),
                "{events:?}: {}",
                causes(events)
            );
        }
    }
}
