//! Scripted scenarios in which other systems lost records. Each must pass without a mutation, and fail with the mutation that restores the bug.
//!
//! A scenario specifies the actions of each node. Afterward, all nodes restart, and the history is checked as after a random run.

use super::cluster::Cluster;
use super::fetches::Fetch;
use super::mutation::Mutation;
use super::world::World;
use crate::chance::Chance;
use crate::disk::CrashOutcome;
use crate::runner::check_script;
use dohle_base::types::NodeId;

struct Scenario {
    name: &'static str,
    old_rule: Mutation,
    /// Whether `durable.acks` is enabled.
    durable: bool,
    play: fn(&mut World) -> Result<(), String>,
}

const SCENARIOS: [Scenario; 19] = [
    Scenario {
        name: "KAFKA-1211: a new leader's follower had more than it knew to be committed",
        old_rule: Mutation::TruncateToHighWatermark,
        durable: true,
        play: leader_dies_before_followers_hear,
    },
    Scenario {
        name: "KIP-101: everybody starts again, and knows of nothing that is committed",
        old_rule: Mutation::TruncateToHighWatermark,
        durable: true,
        play: all_nodes_restart,
    },
    Scenario {
        name: "KIP-279, KAFKA-6361: two leaders in quick succession, each with an end of its own",
        old_rule: Mutation::TruncateToEndOfEpoch,
        durable: true,
        play: leaders_in_quick_succession,
    },
    Scenario {
        name: "KIP-320: a fetch comes late, when its follower has cut what it says to have",
        old_rule: Mutation::FetchWithoutEpoch,
        durable: true,
        play: late_fetch,
    },
    Scenario {
        name: "KIP-320: a consumer asks a leader that does not know that it is none any more",
        old_rule: Mutation::ReadWithoutEpoch,
        durable: true,
        play: consumer_at_old_leader,
    },
    Scenario {
        name: "KIP-966: the last one in sync loses its power, and what was only in its memory",
        old_rule: Mutation::LastInSyncStays,
        durable: false,
        play: last_replica_standing,
    },
    Scenario {
        name: "less is enough from now on, and the leader goes on without who was eligible",
        old_rule: Mutation::EligibleForEver,
        durable: true,
        play: less_is_enough,
    },
    Scenario {
        name: "a leader does not hear that a follower is in sync now",
        old_rule: Mutation::ForgetUnanswered,
        durable: true,
        play: isr_unanswered,
    },
    Scenario {
        name: "records are to be on disk from now on, and those of before were in a memory that is gone",
        old_rule: Mutation::JudgeByTodaysOption,
        durable: false,
        play: switched_on_too_late,
    },
    Scenario {
        name: "the power of all fails, and one of them stays away",
        old_rule: Mutation::ForgetWhoStartsAgain,
        durable: true,
        play: one_stays_away,
    },
    Scenario {
        name: "all stop as they should, and one of them stays away",
        old_rule: Mutation::ForgetCleanStops,
        durable: false,
        play: one_stays_away_after_a_stop,
    },
    Scenario {
        name: "nobody is left who has everything, and a leader that lacks records is allowed",
        old_rule: Mutation::ElectLater,
        durable: true,
        play: unclean_election,
    },
    Scenario {
        name: "a follower is exchanged while a producer waits for it",
        old_rule: Mutation::EndWaitsWithEpoch,
        durable: true,
        play: follower_exchanged,
    },
    Scenario {
        name: "a server that leads nothing takes long to stop, and a producer waits for it",
        old_rule: Mutation::StopWithoutLeave,
        durable: true,
        play: follower_stops,
    },
    Scenario {
        name: "a leader starts again without what its followers have got of it, and leads on",
        old_rule: Mutation::ServeUnregistered,
        durable: true,
        play: leads_on,
    },
    Scenario {
        name: "all start again, and the leader's log is gone",
        old_rule: Mutation::BelieveTheDisk,
        durable: true,
        play: log_is_gone,
    },
    Scenario {
        name: "a follower loses power while its fetch waits at the leader",
        old_rule: Mutation::ReportBeforeFlush,
        durable: true,
        play: follower_loses_unflushed_records,
    },
    Scenario {
        name: "a follower with unflushed records gets a leader of an older release",
        old_rule: Mutation::PipelineWithoutConfirmation,
        durable: true,
        play: older_release_takes_over,
    },
    Scenario {
        name: "the same, after its previous leader confirmed pipelining",
        old_rule: Mutation::KeepConfirmationAfterReconnect,
        durable: true,
        play: older_release_takes_over,
    },
];

