//! Bootstraps, grows and joins clusters while disks are lost, swapped and restored. A second cluster must never form, and no disk may take
//! over another disk's promises.

use uuid::Uuid;

use super::*;
use crate::founding::{Conflict, Missing};
use dohle_base::types::NodeId;

fn named(nodes: &[i32]) -> Voters {
    Voters::new(nodes.iter().map(|node| {
        let port = 9000 + *node as u16;
        (NodeId(*node), Voter::at("localhost", port))
    }))
}

/// Starts a node as in production, so that it consults its peers before it participates.
fn start(ensemble: &mut Ensemble, node: i32, disk: u128, voters: Voters) {
    if !ensemble.servers.contains_key(&NodeId(node)) {
        ensemble.install(node, Disk::default());
    }
    let options = PeerOptions {
        directory: Some(Uuid::from_u128(disk)),
        asks: true,
        settings: ensemble.settings.clone(),
        seed: node as u64,
        ..PeerOptions::new(NodeId(node), voters)
    };
    ensemble.start_with(node, options);
}

fn one_of_three(ensemble: &mut Ensemble, node: i32, disk: u128) {
    start(ensemble, node, disk, named(&[1, 2, 3]));
}

/// An ensemble with the disks 1, 2 and 3, which all contain `a`.
fn three() -> Ensemble {
    let mut ensemble = Ensemble::new(3);
    for node in 1..=3 {
        one_of_three(&mut ensemble, node, node as u128);
    }
    ensemble.settle();
    let leader = ensemble.leader();
    ensemble.propose(leader, "a");
    ensemble.run();
    ensemble
}

fn empty(ensemble: &mut Ensemble, node: i32) {
    ensemble.crash(node);
    ensemble.install(node, Disk::default());
}

fn disks(ensemble: &mut Ensemble, node: i32) -> Vec<u128> {
    let voters = ensemble.peer(node).voters().clone();
    let disks = voters.iter().map(|(_, voter)| voter.directory);
    disks
        .map(|disk| disk.map_or(0, |disk| disk.as_u128()))
        .collect()
}

#[test]
fn a_cluster_bootstraps_when_the_last_voter_reports_an_empty_disk() {
    let mut ensemble = Ensemble::new(3);
    one_of_three(&mut ensemble, 2, 2);
    one_of_three(&mut ensemble, 3, 3);
    ensemble.advance(10_000);
    assert!(ensemble.leaders().is_empty());
    assert_eq!(ensemble.peer(2).missing(), [(NodeId(1), Missing::Away)]);
    one_of_three(&mut ensemble, 1, 1);
    ensemble.advance(20);
    let leader = ensemble.leader();
    assert_eq!(
        disks(&mut ensemble, leader),
        [1, 2, 3],
        "each vote has its disk"
    );
}

/// Node 4 waits for node 5, which it cannot reach. The others have reported new disks.
#[test]
fn a_node_that_waits_for_a_voter_joins_a_cluster_that_has_bootstrapped() {
    let mut ensemble = Ensemble::new(5);
    ensemble.cut(4, 5);
    for node in 1..=5 {
        start(&mut ensemble, node, node as u128, named(&[1, 2, 3, 4, 5]));
    }
    ensemble.advance(5_000);
    ensemble.leader();
    for node in [4, 5] {
        assert!(ensemble.peer(node).is_current(), "{node}");
    }
}

#[test]
pub(super) fn two_emptied_disks_found_nothing_without_the_third() {
    let mut ensemble = three();
    for node in 1..=3 {
        ensemble.crash(node);
    }
    for (node, disk) in [(2, 12), (3, 13)] {
        empty(&mut ensemble, node);
        one_of_three(&mut ensemble, node, disk);
    }
    ensemble.advance(10_000);
    assert!(ensemble.leaders().is_empty());
}

