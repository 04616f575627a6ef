//! The tests of the tiered storage simulation: a few seeds for every test run, the mutations, a soak and a replay.

use super::mutation::Mutation;
use super::world::World;
use crate::runner::{Check, Simulation, count, soak_and_replay};
use dohle_tiered_logic::list::PAGE_SEGMENTS;

const STEPS: u64 = 6_000;
/// One in this many seeds starts with so many remote segments that the segment list needs more than one page.
const LONG_HISTORY_SEEDS: u64 = 50;

static SIMULATION: Simulation<Mutation> = Simulation::new(&run);
static QUORUM: Simulation = Simulation::new(&|seed, ()| {
    let mut world = World::new(seed, Mutation::None);
    world.cluster.enable_quorum_acks(false);
    world.run(STEPS)
});
static GRACE: Simulation = Simulation::new(&|seed, ()| {
    let mut world = World::new(seed, Mutation::None);
    world.store.0.borrow_mut().has_grace = true;
    world.run(STEPS)
});
soak_and_replay!(SIMULATION);
soak_and_replay!(GRACE, grace_soak, grace_replay);
soak_and_replay!(QUORUM, quorum_soak, quorum_replay);

fn run(seed: u64, mutation: Mutation) -> Check {
    let mut world = World::new(seed, mutation);
    if seed % LONG_HISTORY_SEEDS == 1 {
        world.fill(PAGE_SEGMENTS + 8)?;
    }
    world.run(STEPS)?;
    count(
        "damaged objects",
        world.store.0.borrow().damaged.len() as u64,
    );
    count("segments", world.audit.most_segments as u64);
    Ok(())
}

#[test]
fn records_stay_readable_and_no_orphan_remains() {
    SIMULATION.cover(
        2..=10,
        &[
            ("lists", 31),
            ("remote reads", 31),
            ("late requests", 4),
            ("damaged objects", 4),
        ],
    );
}

#[test]
fn a_history_of_several_pages_survives_the_faults() {
    assert!(SIMULATION.check([1]).get("segments") > PAGE_SEGMENTS as u64);
}

#[test]
fn records_stay_readable_with_quorum_acks() {
    QUORUM.check([2, 4]);
}

#[test]
fn expired_segments_stay_until_the_grace_period_ends() {
    GRACE.cover(2..=6, &[("kept segments", 5)]);
}

#[test]
fn a_seed_determines_the_run() {
    SIMULATION.check_determinism(3);
}

#[test]
fn every_mutation_is_detected() {
    SIMULATION.detect(&[
        (
            Mutation::IgnoreLeaderEpoch,
            2,
            "a former leader changed the head",
        ),
        (Mutation::IgnoreRevision, 4, "a listed object is missing"),
        (Mutation::ReleaseUnverified, 2, "without an intact copy"),
        (
            Mutation::PublishBeforeUpload,
            2,
            "a listed object is missing",
        ),
        (
            Mutation::ForgetWithoutPurge,
            7,
            "an orphaned object remains",
        ),
        (Mutation::NoSweep, 3, "an orphaned object remains"),
        (Mutation::NoProducerState, 2, "is stored twice"),
    ]);
}