impl World {
    /// Writes one record to a node that considers itself the leader.
    pub(super) fn writes(&mut self, node: usize) {
        self.produce(node - 1);
    }
}

/// Node 3 fetches a record and continues to fetch, but does not flush it.
fn leave_record_unflushed(world: &mut World) {
    world.writes(1);
    world.cluster.copies(2);
    world.cluster.copies(3);
    world.writes(1);
    world.cluster.nodes[2].is_disk_busy = true;
    world.cluster.copies(3);
}

fn lose_unflushed_record(world: &mut World) -> Result<(), String> {
    world.poll_responses()?;
    world.cluster.nodes[2].is_disk_busy = false;
    world.cluster.fails(3, CrashOutcome::Nothing);
    Ok(())
}

fn follower_loses_unflushed_records(world: &mut World) -> Result<(), String> {
    leave_record_unflushed(world);
    world.cluster.copies(2);
    (0..10).for_each(|_| world.cluster.fetch(2));
    lose_unflushed_record(world)
}

fn older_release_takes_over(world: &mut World) -> Result<(), String> {
    world.cluster.nodes[1].is_old_release = true;
    leave_record_unflushed(world);
    world.cluster.copies(2);
    world.cluster.fails(1, CrashOutcome::Everything);
    assert_eq!(world.cluster.leader(), 2);
    (0..10).for_each(|_| world.cluster.fetch(2));
    world.history.show(&mut world.cluster.nodes[1])?;
    lose_unflushed_record(world)
}

fn leader_dies_before_followers_hear(world: &mut World) -> Result<(), String> {
    world.writes(1);
    world.cluster.copies(2);
    world.cluster.copies(3);
    world.poll_responses()?;
    world.cluster.fails(1, CrashOutcome::Everything);
    assert_eq!(
        (world.history.acknowledged(), world.cluster.leader()),
        (1, 2)
    );
    world.cluster.fails(2, CrashOutcome::Everything);
    assert_eq!(world.cluster.leader(), 3);
    Ok(())
}

fn all_nodes_restart(world: &mut World) -> Result<(), String> {
    world.writes(1);
    world.cluster.copies(2);
    world.cluster.copies(3);
    world.poll_responses()?;
    (0..3).for_each(|at| world.cluster.lose_power(at, CrashOutcome::Nothing));
    [2, 3, 1]
        .into_iter()
        .for_each(|node| world.cluster.starts(node));
    assert_eq!(
        (world.history.acknowledged(), world.cluster.leader()),
        (1, 1)
    );
    world.cluster.fails(1, CrashOutcome::Everything);
    assert_eq!(world.cluster.leader(), 2);
    Ok(())
}

fn leaders_in_quick_succession(world: &mut World) -> Result<(), String> {
    world.writes(1);
    world.cluster.copies(2);
    world.cluster.copies(3);
    // Node 2 lacks the second record, and writes a different one at that offset, which node 3 lacks.
    world.writes(1);
    world.cluster.copies(3);
    world.cluster.fails(1, CrashOutcome::Everything);
    world.writes(2);
    world.cluster.nodes[1].flush();
    world.cluster.fails(2, CrashOutcome::Everything);
    assert_eq!(world.cluster.leader(), 3);
    world.writes(3);
    Ok(())
}

fn late_fetch(world: &mut World) -> Result<(), String> {
    world.writes(1);
    world.cluster.copies(2);
    world.cluster.copies(3);
    (0..3).for_each(|_| world.writes(1));
    world.cluster.copies(3);
    // Node 3 sends a fetch that is delayed for a long time.
    while !matches!(world.cluster.nodes[2].fetch, Fetch::Sent(..)) {
        world.cluster.fetch(2);
    }
    let late = std::mem::replace(&mut world.cluster.nodes[2].fetch, Fetch::Idle);
    world.cluster.is_gone(1);
    assert_eq!(world.cluster.leader(), 2);
    world.writes(2);
    world.cluster.copies(3);
    // Node 1 returns, catches up with node 2, and becomes the leader again.
    world.cluster.fence(0, false);
    world.cluster.all_but(0);
    world.cluster.copies(1);
    world.cluster.change_isr(1);
    world.cluster.is_gone(2);
    world.cluster.all_but(0);
    assert_eq!(world.cluster.leader(), 1);
    (0..2).for_each(|_| world.writes(1));
    world.cluster.nodes[0].flush();
    world.cluster.nodes[2].fetch = late;
    world.cluster.fetch(2);
    world.poll_responses()?;
    world.cluster.fails(1, CrashOutcome::Everything);
    assert_eq!(world.cluster.leader(), 3);
    Ok(())
}

