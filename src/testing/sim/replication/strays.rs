//! Simulates a stray that waits beside its partition, while leaders change, unclean elections lose records, and replicas fall behind.
//!
//! A stray may be deleted only while every replica has all its records. A stray whose records the leader has must be deleted in the end.

use crate::chance::Chance;
use crate::runner::{Check, Simulation, count, soak_and_replay};
use dohle_base::types::{LeaderEpoch, Offset, PartitionId};
use dohle_controller::testing::{cluster_of, partition_of};
use dohle_log::LeaderEpochCache;
use dohle_partition_logic::stray_check::{Review, is_continued, review};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mutation {
    KeepForever,
    CompareOnlyOffsets,
    CompareOnlyEpochs,
    IgnoreIsr,
}

/// The leader epoch of each record, which identifies it together with its offset.
type Log = Vec<LeaderEpoch>;

struct World {
    chance: Chance,
    mutation: Option<Mutation>,
    epoch: LeaderEpoch,
    leader: Log,
    /// The follower has this many of the leader's records. It is in sync if it has all.
    replicated: usize,
}

impl World {
    fn step(&mut self) {
        match self.chance.below(12) {
            0 => self.epoch.0 += 1,
            1 => {
                self.epoch.0 += 1;
                self.leader.truncate(self.replicated);
            }
            2 => self.replicated = 0,
            3..=6 => self.replicated = self.leader.len(),
            _ => self.leader.push(self.epoch),
        }
    }

    fn is_redundant(&self, stray: &Log) -> bool {
        let is_whole =
            self.replicated == self.leader.len() || self.mutation == Some(Mutation::IgnoreIsr);
        let mut image = cluster_of(&[(1, None), (2, None)]);
        partition_of(&mut image, &[1, 2], &[1, 2][..1 + usize::from(is_whole)], 1);
        let topic = image.topic_id("t").unwrap();
        if !matches!(review(&image, topic, PartitionId(0)), Review::Compare(..)) {
            return false;
        }
        let (log_end, offsets) = (Offset(self.leader.len() as i64), (0..).map(Offset));
        let mut epochs = LeaderEpochCache::new(self.leader.iter().copied().zip(offsets).collect());
        epochs.assign(self.epoch, log_end);
        let end = (stray[stray.len() - 1], Offset(stray.len() as i64));
        let leaders = epochs.end_offset_for(end.0, log_end).unwrap();
        match self.mutation {
            Some(Mutation::KeepForever) => false,
            Some(Mutation::CompareOnlyOffsets) => log_end >= end.1,
            Some(Mutation::CompareOnlyEpochs) => leaders.0 == end.0,
            _ => is_continued(end, epochs.entries(), Offset::ZERO..log_end),
        }
    }
}

fn run(seed: u64, mutation: Option<Mutation>) -> Check {
    let mut world = World {
        chance: Chance::new(seed),
        mutation,
        epoch: LeaderEpoch(0),
        leader: Log::new(),
        replicated: 0,
    };
    (0..20).for_each(|_| world.step());
    world.leader.push(world.epoch);
    let stray = world.leader.clone();
    for remaining in (0..20).rev() {
        world.step();
        if remaining == 0 {
            world.replicated = world.leader.len();
        }
        if world.is_redundant(&stray) {
            count("deleted strays", 1);
            return match world.leader[..world.replicated].starts_with(&stray) {
                true => Ok(()),
                false => Err("a replica lacks records of the deleted stray".to_owned()),
            };
        }
    }
    count("kept strays", 1);
    match world.leader.starts_with(&stray) {
        true => Err("a redundant stray is kept".to_owned()),
        false => Ok(()),
    }
}

static SIMULATION: Simulation<Option<Mutation>> = Simulation::new(&run);
soak_and_replay!(SIMULATION);

#[test]
fn only_redundant_strays_are_deleted() {
    SIMULATION.cover(1..=400, &[("deleted strays", 100), ("kept strays", 20)]);
}

#[test]
fn mutations_are_detected() {
    SIMULATION.detect(&[
        (Some(Mutation::KeepForever), 1, "is kept"),
        (Some(Mutation::CompareOnlyOffsets), 21, "lacks records"),
        (Some(Mutation::CompareOnlyEpochs), 21, "lacks records"),
        (Some(Mutation::IgnoreIsr), 1, "lacks records"),
    ]);
}
