//! Partition states, requested changes and their results.

use super::*;
use crate::records::PartitionRecord;
use dohle_base::types::LeaderEpoch;

const RULES: Rules = Rules {
    min_isr: 2,
    elr: true,
    unclean: false,
};

fn nodes(ids: &[i32]) -> Vec<NodeId> {
    ids.iter().copied().map(NodeId).collect()
}

/// A partition in the test tables: replicas, ISR, ELR, last known leader and leader.
type Short = (
    &'static [i32],
    &'static [i32],
    &'static [i32],
    &'static [i32],
    i32,
);

fn state(short: Short) -> PartitionState {
    let (replicas, isr, elr, last, leader) = short;
    let list = |ids| NodeList::from(nodes(ids).as_slice());
    PartitionState::from_record(&PartitionRecord {
        leader: NodeId(leader),
        leader_epoch: LeaderEpoch(5),
        partition_epoch: 9,
        elr: Some(list(elr)),
        last_known_elr: Some(list(last)),
        ..PartitionRecord::new(TopicId::ZERO, PartitionId(0), list(replicas), list(isr))
    })
}

fn is(after: &PartitionState, short: Short) {
    let (replicas, isr, elr, last, leader) = short;
    let lists = [
        &after.replicas,
        &after.isr,
        after.elr(),
        after.last_known_elr(),
    ];
    let expected = [replicas, isr, elr, last].map(nodes);
    assert_eq!(lists.map(|list| list.to_vec()), expected);
    assert_eq!(after.leader, NodeId(leader));
}

