//! Tests of the ISR and follower progress.

use super::*;
use dohle_base::types::{LeaderEpoch, PartitionId, TopicId};
use dohle_controller::records::PartitionChangeRecord;

const LAG: i64 = 1_000;
const AWAY: NodeId = NodeId(9);

fn state(replicas: &[i32], isr: &[i32], partition_epoch: i32) -> PartitionState {
    let list = |nodes: &[i32]| nodes.iter().copied().map(NodeId).collect();
    let epoch = LeaderEpoch(0);
    let mut state = PartitionState::new(list(replicas), list(isr), NodeId(1), epoch);
    state.partition_epoch = partition_epoch;
    state
}

fn replicas(isr: &[i32]) -> Replicas {
    Replicas::new(NodeId(1), &state(&[1, 2, 3], isr, 0), LAG, Tick(0))
}

fn fetch(node: i32, offset: i64) -> FollowerFetch {
    FollowerFetch {
        node: NodeId(node),
        broker_epoch: 7,
        offset: Offset(offset),
        log_start: Offset(0),
        alert: None,
    }
}

fn log(end: i64, high_watermark: i64) -> LeaderLog {
    LeaderLog {
        log_end: Offset(end),
        high_watermark: Offset(high_watermark),
        reign_start: Offset(0),
        is_on_disk: true,
    }
}

fn reached(replicas: &Replicas, now: u64) -> Vec<i64> {
    let progress = replicas.in_sync(Tick(now), |node| node == AWAY);
    progress.map(|replica| replica.log_end.0).collect()
}

fn wanted(replicas: &Replicas, log: LeaderLog, now: u64) -> Option<Vec<i32>> {
    let wanted = replicas.wanted_isr(log, Tick(now), |_| true)?;
    Some(wanted.iter().map(|(node, _)| node.0).collect())
}

#[test]
fn an_in_sync_follower_is_not_skipped_before_its_first_fetch() {
    let mut replicas = replicas(&[1, 2, 3]);
    assert_eq!(reached(&replicas, 1), [-1, -1]);
    replicas.on_fetch(fetch(2, 10), Offset(10), Tick(1));
    assert_eq!(reached(&replicas, 1), [10, -1]);
}

#[test]
fn a_follower_that_commits_wait_for_is_not_throttled() {
    let mut replicas = replicas(&[1, 2]);
    let waits = |replicas: &Replicas, now| replicas.waits_for(NodeId(3), log(50, 50), Tick(now));
    assert!(replicas.waits_for(NodeId(2), log(50, 50), Tick(5_000)));
    replicas.on_fetch(fetch(3, 0), Offset(10), Tick(100));
    assert!(!waits(&replicas, 100), "it is copying");
    // It reaches the log end of its previous fetch, after a burst has been committed.
    replicas.on_fetch(fetch(3, 10), Offset(50), Tick(200));
    for (now, is_awaited) in [(200, true), (1_100, true), (1_101, false)] {
        assert_eq!(reached(&replicas, now).contains(&10), is_awaited);
        assert_eq!(waits(&replicas, now), is_awaited);
    }
    replicas.on_isr_requested(&[(NodeId(1), -1), (NodeId(2), 7), (NodeId(3), 7)]);
    assert!(waits(&replicas, 5_000), "it may be in the ISR already");
}

#[test]
fn a_follower_is_not_throttled_while_it_flushes_the_end_of_its_copy() {
    let mut replicas = replicas(&[1, 2]);
    replicas.on_fetch(fetch(3, 0), Offset(10), Tick(100));
    let durable = Durable {
        fetch: FetchId(1),
        offset: Offset(0),
    };
    replicas.on_pipelined_fetch(fetch(3, 10), Some(durable), Offset(50), Tick(200));
    assert!(replicas.waits_for(NodeId(3), log(50, 50), Tick(200)));
}

#[test]
fn a_follower_on_a_stopped_broker_does_not_block_the_high_watermark() {
    let of = |isr: &[i32], epoch| state(&[1, 2, 9], isr, epoch);
    let mut replicas = Replicas::new(NodeId(1), &of(&[1, 2, 9], 0), LAG, Tick(0));
    replicas.on_fetch(fetch(2, 10), Offset(10), Tick(1));
    replicas.on_fetch(fetch(9, 10), Offset(10), Tick(1));
    replicas.on_fetch(fetch(2, 20), Offset(20), Tick(2));
    // A follower counts until the controller removes it. After that, having caught up recently is not enough.
    assert_eq!(reached(&replicas, 3), [20, 10]);
    replicas.committed(&of(&[1, 2], 1), Tick(3));
    assert_eq!(reached(&replicas, 3), [20]);
}