#[test]
pub(super) fn two_emptied_disks_do_not_vote_for_the_third() {
    let mut ensemble = three();
    for (node, disk) in [(2, 12), (3, 13)] {
        empty(&mut ensemble, node);
        one_of_three(&mut ensemble, node, disk);
    }
    ensemble.advance(10_000);
    assert!(ensemble.leaders().is_empty());
    let missing = [2, 3].map(|node| (NodeId(node), Missing::OtherDisk));
    assert_eq!(ensemble.peer(1).missing(), missing);
    // One of the old disks returns, and two of three are a quorum.
    ensemble.crash(3);
    let disk = ensemble.server(1).disk.clone();
    ensemble.install(3, disk);
    one_of_three(&mut ensemble, 3, 3);
    ensemble.settle();
    ensemble.leader();
    assert_eq!(ensemble.image(), "a");
}

#[test]
fn a_replaced_disk_gets_the_vote_once_it_has_everything() {
    let mut ensemble = three();
    empty(&mut ensemble, 2);
    one_of_three(&mut ensemble, 2, 12);
    ensemble.settle();
    let leader = ensemble.leader();
    assert_eq!(disks(&mut ensemble, leader), [1, 12, 3]);
    // The node is a voter now, so any other node may fail.
    ensemble.crash(leader);
    ensemble.advance(2_500);
    let leader = ensemble.leader();
    ensemble.propose(leader, "b");
    ensemble.run();
    assert_eq!(ensemble.image(), "a b");
    assert!(ensemble.peer(2).is_voter());
}

#[test]
fn an_old_disk_that_is_put_back_has_no_vote_any_more_and_gets_it_again() {
    let mut ensemble = three();
    ensemble.crash(2);
    let old = ensemble.server(2).disk.clone();
    ensemble.install(2, Disk::default());
    one_of_three(&mut ensemble, 2, 12);
    ensemble.settle();
    let leader = ensemble.leader();
    ensemble.propose(leader, "b");
    ensemble.run();
    ensemble.crash(2);
    ensemble.crash(3);
    ensemble.install(2, old);
    one_of_three(&mut ensemble, 2, 2);
    ensemble.advance(5_000);
    assert!(
        ensemble.leaders().is_empty(),
        "1 alone is no quorum, and disk 2 does not count"
    );
    one_of_three(&mut ensemble, 3, 3);
    ensemble.advance(5_000);
    let leader = ensemble.leader();
    assert_eq!(disks(&mut ensemble, leader), [1, 2, 3]);
    ensemble.check_nothing_is_lost();
}

/// Node 2's vote moves to its new disk while the leader, node 3, has no contact with node 1. Node 1 and the old disk used to form a quorum, and they do not
/// learn what node 3 and the new disk commit.
#[test]
pub(super) fn a_vote_is_given_to_nobody_before_it_is_given_to_another_disk() {
    let mut ensemble = three();
    assert_eq!(ensemble.leader(), 3);
    ensemble.crash(2);
    let old = ensemble.server(2).disk.clone();
    ensemble.install(2, Disk::default());
    ensemble.stall(1);
    one_of_three(&mut ensemble, 2, 12);
    ensemble.run();
    ensemble.propose(3, "b");
    ensemble.run();
    ensemble.crash(2);
    ensemble.crash(3);
    ensemble.crash(1);
    ensemble.install(2, old);
    for node in [1, 2] {
        one_of_three(&mut ensemble, node, node as u128);
    }
    ensemble.advance(5_000);
    ensemble.leader();
    ensemble.check_nothing_is_lost();
}

/// Runs `dohle standalone` on a stopped node.
fn stand_alone(ensemble: &mut Ensemble, node: i32, chance: u16) {
    let mut disk = ensemble.server(node).disk.clone();
    let directory = Uuid::from_u128(node as u128);
    let writes = standalone::stand_alone(&disk.recover(), NodeId(node), directory, chance);
    let writes = writes.unwrap().into_iter();
    writes.for_each(|write| disk.write(write));
    ensemble.install(node, disk);
}

