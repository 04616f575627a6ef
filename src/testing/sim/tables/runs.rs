//! The tests of the table simulation: a few seeds for every test run, fixed scenarios, the mutations, a soak and a replay.

use super::mutation::Mutation;
use super::phases::TINY_PERMIT_BYTES;
use super::process::Process;
use super::topic::Kind;
use super::world::{MAIN, MAX_DELAY_MS, Outage, World};
use crate::runner::{Check, Simulation, check_seeds, count, soak_and_replay};
use dohle_iceberg_logic::{Ancestor, KeyScope};

const STEPS: u64 = 100;

fn run(seed: u64, mutation: Mutation) -> Check {
    let world = World::start(seed, mutation);
    let result = world.inject_faults(STEPS).and_then(|()| world.settle());
    world.stop();
    let state = world.state();
    count("dead letter", state.model.delivered as u64);
    for (&name, &amount) in &state.counts {
        count(name, amount);
    }
    result
}

/// A run without random faults. The table has one record when `scenario` starts.
pub(super) fn run_scenario(
    seed: u64,
    mutation: Mutation,
    scenario: &dyn Fn(&World) -> Check,
) -> Check {
    let world = World::start(seed, mutation);
    world.state().append(0, Kind::Value(1));
    let result = world
        .run_for(3000)
        .and_then(|()| scenario(&world))
        .and_then(|()| world.settle());
    world.stop();
    result
}

static SIMULATION: Simulation<Mutation> = Simulation::new(&run);
soak_and_replay!(SIMULATION);

#[test]
fn the_table_equals_the_topic_and_no_orphan_remains() {
    let expected = [
        "clock jump",
        "conflict",
        "crash",
        "dead letter",
        "foreign delete",
        "foreign expiry",
        "foreign rewrite",
        "foreign tag",
        "late request",
        "lost response",
        "merge",
        "proxy retry",
        "retention gap",
        "takeover",
        "truncation gap",
    ];
    SIMULATION.cover(1..=10, &expected.map(|name| (name, 3)));
}

#[test]
fn a_seed_determines_the_run() {
    SIMULATION.check_determinism(2);
}

fn run_outage(seed: u64, mutation: Mutation) -> Check {
    let outage = Outage {
        rejects_commits: seed % 3 != 2,
        loses_job_outputs: seed % 3 != 1,
    };
    run_scenario(seed, mutation, &|world| world.fail_permanently(outage))
}

#[test]
fn a_permanent_failure_leaves_bounded_garbage() {
    let outages = Simulation::new(&run_outage);
    outages.cover(1..=3, &[]);
    outages.detect(&[(Mutation::ForgetFailedCommit, 1, "the garbage grows")]);
}

#[test]
fn keys_that_move_between_lagging_partitions_keep_one_row() {
    check_seeds([1, 3, 9], |seed| {
        let world = World::start(seed, Mutation::None);
        world.state().settings.key_scope = Some(KeyScope::Topic);
        world.state().fault_permille = 4;
        let result = (0..100).try_for_each(|_| {
            let partition = world.below(2) as usize;
            match world.below(20) {
                0 => world.state().append(partition, Kind::Truncate),
                1..=3 => world.crash(Process::start(&world)),
                choice @ 4..=7 => {
                    world.state().settings.leaders = vec![Some(0), (choice < 6).then_some(1)]
                }
                count => world.state().produce(partition, count as u64 - 7),
            }
            world.run_for(world.below(1500))
        });
        world.state().heal();
        let result = result
            .and_then(|()| world.run_for(MAX_DELAY_MS))
            .and_then(|()| world.settle());
        world.stop();
        assert_eq!(result, Ok(()));
    });
}

/// Deletes unread records several times, and then restores the logs from a random offset on.
fn trim_and_restore(world: &World, name: &str) -> Check {
    let starts = Vec::from_iter(world.state().logs.iter().map(|log| log.start));
    for _ in 0..6 {
        let (partition, count) = (world.below(2) as usize, world.below(40));
        world.state().produce(partition, count as u64);
        let kept = world.below(1 + count);
        let start = world.state().logs[partition].end() - kept;
        world.state().logs[partition].start = start;
        world.run_for(world.below(3000))?;
    }
    for (partition, first) in starts.into_iter().enumerate() {
        let deleted = world.state().logs[partition].start - first;
        let start = first + world.below(2) * world.below(1 + deleted);
        world.state().logs[partition].start = start;
    }
    let mut state = world.state();
    let ancestor = Ancestor {
        topic_id: std::mem::replace(&mut state.settings.identity.topic_id, name.to_owned()),
        partitions: state.logs.iter().map(|log| (log.end(), 0)).collect(),
        merged_after: None,
    };
    state.settings.ancestors.push(ancestor);
    Ok(())
}

#[test]
fn restored_records_fill_the_gaps_once() {
    check_seeds([2, 4, 6, 8, 10, 12, 14, 24], |seed| {
        let world = World::start(seed, Mutation::None);
        world.state().fault_permille = 16;
        let result = ["first", "second"].into_iter().try_for_each(|name| {
            trim_and_restore(&world, name)?;
            world.crash(Process::start(&world));
            world.run_for(world.below(5000))
        });
        world.state().heal();
        let result = result
            .and_then(|()| world.run_for(MAX_DELAY_MS))
            .and_then(|()| world.settle());
        world.stop();
        assert_eq!(result, Ok(()));
        let state = world.state();
        for log in &state.logs {
            for entry in &log.entries[log.start as usize..] {
                let (row, model) = (&entry.row, &state.model);
                assert!(model.rows.contains(row) || model.bad_records.contains(row));
            }
        }
    });
}

