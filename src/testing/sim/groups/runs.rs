//! Test entry points: a few seeds for every test run, replay of one seed, a timed soak test, and the mutation checks.

use super::mutation::Mutation;
use super::world::World;
use crate::soak::{self, from_environment};

const STEPS: u64 = 15_000;

fn run(seed: u64, mutation: Mutation) -> (World, Result<(), String>) {
    let mut world = World::new(seed, mutation);
    let result = world.run(STEPS);
    (world, result)
}

#[test]
fn partitions_have_one_owner_and_offsets_stay_committed() {
    let (mut commits, mut coordinators, mut topics) = (0, 0, 0);
    for seed in 1..=16 {
        let (world, result) = run(seed, Mutation::None);
        assert_eq!(result, Ok(()), "seed {seed}");
        commits += world.history.commits;
        coordinators += world.coordinators.loads;
        topics += world.topics;
    }
    println!(
        "{commits} offsets committed by {coordinators} coordinators, the topic changed {topics} times"
    );
    assert!(
        commits > 3_000 && coordinators > 60 && topics > 20,
        "too little happened"
    );
}

#[test]
fn known_mistakes_are_found() {
    for mutation in Mutation::FOUND_BY_CHANCE {
        let found = (1..=200).find(|seed| run(*seed, mutation).1.is_err());
        println!("{mutation:?} is found by seed {found:?}");
        assert!(found.is_some(), "{mutation:?} is not found");
    }
}

#[test]
fn expressions_that_are_read_in_another_dialect_are_found() {
    let play = |seed, mutation| run(seed, mutation).1;
    soak::find(Mutation::ReadAnotherDialect, 1, "the pattern", play);
}

/// `DOHLE_SIM_SEED=7 cargo test -p dohle-sim groups::runs::replay -- --ignored --nocapture`
#[test]
#[ignore = "runs the seed of DOHLE_SIM_SEED"]
fn replay() {
    let seed = from_environment("DOHLE_SIM_SEED").expect("DOHLE_SIM_SEED");
    let (world, result) = run(seed, Mutation::None);
    println!("{}", world.cluster.events.join("\n"));
    assert_eq!(result, Ok(()));
}

/// `DOHLE_SIM_SECONDS=3600 cargo test --release -p dohle-sim groups::runs::soak -- --ignored --nocapture`
#[test]
#[ignore = "runs for DOHLE_SIM_SECONDS"]
fn soak() {
    let threads = soak::soak(|seed, seen: &mut [u64; 3]| {
        let (world, result) = run(seed, Mutation::None);
        assert_eq!(result, Ok(()), "seed {seed}");
        seen[0] += 1;
        seen[1] += world.history.commits;
        seen[2] += world.coordinators.loads;
    });
    let [seeds, commits, coordinators] =
        std::array::from_fn(|at| threads.iter().map(|seen| seen[at]).sum::<u64>());
    println!("{seeds} seeds, {commits} offsets committed by {coordinators} coordinators, 0 failed");
}
