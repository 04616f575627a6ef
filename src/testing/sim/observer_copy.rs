//! Simulates an observer broker that pauses and restarts while leaders change and tombstones expire at the first opportunity.
//!
//! The observer must end with exactly the leader's keys, and must finish its copy although the cleaner keeps running.

use std::collections::BTreeMap;

use crate::chance::Chance;
use crate::runner::{Simulation, soak_and_replay};
use dohle_base::state_machine::Tick;
use dohle_base::types::{LeaderEpoch, Offset};
use dohle_partition_logic::observer_copy::{Fetched, ObserverCopy, PROTECTION_MS};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mutation {
    KeepCopy,
    IgnoreTerms,
    ExpireDespiteObserver,
}

/// The key of each offset, and whether it has a value.
type Log = BTreeMap<i64, (u64, bool)>;

fn end(log: &Log) -> i64 {
    log.last_key_value().map_or(0, |(offset, _)| offset + 1)
}

fn newest(log: &Log) -> BTreeMap<u64, i64> {
    log.iter()
        .map(|(offset, (key, _))| (*key, *offset))
        .collect()
}

#[derive(Default)]
struct World {
    mutation: Option<Mutation>,
    now: u64,
    term: i32,
    last_fetch: Option<u64>,
    leader: Log,
    copy: Log,
    machine: ObserverCopy,
}

impl World {
    fn clean(&mut self) {
        let keeps_tombstones = self
            .last_fetch
            .is_some_and(|at| self.now <= at + PROTECTION_MS as u64)
            && self.mutation != Some(Mutation::ExpireDespiteObserver);
        let (newest, last) = (newest(&self.leader), end(&self.leader) - 1);
        self.leader.retain(|offset, (key, has_value)| {
            newest[key] == *offset && (*has_value || keeps_tombstones || *offset == last)
        });
    }

    fn fetch(&mut self) {
        self.last_fetch = Some(self.now);
        let next = end(&self.copy);
        let Some((&offset, &record)) = self.leader.range(next..).next() else {
            return;
        };
        let fetched = Fetched {
            term: LeaderEpoch(self.term),
            high_watermark: Offset(end(&self.leader)),
            compacted: Offset(next)..Offset(offset),
            is_copy_empty: self.copy.is_empty(),
        };
        self.copy.insert(offset, record);
        if self.machine.on_fetched(&fetched, Tick(self.now))
            && self.mutation != Some(Mutation::KeepCopy)
        {
            self.copy.clear();
        }
    }
}

fn converges(seed: u64, mutation: Option<Mutation>) -> bool {
    let (mut chance, mut world) = (
        Chance::new(seed),
        World {
            mutation,
            ..World::default()
        },
    );
    for _ in 0..60 {
        match chance.below(20) {
            0 => world.machine = ObserverCopy::default(),
            1 => world.now += chance.below(2 * PROTECTION_MS as u64),
            2 => {
                world.term += i32::from(mutation != Some(Mutation::IgnoreTerms));
                world.last_fetch = None;
            }
            3..=6 => world.clean(),
            7..=12 => world.fetch(),
            _ => {
                world
                    .leader
                    .insert(end(&world.leader), (chance.below(6), chance.permille(600)));
            }
        }
    }
    for _ in 0..2 * world.leader.len() {
        world.fetch();
        world.clean();
    }
    let values = |log: &Log| {
        newest(log)
            .into_values()
            .filter(|offset| log[offset].1)
            .collect::<Vec<_>>()
    };
    values(&world.copy) == values(&world.leader)
}

static SIMULATION: Simulation<Option<Mutation>> = Simulation::searching(2000, &|seed, mutation| {
    converges(seed, mutation)
        .then_some(())
        .ok_or_else(|| "the copy differs".to_owned())
});
soak_and_replay!(SIMULATION);

#[test]
fn an_observer_serves_no_deleted_key() {
    SIMULATION.cover(0..2000, &[]);
}

#[test]
fn mutations_are_detected() {
    SIMULATION.detect(&[
        (Some(Mutation::KeepCopy), 5, ""),
        (Some(Mutation::IgnoreTerms), 6, ""),
        (Some(Mutation::ExpireDespiteObserver), 1, ""),
    ]);
}
