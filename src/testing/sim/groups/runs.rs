//! The seeds, required coverage and mutations of the simulation of groups.

use super::mutation::Mutation;
use super::world::World;
use crate::runner::{Simulation, soak_and_replay};

const STEPS: u64 = 15_000;

static SIMULATION: Simulation<Mutation> =
    Simulation::searching(200, &|seed, mutation| World::new(seed, mutation).run(STEPS));
soak_and_replay!(SIMULATION);

#[test]
fn partitions_have_one_owner_and_offsets_stay_committed() {
    SIMULATION.cover(
        1..=16,
        &[
            ("offset commits", 3_001),
            ("coordinator loads", 61),
            ("topic changes", 21),
        ],
    );
}

#[test]
fn known_mistakes_are_found() {
    SIMULATION.detect(&[
        (Mutation::AnswerBeforeCommit, 2, ""),
        (Mutation::AnswerBeforeLoad, 1, ""),
        (Mutation::ReadAnotherDialect, 1, "the pattern"),
    ]);
}
