//! Test entry points: a few seeds for every test run, each bug that must be detected, and damage on all replicas at once.

use super::harm::overwrite;
use super::{Counts, DamageWorld, InjectedBug};
use crate::disk::CrashOutcome;
use crate::soak::{self, from_environment};
use dohle_protocol::record_batch::Batches;

const STEPS: u64 = 6_000;

fn run(seed: u64, bug: InjectedBug) -> (DamageWorld, Result<(), String>) {
    let mut world = DamageWorld::new(seed, bug);
    let ended = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| world.run(STEPS)));
    (world, ended.unwrap_or_else(|_| Err("a panic".to_owned())))
}

#[test]
fn one_damaged_node_costs_no_record_and_heals() {
    let mut all = Counts::default();
    for seed in 1..=30 {
        let (world, result) = run(seed, InjectedBug::None);
        assert_eq!(result, Ok(()), "seed {seed}");
        all.harms += world.counts.harms;
        all.repairs += world.counts.repairs;
    }
    assert!(
        all.harms > 100 && all.repairs > 20,
        "too little happened: {all:?}"
    );
}

fn run_with_quorum_acks(seed: u64) -> Result<(), String> {
    let mut world = DamageWorld::new(seed, InjectedBug::None);
    world.world.cluster.enable_quorum_acks(false);
    let result = world.run(STEPS);
    result.inspect_err(|_| println!("{}", world.world.cluster.events.join("\n")))
}

#[test]
fn a_damaged_member_of_a_quorum_set_costs_no_record_and_heals() {
    for seed in 1..=8 {
        assert_eq!(run_with_quorum_acks(seed), Ok(()), "seed {seed}");
    }
}

#[test]
#[ignore = "runs for DOHLE_SIM_SECONDS"]
fn quorum_soak() {
    soak::count(run_with_quorum_acks);
}

/// In these seeds, a power failure, damage in a closed segment and the loss of the manifest coincide.
#[test]
fn a_lost_manifest_hides_no_damage() {
    for seed in [1885668660740108, 1885668660740113, 1885668660740213] {
        assert_eq!(run(seed, InjectedBug::None).1, Ok(()), "seed {seed}");
    }
}

#[test]
fn the_faults_of_earlier_releases_are_found() {
    for (bug, first_seed) in [
        (InjectedBug::LogStartFollowsFiles, 6),
        (InjectedBug::UncheckedLogStart, 2),
        (InjectedBug::UnverifiedReads, 12),
        (InjectedBug::FollowersObey, 9),
        (InjectedBug::NoRepair, 1),
    ] {
        let is_found =
            |seed: &u64| run(*seed, bug).1.is_err() && run(*seed, InjectedBug::None).1.is_ok();
        let seed = (first_seed..first_seed + 200).find(is_found);
        println!("{bug:?} is found by seed {seed:?}");
        assert!(seed.is_some(), "{bug:?} is not found");
    }
}

#[test]
fn replicas_that_are_all_damaged_in_different_places_lose_nothing() {
    for seed in 1..=12 {
        let mut world = DamageWorld::new(seed, InjectedBug::None);
        (0..1_500).for_each(|_| world.step().unwrap());
        world.run_until_stable().unwrap();
        let replicas: Vec<usize> = world
            .world
            .cluster
            .replicas()
            .iter()
            .map(|node| node.id as usize - 1)
            .collect();
        let folders: Vec<_> = replicas
            .iter()
            .map(|at| world.folder(*at).unwrap())
            .collect();
        let cluster = &mut world.world.cluster;
        let end = cluster.nodes[replicas[0]]
            .partition
            .as_ref()
            .unwrap()
            .offsets()
            .log_end
            .0;
        for (rank, (at, folder)) in replicas.iter().zip(&folders).enumerate() {
            match seed % 2 {
                0 => cluster.stop(*at, CrashOutcome::Everything),
                _ => cluster.lose_power(*at, CrashOutcome::Everything),
            }
            cluster.nodes[*at].owes.1 = 0;
            let disk = &cluster.nodes[*at].disk;
            for (path, mut bytes) in disk
                .files_in(folder)
                .into_iter()
                .filter(|(path, _)| path.extension().is_some_and(|it| it == "log"))
            {
                let batches: Vec<_> = Batches::new(&bytes).map(|batch| batch.unwrap().0).collect();
                let mut position = 0;
                for header in batches {
                    // Batches have at most a few records, so no two replicas lose the same batch or adjacent ones.
                    if header.base_offset.0 % 25 == rank as i64 * 5 && header.next_offset().0 < end
                    {
                        bytes[position + [7, 11, 15, 20, 62][seed as usize % 5]] ^= 2;
                    }
                    position += header.size_in_bytes();
                }
                overwrite(disk, &path, &bytes);
            }
        }
        assert_eq!(world.run_until_stable(), Ok(()), "seed {seed}");
        assert!(world.counts.repairs > 0, "seed {seed}");
    }
}

/// `DOHLE_SIM_SEED=7 cargo test -p dohle-sim replication::damage::runs::replay -- --ignored --nocapture`
#[test]
#[ignore = "runs the seed of DOHLE_SIM_SEED"]
fn replay() {
    let (world, result) = run(
        from_environment("DOHLE_SIM_SEED").expect("DOHLE_SIM_SEED"),
        InjectedBug::None,
    );
    println!("{}", world.world.cluster.events.join("\n"));
    assert_eq!(result, Ok(()));
}

/// `DOHLE_SIM_SECONDS=3600 cargo test --release -p dohle-sim replication::damage::runs::soak -- --ignored --nocapture`
#[test]
#[ignore = "runs for DOHLE_SIM_SECONDS"]
fn soak() {
    let threads = soak::soak(
        |seed, (seeds, counts, failed): &mut (u64, Vec<Counts>, Vec<u64>)| {
            let (world, result) = run(seed, InjectedBug::None);
            if let Err(error) = result {
                println!("seed {seed}: {error:.300}");
                failed.push(seed);
            }
            *seeds += 1;
            counts.push(world.counts);
        },
    );
    let sum = |of: fn(&Counts) -> u64| {
        threads
            .iter()
            .flat_map(|(_, counts, _)| counts)
            .map(of)
            .sum::<u64>()
    };
    let seeds: u64 = threads.iter().map(|(seeds, ..)| seeds).sum();
    let failed: Vec<u64> = threads
        .iter()
        .flat_map(|(.., failed)| failed)
        .copied()
        .collect();
    println!(
        "{seeds} seeds, {} damaged files, {} repairs, {} yields, {} recopies",
        sum(|one| one.harms),
        sum(|one| one.repairs),
        sum(|one| one.yields),
        sum(|one| one.recopies)
    );
    assert!(failed.is_empty(), "failed seeds: {failed:?}");
}
