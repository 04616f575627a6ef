//! The seeds, required coverage and mutations of the simulation of share groups.

use super::mutation::Mutation;
use super::world::World;
use crate::runner::{Check, Simulation, count, soak_and_replay};

const STEPS: u64 = 8_000;

static SIMULATION: Simulation<Mutation> = Simulation::new(&run);
soak_and_replay!(SIMULATION);

fn run(seed: u64, mutation: Mutation) -> Check {
    let mut world = World::new(seed, mutation);
    world.run(STEPS)?;
    count("deliveries", world.around.history.deliveries);
    count("leader loads", world.loads);
    Ok(())
}

#[test]
fn a_record_is_acknowledged_once_or_delivered_again() {
    SIMULATION.cover(
        1..=12,
        &[
            ("deliveries", 2_001),
            ("confirmed", 1_201),
            ("dead letters", 61),
            ("leader loads", 51),
            ("coordinator loads", 31),
        ],
    );
}

#[test]
fn known_mistakes_are_found() {
    SIMULATION.detect(&Mutation::FOUND);
}
