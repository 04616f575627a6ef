//! The seeds, required coverage and mutations of the simulation of a cluster link.

use super::mutation::Mutation;
use super::world::World;
use crate::runner::{Check, Simulation, count, soak_and_replay};

static SIMULATION: Simulation<Mutation> = Simulation::new(&run);
soak_and_replay!(SIMULATION);

fn run(seed: u64, mutation: Mutation) -> Check {
    let mut world = World::new(seed, mutation);
    world.log_event(format_args!("{:?}", world.profile));
    world.run()?;
    for (name, amount) in world.history.counts {
        count(name, amount);
    }
    Ok(())
}

#[test]
fn every_step_completes_or_reports_its_blocker_and_nothing_is_lost() {
    SIMULATION.cover(
        1..=40,
        &[
            ("topic promoted", 40),
            ("group promoted", 20),
            ("transaction aborted", 3),
            ("leader killed while sealing", 1),
            ("failback finished", 15),
            ("failback refused", 2),
            ("source offset kept", 5),
            ("link created", 50),
        ],
    );
}

#[test]
fn known_bugs_are_found() {
    SIMULATION.detect(&Mutation::FOUND);
}
