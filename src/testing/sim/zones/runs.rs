//! Test entry points: a few seeds for every test run, replay of one seed, a timed soak test, and the mutation checks.

use super::history::History;
use super::mutation::Mutation;
use super::world::{Faults, World};
use crate::soak::{self, from_environment};

/// Each mutation, the faults that expose it, the first seed to try, and a part of the expected violation.
const MUTATIONS: &[(Mutation, Faults, u64, &str)] = &[
    (Mutation::BypassForwarder, Faults::All, 1, "reordered"),
    (
        Mutation::ContinueAfterUnresolved,
        Faults::All,
        1,
        "reordered",
    ),
    (Mutation::ResendAfterFailure, Faults::All, 1, "duplicated"),
    (Mutation::AcknowledgeEarly, Faults::All, 1, "is lost"),
    (Mutation::IgnoreDisconnects, Faults::All, 9, "torn"),
    (Mutation::SkipChecksum, Faults::Store, 1, "differs"),
    (Mutation::WaitForStore, Faults::Store, 1, "delayed"),
    (Mutation::NoSweep, Faults::Store, 1, "in the store"),
    (Mutation::NoExpiry, Faults::All, 1, "in the cache"),
    (Mutation::NoProxies, Faults::None, 1, "crossed zones"),
    (Mutation::UploadTwice, Faults::None, 1, "were uploaded"),
    (Mutation::AlwaysDelay, Faults::All, 1, "can be overtaken"),
    (Mutation::NoExpedite, Faults::All, 1, "can be overtaken"),
    (
        Mutation::UploadWithoutLeader,
        Faults::Store,
        1,
        "not for its leader",
    ),
    (Mutation::AdmitUnknownProducers, Faults::All, 1, "reordered"),
    (Mutation::ForgetRejections, Faults::All, 1, "hangs"),
    (Mutation::TrustProxyEnd, Faults::All, 5, "resets the valid"),
    (
        Mutation::NeverOutOfRange,
        Faults::Store,
        1,
        "keeps the invalid",
    ),
    (
        Mutation::TrustLeaderStart,
        Faults::Store,
        1,
        "deleted offset",
    ),
    (Mutation::NoLocalSearch, Faults::Store, 1, "wrong time"),
    (Mutation::TrustLocalSearch, Faults::Store, 1, "misses"),
    (
        Mutation::IgnoreHeartbeats,
        Faults::Store,
        1,
        "shows a proxy",
    ),
    (Mutation::ExemptOnce, Faults::All, 18, "cannot find"),
    (Mutation::KeepEpoch, Faults::All, 1, "two leaders"),
];

/// Repeats a failed run to print its trace.
fn run(seed: u64, faults: Faults) -> History {
    let mut world = World::new(seed, faults, Mutation::None);
    if let Err(violation) = world.run() {
        let _ = run_traced(seed, faults);
        panic!("DOHLE_SIM_SEED={seed} DOHLE_SIM_FAULTS={faults:?}: {violation}");
    }
    world.history
}

fn run_traced(seed: u64, faults: Faults) -> Result<(), String> {
    let mut world = World::new(seed, faults, Mutation::None);
    world.trace = Some(Vec::new());
    let result = world.run();
    println!("{}", world.trace.unwrap_or_default().join("\n"));
    result
}

fn run_seeds(seeds: usize, faults: Faults) {
    let (mut acknowledged, mut uploaded, mut failed) = (0, 0, 0);
    for seed in 1..=seeds {
        println!("seed {seed}");
        let history = run(seed as u64, faults);
        acknowledged += history
            .batches
            .iter()
            .filter(|batch| batch.is_acknowledged)
            .count();
        uploaded += history.uploaded_batches;
        failed += history.failed_transfers;
    }
    println!("{acknowledged} batches acknowledged, {uploaded} uploaded, {failed} transfers failed");
    assert!(
        acknowledged > 100 * seeds && uploaded > 50 * seeds,
        "too little happened"
    );
    assert_eq!(failed == 0, faults == Faults::None);
}

#[test]
fn batches_are_uploaded_once_and_do_not_cross_zones() {
    run_seeds(4, Faults::None);
}

#[test]
fn a_faulty_store_causes_only_a_bounded_delay() {
    run_seeds(8, Faults::Store);
}

#[test]
fn records_and_transactions_survive_all_faults() {
    run_seeds(20, Faults::All);
}

#[test]
fn every_mutation_is_found() {
    for &(mutation, faults, first, violation) in MUTATIONS {
        soak::find(mutation, first, violation, |seed, mutation| {
            World::new(seed, faults, mutation).run()
        });
    }
}

/// `DOHLE_SIM_SEED=7 DOHLE_SIM_FAULTS=Store cargo test -p dohle-sim zones::runs::replay -- --ignored --nocapture`
#[test]
#[ignore = "runs the seed of DOHLE_SIM_SEED"]
fn replay() {
    let seed = from_environment("DOHLE_SIM_SEED").expect("DOHLE_SIM_SEED");
    let faults = match from_environment::<String>("DOHLE_SIM_FAULTS").as_deref() {
        Some("None") => Faults::None,
        Some("Store") => Faults::Store,
        Some("All") | None => Faults::All,
        Some(other) => panic!("DOHLE_SIM_FAULTS must be None, Store or All, not {other}"),
    };
    assert_eq!(run_traced(seed, faults), Ok(()));
}

/// `DOHLE_SIM_SECONDS=3600 cargo test --release -p dohle-sim zones::runs::soak -- --ignored --nocapture`
#[test]
#[ignore = "runs for DOHLE_SIM_SECONDS"]
fn soak() {
    soak::count(|seed| {
        let faults = match seed % 25 {
            0 => Faults::None,
            1..=5 => Faults::Store,
            _ => Faults::All,
        };
        run(seed, faults);
        Ok(())
    });
}
