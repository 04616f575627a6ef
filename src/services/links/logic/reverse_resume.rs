//! Finds a reverse link's position if the source cluster has records after the checkpoint.
//!
//! The position is counted. The link writes one record for each committed local record, in order, so its n-th record after the checkpoint is the copy of the
//! n-th local one. A local offset that compaction or retention has removed counts as a record too. That can only underestimate the position.
//!
//! Equal contents never move the position, because they may be different records. Different contents refute the count. The link then copies again from the
//! checkpoint, which leaves every key with its last value.

use std::collections::BTreeSet;
use std::ops::Range;

use crate::reverse_link::Written;

/// The most keys that are remembered. Beyond them, a removed offset refutes the count.
const MAX_KEYS: usize = 1 << 18;

/// A committed record on the source cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SourceRecord {
    pub offset: i64,
    /// Its producer id is that of a reverse link.
    pub is_copy: bool,
    /// A hash of the key.
    pub key: u64,
    /// A hash of the key, the value and the headers.
    pub contents: u64,
}

/// A part of the local log. Transaction markers and aborted records have no entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LocalEntry {
    Record {
        offset: i64,
        contents: u64,
    },
    /// Offsets that the log no longer has. The range is not empty.
    Removed(Range<i64>),
}

/// The result of a complete count.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Resumed {
    pub position: Written,
    /// The source offset from which records may not be single copies of the local ones.
    pub passed_at: Option<i64>,
}

/// Counts the source's records after a checkpoint.
#[derive(Debug)]
pub struct Recount {
    checkpoint: Written,
    position: Written,
    /// A compacted partition continues after other producers' records.
    is_compacted: bool,
    /// The keys of the local records that were counted as copied.
    keys: BTreeSet<u64>,
    has_counted_removed: bool,
    is_refuted: bool,
    has_foreign_records: bool,
    passed_at: Option<i64>,
}

impl Recount {
    pub fn new(checkpoint: Written, is_compacted: bool) -> Self {
        Self {
            checkpoint,
            position: checkpoint,
            is_compacted,
            keys: BTreeSet::new(),
            has_counted_removed: false,
            is_refuted: false,
            has_foreign_records: false,
            passed_at: None,
        }
    }

    /// The offsets at which the next reads of both logs start.
    pub fn position(&self) -> Written {
        self.position
    }

    /// Passes a local read that had only markers and aborted records, up to the offset `next`.
    pub fn skip_local(&mut self, next: i64) {
        self.position.here = next;
    }

    /// Counts one read of each log from `position`. An empty `local` means that the local log has no further records.
    pub fn count(&mut self, source: &[SourceRecord], local: &[LocalEntry]) {
        let mut entries = local.iter().peekable();
        for record in source {
            // The source has compacted the offsets before this record, or another producer's transaction has used them.
            let follows_gap = record.offset != self.position.there;
            if follows_gap || !record.is_copy {
                self.has_foreign_records = true;
                self.passed_at.get_or_insert(self.position.there);
                self.is_refuted |= follows_gap;
            }
            if record.is_copy && !self.is_refuted {
                match entries.peek() {
                    None if !local.is_empty() => return,
                    Some(LocalEntry::Record { offset, contents })
                        if *contents == record.contents =>
                    {
                        self.position.here = offset + 1;
                        if self.keys.len() < MAX_KEYS {
                            self.keys.insert(record.key);
                        }
                        entries.next();
                    }
                    Some(LocalEntry::Removed(offsets)) if !self.may_overwrite(record) => {
                        self.has_counted_removed = true;
                        self.position.here = self.position.here.max(offsets.start) + 1;
                        if self.position.here == offsets.end {
                            entries.next();
                        }
                    }
                    _ => {
                        self.is_refuted = true;
                        self.passed_at.get_or_insert(record.offset);
                    }
                }
            }
            self.position.there = record.offset + 1;
        }
    }

    /// Whether `record` may replace the value of a record that was counted before it. Compaction removes a key's older records first, so `record` is then
    /// not the copy of a removed record, but the second copy of an earlier one.
    fn may_overwrite(&self, record: &SourceRecord) -> bool {
        self.keys.len() == MAX_KEYS || self.keys.contains(&record.key)
    }