fn consumer_at_old_leader(world: &mut World) -> Result<(), String> {
    world.writes(1);
    world.cluster.copies(2);
    world.cluster.copies(3);
    world.cluster.is_gone(1);
    assert_eq!(world.cluster.leader(), 2);
    world.writes(2);
    world.cluster.copies(3);
    let World {
        cluster,
        consumers,
        history,
        ..
    } = world;
    while consumers[0].position < 2 {
        consumers[0].knows = cluster.versions.len() - 1;
        consumers[0].read(1, false, cluster, history)?;
    }
    consumers[0].read(0, false, cluster, history)
}

fn last_replica_standing(world: &mut World) -> Result<(), String> {
    world.writes(1);
    world.cluster.copies(2);
    world.cluster.copies(3);
    world.poll_responses()?;
    assert_eq!(world.history.acknowledged(), 1);
    world.cluster.is_gone(2);
    world.cluster.is_gone(3);
    assert_eq!(world.cluster.leader(), 1);
    world.cluster.fails(1, CrashOutcome::Nothing);
    world.cluster.starts(1);
    Ok(())
}

fn less_is_enough(world: &mut World) -> Result<(), String> {
    world.cluster.is_gone(2);
    world.cluster.is_gone(3);
    world.cluster.change_minimum(1);
    world.cluster.all_but(0);
    world.writes(1);
    world.cluster.nodes[0].flush();
    world.poll_responses()?;
    assert_eq!(
        (world.history.acknowledged(), world.cluster.leader()),
        (1, 1)
    );
    world.cluster.fails(1, CrashOutcome::Everything);
    world.cluster.fence(2, false);
    Ok(())
}

fn isr_unanswered(world: &mut World) -> Result<(), String> {
    world.cluster.is_gone(2);
    world.cluster.fence(1, false);
    world.cluster.all_but(0);
    world.cluster.copies(2);
    world.cluster.request_isr_change(0);
    assert_eq!(world.cluster.state().isr.len(), 3);
    world.cluster.answer_isr(0, true);
    // Only node 3 fetches the next record. Node 2 has not fetched for a long time.
    world.cluster.pass(1_000);
    world.writes(1);
    world.cluster.copies(3);
    world.poll_responses()?;
    world.cluster.fails(3, CrashOutcome::Everything);
    world.cluster.fails(1, CrashOutcome::Everything);
    assert_eq!(world.cluster.leader(), 2);
    Ok(())
}

fn switched_on_too_late(world: &mut World) -> Result<(), String> {
    world.writes(1);
    world.cluster.copies(2);
    world.cluster.is_gone(3);
    world.poll_responses()?;
    assert_eq!(world.history.acknowledged(), 1);
    world.cluster.fails(2, CrashOutcome::Nothing);
    world.cluster.switch_durable_acks_on();
    world.cluster.all_but(2);
    world.cluster.nodes[0].flush();
    world.cluster.fails(1, CrashOutcome::Nothing);
    world.cluster.starts(2);
    Ok(())
}

fn log_is_gone(world: &mut World) -> Result<(), String> {
    world.writes(1);
    world.cluster.copies(2);
    world.cluster.copies(3);
    world.poll_responses()?;
    assert_eq!(world.history.acknowledged(), 1);
    (0..3).for_each(|at| world.cluster.lose_power(at, CrashOutcome::Nothing));
    world.cluster.nodes[0].lose_logs();
    (1..=3).for_each(|node| world.cluster.starts(node));
    world.cluster.all_but(0);
    assert_eq!(world.cluster.leader(), 1);
    // Both followers fetch and apply the responses.
    for at in [1, 2].repeat(4) {
        world.cluster.fetch(at);
    }
    world.cluster.change_isr(0);
    world.cluster.all_but(0);
    Ok(())
}

fn one_stays_away(world: &mut World) -> Result<(), String> {
    two_of_three_restart(world, |cluster, at| {
        cluster.lose_power(at, CrashOutcome::Nothing)
    })
}

fn one_stays_away_after_a_stop(world: &mut World) -> Result<(), String> {
    two_of_three_restart(world, |cluster, at| cluster.stop(at, CrashOutcome::Nothing))
}

fn two_of_three_restart(
    world: &mut World,
    end: impl Fn(&mut Cluster, usize),
) -> Result<(), String> {
    world.cluster.change_minimum(1);
    world.cluster.all_but(0);
    world.writes(1);
    world.cluster.copies(2);
    world.cluster.copies(3);
    world.poll_responses()?;
    (0..3).for_each(|at| end(&mut world.cluster, at));
    world.cluster.starts(1);
    world.cluster.starts(2);
    world.cluster.is_gone(3);
    is_led(world)
}