/// Stops the nodes that have reported a conflict.
fn end_refused(ensemble: &mut Ensemble) -> Vec<(i32, Conflict)> {
    let mut refused = Vec::new();
    for _ in 0..500 {
        ensemble.advance(10);
        for node in 1..=3 {
            let events = ensemble.server(node).events.iter();
            let conflict = events.filter_map(|event| match event {
                Event::Refused(conflict) => Some(conflict.clone()),
                _ => None,
            });
            if let Some(conflict) = conflict.take(1).next() {
                refused.push((node, conflict));
                ensemble.crash(node);
                ensemble.server(node).events.clear();
            }
        }
    }
    refused
}

/// After `dohle standalone` on a surviving node, the old voters should have returned with empty disks, but they kept their old ones. The side that
/// was running first keeps running.
#[test]
fn the_old_voters_and_the_survivor_do_not_serve_beside_each_other() {
    for (is_cut, expected) in [
        (false, vec![(1, Conflict::LedWithout(NodeId(3)))]),
        (
            true,
            [2, 3]
                .map(|node| (node, Conflict::Overruled(NodeId(1))))
                .into(),
        ),
    ] {
        let (ensemble, refused) = meet_the_survivor(is_cut);
        assert_eq!(refused, expected);
        assert_eq!(ensemble.leader(), if is_cut { 1 } else { 3 });
    }
}

fn meet_the_survivor(is_cut: bool) -> (Ensemble, Vec<(i32, Conflict)>) {
    let mut ensemble = three();
    for node in 1..=3 {
        ensemble.crash(node);
    }
    stand_alone(&mut ensemble, 1, 7);
    one_of_three(&mut ensemble, 2, 2);
    one_of_three(&mut ensemble, 3, 3);
    ensemble.advance(3_000);
    let leader = ensemble.leader();
    for node in [2, 3] {
        ensemble.server(node).events.clear();
    }
    ensemble.propose(leader, "b");
    ensemble.run();
    if is_cut {
        ensemble.cut(1, 2);
        ensemble.cut(1, 3);
    }
    one_of_three(&mut ensemble, 1, 1);
    if is_cut {
        ensemble.advance(3_000);
        ensemble.mend(1, 2);
        ensemble.mend(1, 3);
    }
    let mut refused = end_refused(&mut ensemble);
    refused.sort_by_key(|(node, _)| *node);
    (ensemble, refused)
}

/// The survivor has compacted its old proposals, so it cannot tell which of the old voters' proposals it lacks.
#[test]
fn a_snapshot_of_the_survivor_replaces_no_changes_of_the_old_voters() {
    let mut ensemble = three();
    for node in 1..=3 {
        ensemble.crash(node);
    }
    stand_alone(&mut ensemble, 1, 7);
    one_of_three(&mut ensemble, 2, 2);
    one_of_three(&mut ensemble, 3, 3);
    ensemble.advance(3_000);
    let leader = ensemble.leader();
    ensemble.propose(leader, "b");
    ensemble.run();
    for node in [2, 3] {
        ensemble.crash(node);
    }
    ensemble.settings.history_bytes = 0;
    one_of_three(&mut ensemble, 1, 1);
    ensemble.advance(3_000);
    for change in ["c", "d", "e"] {
        ensemble.propose(1, change);
    }
    ensemble.run();
    ensemble.transcript.clear();
    for node in [2, 3] {
        ensemble.server(node).events.clear();
        one_of_three(&mut ensemble, node, node as u128);
    }
    let mut refused = end_refused(&mut ensemble);
    refused.sort_by_key(|(node, _)| *node);
    let overruled = |node| (node, Conflict::Overruled(NodeId(1)));
    assert_eq!(refused, [2, 3].map(overruled));
    let was_sent = |line: &String| line.contains("SNAP");
    assert!(ensemble.transcript.iter().any(was_sent));
}