#[test]
fn lagging_followers_leave_the_isr_and_caught_up_followers_join() {
    let mut replicas = replicas(&[1, 2, 3]);
    replicas.on_fetch(fetch(2, 10), Offset(10), Tick(500));
    replicas.on_fetch(fetch(3, 4), Offset(10), Tick(500));
    assert_eq!(wanted(&replicas, log(10, 4), 900), None);
    // Node 3 last caught up when the epoch began. Node 2 has every record, however long ago it fetched.
    assert_eq!(wanted(&replicas, log(10, 4), 1_001), Some(vec![1, 2]));
    assert_eq!(wanted(&replicas, log(11, 10), 1_501), Some(vec![1]));
    replicas.committed(&state(&[1, 2, 3], &[1, 2], 1), Tick(1_002));
    assert_eq!(wanted(&replicas, log(10, 10), 1_100), None);
    replicas.on_fetch(fetch(3, 9), Offset(10), Tick(1_200));
    assert!(!replicas.can_join(NodeId(3), log(10, 10)));
    replicas.on_fetch(fetch(3, 10), Offset(10), Tick(1_201));
    assert!(replicas.can_join(NodeId(3), log(10, 10)));
    assert_eq!(wanted(&replicas, log(10, 10), 1_202), Some(vec![1, 2, 3]));
    let refused = replicas.wanted_isr(log(10, 10), Tick(1_202), |_| false);
    assert_eq!(refused, None);
}

#[test]
fn a_replica_with_a_constant_backlog_is_in_sync_unless_copying_takes_too_long() {
    for (backlog, expected) in [(20, Some(vec![1, 2, 3])), (120, Some(vec![1]))] {
        let mut replicas = replicas(&[1, 2]);
        for offset in 0..500 {
            let now = Tick(10 * offset as u64);
            replicas.on_observer_fetch(fetch(4, offset), Offset(offset + backlog), now);
            for node in [2, 3] {
                replicas.on_fetch(fetch(node, offset), Offset(offset + backlog), now);
            }
        }
        assert_eq!(wanted(&replicas, log(499 + backlog, 499), 5_000), expected);
        assert_eq!(reached(&replicas, 5_000), [499], "node 3 has not joined");
        assert_eq!(replicas.is_in_sync(NodeId(4), Tick(5_000)), backlog == 20);
        let below_high_watermark = wanted(&replicas, log(499 + backlog, 500), 5_000);
        assert!(below_high_watermark.is_none_or(|isr| !isr.contains(&3)));
    }
}

#[test]
fn a_replica_rejoins_only_by_a_fetch_that_shows_progress() {
    let mut replicas = replicas(&[1, 2, 3]);
    replicas.on_fetch(fetch(2, 10), Offset(10), Tick(1));
    replicas.on_fetch(fetch(3, 10), Offset(10), Tick(1));
    replicas.committed(&state(&[1, 2, 3], &[1], 1), Tick(2));
    assert_eq!(wanted(&replicas, log(10, 10), 3), None);
    assert!(reached(&replicas, 3).is_empty());
    // 2 fetches but cannot append. 3 catches up.
    for at in [2_000, 2_100] {
        replicas.on_fetch(fetch(2, 10), Offset(11), Tick(at));
        replicas.on_fetch(fetch(3, 11), Offset(11), Tick(at));
    }
    assert_eq!(wanted(&replicas, log(11, 10), 2_101), Some(vec![1, 3]));
    assert_eq!(wanted(&replicas, log(11, 10), 3_101), None, "3 is silent");
}

#[test]
fn a_follower_must_have_what_was_there_when_the_reign_began() {
    let mut replicas = replicas(&[1]);
    replicas.on_fetch(fetch(2, 6), Offset(8), Tick(1));
    let mut leader = log(8, 5);
    leader.reign_start = Offset(7);
    assert!(!replicas.can_join(NodeId(2), leader));
    leader.reign_start = Offset(6);
    assert!(replicas.can_join(NodeId(2), leader));
}

#[test]
fn a_new_epoch_of_the_same_reign_takes_nobodys_progress() {
    let mut replicas = replicas(&[1, 2]);
    replicas.on_fetch(fetch(2, 10), Offset(10), Tick(1));
    replicas.on_fetch(fetch(3, 10), Offset(10), Tick(1));
    replicas.epoch_begins();
    replicas.committed(&state(&[1, 2, 3], &[1, 2], 1), Tick(2));
    assert_eq!(reached(&replicas, 3), [10, 10]);
    // But it joins the ISR only after a fetch in the new epoch.
    assert_eq!(wanted(&replicas, log(10, 10), 3), None);
    replicas.on_fetch(fetch(3, 10), Offset(10), Tick(3));
    assert_eq!(wanted(&replicas, log(10, 10), 3), Some(vec![1, 2, 3]));
}

