//! The tests of the tiered storage simulation: a few seeds for every test run, the mutations, a soak and a replay.

use super::mutation::Mutation;
use super::world::World;
use crate::soak::{self, from_environment};
use dohle_tiered_logic::list::PAGE_SEGMENTS;

const STEPS: u64 = 6_000;
/// One in this many seeds starts with so many remote segments that the segment list needs more than one page.
const LONG_HISTORY_SEEDS: u64 = 50;

fn run(seed: u64, mutation: Mutation) -> (World, Result<(), String>) {
    let mut world = World::new(seed, mutation);
    let filled = match seed % LONG_HISTORY_SEEDS == 1 {
        true => world.fill(PAGE_SEGMENTS + 8),
        false => Ok(()),
    };
    let result = filled.and_then(|()| world.run(STEPS));
    (world, result)
}

#[test]
fn records_stay_readable_and_no_orphan_remains() {
    let (mut lists, mut remote_reads, mut late_requests, mut damaged) = (0, 0, 0, 0);
    for seed in 2..=10 {
        let (world, result) = run(seed, Mutation::None);
        assert_eq!(result, Ok(()), "seed {seed}");
        let (audit, store) = (&world.audit, world.store.0.borrow());
        let log_restarts: u64 = world
            .services
            .iter()
            .map(|service| service.log_restarts)
            .sum();
        println!(
            "seed {seed}: {} lists, {} leaders, {} unclean elections, {log_restarts} log restarts, {} retired tiers, {} deleted topics",
            audit.lists,
            world.cluster.leaders,
            audit.unclean_elections,
            audit.retired_tiers,
            world.deleted_topics
        );
        lists += audit.lists;
        remote_reads += world.remote_reads;
        late_requests += store.late_requests;
        damaged += store.damaged.len();
    }
    assert!(
        lists > 30 && remote_reads > 30 && late_requests > 3 && damaged > 3,
        "too few events: {lists} lists, {remote_reads} remote reads, {late_requests} late requests, {damaged} damaged objects"
    );
}

#[test]
fn a_history_of_several_pages_survives_the_faults() {
    let (world, result) = run(1, Mutation::None);
    assert_eq!(result, Ok(()));
    assert!(world.audit.most_segments > PAGE_SEGMENTS);
}

fn run_with_quorum_acks(seed: u64) -> Result<(), String> {
    let mut world = World::new(seed, Mutation::None);
    world.cluster.enable_quorum_acks(false);
    let result = world.run(STEPS);
    result.inspect_err(|_| println!("{}", world.cluster.events.join("\n")))
}

#[test]
fn records_stay_readable_with_quorum_acks() {
    for seed in [2, 4] {
        assert_eq!(run_with_quorum_acks(seed), Ok(()), "seed {seed}");
    }
}

#[test]
#[ignore = "runs for DOHLE_SIM_SECONDS"]
fn quorum_soak() {
    soak::count(run_with_quorum_acks);
}

#[test]
fn a_seed_determines_the_run() {
    let events = || run(3, Mutation::None).0.cluster.events;
    assert_eq!(events(), events());
}

fn find(mutation: Mutation, first_seed: u64, problem: &str) {
    soak::find(mutation, first_seed, problem, |seed, mutation| {
        run(seed, mutation).1
    });
}

#[test]
fn a_controller_that_ignores_the_leader_epoch_is_detected() {
    find(
        Mutation::IgnoreLeaderEpoch,
        2,
        "a former leader changed the head",
    );
}

#[test]
fn a_controller_that_ignores_the_revision_is_detected() {
    find(Mutation::IgnoreRevision, 2, "a listed object is missing");
}

#[test]
fn a_release_without_verification_is_detected() {
    find(Mutation::ReleaseUnverified, 2, "without an intact copy");
}

#[test]
fn publishing_before_the_upload_is_detected() {
    find(
        Mutation::PublishBeforeUpload,
        2,
        "a listed object is missing",
    );
}

#[test]
fn a_head_that_is_removed_before_the_purge_is_detected() {
    find(
        Mutation::ForgetWithoutPurge,
        2,
        "an orphaned object remains",
    );
}

#[test]
fn missing_sweeps_are_detected() {
    find(Mutation::NoSweep, 2, "an orphaned object remains");
}

#[test]
fn a_light_replica_without_producer_state_is_detected() {
    find(Mutation::NoProducerState, 2, "is stored twice");
}

#[test]
#[ignore = "runs for DOHLE_SIM_SECONDS"]
fn soak() {
    soak::count(|seed| run(seed, Mutation::None).1);
}

#[test]
#[ignore = "repeats DOHLE_SIM_SEED"]
fn replay() {
    let (world, result) = run(
        from_environment("DOHLE_SIM_SEED").unwrap_or(1),
        Mutation::None,
    );
    println!("{}", world.cluster.events.join("\n"));
    assert_eq!(result, Ok(()));
}
