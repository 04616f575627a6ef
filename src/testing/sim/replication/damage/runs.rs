//! Test entry points: a few seeds for every test run, each bug that must be detected, and damage on all replicas at once.

use super::harm::overwrite;
use super::{DamageWorld, InjectedBug};
use crate::disk::CrashOutcome;
use crate::runner::{ANY_FAILURE, Check, Simulation, check_seeds, count, soak_and_replay};
use dohle_protocol::record_batch::Batches;

const STEPS: u64 = 6_000;

fn run(seed: u64, bug: InjectedBug, has_quorum_acks: bool) -> Check {
    let mut world = DamageWorld::new(seed, bug);
    if has_quorum_acks {
        world.world.cluster.enable_quorum_acks(false);
    }
    world.run(STEPS)?;
    count("repairs", world.repairs);
    Ok(())
}

static SIMULATION: Simulation<InjectedBug> =
    Simulation::searching(200, &|seed, bug| run(seed, bug, false));
static QUORUM: Simulation<InjectedBug> = Simulation::new(&|seed, bug| run(seed, bug, true));
soak_and_replay!(SIMULATION);
soak_and_replay!(QUORUM, quorum_soak, quorum_replay);

#[test]
fn one_damaged_node_costs_no_record_and_heals() {
    SIMULATION.cover(1..=30, &[("damaged files", 101), ("repairs", 21)]);
}

#[test]
fn a_damaged_member_of_a_quorum_set_costs_no_record_and_heals() {
    QUORUM.cover(1..=8, &[]);
}

/// In these seeds, a power failure, damage in a closed segment and the loss of the manifest coincide.
#[test]
fn a_lost_manifest_hides_no_damage() {
    SIMULATION.check([1885668660740108, 1885668660740113, 1885668660740213]);
}

#[test]
fn the_faults_of_earlier_releases_are_found() {
    SIMULATION.detect(&[
        (InjectedBug::LogStartFollowsFiles, 13, ANY_FAILURE),
        (InjectedBug::UncheckedLogStart, 11, ANY_FAILURE),
        (InjectedBug::UnverifiedReads, 12, ANY_FAILURE),
        (InjectedBug::FollowersObey, 666, ANY_FAILURE),
        (InjectedBug::NoRepair, 1, ANY_FAILURE),
    ]);
}

#[test]
fn replicas_that_are_all_damaged_in_different_places_lose_nothing() {
    check_seeds(1..=12, |seed| {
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
        assert_eq!(world.run_until_stable(), Ok(()));
        assert!(world.repairs > 0);
    });
}
