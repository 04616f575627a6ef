//! Simulates `mirror_compaction` on a source that writes, compacts and deletes while the link stalls, restarts and compares keys.
//!
//! A mirror that may be promoted without a warning must have exactly the source's keys, and a mirror is rejected only if it has a deleted key.

use std::collections::BTreeMap;

use crate::chance::Chance;
use crate::runner::{Simulation, soak_and_replay};
use dohle_base::types::{Offset, TimestampMs};
use dohle_controller::links::compaction::{CompactedAhead, Tombstones};
use dohle_links_logic::mirror_compaction::{Gap, GapWatch, KeyComparison, RecordKind};

const SEEDS: u64 = 1000;
const DELETE_RETENTION_MS: i64 = 15;
const KEPT_DELETED_KEY: &str = "a deleted key was promoted";
const REJECTED_GOOD_MIRROR: &str = "a correct mirror was rejected";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mutation {
    TrustGaps,
    KeepStaleVerdict,
    IgnoreNewerRecords,
}

#[derive(Clone, Copy)]
struct Record {
    key: u8,
    is_tombstone: bool,
    first_cleaned: Option<i64>,
}

type Log = BTreeMap<i64, Record>;

fn end(log: &Log) -> i64 {
    log.last_key_value().map_or(0, |(offset, _)| offset + 1)
}

fn newest(log: &Log) -> BTreeMap<u8, i64> {
    log.iter()
        .map(|(offset, record)| (record.key, *offset))
        .collect()
}

fn values(log: &Log) -> BTreeMap<u8, i64> {
    newest(log)
        .into_iter()
        .filter(|(_, offset)| !log[offset].is_tombstone)
        .collect()
}

struct World {
    chance: Chance,
    mutation: Option<Mutation>,
    now: i64,
    history: Log,
    source: Log,
    source_start: i64,
    mirror: Log,
    watch: GapWatch,
    stored: Option<CompactedAhead>,
}

impl World {
    fn change_source(&mut self) {
        self.now += 1;
        let last = end(&self.source) - 1;
        match self.chance.below(40) {
            0 => {
                self.source_start = last.clamp(0, self.source_start + 3);
                self.source = self.source.split_off(&self.source_start);
            }
            1..=12 => {
                let newest = newest(&self.source);
                self.source.retain(|offset, record| {
                    let age = self.now - *record.first_cleaned.get_or_insert(self.now);
                    let has_expired = record.is_tombstone && age > DELETE_RETENTION_MS;
                    *offset == last || (newest[&record.key] == *offset && !has_expired)
                });
            }
            _ => {
                let record = Record {
                    key: self.chance.below(10) as u8,
                    is_tombstone: self.chance.permille(200),
                    first_cleaned: None,
                };
                self.source.insert(last + 1, record);
                self.history.insert(last + 1, record);
            }
        }
    }

    fn fetch(&mut self) {
        let (high_watermark, now) = (Offset(end(&self.source)), TimestampMs(self.now));
        self.mirror = self.mirror.split_off(&self.source_start);
        if self.mirror.is_empty() || self.mutation == Some(Mutation::TrustGaps) {
            self.watch.on_empty_mirror(high_watermark, now);
        }
        let next = end(&self.mirror).max(self.source_start);
        if let Some((&offset, &record)) = self.source.range(next..).next() {
            if offset > next {
                let gap = Gap {
                    end: Offset(offset),
                    high_watermark,
                    delete_retention_ms: DELETE_RETENTION_MS,
                    doubtful_transaction: None,
                };
                self.stored = self.watch.on_gap(gap, self.stored, now).or(self.stored);
            }
            self.mirror.insert(offset, record);
        }
    }

    /// `activity` is the chance that the source changes between two reads, in permille.
    fn compare(&mut self, activity: u64) -> Result<(), &'static str> {
        let compared = end(&self.mirror);
        let is_due = |record: &CompactedAhead| {
            record.tombstones == Tombstones::Unchecked && record.complete_at.0 <= compared
        };
        let Some(record) = self.stored.filter(is_due) else {
            return Ok(());
        };
        let mut comparison =
            KeyComparison::new(Offset(compared), self.chance.between(2, 40) as usize);
        let (mut offset, mut until) = (0, compared);
        while offset < until {
            if self.chance.permille(activity) {
                self.change_source();
            }
            if offset < compared && self.source.contains_key(&offset) {
                comparison.on_source_record(Offset(offset));
            }
            while end(&self.mirror) <= offset {
                self.fetch();
            }
            if let Some(record) = self.mirror.get(&offset) {
                comparison.on_mirror_record(
                    Offset(offset),
                    Some(&[record.key]),
                    match record.is_tombstone {
                        true => RecordKind::Tombstone,
                        false => RecordKind::Value,
                    },
                );
            }
            offset += 1;
            if offset == compared && self.mutation != Some(Mutation::IgnoreNewerRecords) {
                until = end(&self.source);
            }
        }
        if self.stored != Some(record) && self.mutation != Some(Mutation::KeepStaleVerdict) {
            return Ok(());
        }
        let tombstones = comparison.verdict(Offset(self.source_start));
        self.stored = Some(CompactedAhead {
            tombstones,
            ..record
        });
        let was_deleted = |(key, offset): (u8, i64)| {
            self.history.range(offset..).any(|(at, later)| {
                later.key == key && later.is_tombstone && !self.source.contains_key(at)
            })
        };
        match tombstones == Tombstones::Missed && !values(&self.mirror).into_iter().any(was_deleted)
        {
            true => Err(REJECTED_GOOD_MIRROR),
            false => Ok(()),
        }
    }
}

fn run(seed: u64, mutation: Option<Mutation>) -> Result<(), &'static str> {
    let mut world = World {
        chance: Chance::new(seed),
        mutation,
        now: 0,
        history: Log::new(),
        source: Log::new(),
        source_start: 0,
        mirror: Log::new(),
        watch: GapWatch::default(),
        stored: None,
    };
    for _ in 0..12 {
        let count = world.chance.below(25);
        match world.chance.below(9) {
            0 => world.watch = GapWatch::default(),
            1..=3 => (0..count).for_each(|_| world.change_source()),
            4..=6 => (0..count).for_each(|_| world.fetch()),
            _ => world.compare(count * 20)?,
        }
    }
    (0..=world.source.len()).for_each(|_| world.fetch());
    world.compare(0)?;
    match world
        .stored
        .map_or(Tombstones::Copied, |record| record.tombstones)
    {
        Tombstones::Unchecked => Err("the promotion waits forever"),
        Tombstones::Copied if values(&world.mirror) != values(&world.source) => {
            Err(KEPT_DELETED_KEY)
        }
        _ => Ok(()),
    }
}

static SIMULATION: Simulation<Option<Mutation>> =
    Simulation::searching(SEEDS, &|seed, mutation| {
        run(seed, mutation).map_err(str::to_owned)
    });
soak_and_replay!(SIMULATION);

#[test]
fn only_mirrors_with_deleted_keys_are_rejected() {
    SIMULATION.cover(0..SEEDS, &[]);
}

#[test]
fn mutations_are_detected() {
    SIMULATION.detect(&[
        (Some(Mutation::TrustGaps), 5, KEPT_DELETED_KEY),
        (Some(Mutation::KeepStaleVerdict), 61, REJECTED_GOOD_MIRROR),
        (Some(Mutation::IgnoreNewerRecords), 61, REJECTED_GOOD_MIRROR),
    ]);
}
