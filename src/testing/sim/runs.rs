//! Test entry points: a few seeds of each ensemble size for every test run, replay of one seed, and a timed soak test.

use crate::run::Run;
use crate::runner::{Simulation, from_environment};
use dohle_zab::mutation::Mutation;

fn run_steps(voters: i32, first: u64, steps: u64) {
    Simulation::new(&|seed, ()| Run::new(seed, voters).play()).cover_steps(first, steps, &[]);
}

#[test]
fn three_voters() {
    run_steps(3, 1_000_000, 400_000);
}

#[test]
fn five_voters() {
    run_steps(5, 2_000_000, 400_000);
}

#[test]
fn seven_voters() {
    run_steps(7, 3_000_000, 250_000);
}

/// Seeds that once found a bug. Changes to the simulation alter what a seed does, so each bug also has a unit test.
const PINNED: &[(i32, u64)] = &[
    // A leader elected by a smaller configuration lost the votes of nodes that were still voters.
    (5, 5294),
    // A vote for a node with a wiped disk circulated forever among nodes that could not reach that node.
    (3, 900_016_395),
    // The node that must become the leader is known only through an observer, and some voters do not know of it.
    (3, 4947),
];

#[test]
fn seeds_that_found_something() {
    for &(voters, seed) in PINNED {
        Run::new(seed, voters).check();
    }
}

#[test]
fn a_seed_is_the_same_run_to_the_byte() {
    for seed in 1..6 {
        let lines = Simulation::new(&|seed, ()| Run::new(seed, 3).play()).check_determinism(seed);
        assert!(lines > 300, "{lines}");
    }
}

#[test]
#[ignore = "runs the seed of DOHLE_SIM_SEED"]
fn replay() {
    let name: String = from_environment("DOHLE_SIM_MUTATION").unwrap_or_default();
    let mut all = Mutation::ALL
        .into_iter()
        .chain([
            Mutation::FoundingUnmarked,
            Mutation::LinksJudgedOnce,
            Mutation::RestartKeepsSession,
        ])
        .chain(
            crate::mutations::OF_THE_MEMBER
                .iter()
                .map(|(mutation, ..)| *mutation),
        )
        .chain(crate::damage::FOUND.iter().map(|(mutation, ..)| *mutation));
    let mutation = all.find(|m| format!("{m:?}") == name);
    let run = |seed| Run {
        seed,
        voters: from_environment("DOHLE_SIM_VOTERS").unwrap_or(3),
        mutation: mutation.unwrap_or_default(),
        founds: from_environment("DOHLE_SIM_FOUNDS").unwrap_or(false),
        damages: from_environment("DOHLE_SIM_DAMAGES").unwrap_or(false),
        stalls: from_environment("DOHLE_SIM_STALLS").unwrap_or(false),
    };
    Simulation::new(&|seed, ()| run(seed).play()).replay();
}

#[test]
#[ignore = "runs for DOHLE_SIM_SECONDS"]
fn soak() {
    let run = |seed: u64| Run {
        founds: seed % 4 == 3,
        damages: seed % 4 == 2,
        stalls: seed % 4 == 1,
        ..Run::new(seed, [3, 5, 7][(seed % 3) as usize])
    };
    Simulation::new(&|seed, ()| run(seed).play()).soak();
}