/// The state after a change; `live` are the brokers that could lead.
fn after(
    before: Short,
    rules: Rules,
    live: &[i32],
    edit: impl FnOnce(&mut PartitionChange<'_>),
) -> PartitionState {
    let mut state = state(before);
    let mut change = PartitionChange::new(&state, rules);
    edit(&mut change);
    let record = change.decide(TopicId::ZERO, PartitionId(0), &|node| {
        live.contains(&node.0)
    });
    if let Some(record) = record {
        state.apply(&record);
    }
    state
}

#[test]
fn a_replica_that_leaves_a_small_isr_stays_eligible() {
    let steps: &[(Short, &[i32], Short)] = &[
        // The ELR is empty while the ISR has at least the minimum size.
        (
            (&[1, 2, 3], &[1, 2, 3], &[], &[], 1),
            &[1, 2],
            (&[1, 2, 3], &[1, 2], &[], &[], 1),
        ),
        (
            (&[1, 2, 3], &[1, 2], &[], &[], 1),
            &[1],
            (&[1, 2, 3], &[1], &[2], &[], 1),
        ),
        (
            (&[1, 2, 3], &[1], &[2], &[], 1),
            &[1, 3],
            (&[1, 2, 3], &[1, 3], &[], &[], 1),
        ),
    ];
    for (before, isr, expected) in steps {
        let state = after(*before, RULES, &[1, 2, 3], |change| change.isr = nodes(isr));
        is(&state, *expected);
        assert_eq!((state.leader_epoch.0, state.partition_epoch), (5, 10));
    }
}

#[test]
fn elections_fall_back_to_the_elr_and_then_to_the_last_known_leader() {
    let leaves = |before: Short, rules, live: &[i32], gone: i32| {
        after(before, rules, live, |change| {
            change.isr.retain(|node| node.0 != gone);
        })
    };
    // The last in-sync replica fails. The replica that left before it takes over, because nothing was committed in between.
    let state = leaves((&[1, 2], &[1], &[2], &[], 1), RULES, &[2], 1);
    is(&state, (&[1, 2], &[2], &[1], &[], 2));
    assert_eq!((state.leader_epoch.0, state.recovering), (6, false));
    // All replicas fail, and return in a different order.
    let state = leaves((&[1, 2], &[1], &[2], &[], 1), RULES, &[], 1);
    is(&state, (&[1, 2], &[], &[1, 2], &[1], -1));
    let state = after((&[1, 2], &[], &[1, 2], &[1], -1), RULES, &[2], |_| ());
    is(&state, (&[1, 2], &[2], &[1], &[], 2));
    // With an empty ELR, the last known leader is elected, or any live replica if that is allowed.
    let before: Short = (&[1, 2], &[], &[], &[2], -1);
    is(&after(before, RULES, &[1], |_| ()), before);
    let state = after(before, RULES, &[1, 2], |_| ());
    is(&state, (&[1, 2], &[2], &[], &[], 2));
    assert!(state.recovering);
    let unclean = Rules {
        unclean: true,
        ..RULES
    };
    let state = after(before, unclean, &[1], |_| ());
    is(&state, (&[1, 2], &[1], &[], &[], 1));
    assert!(state.recovering);
    // The first replica is still being added, so it may be empty.
    let before: Short = (&[3, 2, 1], &[], &[1], &[1], -1);
    for (live, leader) in [(vec![3, 2], 2), (vec![3], 3)] {
        let adding = |change: &mut PartitionChange<'_>| change.adding = nodes(&[3]);
        assert_eq!(after(before, unclean, &live, adding).leader, NodeId(leader));
    }
    // Without the ELR, the last replica stays in the ISR.
    let old = Rules {
        elr: false,
        ..RULES
    };
    let state = leaves((&[1, 2], &[1], &[], &[], 1), old, &[2], 1);
    is(&state, (&[1, 2], &[1], &[], &[], -1));
}

#[test]
fn last_known_leader_is_not_elected_after_its_removal() {
    let before: Short = (&[1, 2], &[], &[], &[3], -1);
    is(&after(before, RULES, &[3], |_| ()), before);
}

#[test]
fn a_restart_begins_a_reign_and_retains_only_what_is_on_disk() {
    let restarts = |before: Short, rules, live: &[i32], is_lossy: bool| {
        after(before, rules, live, |change| {
            change.restarted = Some(NodeId(1));
            if is_lossy {
                change.lossy = Some(NodeId(1));
                change.isr.retain(|node| node.0 != 1);
            }
        })
    };
    let alone: Short = (&[1], &[1], &[], &[], 1);
    let one = Rules {
        min_isr: 1,
        ..RULES
    };
    for is_lossy in [false, true] {
        let state = restarts(alone, one, &[1], is_lossy);
        is(&state, alone);
        let epochs = (state.leader_epoch.0, state.reign().0);
        assert_eq!((epochs, state.recovering), ((6, 6), is_lossy));
    }
    let both: Short = (&[1, 2], &[1, 2], &[], &[], 1);
    is(&restarts(both, RULES, &[1, 2], false), both);
    let without: Short = (&[1, 2], &[2], &[], &[], 2);
    is(&restarts(both, RULES, &[1, 2], true), without);
    // A replica that may have lost records is also removed from the ELR.
    let eligible: Short = (&[1, 2], &[2], &[1], &[], 2);
    is(&restarts(eligible, RULES, &[1, 2], false), eligible);
    is(&restarts(eligible, RULES, &[1, 2], true), without);
}

#[test]
fn the_first_replica_leads_when_it_is_preferred_and_in_sync() {
    let prefer = |before: Short, live: &[i32]| {
        after(before, RULES, live, |change| {
            change.election = Election::Preferred
        })
    };
    let before: Short = (&[1, 2, 3], &[2, 1], &[], &[], 2);
    is(
        &prefer(before, &[1, 2, 3]),
        (&[1, 2, 3], &[2, 1], &[], &[], 1),
    );
    is(&prefer(before, &[2, 3]), before);
    let before: Short = (&[3, 2, 1], &[2, 1], &[], &[], 2);
    is(&prefer(before, &[1, 2, 3]), before);
}

#[test]
fn a_reassignment_ends_with_its_last_replica_in_sync() {
    let state = after(
        (&[3, 2, 1], &[1, 2], &[], &[], 1),
        RULES,
        &[1, 2, 3],
        |change| {
            change.adding = nodes(&[3]);
            change.removing = nodes(&[1]);
            change.isr = nodes(&[1, 2, 3]);
        },
    );
    is(&state, (&[3, 2], &[2, 3], &[], &[], 3));
    assert!(state.adding_replicas().is_empty() && state.removing_replicas().is_empty());
    // Removing a replica starts a new leader epoch, although the leader stays.
    let state = after(
        (&[1, 2, 3], &[1, 2, 3], &[], &[], 1),
        RULES,
        &[1, 2, 3],
        |change| {
            change.replicas = nodes(&[1, 2]);
            change.isr = nodes(&[1, 2]);
        },
    );
    assert_eq!((state.leader, state.leader_epoch.0), (NodeId(1), 6));
    assert_eq!(
        state.reign(),
        LeaderEpoch(5),
        "nobody who waits for it is sent away"
    );
}

#[test]
fn an_unclean_election_is_marked_while_the_last_leader_is_still_recovering() {
    let mut before = state((&[1, 2], &[], &[1], &[1], -1));
    before.recovering = true;
    let change = PartitionChange::new(
        &before,
        Rules {
            unclean: true,
            ..RULES
        },
    );
    let record = change
        .decide(TopicId::ZERO, PartitionId(0), &|node| node == NodeId(2))
        .unwrap();
    assert_eq!(
        (record.leader, record.recovering),
        (Some(NodeId(2)), Some(true))
    );
}
