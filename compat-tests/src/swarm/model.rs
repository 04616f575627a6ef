//! The model: what the cluster has acknowledged, committed and deliberately deleted. It does no I/O, and times are inputs.
//!
//! A request is recorded in the model before it is sent. Until its response arrives, the model accepts both outcomes.

mod registers;
mod rollback;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::{Range, RangeInclusive};
use std::time::Instant;

pub use registers::Registers;

/// A violated guarantee. Two failures count as the same if they have the same kind.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation {
    pub kind: &'static str,
    pub detail: String,
}

impl Violation {
    pub fn new(kind: &'static str, detail: impl fmt::Display) -> Self {
        let detail = detail.to_string();
        Self { kind, detail }
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.kind, self.detail)
    }
}

impl std::error::Error for Violation {}

/// A topic and one of its partitions.
pub type Place = (&'static str, i32);

#[derive(Debug, Clone)]
pub struct Write {
    pub key: Option<u64>,
    pub is_tombstone: bool,
    pub timestamp_ms: i64,
    pub transaction: Option<u64>,
    pub sent: Instant,
    /// The record's offset, and when a producer or a consumer learned it.
    pub acknowledged: Option<(i64, Instant)>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    /// Open or aborted: the producer has not requested a commit.
    Uncommitted,
    /// The commit request has no response.
    Committing,
    Committed(Instant),
    /// The commit happened after a backup that was later restored, so any part of the transaction may remain.
    RolledBack,
}

/// The records that a `read_committed` consumer receives from one replica.
#[derive(Debug, Clone, Default)]
pub struct Contents {
    pub start: i64,
    /// The id of the record at each offset.
    pub records: BTreeMap<i64, u64>,
    /// The bytes of each batch by its last offset, including markers and aborted batches.
    pub batches: BTreeMap<i64, Vec<u8>>,
}

impl Contents {
    /// The last offset of the first batch that is not identical in both replicas. Retention can advance the log start between two reads.
    pub fn first_difference(&self, other: &Self) -> Option<i64> {
        let start = self.start.max(other.start);
        let offsets = self.batches.keys().chain(other.batches.keys()).copied();
        offsets
            .filter(|offset| {
                *offset >= start && self.batches.get(offset) != other.batches.get(offset)
            })
            .min()
    }
}

#[derive(Debug, Clone, Default)]
pub struct Partition {
    pub is_compacted: bool,
    pub retention_ms: Option<i64>,
    /// The highest offset of any DeleteRecords request.
    pub deleted_below: i64,
    /// The highest offset of an acknowledged DeleteRecords request.
    pub confirmed_start: i64,
    /// The offsets whose loss `dohle log skip` has announced.
    pub skipped: Vec<RangeInclusive<i64>>,
    pub writes: BTreeMap<u64, Write>,
    /// The acknowledgments that a rollback has withdrawn, until the new end of the log is known.
    pub unsettled: BTreeMap<u64, (i64, Instant)>,
    /// The records that were beyond the end of the log after a rollback.
    discarded: BTreeSet<u64>,
}

impl Partition {
    pub fn is_skipped(&self, offset: i64) -> bool {
        self.skipped.iter().any(|range| range.contains(&offset))
    }
}

#[derive(Debug, Clone, Default)]
pub struct Model {
    pub partitions: BTreeMap<Place, Partition>,
    pub transactions: BTreeMap<u64, Outcome>,
    pub registers: Registers,
    /// The periods in which a replica of a compacted topic was out of sync for longer than `delete.retention.ms`. An observer
    /// broker, or a replica of the previous release, can miss the tombstones and transaction markers of that period.
    pub long_outages: Vec<Range<Instant>>,
    /// The records that each consumer group has received.
    pub consumed: BTreeMap<&'static str, BTreeSet<u64>>,
    last_id: u64,
}

impl Model {
    pub fn new_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    pub fn partition(&mut self, place: Place) -> &mut Partition {
        self.partitions.entry(place).or_default()
    }

    /// Records the offset of a record, as reported by a produce response or by a consumer.
    pub fn acknowledge(
        &mut self,
        place: Place,
        id: u64,
        offset: i64,
        now: Instant,
    ) -> Result<(), Violation> {
        let Some(write) = self.partition(place).writes.get_mut(&id) else {
            return Err(unknown_record(place, id, offset));
        };
        match write.acknowledged.get_or_insert((offset, now)).0 {
            known if known == offset => Ok(()),
            known => Err(moved_record(place, id, known, offset)),
        }
    }

    /// Notes that a `read_committed` consumer has received a record. The record must then be kept, even if its producer got no response.
    pub fn consume(
        &mut self,
        place: Place,
        id: u64,
        offset: i64,
        now: Instant,
    ) -> Result<(), Violation> {
        self.acknowledge(place, id, offset, now)?;
        let write = &self.partitions[&place].writes[&id];
        self.check_not_aborted(place, offset, write)?;
        if let Some(outcome @ Outcome::Committing) = write
            .transaction
            .and_then(|id| self.transactions.get_mut(&id))
        {
            *outcome = Outcome::Committed(now);
        }
        Ok(())
    }

    /// Checks a record whose partition and offset are unknown.
    pub fn check_delivered(&self, topic: &'static str, id: u64) -> Result<(), Violation> {
        let mut partitions = self.partitions.iter().filter(|(place, _)| place.0 == topic);
        match partitions.find_map(|(place, partition)| Some((*place, partition.writes.get(&id)?))) {
            Some((place, write)) => self.check_not_aborted(
                place,
                write.acknowledged.map_or(-1, |(offset, _)| offset),
                write,
            ),
            None => Err(unknown_record((topic, -1), id, -1)),
        }
    }

    fn outcome(&self, write: &Write) -> Option<Outcome> {
        write.transaction.map(|id| self.transactions[&id])
    }

    /// The offset of a record that was acknowledged and committed.
    pub fn promised(&self, write: &Write) -> Option<i64> {
        let is_committed = matches!(self.outcome(write), None | Some(Outcome::Committed(_)));
        write
            .acknowledged
            .filter(|_| is_committed)
            .map(|(offset, _)| offset)
    }

    /// The offset after the last record that was acknowledged and committed.
    pub fn promised_end(&self, place: Place) -> i64 {
        let offsets = self.partitions[&place]
            .writes
            .values()
            .filter_map(|write| self.promised(write));
        offsets.max().map_or(0, |last| last + 1)
    }

    fn is_in_long_outage(&self, write: &Write) -> bool {
        self.long_outages
            .iter()
            .any(|outage| outage.contains(&write.sent))
    }

    fn check_not_aborted(&self, place: Place, offset: i64, write: &Write) -> Result<(), Violation> {
        let may_lack_marker = self.partitions[&place].is_compacted && self.is_in_long_outage(write);
        if self.outcome(write) == Some(Outcome::Uncommitted) && !may_lack_marker {
            let detail = format!("offset {offset} of {place:?}");
            return Err(Violation::new("aborted record delivered", detail));
        }
        Ok(())
    }

    /// Compares one replica with the model.
    pub fn check(&self, place: Place, contents: &Contents, now_ms: i64) -> Result<(), Violation> {
        let partition = &self.partitions[&place];
        if contents.start < partition.confirmed_start {
            let detail = format!(
                "{place:?} starts at {} instead of {}",
                contents.start, partition.confirmed_start
            );
            return Err(Violation::new("deleted records returned", detail));
        }
        let mut present = BTreeMap::new();
        for (&offset, &id) in &contents.records {
            let write = partition
                .writes
                .get(&id)
                .ok_or_else(|| unknown_record(place, id, offset))?;
            let earlier = present
                .insert(id, offset)
                .or(write.acknowledged.map(|(known, _)| known));
            if let Some(known) = earlier.filter(|known| *known != offset) {
                return Err(moved_record(place, id, known, offset));
            }
            self.check_not_aborted(place, offset, write)?;
        }
        let mut missing = Vec::new();
        for (id, write) in &partition.writes {
            let Some(offset) = self.promised(write).filter(|_| !present.contains_key(id)) else {
                continue;
            };
            let has_expired = partition
                .retention_ms
                .is_some_and(|retention| write.timestamp_ms + retention <= now_ms);
            let is_deleted =
                offset < contents.start && (has_expired || offset < partition.deleted_below);
            if !is_deleted && !partition.is_skipped(offset) {
                missing.push((offset, write));
            }
        }
        if partition.is_compacted {
            missing = self.check_compaction(place, contents, missing)?;
        }
        let offsets: BTreeSet<i64> = missing.iter().map(|(offset, _)| *offset).collect();
        match (offsets.first(), offsets.last()) {
            (Some(first), Some(last)) => Err(Violation::new(
                "acknowledged records lost",
                format!(
                    "{} records of {place:?} at offsets {first} to {last}; the log starts at {}",
                    offsets.len(),
                    contents.start
                ),
            )),
            _ => Ok(()),
        }
    }

    /// Fails if a key has an outdated value. Returns the missing records that compaction cannot have removed.
    fn check_compaction<'a>(
        &self,
        place: Place,
        contents: &Contents,
        mut missing: Vec<(i64, &'a Write)>,
    ) -> Result<Vec<(i64, &'a Write)>, Violation> {
        let Partition {
            writes, discarded, ..
        } = &self.partitions[&place];
        let newest: BTreeMap<_, _> = contents
            .records
            .iter()
            .map(|(offset, id)| (writes[id].key, (*offset, &writes[id])))
            .collect();
        // A tombstone without a response may be at any offset.
        let mut deleted_at = BTreeMap::new();
        for (id, write) in writes {
            if write.is_tombstone
                && !discarded.contains(id)
                && self.outcome(write) != Some(Outcome::Uncommitted)
            {
                let offset = write.acknowledged.map_or(i64::MAX, |(offset, _)| offset);
                let latest = deleted_at.entry(write.key).or_insert(offset);
                *latest = offset.max(*latest);
            }
        }
        let mut revived = BTreeSet::new();
        missing.retain(|(offset, write)| match newest.get(&write.key) {
            Some((found, _)) if found > offset => false,
            Some((_, older)) if write.is_tombstone => {
                if !older.is_tombstone && !self.is_in_long_outage(write) {
                    revived.extend(write.key);
                }
                false
            }
            _ => deleted_at
                .get(&write.key)
                .is_none_or(|deleted| deleted < offset),
        });
        if revived.is_empty() {
            return Ok(missing);
        }
        Err(Violation::new(
            "deleted keys revived",
            format!("keys {revived:?} of {place:?}"),
        ))
    }

    /// Checks that each transaction without a commit response is complete or absent, in the partitions that delete nothing.
    pub fn check_atomicity(&self, all: &BTreeMap<Place, Contents>) -> Result<(), Violation> {
        let mut is_visible = BTreeMap::new();
        for (place, contents) in all {
            let partition = &self.partitions[place];
            for (id, write) in partition.writes.iter().filter(|_| !partition.is_compacted) {
                let (Some(Outcome::Committing), Some((offset, _))) =
                    (self.outcome(write), write.acknowledged)
                else {
                    continue;
                };
                if offset < contents.start || partition.is_skipped(offset) {
                    continue;
                }
                let is_present = contents.records.get(&offset) == Some(id);
                if *is_visible.entry(write.transaction).or_insert(is_present) != is_present {
                    return Err(Violation::new(
                        "partial transaction",
                        format!("offset {offset} of {place:?}"),
                    ));
                }
            }
        }
        Ok(())
    }
}

fn unknown_record(place: Place, id: u64, offset: i64) -> Violation {
    Violation::new(
        "unknown record",
        format!("record {id} at offset {offset} was not sent to {place:?}"),
    )
}

fn moved_record(place: Place, id: u64, known: i64, found: i64) -> Violation {
    Violation::new(
        "record moved or duplicated",
        format!("record {id} of {place:?} is at offsets {known} and {found}"),
    )
}
