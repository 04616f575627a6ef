//! Tables of clusters and their plans. Each plan also runs on a model of the cluster, with a new command after every step.

use dohle_broker::membership::Replicas;

use super::Step::*;
use super::*;

type Edit = fn(&mut Membership);

/// Voters 1 to 3, of which 2 is down with six replicas, and observer 4. All four are brokers.
fn cluster(edit: Edit) -> Membership {
    let member = |id| Member {
        id,
        role: if id < 4 { Role::Voter } else { Role::Observer },
        was_voter: id < 4,
        connection: Connection::UpToDate,
        directory_id: Some(format!("directory-{id}")),
        broker: Some(BrokerState::Ready),
        ..Member::default()
    };
    let mut cluster = Membership {
        active_controller: 1,
        members: (1..=4).map(member).collect(),
        replicas: Replicas {
            count: 6,
            ..Replicas::default()
        },
        is_rebalancing_enabled: true,
    };
    stop(&mut cluster, 2);
    edit(&mut cluster);
    cluster
}

fn node(cluster: &mut Membership, id: i32) -> &mut Member {
    let mut members = cluster.members.iter_mut();
    members.find(|member| member.id == id).unwrap()
}

fn stop(cluster: &mut Membership, id: i32) {
    let member = node(cluster, id);
    (member.connection, member.broker) = (Connection::Down, Some(BrokerState::Fenced));
}

fn dedicate(cluster: &mut Membership, id: i32) {
    let member = node(cluster, id);
    (member.is_dedicated_controller, member.broker) = (true, None);
}

fn give_new_disk(cluster: &mut Membership) {
    let member = node(cluster, 2);
    member.role = Role::VoterWithNewDisk;
    (member.connection, member.broker) = (Connection::UpToDate, Some(BrokerState::Ready));
    cluster.replicas.out_of_sync = 6;
}

fn lose_leader(cluster: &mut Membership, topic: &str, replicas: &[i32]) {
    cluster.replicas.leaderless.push(LeaderlessPartition {
        topic: topic.to_owned(),
        partition: 0,
        replicas: replicas.to_vec(),
    });
}

fn partitions(topics: &[&str]) -> Vec<TopicPartition> {
    Vec::from_iter(topics.iter().map(|topic| TopicPartition::new(*topic, 0)))
}

/// A new command that replaces node 2, and may lose the records of the topics `single` and `behind`.
fn replacement(new: i32) -> Replacement {
    Replacement {
        old: 2,
        new,
        has_seen_vote: false,
        accepted_losses: partitions(&["single", "behind"]).into_iter().collect(),
    }
}

fn apply(cluster: &mut Membership, step: &Step) {
    match step {
        RemoveVoter => node(cluster, 2).role = Role::Observer,
        AddVoter => node(cluster, 4).role = Role::Voter,
        AwaitVote => node(cluster, 2).role = Role::Voter,
        AssignEmpty(assigned) => {
            let leaderless = cluster.replicas.leaderless.iter_mut();
            let leaderless = leaderless.filter(|one| assigned.contains(&name(one)));
            leaderless.for_each(|one| one.replicas.push(4));
        }
        ElectUncleanly(_) => cluster.replicas.leaderless.clear(),
        Drain => cluster.replicas.is_draining = true,
        AwaitDrain(_) => cluster.replicas.count = 0,
        AwaitInSync(_) => cluster.replicas.out_of_sync = 0,
        Unregister => node(cluster, 2).broker = None,
    }
    // The cluster forgets a node that is down, and is neither a voter nor a broker.
    cluster.members.retain(|member| {
        member.connection != Connection::Down
            || member.role != Role::Observer
            || member.broker.is_some()
    });
}

#[track_caller]
fn assert_steps(new: i32, edit: Edit, expected: &[Step]) {
    let mut cluster = cluster(edit);
    for done in 0..=expected.len() {
        let steps = plan(&replacement(new), &cluster).map(|plan| plan.steps);
        assert_eq!(
            steps.as_deref(),
            Ok(&expected[done..]),
            "after {done} steps"
        );
        if let Some(step) = expected.get(done) {
            apply(&mut cluster, step);
        }
    }
}

#[test]
fn a_voter_is_removed_before_its_replacement_is_added() {
    let all = [RemoveVoter, AddVoter, Drain, AwaitDrain(6), Unregister];
    assert_steps(4, |_| {}, &all);
    let voters = plan(&replacement(4), &cluster(|_| {})).unwrap().voters;
    assert!(voters.to_string().starts_with("1, 3 and 4;"), "{voters}");
}

#[test]
fn an_observer_passes_on_no_vote() {
    let edit: Edit = |cluster| {
        let old = node(cluster, 2);
        (old.role, old.was_voter) = (Role::Observer, false);
    };
    assert_steps(4, edit, &[Drain, AwaitDrain(6), Unregister]);
}

