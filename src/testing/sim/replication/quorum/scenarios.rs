//! Scripts that begin with the quorum set 1, 2 and 3 and leader 1. The invariants are checked after every step.

use self::Step::*;
use crate::chance::Chance;
use crate::disk::CrashOutcome;
use crate::replication::cluster::Cluster;
use crate::replication::mutation::Mutation;
use crate::replication::world::World;
use crate::runner::{catch_panic, check_script};
use dohle_base::types::{AppendOrigin, NodeId, Offset};
use dohle_controller::quorum::mutation::{ENABLED, QuorumMutation};
use dohle_log::{AppendSource, CheckpointKind};
use dohle_protocol::compression::Compression;
use dohle_protocol::record_batch::BatchBuilder;

/// The numbers are node ids.
#[derive(Debug, Clone, Copy)]
enum Step {
    Produce(usize),
    Flush(usize),
    /// Fetches, flushes and acknowledges.
    Replicate(usize),
    FetchOnly(usize),
    /// Like `Replicate`, from node 1, which does not know that it was replaced.
    ReplicateStale(usize),
    /// Every node but this one applies the metadata.
    Learn(usize),
    /// The controller decides the leader's request, if there is one.
    Request(usize),
    LoseRequest(usize),
    Fence(usize),
    Unfence(usize),
    Elect(i32),
    Reassign(&'static [i32]),
    Switch(bool),
    Checkpoint(usize),
    PowerCut(usize),
    /// Creates the directory of an empty log, and restarts the node without a power failure.
    Restart(usize),
    EmptyDisk(usize),
    /// Unlike `EmptyDisk`, the controller does not learn of it.
    LoseLog(usize),
    Wait(u64),
    /// Asserts the leader, and that it is confirmed.
    Serves(i32),
    IsUnconfirmed,
    IsMember(i32),
}

const LEARN: Step = Learn(0);
const SETUP: &[Step] = &[
    LEARN,
    Replicate(2),
    Replicate(3),
    Request(1),
    LEARN,
    IsMember(3),
];
/// Commits a record that node 2, the next leader, lacks.
const SKIP_2: &[Step] = &[Produce(1), Flush(1), Replicate(3)];

fn apply(world: &mut World, step: Step) {
    let cluster = &mut world.cluster;
    match step {
        Produce(id) if QuorumMutation::AppendUnconfirmed.is_enabled() && id != 1 => {
            append_unchecked(cluster, id - 1);
        }
        Produce(id) => world.produce(id - 1),
        Flush(id) => cluster.nodes[id - 1].flush(),
        Replicate(id) | ReplicateStale(id) => {
            for _ in 0..12 {
                match step {
                    Replicate(_) => cluster.fetch(id - 1),
                    _ => cluster.fetch_from_former_leader(id - 1, 0),
                }
                cluster.nodes[id - 1].flush();
            }
        }
        FetchOnly(id) => (0..12).for_each(|_| cluster.fetch(id - 1)),
        Learn(except) => cluster.all_but(except),
        Request(id) => cluster.change_isr(id - 1),
        LoseRequest(id) => {
            let partition = cluster.nodes[id - 1].partition.as_ref().unwrap();
            assert!(partition.propose_change(|_| true).is_some());
            partition.isr_unanswered();
        }
        Fence(id) => cluster.fence(id - 1, true),
        Unfence(id) => cluster.fence(id - 1, false),
        Elect(id) => cluster.elect(id),
        Reassign(replicas) => cluster.move_to(replicas),
        Switch(is_enabled) => cluster.switch_quorum_acks(is_enabled),
        Checkpoint(id) => {
            let partitions = cluster.nodes[id - 1].partitions().unwrap();
            partitions.checkpoint(CheckpointKind::HighWatermark);
        }
        PowerCut(id) | EmptyDisk(id) | LoseLog(id) => {
            cluster.lose_power(id - 1, CrashOutcome::Nothing);
            let node = &mut cluster.nodes[id - 1];
            match step {
                EmptyDisk(_) => node.replace_disks(usize::MAX),
                LoseLog(_) => node.lose_logs(),
                _ => {}
            }
            node.is_damaged = matches!(step, LoseLog(_));
            cluster.start(id - 1);
        }
        Restart(id) => {
            cluster.nodes[id - 1]
                .partitions()
                .unwrap()
                .maker()
                .create_pending();
            cluster.lose_power(id - 1, CrashOutcome::Everything);
            cluster.start(id - 1);
        }
        Wait(ms) => cluster.pass(ms),
        Serves(id) => assert_eq!(
            (cluster.leader(), cluster.state().is_unconfirmed()),
            (id, false)
        ),
        IsUnconfirmed => assert!(cluster.state().is_unconfirmed()),
        IsMember(id) => assert!(cluster.state().is_quorum_member(NodeId(id))),
    }
}

fn append_unchecked(cluster: &Cluster, at: usize) {
    let (now, epoch) = (cluster.time(), cluster.state().leader_epoch);
    let mut batch = BatchBuilder::new(Offset::ZERO, Compression::None);
    batch.append(now, None, Some(b"early"), &[]);
    let (batch, source) = (batch.build(), AppendSource::from(AppendOrigin::Client));
    let partition = cluster.nodes[at].partition.as_ref().unwrap();
    partition
        .with_log(|log| log.append_as_leader(&batch, epoch, source, now))
        .unwrap();
}

fn play(script: &[&[Step]], mutation: Option<QuorumMutation>) -> Result<(), String> {
    let of_followers = match mutation {
        Some(QuorumMutation::AcknowledgeBeforeFlush) => Mutation::AnswerBeforeFlush,
        // This mutation skips the checks before a truncation.
        Some(QuorumMutation::TruncateUnconfirmed) => Mutation::BelieveTheDisk,
        _ => Mutation::None,
    };
    let mut cluster = Cluster::new(Chance::new(7), true, of_followers);
    cluster.is_calm = true;
    cluster.enable_quorum_acks(false);
    let mut world = World::with(cluster);
    SETUP.iter().for_each(|step| apply(&mut world, *step));
    ENABLED.set(mutation);
    let played = catch_panic(|| {
        script.concat().into_iter().try_for_each(|step| {
            apply(&mut world, step);
            world.poll_responses()?;
            world.cluster.check_quorum()
        })
    });
    ENABLED.set(None);
    played.and_then(|()| world.run_until_stable())
}

#[test]
fn each_violation_of_the_rules_is_detected() {
    use QuorumMutation::*;
    #[rustfmt::skip]
    let table: [(QuorumMutation, &[&[Step]]); 13] = [
        (ServeUnconfirmed, &[SKIP_2, &[Fence(1), LEARN]]),
        (FencingClearsSet, &[SKIP_2, &[Fence(3)]]),
        (AcknowledgeOlderTerm, &[&[Fence(1), Learn(1), Replicate(3), Request(2), Produce(1), Flush(1), ReplicateStale(3)]]),
        (RequestBeforeRuleHolds, &[SKIP_2, &[Fence(3), LEARN, Request(1)]]),
        (IgnoreRequestedRule, &[&[Switch(false), LEARN, Request(1)], SKIP_2]),
        (IgnoreOldRule, &[&[Switch(false), LEARN, Request(1), Switch(true), LEARN, LoseRequest(1)], SKIP_2]),
        (EmptiedStaysMember, &[SKIP_2, &[EmptyDisk(3)]]),
        (JoinWithoutFetch, &[&[Produce(1), Elect(2), LEARN, Replicate(3), Wait(120), Request(2), LEARN, Produce(2)]]),
        (TruncateUnconfirmed, &[SKIP_2, &[Fence(1), LEARN, Replicate(3)]]),
        (AcknowledgeBeforeFlush, &[&[Produce(1), Flush(1), FetchOnly(2)]]),
        (CountUnflushedLeader, &[&[Produce(1), Replicate(2)]]),
        (NonMemberConfirms, &[SKIP_2, &[Reassign(&[1, 2, 3, 4, 5]), Fence(1), LEARN, Wait(120), Replicate(4), Request(2)]]),
        (AppendUnconfirmed, &[SKIP_2, &[Fence(1), LEARN, Produce(2)]]),
    ];
    for (mutation, script) in table {
        let expected = match mutation {
            JoinWithoutFetch | AppendUnconfirmed => "diverge",
            _ => "lacks committed records",
        };
        check_script(Some(mutation), expected, |mutation| play(script, mutation));
    }
}

#[test]
fn a_lagging_leader_yields_and_stays_a_member() {
    let yields = [Fence(1), LEARN, Replicate(3), Request(2), IsMember(2)];
    let confirms = [LEARN, Replicate(2), Request(3), Serves(3)];
    play(&[SKIP_2, &yields, &confirms], None).unwrap();
}

#[test]
fn a_topic_with_automatic_unclean_elections_gets_no_set() {
    let mut cluster = Cluster::new(Chance::new(7), true, Mutation::None);
    cluster.is_calm = true;
    cluster.allow_unclean_elections();
    cluster.enable_quorum_acks(false);
    let mut world = World::with(cluster);
    for step in [LEARN, Replicate(2), Replicate(3), Request(1)] {
        apply(&mut world, step);
    }
    assert_eq!(world.cluster.state().quorum_set(), None);
}

#[test]
fn uncommitted_records_do_not_undo_a_handover() {
    let longer = [Produce(1), Elect(2), LEARN, Replicate(1), Request(2)];
    play(&[&longer, &[Replicate(3), Request(2), Serves(2)]], None).unwrap();
}

#[test]
fn a_new_leader_waits_for_the_lease_of_a_silent_predecessor() {
    let early = [Elect(2), Learn(1), Replicate(3), Request(2), IsUnconfirmed];
    play(&[&early, &[Wait(120), Request(2), Serves(2)]], None).unwrap();
}

#[test]
fn a_crash_of_the_lagging_member_is_not_taken_for_damage() {
    // Without a first flush, the crash would remove the directory, which counts as a possible loss.
    let commits = [
        Produce(1),
        Flush(1),
        Produce(1),
        Replicate(2),
        Replicate(3),
        Checkpoint(1),
    ];
    play(&[&commits, &[PowerCut(1), Request(1), IsMember(1)]], None).unwrap();
}

#[test]
fn a_member_that_has_lost_records_confirms_no_leader() {
    let loses = [Checkpoint(3), LoseLog(3), Fence(1), LEARN];
    let waits = [Wait(120), Replicate(3), Request(2), IsUnconfirmed];
    play(&[SKIP_2, &loses, &waits], None).unwrap();
}

#[test]
fn the_third_member_reveals_an_unnoticed_loss() {
    let loses = [LoseLog(3), Elect(2), LEARN, Replicate(3), Request(2)];
    let yields = [Replicate(1), Request(2), IsUnconfirmed];
    play(&[SKIP_2, &loses, &yields], None).unwrap();
}

#[test]
fn a_member_that_restarts_with_an_empty_log_confirms_no_leader_with_records() {
    let first = [Produce(1), Flush(1), Replicate(2), Replicate(3)];
    let loses = [LoseLog(3), Unfence(3), Fence(1), LEARN];
    let waits = [Wait(120), Replicate(3), Request(2), IsUnconfirmed];
    play(&[&first, SKIP_2, &loses, &waits], None).unwrap();
}

#[test]
fn two_members_of_an_empty_partition_confirm_a_leader_after_a_restart() {
    let restarts = [Restart(3), Unfence(3), Fence(1), LEARN];
    let confirms = [Wait(120), Replicate(3), Request(2), Serves(2)];
    play(&[&restarts, &confirms], None).unwrap();
}