/// Restarts the nodes that exited, as a supervisor would, while the other side is down.
fn restart_after_conflict(is_cut: bool) -> (Ensemble, Vec<(i32, Conflict)>) {
    let (mut ensemble, refused) = meet_the_survivor(is_cut);
    for node in 1..=3 {
        ensemble.crash(node);
    }
    for (node, _) in &refused {
        one_of_three(&mut ensemble, *node, *node as u128);
    }
    ensemble.advance(5_000);
    assert!(ensemble.leaders().is_empty());
    let rival = NodeId(if is_cut { 1 } else { 3 });
    for (node, _) in &refused {
        assert_eq!(ensemble.peer(*node).missing(), [(rival, Missing::Away)]);
    }
    (ensemble, refused)
}

#[test]
fn a_node_stopped_by_a_conflict_resumes_only_without_the_other_side() {
    for (is_cut, others, image) in [(false, vec![2, 3], "a"), (true, vec![1], "a b")] {
        let (mut ensemble, refused) = restart_after_conflict(is_cut);
        for node in &others {
            one_of_three(&mut ensemble, *node, *node as u128);
        }
        let mut again = end_refused(&mut ensemble);
        again.sort_by_key(|(node, _)| *node);
        assert_eq!(again, refused);
        assert!(others.contains(&ensemble.leader()));

        let (mut ensemble, refused) = restart_after_conflict(is_cut);
        for node in &others {
            empty(&mut ensemble, *node);
            one_of_three(&mut ensemble, *node, 10 + *node as u128);
        }
        assert_eq!(end_refused(&mut ensemble), []);
        assert!(!others.contains(&ensemble.leader()));
        assert_eq!(ensemble.image(), image);
        for (node, _) in refused {
            assert_eq!(ensemble.server(node).disk.recover().rival(), None);
        }

        let (mut ensemble, refused) = restart_after_conflict(is_cut);
        let (survivor, _) = refused[0];
        ensemble.crash(survivor);
        stand_alone(&mut ensemble, survivor, 8);
        one_of_three(&mut ensemble, survivor, survivor as u128);
        ensemble.advance(1_000);
        assert_eq!(ensemble.leader(), survivor);
    }
}

/// The survivor's disk has been wiped. The others elect a leader, and crash at any point of the election.
#[test]
fn an_election_without_the_survivor_may_be_cut_short() {
    for messages in (0..60).step_by(7) {
        let (mut ensemble, _) = restart_after_conflict(true);
        empty(&mut ensemble, 1);
        one_of_three(&mut ensemble, 1, 11);
        for _ in 0..messages {
            if !ensemble.deliver_one() {
                ensemble.tick_all(10);
            }
        }
        for node in [2, 3] {
            ensemble.crash(node);
        }
        for node in [2, 3] {
            one_of_three(&mut ensemble, node, node as u128);
        }
        ensemble.advance(10_000);
        ensemble.leader();
        assert_eq!(ensemble.image(), "a b", "{messages}");
    }
}

/// Node 2 has just voted for node 3, which becomes unreachable before it leads.
#[test]
fn a_survivor_ends_for_no_leader_that_is_never_elected() {
    let mut ensemble = three();
    for node in 1..=3 {
        ensemble.crash(node);
    }
    stand_alone(&mut ensemble, 1, 7);
    one_of_three(&mut ensemble, 2, 2);
    one_of_three(&mut ensemble, 3, 3);
    while ensemble.peer(2).status().role != Role::Follower {
        if !ensemble.deliver_one() {
            ensemble.tick_all(10);
        }
    }
    assert!(!ensemble.peer(3).is_leading());
    ensemble.cut_silently(2, 3);
    ensemble.cut(1, 3);
    ensemble.server(3).events.clear();
    one_of_three(&mut ensemble, 1, 1);
    let ended = end_refused(&mut ensemble);
    assert!(!ended.iter().any(|(node, _)| *node == 1), "{ended:?}");
    assert_eq!(ensemble.leader(), 1);
}