#[test]
fn steps_that_the_operator_has_taken_are_skipped() {
    assert_steps(
        4,
        |cluster| node(cluster, 4).role = Role::Voter,
        &[RemoveVoter, Drain, AwaitDrain(6), Unregister],
    );
    assert_steps(
        4,
        |cluster| cluster.replicas.count = 0,
        &[RemoveVoter, AddVoter, Unregister],
    );
}

#[test]
fn a_dedicated_controller_passes_on_only_its_vote() {
    let edit: Edit = |cluster| {
        dedicate(cluster, 2);
        dedicate(cluster, 4);
        cluster.replicas.count = 0;
    };
    assert_steps(4, edit, &[RemoveVoter, AddVoter]);
}

#[test]
fn the_running_command_remembers_the_vote_of_an_unregistered_broker() {
    let mut cluster = cluster(|cluster| node(cluster, 2).broker = None);
    apply(&mut cluster, &RemoveVoter);
    let replacement = Replacement {
        has_seen_vote: true,
        ..replacement(4)
    };
    let steps = plan(&replacement, &cluster).unwrap().steps;
    assert_eq!(steps, [AddVoter, AwaitDrain(6)]);
}

#[test]
fn an_accepted_loss_prefers_a_remaining_replica_to_an_empty_one() {
    let edit: Edit = |cluster| {
        lose_leader(cluster, "single", &[2]);
        lose_leader(cluster, "behind", &[2, 3]);
    };
    let expected = [
        RemoveVoter,
        AddVoter,
        AssignEmpty(partitions(&["single"])),
        ElectUncleanly(partitions(&["single", "behind"])),
        Drain,
        AwaitDrain(6),
        Unregister,
    ];
    assert_steps(4, edit, &expected);
}

#[test]
fn a_node_with_a_new_disk_keeps_its_id() {
    assert_steps(2, give_new_disk, &[AwaitVote, AwaitInSync(6)]);
    let edit: Edit = |cluster| {
        give_new_disk(cluster);
        lose_leader(cluster, "behind", &[2, 3]);
    };
    let election = ElectUncleanly(partitions(&["behind"]));
    assert_steps(2, edit, &[AwaitVote, election, AwaitInSync(6)]);
    let stopped = plan(&replacement(2), &cluster(|_| {}));
    assert_eq!(stopped, Err(Obstacle::NotConnected(2)));
}

#[test]
fn an_obstacle_prevents_every_step() {
    use BrokerState::*;
    #[rustfmt::skip]
    let table: [(Edit, Obstacle); 16] = [
        (|c| node(c, 2).connection = Connection::CatchingUp, Obstacle::Running(2)),
        (|c| node(c, 2).broker = Some(Ready), Obstacle::NotFenced(2)),
        (|c| c.members.truncate(3), Obstacle::NotConnected(4)),
        (|c| stop(c, 4), Obstacle::NotConnected(4)),
        (|c| node(c, 4).connection = Connection::CatchingUp, Obstacle::Joining(4)),
        (|c| node(c, 4).directory_id = None, Obstacle::Joining(4)),
        (|c| node(c, 4).broker = None, Obstacle::Joining(4)),
        (|c| node(c, 4).broker = Some(Unproved), Obstacle::Joining(4)),
        (|c| node(c, 4).broker = Some(Suspect), Obstacle::Suspect(4)),
        (|c| node(c, 4).broker = Some(AcceptsNoReplicas), Obstacle::AcceptsNoReplicas(4)),
        (|c| dedicate(c, 4), Obstacle::NotABroker { old: 2, new: 4 }),
        (|c| c.replicas.drain_blocker = Some("full".to_owned()), Obstacle::DrainBlocked("full".to_owned())),
        (|c| (node(c, 2).broker, c.is_rebalancing_enabled) = (None, false), Obstacle::RebalancingPaused(2)),
        (|c| c.replicas.hidden_leaderless = 1, Obstacle::HiddenPartitions(1)),
        (|c| lose_leader(c, "other", &[2]), Obstacle::DataLoss { node: 2, partitions: partitions(&["other"]) }),
        (
            |c| {
                c.members.push(Member { id: 5, broker: Some(Fenced), ..Member::default() });
                lose_leader(c, "behind", &[2, 5]);
            },
            Obstacle::OtherReplicaDown { broker: 5, partitions: partitions(&["behind"]) },
        ),
    ];
    for (edit, expected) in table {
        assert_eq!(plan(&replacement(4), &cluster(edit)), Err(expected));
    }
}

#[test]
fn a_mistyped_id_adds_no_fourth_voter_beside_one_that_is_down() {
    let cluster = cluster(|cluster| {
        dedicate(cluster, 4);
        cluster.replicas.count = 0;
    });
    let mistyped = Replacement {
        old: 22,
        ..replacement(4)
    };
    assert_eq!(plan(&mistyped, &cluster).unwrap().steps, []);
}