fn is_led(world: &World) -> Result<(), String> {
    match world.cluster.leader() {
        -1 => Err("nobody leads, though somebody may".to_owned()),
        _ => Ok(()),
    }
}

fn unclean_election(world: &mut World) -> Result<(), String> {
    world.cluster.change_minimum(1);
    world.cluster.is_gone(2);
    world.cluster.is_gone(3);
    world.writes(1);
    world.cluster.nodes[0].flush();
    world.poll_responses()?;
    assert_eq!(world.history.acknowledged(), 1);
    world.cluster.fails(1, CrashOutcome::Everything);
    (1..3).for_each(|at| world.cluster.fence(at, false));
    assert_eq!(world.cluster.leader(), -1);
    world.cluster.allow_unclean_elections();
    is_led(world)
}

fn follower_exchanged(world: &mut World) -> Result<(), String> {
    world.writes(1);
    world.cluster.move_to(&[1, 2, 4]);
    world.cluster.all_but(0);
    world.cluster.copies(4);
    world.cluster.change_isr(0);
    world.cluster.all_but(0);
    assert_eq!(*world.cluster.state().replicas, [1, 2, 4].map(NodeId));
    world.poll_responses()?;
    assert_eq!(world.history.acknowledged(), 0);
    world.cluster.copies(2);
    world.poll_responses()?;
    assert_eq!(world.history.acknowledged(), 1);
    Ok(())
}

fn follower_stops(world: &mut World) -> Result<(), String> {
    world.writes(1);
    world.cluster.copies(2);
    world.cluster.takes_leave(3);
    world.cluster.all_but(0);
    world.poll_responses()?;
    let acknowledged = world.history.acknowledged();
    world.cluster.stop(2, CrashOutcome::Everything);
    match acknowledged {
        1 => Ok(()),
        _ => Err("a producer waits for the end of a follower".to_owned()),
    }
}

fn leads_on(world: &mut World) -> Result<(), String> {
    world.writes(1);
    world.cluster.copies(2);
    world.cluster.copies(3);
    world.writes(1);
    world.cluster.copies_from_memory(2);
    world.cluster.copies_from_memory(3);
    world.cluster.lose_power(0, CrashOutcome::Nothing);
    world.cluster.start(0);
    world.writes(1);
    Ok(())
}

/// Consumers read everything, and most records are deleted. The next leader's log is empty.
fn unclean_election_after_deletion(world: &mut World) -> Result<(), String> {
    world.cluster.change_minimum(1);
    world.cluster.is_gone(2);
    world.cluster.is_gone(3);
    (0..5).for_each(|_| world.writes(1));
    world.cluster.nodes[0].flush();
    for consumer in &mut world.consumers {
        consumer.knows = world.cluster.versions.len() - 1;
        while consumer.position < 5 {
            consumer.read(0, false, &mut world.cluster, &mut world.history)?;
        }
    }
    while world.history.start(world.cluster.topic()) < 2 {
        world.delete_records(0);
    }
    world.cluster.fails(1, CrashOutcome::Everything);
    (1..3).for_each(|at| world.cluster.fence(at, false));
    world.cluster.allow_unclean_elections();
    is_led(world)?;
    world.cluster.all_but(1);
    let leader = world.cluster.leader() as usize;
    world.writes(leader);
    Ok(())
}

fn play(scenario: &Scenario, mutation: Mutation) -> Result<(), String> {
    let mut cluster = Cluster::new(Chance::new(7), scenario.durable, mutation);
    cluster.is_calm = true;
    // The logs are so new that a power failure removes their directories. That check would hide the broken rule.
    cluster.checks_disks = false;
    let mut world = World::with(cluster);
    (scenario.play)(&mut world)?;
    world.run_until_stable()
}

#[test]
fn what_lost_records_elsewhere_loses_none_and_would_be_found() {
    for scenario in &SCENARIOS {
        println!("{}", scenario.name);
        check_script(scenario.old_rule, "", |mutation| play(scenario, mutation));
    }
}

#[test]
fn consumers_continue_if_an_unclean_leader_restores_deleted_offsets() {
    let mut cluster = Cluster::new(Chance::new(7), true, Mutation::None);
    cluster.is_calm = true;
    let mut world = World::with(cluster);
    unclean_election_after_deletion(&mut world).unwrap();
    assert_eq!(world.run_until_stable(), Ok(()));
    assert!(
        world
            .consumers
            .iter()
            .all(|consumer| consumer.position == 1)
    );
}