#[test]
fn of_two_survivors_one_ends() {
    for (is_cut, ends, stays) in [(false, 1, 2), (true, 2, 1)] {
        let mut ensemble = three();
        for node in 1..=3 {
            ensemble.crash(node);
        }
        stand_alone(&mut ensemble, 1, 9);
        stand_alone(&mut ensemble, 2, 7);
        one_of_three(&mut ensemble, 2, 2);
        ensemble.advance(1_000);
        if is_cut {
            ensemble.cut(1, 2);
        }
        one_of_three(&mut ensemble, 1, 1);
        if is_cut {
            ensemble.advance(1_000);
            ensemble.mend(1, 2);
        }
        let refused = end_refused(&mut ensemble);
        let conflict = Conflict::LedWithout(NodeId(stays));
        assert_eq!(refused, [(ends, conflict)]);
        assert_eq!(ensemble.leader(), stays);
    }
}

#[test]
fn a_survivor_runs_standalone_on_request_and_the_others_rejoin_empty() {
    let mut ensemble = three();
    for node in 1..=3 {
        ensemble.crash(node);
    }
    stand_alone(&mut ensemble, 1, 7);
    one_of_three(&mut ensemble, 1, 1);
    ensemble.settle();
    assert_eq!(ensemble.leader(), 1);
    ensemble.propose(1, "b");
    for (node, disk) in [(2, 12), (3, 13)] {
        empty(&mut ensemble, node);
        one_of_three(&mut ensemble, node, disk);
    }
    ensemble.advance(1_000);
    assert_eq!(disks(&mut ensemble, 1), [1, 12, 13]);
    ensemble.crash(1);
    ensemble.advance(3_000);
    ensemble.leader();
    assert_eq!(ensemble.image(), "a b");
}

#[test]
fn one_server_becomes_three_in_whatever_order_they_start() {
    for order in [[1, 2, 3], [2, 3, 1], [3, 1, 2]] {
        let mut ensemble = Ensemble::new(1);
        start(&mut ensemble, 1, 1, Voters::of([NodeId(1)]));
        ensemble.settle();
        ensemble.propose(1, "a");
        ensemble.run();
        ensemble.crash(1);
        for node in order {
            one_of_three(&mut ensemble, node, node as u128);
            ensemble.advance(3_000);
            assert!(ensemble.leaders().is_empty() || ensemble.leader() == 1);
        }
        assert_eq!(ensemble.image(), "a", "{order:?}");
        let three = named(&[1, 2, 3]);
        for (node, voter) in ensemble.peer(2).voters().clone().iter() {
            let disk = Uuid::from_u128(node.0 as u128);
            let expected = three.get(node).unwrap().clone().with_directory(disk);
            assert_eq!(*voter, expected, "{order:?}");
        }
        ensemble.crash(1);
        ensemble.advance(3_000);
        let leader = ensemble.leader();
        ensemble.propose(leader, "b");
        ensemble.run();
        assert_eq!(ensemble.image(), "a b");
        // A manually removed voter is not added again.
        let removed = ensemble
            .peer(leader)
            .change_voters(Change::Remove(NodeId(1)));
        removed.unwrap();
        ensemble.take_ready(NodeId(leader));
        ensemble.run();
        one_of_three(&mut ensemble, 1, 1);
        ensemble.advance(3_000);
        assert_eq!(ensemble.peer(leader).voters().len(), 2);
    }
}