#[test]
fn the_isr_is_proven_only_by_fetches_in_the_epoch_of_the_request() {
    let mut replicas = replicas(&[1, 2, 3]);
    let volatile = |elr: bool, epoch| {
        let mut volatile = state(&[1, 2, 3], &[1, 2], epoch);
        let mut change = PartitionChangeRecord::new(TopicId::ZERO, PartitionId(0));
        change.volatile = Some(true);
        change.elr = elr.then(|| NodeList::from([3]));
        volatile.apply(&change);
        volatile
    };
    replicas.on_fetch(fetch(2, 10), Offset(10), Tick(1));
    assert!(!replicas.can_prove(log(10, 10)), "nobody asked for it");
    replicas.epoch_begins();
    replicas.committed(&volatile(false, 1), Tick(2));
    assert!(!replicas.can_prove(log(10, 10)), "2 may not know yet");
    replicas.on_fetch(fetch(2, 10), Offset(10), Tick(3));
    let mut late = log(10, 10);
    late.is_on_disk = false;
    assert!(!replicas.can_prove(late));
    assert!(replicas.can_prove(log(10, 10)));
    assert_eq!(wanted(&replicas, log(10, 10), 3), Some(vec![1, 2]));
    replicas.committed(&volatile(true, 2), Tick(4));
    assert!(!replicas.can_prove(log(10, 10)), "of 3 nothing is known");
}

#[test]
fn what_was_there_at_its_last_fetch_is_enough_for_a_busy_log() {
    let mut replicas = replicas(&[1, 2]);
    for (at, offset) in [(400, 100), (800, 200), (1_200, 300), (1_600, 400)] {
        // The leader is always one fetch ahead.
        replicas.on_fetch(fetch(2, offset), Offset(offset + 100), Tick(at));
    }
    assert_eq!(wanted(&replicas, log(600, 400), 2_100), None);
    assert_eq!(wanted(&replicas, log(600, 400), 2_201), Some(vec![1]));
}

#[test]
fn a_change_on_its_way_counts_for_both_sets() {
    let mut replicas = replicas(&[1, 2]);
    replicas.on_fetch(fetch(2, 10), Offset(10), Tick(1));
    replicas.on_fetch(fetch(3, 8), Offset(10), Tick(1));
    replicas.on_isr_requested(&[(NodeId(1), -1), (NodeId(3), 7)]);
    assert_eq!(reached(&replicas, 1), [10, 8]);
    assert_eq!(wanted(&replicas, log(20, 8), 9_000), None);
    // Without a response, both followers still count, and a new request is sent even if the ISR is unchanged.
    replicas.unanswered();
    assert_eq!(reached(&replicas, 1), [10, 8]);
    assert_eq!(wanted(&replicas, log(10, 10), 1), Some(vec![1, 2]));
    replicas.on_isr_requested(&[(NodeId(1), -1), (NodeId(2), 7)]);
    assert_eq!(reached(&replicas, 1), [10, 8]);
    replicas.answered();
    assert_eq!(reached(&replicas, 1), [10]);
    // A stale partition epoch is ignored.
    replicas.committed(&state(&[1], &[1], 0), Tick(2));
    assert_eq!(replicas.isr(), &NodeList::from([1, 2]));
}

#[test]
fn one_about_to_join_is_waited_for() {
    let mut replicas = replicas(&[1]);
    assert!(reached(&replicas, 1).is_empty());
    replicas.on_fetch(fetch(2, 10), Offset(10), Tick(5));
    assert_eq!(reached(&replicas, 6), [10]);
    // The follower is gone, so the leader does not wait for it.
    assert!(reached(&replicas, 1_006).is_empty());
}

#[test]
fn as_many_must_be_in_sync_as_there_can_be() {
    assert!(replicas(&[1]).is_under_min_isr(2));
    assert!(!replicas(&[1, 3]).is_under_min_isr(2));
    let alone = Replicas::new(NodeId(1), &state(&[1], &[1], 0), LAG, Tick(0));
    assert!(!alone.is_under_min_isr(2));
}

