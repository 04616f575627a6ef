//! Test entry points: a fixed set of seeds, the mutation checks, replay of one seed, and a soak test.

use std::collections::BTreeMap;

use super::mutation::Mutation;
use super::world::World;
use crate::soak::{self, from_environment};

fn run(seed: u64, mutation: Mutation) -> Result<(), String> {
    World::new(seed, mutation).run()
}

#[test]
fn every_step_completes_or_reports_its_blocker_and_nothing_is_lost() {
    let mut counts = BTreeMap::new();
    for seed in 1..=40 {
        let mut world = World::new(seed, Mutation::None);
        assert_eq!(world.run(), Ok(()), "seed {seed}");
        for (name, count) in world.history.counts {
            *counts.entry(name).or_insert(0) += count;
        }
    }
    println!("{counts:?}");
    for (name, least) in [
        ("topic promoted", 40),
        ("group promoted", 20),
        ("transaction aborted", 3),
        ("leader killed while sealing", 1),
        ("failback finished", 15),
        ("failback refused", 2),
        ("source offset kept", 5),
        ("link created", 50),
    ] {
        assert!(counts.get(name) >= Some(&least), "too rare: {name}");
    }
}

/// `DOHLE_SIM_MUTATION` selects mutations by name.
#[test]
fn known_bugs_are_found() {
    let only: String = from_environment("DOHLE_SIM_MUTATION").unwrap_or_default();
    for (mutation, seed, by) in Mutation::FOUND {
        if format!("{mutation:?}").contains(&only) {
            soak::find(mutation, seed, by, run);
        }
    }
}

/// `DOHLE_SIM_SEED=7 cargo test -p dohle-sim links::runs::replay -- --ignored --nocapture`
#[test]
#[ignore = "runs the seed of DOHLE_SIM_SEED"]
fn replay() {
    let seed = from_environment("DOHLE_SIM_SEED").expect("DOHLE_SIM_SEED");
    let mut world = World::new(seed, Mutation::None);
    let result = world.run();
    println!("{:?}\n{}", world.profile, world.events.join("\n"));
    assert_eq!(result, Ok(()));
}

/// `DOHLE_SIM_SECONDS=3600 cargo test --release -p dohle-sim links::runs::soak -- --ignored --nocapture`
#[test]
#[ignore = "runs for DOHLE_SIM_SECONDS"]
fn soak() {
    soak::count(|seed| run(seed, Mutation::None));
}