#[test]
fn a_server_that_was_alone_does_not_serve_beside_another_cluster() {
    let mut ensemble = Ensemble::new(1);
    start(&mut ensemble, 1, 1, Voters::of([NodeId(1)]));
    ensemble.settle();
    let recovered = ensemble.server(1).disk.recover();
    let options = PeerOptions {
        directory: Some(Uuid::from_u128(1)),
        cluster_id: Some("c".to_owned()),
        asks: true,
        ..PeerOptions::new(NodeId(1), named(&[1, 2, 3]))
    };
    let mut peer = Peer::new(options, recovered).unwrap();
    peer.step(Input::Start, ensemble.now);
    peer.miss(NodeId(3), None);
    assert!(peer.ready().persist.is_none(), "it has not heard of 2");
    peer.miss(NodeId(2), Some("d".to_owned()));
    let refused = Conflict::OtherCluster {
        node: NodeId(2),
        theirs: "d".to_owned(),
        ours: "c".to_owned(),
    };
    assert!(peer.ready().events.contains(&Event::Refused(refused)));
    assert_eq!(peer.leader(), None);
}

#[test]
fn the_only_voter_begins_although_its_disk_was_slow_at_first() {
    let mut ensemble = Ensemble::new(1);
    ensemble.stall(1);
    for node in 1..=2 {
        start(&mut ensemble, node, node as u128, named(&[1]));
    }
    ensemble.advance(10_000);
    assert!(ensemble.leaders().is_empty());
    ensemble.unstall(1);
    ensemble.advance(10_000);
    assert_eq!(ensemble.leader(), 1);
    assert!(ensemble.peer(2).is_current());
}

/// Node 3 has written the first proposal. The others started the next epoch without it, and stopped before they proposed anything.
#[test]
fn a_founding_that_was_interrupted_twice_comes_to_an_end() {
    let mut ensemble = Ensemble::new(3);
    for node in 1..=3 {
        let disk = match node {
            3 => Disk::with(1, 1, &[(1, 1)]),
            _ => Disk::with(2, 2, &[]),
        };
        ensemble.install(node, disk);
        one_of_three(&mut ensemble, node, node as u128);
    }
    ensemble.settle();
    let leader = ensemble.leader();
    ensemble.propose(leader, "a");
    ensemble.run();
    assert_eq!(ensemble.image(), "a");
}

#[test]
fn an_observer_with_the_first_proposal_blocks_only_voters_that_may_have_been_wiped() {
    for (epochs, bootstraps) in [([1, 1, 1], true), ([1, 1, 0], true), ([0, 0, 0], false)] {
        let mut ensemble = Ensemble::new(3);
        ensemble.install(4, Disk::with(1, 1, &[(1, 1)]));
        one_of_three(&mut ensemble, 4, 4);
        for (node, epoch) in (1..).zip(epochs) {
            ensemble.install(node, Disk::with(epoch, epoch, &[]));
            one_of_three(&mut ensemble, node, node as u128);
        }
        ensemble.settle();
        assert_eq!(
            ensemble.leaders().len(),
            usize::from(bootstraps),
            "{epochs:?}"
        );
        if bootstraps {
            let leader = ensemble.leader();
            ensemble.propose(leader, "a");
            ensemble.run();
            assert_eq!(ensemble.image(), "a", "{epochs:?}");
        }
    }
}

#[test]
fn a_voter_that_has_followed_without_a_proposal_bootstraps_no_second_cluster() {
    let mut ensemble = Ensemble::new(3);
    for node in 1..=3 {
        one_of_three(&mut ensemble, node, node as u128);
    }
    let has_joined = |ensemble: &mut Ensemble| {
        [1, 2]
            .into_iter()
            .find(|id| ensemble.peer(*id).is_current())
    };
    while has_joined(&mut ensemble).is_none() {
        assert!(ensemble.deliver_one());
    }
    let early = has_joined(&mut ensemble).unwrap();
    let wiped = 3 - early;
    assert!(ensemble.peer(early).is_new());
    ensemble.cut(1, 2);
    ensemble.cut(early, 3);
    ensemble.settle();
    ensemble.propose(3, "a");
    ensemble.run();
    ensemble.crash(3);
    empty(&mut ensemble, wiped);
    ensemble.mend(1, 2);
    one_of_three(&mut ensemble, wiped, 11);
    ensemble.advance(5_000);
    assert_eq!(ensemble.leaders(), [0; 0]);
}