#[test]
fn a_consumer_reads_in_its_own_rack_where_its_records_are() {
    let mut replicas = replicas(&[1, 2, 3]);
    replicas.on_fetch(fetch(2, 10), Offset(20), Tick(1));
    replicas.on_fetch(fetch(3, 15), Offset(20), Tick(1));
    let nearest = |offset, rack: &[i32]| {
        let near = replicas.nearest(Offset(offset), |node| rack.contains(&node.0));
        near.map(|node| node.0)
    };
    assert_eq!(nearest(5, &[2, 3]), Some(3));
    assert_eq!(nearest(12, &[2]), None);
    assert_eq!(nearest(10, &[2]), Some(2));
    assert_eq!(nearest(5, &[1, 2]), None);
    assert_eq!(nearest(5, &[]), None);
    replicas.committed(&state(&[1, 2, 3], &[1, 2], 1), Tick(2));
    let near = |node: NodeId| node.0 > 1;
    assert_eq!(
        replicas.nearest(Offset(5), near),
        Some(NodeId(2)),
        "3 has left the ISR"
    );
    assert_eq!(replicas.nearest(Offset(12), near), None);
}

#[test]
fn an_observer_is_read_from_and_counts_for_nothing() {
    let mut replicas = replicas(&[1, 2, 3]);
    replicas.on_fetch(fetch(2, 10), Offset(10), Tick(1));
    replicas.on_fetch(fetch(3, 10), Offset(10), Tick(1));
    replicas.on_observer_fetch(fetch(4, 5), Offset(10), Tick(1));
    assert_eq!(reached(&replicas, 1), [10, 10]);
    assert_eq!(wanted(&replicas, log(10, 10), 2), None);
    assert_eq!(replicas.low_watermark(Offset(7), |_| true), Offset(0));
    let near = |node: NodeId| node.0 == 4;
    assert_eq!(replicas.nearest(Offset(5), near), Some(NodeId(4)));
    assert_eq!(replicas.nearest(Offset(6), near), None);
    // The observer becomes a replica.
    replicas.committed(&state(&[1, 2, 4], &[1, 2], 1), Tick(2));
    assert!(!replicas.is_observed() && replicas.knows(NodeId(4)));
}

#[test]
fn the_low_watermark_considers_only_live_replicas() {
    let mut replicas = replicas(&[1, 2, 3]);
    let mut behind = fetch(2, 10);
    behind.log_start = Offset(3);
    replicas.on_fetch(behind, Offset(10), Tick(1));
    let alive = |node| node == NodeId(2);
    assert_eq!(replicas.low_watermark(Offset(5), alive), Offset(3));
    assert_eq!(replicas.low_watermark(Offset(5), |_| false), Offset(5));
}

fn durable(fetch: u64, offset: i64) -> Durable {
    Durable {
        fetch: FetchId(fetch),
        offset: Offset(offset),
    }
}

fn pipelined(replicas: &mut Replicas, offset: i64, durable: Durable, leader_end: i64, now: u64) {
    replicas.on_pipelined_fetch(
        fetch(2, offset),
        Some(durable),
        Offset(leader_end),
        Tick(now),
    );
}

#[test]
fn a_pipelined_follower_acknowledges_only_what_it_has_flushed_and_fetched() {
    let mut replicas = replicas(&[1, 2]);
    replicas.on_flush_report(NodeId(2), durable(1, 5));
    assert_eq!(
        reached(&replicas, 1),
        [-1],
        "no fetch has compared the logs"
    );
    pipelined(&mut replicas, 10, durable(1, 4), 10, 1);
    assert_eq!(reached(&replicas, 1), [5]);
    replicas.on_flush_report(NodeId(2), durable(0, 10));
    assert_eq!(
        reached(&replicas, 1),
        [5],
        "the report is for another fetch"
    );
    replicas.on_flush_report(NodeId(2), durable(1, 99));
    assert_eq!(reached(&replicas, 1), [10]);
    // The waiting fetch wakes up.
    pipelined(&mut replicas, 10, durable(1, 4), 12, 2);
    assert_eq!(reached(&replicas, 2), [10]);
    // The follower has truncated its log and fetched it again.
    pipelined(&mut replicas, 10, durable(2, 2), 12, 3);
    assert_eq!(reached(&replicas, 3), [2]);
}

#[test]
fn a_follower_whose_flushes_trail_its_fetches_stays_in_sync_until_they_stop() {
    let mut replicas = replicas(&[1, 2]);
    for step in 3..100 {
        let (end, now) = (10 * step, 50 * step as u64);
        pipelined(&mut replicas, end - 10, durable(now, end - 30), end, now);
        assert_eq!(wanted(&replicas, log(end, end - 30), now), None, "{step}");
    }
    // The disk hangs, but the follower continues to fetch.
    pipelined(&mut replicas, 1_000, durable(0, 960), 1_000, 6_000);
    assert_eq!(wanted(&replicas, log(1_000, 960), 6_000), Some(vec![1]));
}

