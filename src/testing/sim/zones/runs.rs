//! The seeds, required coverage and mutations of the simulation of zones.

use super::mutation::Mutation;
use super::world::{Faults, World};
use crate::runner::{Check, Simulation, catch_panic, count, from_environment};

static NO_FAULTS: Simulation<Mutation> =
    Simulation::new(&|seed, mutation| run(seed, Faults::None, mutation));
static STORE_FAULTS: Simulation<Mutation> =
    Simulation::new(&|seed, mutation| run(seed, Faults::Store, mutation));
static ALL_FAULTS: Simulation<Mutation> =
    Simulation::new(&|seed, mutation| run(seed, Faults::All, mutation));

fn run(seed: u64, faults: Faults, mutation: Mutation) -> Check {
    let mut world = World::new(seed, faults, mutation);
    catch_panic(|| world.run()).map_err(|error| format!("DOHLE_SIM_FAULTS={faults:?}: {error}"))?;
    let batches = world.history.batches.iter();
    count(
        "acknowledged",
        batches.filter(|batch| batch.is_acknowledged).count() as u64,
    );
    count("uploaded", world.history.uploaded_batches as u64);
    Ok(())
}

fn cover(simulation: &Simulation<'_, Mutation>, seeds: u64, failed_transfers: u64) {
    let minimums = [
        ("acknowledged", 100 * seeds + 1),
        ("uploaded", 50 * seeds + 1),
        ("failed transfers", failed_transfers),
    ];
    simulation.cover(1..=seeds, &minimums);
}

#[test]
fn batches_are_uploaded_once_and_do_not_cross_zones() {
    cover(&NO_FAULTS, 4, 0);
    assert_eq!(NO_FAULTS.check(1..=4).get("failed transfers"), 0);
}

#[test]
fn a_faulty_store_causes_only_a_bounded_delay() {
    cover(&STORE_FAULTS, 8, 1);
}

#[test]
fn records_and_transactions_survive_all_faults() {
    cover(&ALL_FAULTS, 20, 1);
}

#[test]
fn every_mutation_is_found() {
    NO_FAULTS.detect(&[
        (Mutation::NoProxies, 1, "crossed zones"),
        (Mutation::UploadTwice, 1, "were uploaded"),
    ]);
    STORE_FAULTS.detect(&[
        (Mutation::SkipChecksum, 3, "differs"),
        (Mutation::WaitForStore, 2, "delayed"),
        (Mutation::NoSweep, 1, "in the store"),
        (Mutation::UploadWithoutLeader, 1, "not for its leader"),
        (Mutation::NeverOutOfRange, 1, "keeps the invalid"),
        (Mutation::TrustLeaderStart, 1, "deleted offset"),
        (Mutation::NoLocalSearch, 1, "wrong time"),
        (Mutation::TrustLocalSearch, 1, "misses"),
        (Mutation::IgnoreHeartbeats, 1, "shows a proxy"),
    ]);
    ALL_FAULTS.detect(&[
        (Mutation::BypassForwarder, 2, "reordered"),
        (Mutation::ContinueAfterUnresolved, 1, "reordered"),
        (Mutation::ResendAfterFailure, 2, "duplicated"),
        (Mutation::AcknowledgeEarly, 1, "is lost"),
        (Mutation::IgnoreDisconnects, 9, "torn"),
        (Mutation::NoExpiry, 1, "in the cache"),
        (Mutation::AlwaysDelay, 1, "can be overtaken"),
        (Mutation::NoExpedite, 1, "can be overtaken"),
        (Mutation::AdmitUnknownProducers, 3, "reordered"),
        (Mutation::ForgetRejections, 1, "hangs"),
        (Mutation::TrustProxyEnd, 5, "resets the valid"),
        (Mutation::ExemptOnce, 18, "cannot find"),
        (Mutation::KeepEpoch, 1, "two leaders"),
    ]);
}

#[test]
#[ignore = "runs the seed of DOHLE_SIM_SEED"]
fn replay() {
    match from_environment::<String>("DOHLE_SIM_FAULTS").as_deref() {
        Some("None") => NO_FAULTS.replay(),
        Some("Store") => STORE_FAULTS.replay(),
        Some("All") | None => ALL_FAULTS.replay(),
        Some(other) => panic!("DOHLE_SIM_FAULTS must be None, Store or All, not {other}"),
    }
}

#[test]
#[ignore = "runs for DOHLE_SIM_SECONDS"]
fn soak() {
    let faults = |seed: u64| match seed % 25 {
        0 => Faults::None,
        1..=5 => Faults::Store,
        _ => Faults::All,
    };
    Simulation::new(&|seed, ()| run(seed, faults(seed), Mutation::None)).soak();
}
