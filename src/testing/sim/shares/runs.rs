//! Test entry points: a few seeds for every test run, replay of one seed, a timed soak test, and the mutation checks.

use super::mutation::Mutation;
use super::world::World;
use crate::soak::{self, from_environment};

const STEPS: u64 = 8_000;

fn run(seed: u64, mutation: Mutation) -> (World, Result<(), String>) {
    let mut world = World::new(seed, mutation);
    let result = world.run(STEPS);
    (world, result)
}

/// The counts of deliveries, confirmed records, dead letters, leader loads and coordinator loads.
type RunCounts = [u64; 5];

fn run_and_count(seed: u64, seen: &mut RunCounts) {
    let (world, result) = run(seed, Mutation::None);
    assert_eq!(result, Ok(()), "seed {seed}");
    let history = &world.around.history;
    let counts = [
        history.deliveries,
        history.confirmed,
        history.dead_letters,
        world.loads,
        world.around.coordinators.loads,
    ];
    for (sum, count) in seen.iter_mut().zip(counts) {
        *sum += count;
    }
}

fn in_words([deliveries, confirmed, dead, leaders, coordinators]: RunCounts) -> String {
    format!(
        "{deliveries} deliveries, {confirmed} confirmed, {dead} dead letters, by {leaders} leaders and {coordinators} coordinators"
    )
}

#[test]
fn a_record_is_acknowledged_once_or_delivered_again() {
    let mut seen = RunCounts::default();
    (1..=12).for_each(|seed| run_and_count(seed, &mut seen));
    println!("{}", in_words(seen));
    let least = [2_000, 1_200, 60, 50, 30];
    let mut both = seen.iter().zip(least);
    assert!(
        both.all(|(seen, least)| *seen > least),
        "too little happened"
    );
}

/// `DOHLE_SIM_MUTATION` selects one mutation.
#[test]
fn known_mistakes_are_found() {
    let only: String = from_environment("DOHLE_SIM_MUTATION").unwrap_or_default();
    for (mutation, seed, by) in Mutation::FOUND {
        if format!("{mutation:?}").contains(&only) {
            soak::find(mutation, seed, by, |seed, mutation| run(seed, mutation).1);
        }
    }
}

/// `DOHLE_SIM_SEED=7 cargo test -p dohle-sim shares::runs::replay -- --ignored --nocapture`
#[test]
#[ignore = "runs the seed of DOHLE_SIM_SEED"]
fn replay() {
    let seed = from_environment("DOHLE_SIM_SEED").expect("DOHLE_SIM_SEED");
    let (world, result) = run(seed, Mutation::None);
    println!("The records:\n{}", world.cluster.events.join("\n"));
    let states = &world.around.coordinators.cluster;
    println!("What is stored of them:\n{}", states.events.join("\n"));
    assert_eq!(result, Ok(()));
}

/// `DOHLE_SIM_SECONDS=3600 cargo test --release -p dohle-sim shares::runs::soak -- --ignored --nocapture`
#[test]
#[ignore = "runs for DOHLE_SIM_SECONDS"]
fn soak() {
    let threads = soak::soak(|seed, (seeds, seen): &mut (u64, RunCounts)| {
        run_and_count(seed, seen);
        *seeds += 1;
    });
    let seeds: u64 = threads.iter().map(|(seeds, _)| seeds).sum();
    let seen = std::array::from_fn(|at| threads.iter().map(|(_, seen)| seen[at]).sum());
    println!("{seeds} seeds, {}, 0 failed", in_words(seen));
}