    /// Whether the source's log cannot be continued, whatever its remaining records are.
    pub fn has_diverged(&self) -> bool {
        let is_unexplained = self.is_refuted && !self.has_counted_removed;
        !self.is_compacted && (self.has_foreign_records || is_unexplained)
    }

    /// Where to continue on a source log that ends at `end`. `None` if the logs have diverged.
    pub fn finish(self, end: i64) -> Option<Resumed> {
        let here = match self.is_refuted {
            true => self.checkpoint.here,
            false => self.position.here,
        };
        (self.position.there == end && !self.has_diverged()).then_some(Resumed {
            position: Written { here, there: end },
            passed_at: self.passed_at,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each word is one offset, from 0. `a1` is the value 1 of key `a`, `!a1` is another producer's record, `-` is a removed offset, and `m` is a marker.
    fn records(log: &str) -> impl Iterator<Item = (&str, SourceRecord)> {
        log.split(' ').zip(0..).map(|(word, offset)| {
            let contents = u64::from_str_radix(word.trim_start_matches('!'), 16).unwrap_or(0);
            let record = SourceRecord {
                offset,
                is_copy: !word.starts_with('!'),
                key: contents >> 4,
                contents,
            };
            (word, record)
        })
    }

    /// The local offset to continue at, and `passed_at`. The result must not depend on the size of a read.
    fn resume(source: &str, local: &str, is_compacted: bool) -> Option<(i64, Option<i64>)> {
        let end = records(source).count() as i64;
        let results = [1, 2, 100].map(|size| {
            let mut recount = Recount::new(Written::at_promotion(0), is_compacted);
            while recount.position().there < end {
                let Written { here, there } = recount.position();
                let source = records(source).skip(there as usize);
                let source = source.filter(|(word, _)| *word != "-").take(size);
                let local = records(local).skip(here as usize);
                let local = local.filter_map(
                    |(
                        word,
                        SourceRecord {
                            offset, contents, ..
                        },
                    )| match word {
                        "m" => None,
                        "-" => Some(LocalEntry::Removed(offset..offset + 1)),
                        _ => Some(LocalEntry::Record { offset, contents }),
                    },
                );
                let source = Vec::from_iter(source.map(|(_, record)| record));
                recount.count(&source, &Vec::from_iter(local.take(size)));
            }
            let resumed = recount.finish(end);
            resumed.map(|resumed| (resumed.position.here, resumed.passed_at))
        });
        assert_eq!(results, [results[0]; 3]);
        results[0]
    }

    #[test]
    fn a_compacted_partition_skips_only_the_records_that_it_has_copied() {
        let table = [
            ("a1 b1", "a1 m b1 c1", (3, None)),
            // A value that recurs is another record.
            ("a1 a2", "- - a1", (2, None)),
            ("a1", "- a1", (1, None)),
            ("a1 b1 c1", "- b1 c1 a2", (3, None)),
            // The offsets were removed before the link read them.
            ("a1 b1 c1", "- - a1 b1 c1", (0, Some(2))),
            // The source has compacted the copies.
            ("- a2 b1", "a1 a2 b1", (0, Some(0))),
            // The checkpoint is older than a second copy, which was interrupted.
            ("a1 a2 a1", "a1 a2 - b1", (0, Some(2))),
            ("!a1 a1 !b1", "a1 b1", (1, Some(0))),
            ("a1 b1", "a1", (0, Some(1))),
        ];
        for (source, local, expected) in table {
            assert_eq!(
                resume(source, local, true),
                Some(expected),
                "{source} | {local}"
            );
        }
    }

    #[test]
    fn any_other_partition_stops_at_records_that_are_not_its_own() {
        let table = [
            ("a1 a1", "a1 m a1 a1", Some((3, None))),
            ("!a1", "a1", None),
            ("a1 b1", "a1 b2", None),
            ("a1 - b1", "a1 b1", None),
            ("a1 b1", "a1", None),
            // Retention has deleted records that were copied, and perhaps markers.
            ("a1 a1", "- - a1 a1", Some((2, None))),
            ("a1 b1 c1", "- - b1 c1", Some((0, Some(2)))),
            ("a1 b1 c1 !d1", "- - b1 c1", None),
        ];
        for (source, local, expected) in table {
            assert_eq!(resume(source, local, false), expected, "{source} | {local}");
        }
    }
}