#[test]
fn a_follower_joins_and_proves_durability_only_after_its_flush() {
    let mut replicas = replicas(&[1]);
    let isr = [NodeId(1), NodeId(2)];
    pipelined(&mut replicas, 10, durable(1, 9), 10, 1);
    assert!(!replicas.can_join(NodeId(2), log(10, 10)));
    assert!(!replicas.answers_from_disk(&isr, log(10, 10)));
    replicas.on_flush_report(NodeId(2), durable(1, 10));
    assert_eq!(wanted(&replicas, log(10, 10), 2), Some(vec![1, 2]));
    assert!(replicas.answers_from_disk(&isr, log(10, 10)));
}

#[test]
fn a_heartbeat_counts_only_for_a_follower_that_has_every_record() {
    let mut replicas = replicas(&[1, 2, 3]);
    replicas.on_fetch(fetch(2, 10), Offset(10), Tick(1));
    replicas.on_fetch(fetch(3, 9), Offset(10), Tick(1));
    for node in [2, 3] {
        replicas.on_heartbeat(NodeId(node), Offset(10), Tick(60_000));
    }
    assert_eq!(replicas.silent_successors(Tick(60_001), 100), [NodeId(3)]);
    assert_eq!(wanted(&replicas, log(11, 9), 61_000), Some(vec![1, 2]));
    assert_eq!(wanted(&replicas, log(11, 9), 61_001), Some(vec![1]));
}

/// Tries every combination of a follower's membership and progress, and lets time pass without any event.
#[test]
fn a_review_is_due_whenever_time_alone_changes_a_decision() {
    for isr in [&[1, 2][..], &[1, 2, 3]] {
        for fetched in [
            None,
            Some((4, 4)),
            Some((4, 10)),
            Some((8, 8)),
            Some((10, 10)),
        ] {
            let (mut replicas, log) = (replicas(isr), log(10, 8));
            replicas.on_fetch(fetch(2, 10), Offset(10), Tick(100));
            if let Some((offset, end)) = fetched {
                replicas.on_fetch(fetch(3, offset), Offset(end), Tick(100));
            }
            let first_change = (100..3_000).find(|now| {
                wanted(&replicas, log, *now).is_some()
                    || reached(&replicas, *now) != reached(&replicas, 100)
            });
            let review = replicas.next_review(log, Tick(100), |_| false);
            assert_eq!(
                review.is_some(),
                first_change.is_some(),
                "{isr:?}, {fetched:?}"
            );
            if let Some((review, at)) = review.zip(first_change) {
                assert!((at..=at + 300).contains(&review.0), "{isr:?}, {fetched:?}");
            }
        }
    }
}

#[test]
fn progress_of_a_followers_previous_process_counts_only_if_the_records_remain() {
    let restarted = |offset| FollowerFetch {
        broker_epoch: 8,
        ..fetch(2, offset)
    };
    for (offset, expected) in [(10, None), (0, Some(vec![1]))] {
        let mut replicas = replicas(&[1, 2]);
        replicas.on_fetch(fetch(2, 10), Offset(10), Tick(1));
        replicas.on_fetch(restarted(offset), Offset(12), Tick(2));
        // The previous process's fetch was still waiting.
        replicas.on_fetch(fetch(2, 10), Offset(12), Tick(3));
        assert_eq!(reached(&replicas, 3), [offset]);
        assert_eq!(wanted(&replicas, log(12, 10), 3), expected);
    }
}

#[test]
fn the_high_watermark_does_not_wait_for_a_returning_follower_that_is_behind() {
    for broker_epoch in [7, 8] {
        let mut replicas = replicas(&[1, 2]);
        replicas.on_fetch(fetch(2, 10), Offset(10), Tick(1));
        replicas.committed(&state(&[1, 2, 3], &[1], 1), Tick(2));
        let returned = |offset| FollowerFetch {
            broker_epoch,
            ..fetch(2, offset)
        };
        for (offset, now) in [(10, 3), (10, 4), (500, 5)] {
            replicas.on_fetch(returned(offset), Offset(900), Tick(now));
            assert_eq!(reached(&replicas, now), [0; 0], "{broker_epoch}, {offset}");
        }
        replicas.on_fetch(returned(900), Offset(910), Tick(6));
        assert_eq!(reached(&replicas, 6), [900]);
    }
}
