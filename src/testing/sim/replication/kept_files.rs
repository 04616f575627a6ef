//! Deletes the topic at many moments of a run with faults, on a copy of the metadata, and plans its restore from the replicas' logs.
//!
//! Whichever replicas respond, a plan that counts as complete must have every committed record, and so must each replica that would adopt its files.
//! For the live topic, each replica that offers a snapshot at another's committed position must have the same records.

use super::mutation::Mutation as ReplicationMutation;
use super::node::CrashRemains;
use super::world::World;
use crate::runner::{Check, Simulation, count, soak_and_replay};
use dohle_base::kept_log::KeptKind;
use dohle_base::types::{NodeId, TimestampMs};
use dohle_controller::command::Command;
use dohle_controller::deletions::{DELETION_GRACE_OPTION, KeptPartition, TopicDeletion};
use dohle_controller::testing::{run, store_option};
use dohle_restore_logic::topic_restore::files::{Survey, choose};

const STEPS: u64 = 6_000;
const STEPS_PER_DELETION: u64 = 25;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mutation {
    /// Replicas that were out of sync count as complete.
    TrustEveryReplica,
    /// One member of a quorum set counts as complete.
    TrustOneMember,
    /// A replica offers a snapshot at any offset that it has reached, whatever its epoch.
    IgnoreEpochs,
}

/// What the controller would store with a deletion now.
fn deletion(world: &World) -> Option<KeptPartition> {
    let (mut image, id) = (
        world.cluster.versions.last()?.image.clone(),
        world.cluster.topic(),
    );
    image.brokers().next()?;
    store_option(&mut image, DELETION_GRACE_OPTION, "1");
    image.topic_by_id(id)?;
    run(&mut image, Command::DeleteTopics(vec![id]));
    TopicDeletion::of(&image, id)?.what.partitions.pop()
}

fn check_restores(world: &World, mutation: Option<Mutation>) -> Check {
    let Some(mut deleted) = deletion(world) else {
        return Ok(());
    };
    match mutation {
        Some(Mutation::TrustEveryReplica) => deleted.in_sync.clone_from(&deleted.replicas),
        Some(Mutation::TrustOneMember) => deleted.needed = 1,
        Some(Mutation::IgnoreEpochs) | None => {}
    }
    let (nodes, topic) = (&world.cluster.nodes, world.cluster.topic());
    let logs = Vec::from_iter(nodes.iter().filter_map(|node| {
        let partition = node.partition_of(topic).ok()?;
        let log = partition.with_log(|log| log.describe(KeptKind::Deleted, TimestampMs(0)));
        Some((NodeId(node.id), vec![log]))
    }));
    let mut complete = std::collections::BTreeSet::new();
    for responders in 1..1_usize << logs.len() {
        let responses = logs.iter().enumerate();
        let responses = responses.filter(|(at, _)| responders & 1 << at != 0);
        let survey = Survey::from_iter(responses.map(|(_, response)| response.clone()));
        match choose(&survey, Some(&deleted)).filter(|choice| choice.is_complete) {
            Some(choice) => complete.extend(choice.equals),
            None => count("incomplete plans", 1),
        }
    }
    for node in nodes
        .iter()
        .filter(|node| complete.contains(&NodeId(node.id)))
    {
        count("complete logs", 1);
        let files = CrashRemains {
            topic,
            owed: i64::MAX,
            records: node.records(0, i64::MAX),
        };
        let judged = world.history.judge_files(node.id, &files);
        judged.map_err(|error| format!("a restore omits records: {error}"))?;
    }
    Ok(())
}

fn check_snapshots(world: &World, mutation: Option<Mutation>) -> Check {
    let (topic, now) = (world.cluster.topic(), TimestampMs(0));
    let nodes = world.cluster.nodes.iter();
    let replicas =
        Vec::from_iter(nodes.filter_map(|node| Some((node, node.partition_of(topic).ok()?))));
    for (source, planned) in &replicas {
        let end = planned.offsets().high_watermark;
        let Some(epoch) = planned.with_log(|log| log.epoch_of(end.plus(-1))) else {
            continue;
        };
        for (node, partition) in replicas.iter().filter(|(node, _)| node.id != source.id) {
            let snapshot = partition.with_log(|log| {
                let own = log.epoch_of(end.plus(-1));
                let own = own.filter(|_| mutation == Some(Mutation::IgnoreEpochs));
                log.describe_to((own.unwrap_or(epoch), end), now)
            });
            if snapshot.is_none() {
                continue;
            }
            count("snapshots of other replicas", 1);
            let theirs = node.records(0, end.0);
            for record in source.records(0, end.0) {
                let other = theirs.binary_search_by_key(&record.offset, |own| own.offset);
                if other.is_ok_and(|at| theirs[at] != record) {
                    return Err(format!(
                        "the snapshot of node {} differs at offset {}",
                        node.id, record.offset
                    ));
                }
            }
        }
    }
    Ok(())
}

/// Odd seeds have `quorum.acks`.
fn run_seed(seed: u64, mutation: Option<Mutation>) -> Check {
    let mut world = World::new(seed, ReplicationMutation::None);
    if seed % 2 == 1 {
        world.cluster.enable_quorum_acks(false);
    }
    for step in 1..=STEPS {
        world.step()?;
        if step % STEPS_PER_DELETION == 0 {
            check_restores(&world, mutation)?;
            check_snapshots(&world, mutation)?;
        }
    }
    Ok(())
}

static SIMULATION: Simulation<Option<Mutation>> = Simulation::new(&run_seed);
soak_and_replay!(SIMULATION);

#[test]
fn a_complete_plan_has_every_committed_record() {
    SIMULATION.cover(
        1..=8,
        &[
            ("complete logs", 500),
            ("incomplete plans", 100),
            ("snapshots of other replicas", 500),
        ],
    );
}

#[test]
fn mutations_are_detected() {
    SIMULATION.detect(&[
        (Some(Mutation::TrustEveryReplica), 2, "omits records"),
        (Some(Mutation::TrustOneMember), 3, "omits records"),
        (Some(Mutation::IgnoreEpochs), 13, "differs at offset"),
    ]);
}
