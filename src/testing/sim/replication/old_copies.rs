//! Simulates a follower of a compacted log that restarts, sometimes from an old copy of its files, while tombstones expire at the first opportunity.
//!
//! No checkpoint reveals the old copy. The follower must end with exactly the leader's keys, and must not copy the log again after a short, ordinary restart.

use std::collections::BTreeMap;
use std::convert::Infallible;

use crate::chance::Chance;
use crate::runner::{Check, Simulation, count, soak_and_replay};
use dohle_base::types::{Offset, TimestampMs};
use dohle_partition_logic::old_copy::{CopyCheck, Fetched, SyncStamp};

const RETENTION_MS: i64 = 1000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mutation {
    KeepCopy,
    TrustEveryStamp,
    StampBeforeCheck,
    IgnoreStamps,
}

/// The key of each offset, and whether it has a value.
type Log = BTreeMap<i64, (u64, bool)>;

fn end(log: &Log) -> i64 {
    log.last_key_value().map_or(0, |(offset, _)| offset + 1)
}

fn newest(log: &Log) -> BTreeMap<u64, i64> {
    log.iter().map(|(at, (key, _))| (*key, *at)).collect()
}

#[derive(Debug, Clone, Default)]
struct Files {
    log: Log,
    stamp: Option<SyncStamp>,
}

struct World {
    mutation: Option<Mutation>,
    now: i64,
    leader: Log,
    /// The time at which each of the leader's tombstones expires.
    horizons: BTreeMap<i64, i64>,
    files: Files,
    check: CopyCheck,
}

impl World {
    fn current(&self) -> SyncStamp {
        SyncStamp {
            time: TimestampMs(self.now),
            offset: Offset(end(&self.files.log)),
            delete_retention_ms: RETENTION_MS,
        }
    }

    /// The follower is in sync if it has the whole log. Otherwise, expiry is suspended.
    fn clean(&mut self) {
        let is_in_sync = end(&self.files.log) == end(&self.leader);
        let (newest, last) = (newest(&self.leader), end(&self.leader) - 1);
        let (now, horizons) = (self.now, &mut self.horizons);
        self.leader.retain(|offset, (key, has_value)| {
            let is_expired = !*has_value
                && is_in_sync
                && *horizons.entry(*offset).or_insert(now + RETENTION_MS) <= now;
            newest[key] == *offset && (!is_expired || *offset == last)
        });
    }

    fn stamp(&mut self) {
        let current = self.current();
        if self.check.take_stamp(current, false)
            || self.mutation == Some(Mutation::StampBeforeCheck)
        {
            self.files.stamp = Some(current);
        }
    }

    fn fetch(&mut self) -> Check {
        let (next, current) = (end(&self.files.log), self.current());
        let record = self
            .leader
            .range(next..)
            .next()
            .map(|(at, record)| (*at, *record));
        let fetched = Fetched {
            log: Offset::ZERO..Offset(next),
            high_watermark: Offset(end(&self.leader)),
            end: Offset(record.map_or(next, |(offset, _)| offset + 1)),
            has_gap: record.is_some_and(|(offset, _)| offset > next),
        };
        let is_recent = self.files.stamp.is_some_and(|stamp| stamp.covers(current));
        let is_covered = || {
            count("stamps that spare a copy", is_recent.into());
            Ok::<_, Infallible>(match self.mutation {
                Some(Mutation::TrustEveryStamp) => self.files.stamp.is_some(),
                Some(Mutation::IgnoreStamps) => false,
                _ => is_recent,
            })
        };
        let Ok(check) = self.check.on_fetched(&fetched, is_covered);
        self.check = check;
        if check != CopyCheck::Stale || self.mutation == Some(Mutation::KeepCopy) {
            self.files.log.extend(record);
            return Ok(());
        }
        count("discarded copies", 1);
        self.files.log.clear();
        self.check = CopyCheck::COMPLETE;
        match is_recent {
            true => Err("a recent log is copied again".to_owned()),
            false => Ok(()),
        }
    }

    fn catch_up(&mut self) -> Check {
        (0..=2 * self.leader.len()).try_for_each(|_| self.fetch())
    }
}

fn run(seed: u64, mutation: Option<Mutation>) -> Check {
    let (mut chance, mut copy) = (Chance::new(seed), Files::default());
    let mut world = World {
        mutation,
        now: 0,
        leader: Log::new(),
        horizons: BTreeMap::new(),
        files: Files::default(),
        check: CopyCheck::COMPLETE,
    };
    let restarted = CopyCheck::Unchecked;
    for _ in 0..150 {
        match chance.below(40) {
            0 => copy = world.files.clone(),
            1 => (world.files, world.check) = (copy.clone(), restarted),
            2 | 3 => world.check = restarted,
            4..=7 => world.now += chance.below(RETENTION_MS as u64) as i64,
            8..=15 => world.clean(),
            16..=20 => world.stamp(),
            21..=23 => world.fetch()?,
            24..=30 => world.catch_up()?,
            _ => {
                let record = (chance.below(10), chance.permille(600));
                world.leader.insert(end(&world.leader), record);
            }
        }
    }
    world.catch_up()?;
    let values = |log: &Log| Vec::from_iter(newest(log).into_values().filter(|at| log[at].1));
    match values(&world.files.log) == values(&world.leader) {
        true => Ok(()),
        false => Err("the follower has a deleted key".to_owned()),
    }
}

static SIMULATION: Simulation<Option<Mutation>> = Simulation::searching(4000, &run);
soak_and_replay!(SIMULATION);

#[test]
fn an_old_copy_revives_no_key() {
    let minimums = [("discarded copies", 100), ("stamps that spare a copy", 100)];
    SIMULATION.cover(0..4000, &minimums);
}

#[test]
fn mutations_are_detected() {
    SIMULATION.detect(&[
        (Some(Mutation::KeepCopy), 8, "deleted key"),
        (Some(Mutation::TrustEveryStamp), 8, "deleted key"),
        (Some(Mutation::StampBeforeCheck), 211, "deleted key"),
        (Some(Mutation::IgnoreStamps), 2, "copied again"),
    ]);
}