#[test]
fn files_that_fill_a_permit_are_not_merged_forever() {
    let result = run_scenario(2, Mutation::None, &|world| {
        let mut state = world.state();
        state.permit_bytes = TINY_PERMIT_BYTES;
        state.settings.target_file_bytes = 1 << 20;
        state.settings.partition_by = Some(Vec::new());
        (0..245).for_each(|_| state.append(0, Kind::Value(2)));
        Ok(())
    });
    assert_eq!(result, Ok(()));
}

#[test]
fn a_busy_table_has_few_files_and_manifests() {
    // The smaller target leaves no data files to merge, so the manifests must be merged by themselves.
    for (seed, target_file_bytes, max_files) in [(1, 1 << 20, 20), (2, 1000, 31)] {
        let result = run_scenario(seed, Mutation::None, &|world| {
            world.state().settings.partition_by = Some(Vec::new());
            world.state().settings.target_file_bytes = target_file_bytes;
            for _ in 0..30 {
                world.state().append(0, Kind::Value(1));
                world.run_for(1000)?;
                let mut state = world.state();
                let table = state.tables[MAIN].metadata.clone();
                assert!(state.scan(&table)?.len() <= max_files);
                assert!(state.manifests(table.current_snapshot().unwrap())?.len() <= 18);
            }
            Ok(())
        });
        assert_eq!(result, Ok(()), "seed {seed}");
    }
}

#[test]
fn an_idle_committer_delivers_the_dead_letters_of_a_crashed_one() {
    let result = run_scenario(2, Mutation::None, &|world| {
        world.state().settings.commit_interval_ms = 7001;
        world.run_for(1000)?;
        world.state().append(0, Kind::Bad);
        let first = Process::start(world);
        while world.state().model.bad_records.is_empty() {
            assert!(world.state().now_ms < 5000, "the record was not committed");
            world.run_for(1)?;
        }
        let second = std::mem::replace(&mut world.state().committer, first);
        world.crash(second);
        Ok(())
    });
    assert_eq!(result, Ok(()));
}

#[test]
fn a_bad_update_pauses_only_its_partition_until_stale_rows_are_allowed() {
    let result = run_scenario(1, Mutation::None, &|world| {
        world.state().settings.allows_stale_rows = false;
        world.state().append(0, Kind::Bad);
        world.run_for(5000)?;
        let before = world.state().tables[MAIN].metadata.current_snapshot_id;
        world.state().append(1, Kind::Value(1));
        world.run_for(60_000)?;
        let mut state = world.state();
        assert!(state.model.bad_records.is_empty());
        assert_ne!(state.tables[MAIN].metadata.current_snapshot_id, before);
        state.settings.allows_stale_rows = true;
        Ok(())
    });
    assert_eq!(result, Ok(()));
}

#[test]
fn another_engine_may_delete_orphans_during_a_long_outage() {
    let result = run_scenario(2, Mutation::None, &|world| {
        world.state().outage.rejects_commits = true;
        world.state().append(0, Kind::Value(1));
        world.run_for(5000)?;
        let orphans = Vec::from_iter(world.state().orphans().into_iter().cloned());
        world.state().clock_errors_ms.fill(86_400_000);
        world.run_for(5000)?;
        world
            .state()
            .files
            .retain(|path, _| !orphans.contains(path));
        world.state().outage = Outage::default();
        Ok(())
    });
    assert_eq!(result, Ok(()));
}

#[test]
fn upserts_replace_the_rows_that_a_rollback_restores() {
    let world = World::start(1, Mutation::None);
    world.state().settings.is_maintained = false;
    let update_keys = || {
        (0..30).for_each(|_| world.state().append(0, Kind::Value(1)));
        world.run_for(5000)
    };
    let result = update_keys()
        .and_then(|()| update_keys())
        .and_then(|()| world.state().roll_back())
        .and_then(|()| update_keys());
    world.stop();
    assert_eq!(result, Ok(()));
    assert_eq!(world.state().progress(MAIN).positions[&0].offset, 90);
}

#[test]
fn every_mutation_is_detected() {
    SIMULATION.detect(&[
        (
            Mutation::UnconditionalCommit,
            2,
            "a round was committed twice",
        ),
        (
            Mutation::DeleteAfterConflict,
            2,
            "a referenced file was deleted",
        ),
        (
            Mutation::IgnoreFailedUpload,
            3,
            "a referenced file is missing",
        ),
        (Mutation::StaleKeyIndex, 1, "an unexpected row"),
        (Mutation::ReadAborted, 1, "an unexpected row"),
        (
            Mutation::IgnoreLeaderEpoch,
            1,
            "a truncation was not reported",
        ),
        (
            Mutation::SweepOldSnapshots,
            1,
            "a referenced file was deleted",
        ),
        (Mutation::NoSweep, 1, "orphaned files remain"),
        (Mutation::ForgetDelivery, 1, "events_dlq has a duplicate"),
        (Mutation::IgnoreOwner, 2, "another cluster changed"),
        (Mutation::WrongTotals, 1, "the summary has total-records"),
        (Mutation::PollCatalog, 1, "not quiet"),
    ]);
}
