//! Simulates `reverse_resume` on one compacted partition with few keys and values. Both clusters compact, the leader moves between two replicas, writes are
//! interrupted, and checkpoints are lost or replaced by earlier ones.
//!
//! After the failback, both clusters must have the same last value of every key. Without compaction, no record may be copied twice.

use std::collections::BTreeMap;

use crate::chance::Chance;
use crate::runner::{Simulation, soak_and_replay};
use dohle_links_logic::reverse_link::Written;
use dohle_links_logic::reverse_resume::{LocalEntry, Recount, SourceRecord};

const SEEDS: u64 = 3000;
const STALE_VALUE: &str = "a key has a stale value after the failback";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mutation {
    /// The link skips local records as long as their contents equal those on the source.
    TrustEqualContents,
}

/// A key and a value. `None` is a transaction marker.
type Log = BTreeMap<i64, Option<(u64, u64)>>;

fn end(log: &Log) -> i64 {
    log.last_key_value().map_or(0, |(offset, _)| offset + 1)
}

fn records(log: &Log, from: i64) -> impl Iterator<Item = (i64, (u64, u64))> {
    log.range(from..)
        .filter_map(|(offset, record)| Some((*offset, (*record)?)))
}

fn values(log: &Log) -> BTreeMap<u64, u64> {
    records(log, 0).map(|(_, record)| record).collect()
}

fn contents((key, value): (u64, u64)) -> u64 {
    key << 8 | value
}

/// Cleans all but the last few offsets.
fn compact(log: &mut Log, chance: &mut Chance) {
    let below = end(log) - 1 - chance.below(3) as i64;
    let cleaned = records(log, 0).take_while(|(offset, _)| *offset < below);
    let newest: BTreeMap<u64, i64> = cleaned.map(|(offset, (key, _))| (key, offset)).collect();
    log.retain(|offset, record| {
        *offset >= below || record.is_some_and(|(key, _)| newest[&key] == *offset)
    });
}

struct World {
    chance: Chance,
    mutation: Option<Mutation>,
    replicas: [Log; 2],
    source: Log,
    /// The checkpoint, and the one before it.
    checkpoints: [Written; 2],
}

impl World {
    fn local_entries(&self, leader: usize, from: i64) -> Vec<LocalEntry> {
        let (mut entries, mut expected) = (Vec::new(), from);
        for (&offset, record) in self.replicas[leader].range(from..) {
            if offset > expected && self.mutation != Some(Mutation::TrustEqualContents) {
                entries.push(LocalEntry::Removed(expected..offset));
            }
            entries.extend(
                record
                    .map(contents)
                    .map(|contents| LocalEntry::Record { offset, contents }),
            );
            expected = offset + 1;
        }
        entries
    }

    fn resume(&mut self, leader: usize) -> Written {
        let mut recount = Recount::new(self.checkpoints[0], true);
        while recount.position().there < end(&self.source) {
            let position = recount.position();
            let source =
                records(&self.source, position.there).map(|(offset, record)| SourceRecord {
                    offset,
                    is_copy: true,
                    key: record.0,
                    contents: contents(record),
                });
            let source: Vec<_> = source.take(self.chance.between(1, 6) as usize).collect();
            let mut local = self.local_entries(leader, position.here);
            local.truncate(self.chance.between(1, 6) as usize);
            recount.count(&source, &local);
        }
        match self.mutation {
            Some(Mutation::TrustEqualContents) => recount.position(),
            None => recount.finish(end(&self.source)).unwrap().position,
        }
    }

    /// Starts the link, and copies up to `limit` records. The checkpoint after them is lost.
    fn copy(&mut self, limit: usize) {
        let leader = self.chance.below(2) as usize;
        let position = self.resume(leader);
        self.checkpoints = [position, self.checkpoints[0]];
        let copies = records(&self.replicas[leader], position.here).take(limit);
        self.source
            .extend((position.there..).zip(copies.map(|(_, record)| Some(record))));
    }
}

fn run(seed: u64, mutation: Option<Mutation>) -> Result<(), &'static str> {
    let mut world = World {
        chance: Chance::new(seed),
        mutation,
        replicas: Default::default(),
        source: Log::new(),
        checkpoints: [Written::at_promotion(0); 2],
    };
    let compacts = !seed.is_multiple_of(4);
    for _ in 0..world.chance.between(5, 50) {
        let chance = &mut world.chance;
        match chance.below(12) {
            0..=4 => {
                let record = (chance.below(2), chance.below(2));
                let record = chance.permille(800).then_some(record);
                for replica in &mut world.replicas {
                    replica.insert(end(replica), record);
                }
            }
            5 | 6 if compacts => compact(&mut world.replicas[chance.below(2) as usize], chance),
            7 if compacts => compact(&mut world.source, chance),
            // The commit of a previous leader arrives late.
            8 => world.checkpoints[0] = world.checkpoints[1],
            _ => {
                let limit = chance.below(6) as usize;
                world.copy(limit);
            }
        }
    }
    if compacts {
        for replica in &mut world.replicas {
            compact(replica, &mut world.chance);
        }
    }
    world.copy(usize::MAX);
    let [source, local] = [&world.source, &world.replicas[0]];
    if values(source) != values(local) {
        return Err(STALE_VALUE);
    }
    match compacts || source.len() == records(local, 0).count() {
        true => Ok(()),
        false => Err("a record was copied twice"),
    }
}

static SIMULATION: Simulation<Option<Mutation>> =
    Simulation::searching(SEEDS, &|seed, mutation| {
        run(seed, mutation).map_err(str::to_owned)
    });
soak_and_replay!(SIMULATION);

#[test]
fn every_key_has_its_last_value_after_a_failback() {
    SIMULATION.cover(0..SEEDS, &[]);
}

#[test]
fn mutations_are_detected() {
    SIMULATION.detect(&[(Some(Mutation::TrustEqualContents), 17, STALE_VALUE)]);
}
