//! Test entry points: a few seeds for every test run, replay of one seed, a timed soak test, and the mutation checks.

use super::mutation::Mutation;
use super::world::World;
use crate::soak::{self, from_environment};

const STEPS: u64 = 5_000;

fn run(seed: u64, mutation: Mutation) -> (World, Result<(), String>) {
    let mut world = World::new(seed, mutation);
    let result = world.run(STEPS);
    (world, result)
}

#[test]
fn a_transaction_is_read_as_a_whole_or_not_at_all() {
    let (mut committed, mut moves) = (0, 0);
    for seed in 1..=60 {
        let (world, result) = run(seed, Mutation::None);
        assert_eq!(result, Ok(()), "seed {seed}");
        committed += world.history.committed();
        moves += world.moves;
    }
    println!("{committed} transactions committed, {moves} moves");
    assert!(committed > 3_000 && moves > 1_000, "too little happened");
}

#[test]
fn known_mistakes_are_found() {
    for mutation in Mutation::ALL {
        let found = (1..=200).find(|seed| run(*seed, mutation).1.is_err());
        assert!(found.is_some(), "{mutation:?} is not found");
    }
}

/// `DOHLE_SIM_SEED=7 cargo test -p dohle-sim transactions::runs::replay -- --ignored --nocapture`
#[test]
#[ignore = "runs the seed of DOHLE_SIM_SEED"]
fn replay() {
    let seed = from_environment("DOHLE_SIM_SEED").expect("DOHLE_SIM_SEED");
    let mut world = World::new(seed, Mutation::None);
    world.trace = Some(Vec::new());
    let result = world.run(STEPS);
    println!("{}", world.trace.unwrap_or_default().join("\n"));
    assert_eq!(result, Ok(()));
}

/// `DOHLE_SIM_SEED=7 DOHLE_SIM_SECONDS=3600 cargo test --release -p dohle-sim transactions::runs::soak -- --ignored --nocapture`
#[test]
#[ignore = "runs for DOHLE_SIM_SECONDS"]
fn soak() {
    let threads = soak::soak(|seed, seen: &mut [u64; 2]| {
        let (world, result) = run(seed, Mutation::None);
        assert_eq!(result, Ok(()), "seed {seed}");
        seen[0] += 1;
        seen[1] += world.history.committed() as u64;
    });
    let [seeds, committed] =
        std::array::from_fn(|at| threads.iter().map(|seen| seen[at]).sum::<u64>());
    println!("{seeds} seeds, {committed} transactions committed, 0 failed");
}
