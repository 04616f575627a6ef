//! Tests of the diagnosis of group lag.

use super::*;

/// `read` and `end` have the committed and end offsets of the two samples.
fn partition(index: i32, read: [i64; 2], end: [i64; 2], member: usize) -> PartitionFacts {
    PartitionFacts {
        partition: TopicPartition::new("t", index),
        committed: read.map(Some),
        start: None,
        end: end.map(Some),
        recent: None,
        last_stable: Some(end[1]),
        held_by: None,
        member: Some(member),
        next_record: NextRecord::Unchecked,
    }
}

fn group(members: usize, partitions: Vec<PartitionFacts>) -> GroupFacts {
    let member = |at: usize| MemberFacts {
        id: format!("m{at}"),
        client_id: "c".to_owned(),
        host: "/10.0.0.1".to_owned(),
        reads_bytes: None,
        throttled_percent: 0,
    };
    GroupFacts {
        group: "g".to_owned(),
        state: "Stable".to_owned(),
        members: (0..members).map(member).collect(),
        partitions,
        rebalance: None,
        elapsed_ms: 1000,
    }
}

fn causes(facts: &GroupFacts) -> Vec<String> {
    explain(facts)
        .into_iter()
        .map(|finding| finding.cause)
        .collect()
}

#[test]
fn a_caught_up_group_has_no_findings() {
    let busy = group(1, vec![partition(0, [100, 200], [105, 205], 0)]);
    assert_eq!(causes(&busy), [""; 0]);
    // The group lags, but is catching up.
    let catching = group(1, vec![partition(0, [100, 900], [5000, 5100], 0)]);
    assert_eq!(causes(&catching), [""; 0]);
    assert!(healthy_summary(&catching).starts_with("g has a lag of 4200 but is consuming"));
}

#[test]
fn advancing_offsets_without_a_member_belong_to_a_standalone_consumer() {
    let slow =
        "the consumer that uses assign() consumes records more slowly than they are produced";
    for (read, end, expected) in [
        ([90, 195], [100, 200], None),
        ([0, 10], [1000, 2000], Some(slow)),
        (
            [10, 10],
            [20, 20],
            Some("g has a lag of 10 because it has no members"),
        ),
    ] {
        let unassigned = PartitionFacts {
            member: None,
            ..partition(0, read, end, 0)
        };
        let mut facts = group(0, vec![unassigned]);
        facts.state = "Empty".to_owned();
        facts.add_standalone_consumer();
        assert_eq!(causes(&facts).first().map(String::as_str), expected);
    }
}

#[test]
fn a_share_group_lags_as_a_whole() {
    let shared = |read| {
        let facts = group(3, vec![partition(0, read, [5000, 5100], 0)]);
        let findings = explain_shared(&facts).into_iter();
        findings.map(|finding| finding.cause).collect::<Vec<_>>()
    };
    assert_eq!(shared([100, 900]), [""; 0]);
    let slow = "g processes records more slowly than they are produced";
    assert_eq!(shared([100, 150]), [slow]);
    assert!(shared([100, 100])[0].starts_with("g is making no progress"));
}

#[test]
fn a_streams_group_reports_its_missing_topics() {
    let mut facts = group(1, Vec::new());
    facts.state = NOT_READY.to_owned();
    assert!(causes(&facts)[0].starts_with("g has no tasks: a topic in its topology"));
    facts.rebalance = Some(Rebalance {
        waits_for: vec!["in".to_owned()],
        ..Rebalance::default()
    });
    let lacks = "g has no tasks: source topics are missing: in";
    assert_eq!(causes(&facts), [lacks]);
}

#[test]
fn commits_every_five_seconds_cause_no_finding() {
    let mut between = partition(0, [1000, 1000], [1400, 1400], 0);
    between.recent = Some(500);
    // Neither a new transaction nor idle members are a problem.
    let mut open = between.clone();
    open.last_stable = Some(1000);
    let mut new = partition(0, [0, 0], [900, 900], 0);
    new.committed = [None; 2];
    new.recent = Some(0);
    for state in [between, open, new] {
        let facts = group(2, vec![state]);
        assert_eq!(causes(&facts), [""; 0]);
        assert!(!facts.needs_second_look());
    }
    // Records with old timestamps require a second sample.
    let dated = group(1, vec![partition(0, [1000, 1500], [1400, 2000], 0)]);
    assert!(dated.needs_second_look());
    assert_eq!(causes(&dated), [""; 0]);
}

#[test]
fn each_cause_comes_first_where_it_is_the_one() {
    let slow = || partition(0, [100, 150], [5000, 5100], 0);
    let healthy = |index, member| partition(index, [100, 200], [100, 200], member);
    let mut gone = group(0, vec![slow()]);
    gone.state = "Empty".to_owned();
    let mut rebalancing = group(2, vec![slow()]);
    rebalancing.state = "PreparingRebalance".to_owned();
    let mut with_cause = rebalancing.clone();
    with_cause.rebalance = Some(Rebalance {
        since_ms: 200_000,
        cause: "c joined".to_owned(),
        waits_for: vec!["d".to_owned()],
    });
    let mut held = partition(0, [100, 100], [5000, 5100], 0);
    // The last stable offset follows an earlier transaction's marker.
    held.last_stable = Some(101);
    let mut whose = held.clone();
    whose.held_by = Some("pay-1".to_owned());
    let stuck = || partition(0, [100, 100], [5000, 5100], 0);
    let mut paused = group(1, vec![stuck()]);
    paused.members[0].reads_bytes = Some(0);
    let mut throttled = group(1, vec![stuck()]);
    throttled.members[0].throttled_percent = 40;
    let mut lost = healthy(1, 0);
    lost.end = [Some(100), None];
    let mut little = group(0, vec![partition(0, [1, 1], [2, 2], 0)]);
    little.state = "Empty".to_owned();
    let table = [
        (gone, "g has a lag of 4950 because it has no members"),
        (little, "g has a lag of 1 because it has no members"),
        (rebalancing, "g has a lag of 4950 because it is rebalancing"),
        (
            with_cause,
            "g has a lag of 4950 because it is rebalancing: c joined, 3 min ago",
        ),
        (
            group(1, vec![held]),
            "g is blocked by an open transaction: later records",
        ),
        (
            group(1, vec![whose]),
            "g is blocked by the open transaction of pay-1: later records",
        ),
        (
            paused,
            "t-0 is stuck at offset 100: c on 10.0.0.1 (m0) receives no records: it is paused",
        ),
        (throttled, "c on 10.0.0.1 (m0) is throttled by a quota 40%"),
        (
            group(2, vec![slow(), healthy(1, 1)]),
            "c on 10.0.0.1 (m0) consumes records more slowly",
        ),
        (
            group(
                2,
                vec![
                    partition(0, [5, 5], [90, 100], 0),
                    partition(1, [5, 15], [90, 100], 1),
                ],
            ),
            "t-0 is stuck at offset 5: c on 10.0.0.1 (m0) is making no progress",
        ),
        (group(1, vec![lost]), "g cannot read t-1"),
    ];
    for (facts, expected) in table {
        let causes = causes(&facts);
        assert!(causes[0].starts_with(expected), "{expected}: {causes:?}");
    }
}

#[test]
fn a_stuck_partition_is_reported_however_small_its_lag() {
    let facts = |end, next_record| {
        let stuck = PartitionFacts {
            next_record,
            ..partition(1, [7, 7], [end, end], 0)
        };
        group(1, vec![partition(0, [100, 200], [100, 200], 0), stuck])
    };
    let found = NextRecord::Found {
        offset: 7,
        age_ms: Some(180_000),
    };
    let stuck = "t-1 is stuck at offset 7, whose record is 3 min old: c on 10.0.0.1 (m0) consumes other partitions, but not this one";
    for end in [8, 5000] {
        assert_eq!(causes(&facts(end, found)), [stuck]);
        assert!(facts(end, found).needs_second_look());
        // The lag consists of markers and aborted records.
        assert_eq!(causes(&facts(end, NextRecord::Missing)), [""; 0]);
    }
    assert!(healthy_summary(&facts(8, NextRecord::Unreadable)).contains("may be stuck in t-1"));
    assert_eq!(causes(&facts(5000, NextRecord::Unreadable)).len(), 1);
}

#[test]
fn a_consumer_that_commits_seldom_is_not_stuck() {
    let finding = |age_ms| {
        let next_record = NextRecord::Found {
            offset: 7,
            age_ms: Some(age_ms),
        };
        let waiting = PartitionFacts {
            next_record,
            ..partition(0, [7, 7], [24, 30], 0)
        };
        let mut facts = group(1, vec![waiting]);
        facts.group = "a; b".to_owned();
        explain(&facts).remove(0)
    };
    assert!(!finding(25_000).kind.is_problem());
    assert!(finding(180_000).kind.is_problem());
    assert!(
        finding(180_000)
            .next
            .contains("groups reset 'a; b' --topic")
    );
}

#[test]
fn a_hanging_transaction_is_not_said_to_time_out() {
    let mut held = partition(0, [100, 100], [5000, 5100], 0);
    held.last_stable = Some(100);
    let facts = group(1, vec![held]);
    for (partition, cause) in [(0, "a hanging transaction"), (1, "g is blocked")] {
        let hanging = HangingTransaction {
            topic: "t".to_owned(),
            partition,
            start_offset: 100,
            producer_id: 1,
            idle_ms: None,
        };
        let mut findings = explain(&facts);
        add_hanging(&facts, vec![hanging], &mut findings);
        assert_eq!(findings.len(), 1, "{findings:?}");
        assert!(findings[0].cause.starts_with(cause), "{findings:?}");
    }
}

#[test]
fn a_partition_without_a_commit_is_named() {
    let mut stuck = partition(1, [0, 0], [10_000, 10_000], 0);
    stuck.committed = [None; 2];
    let mut facts = group(1, vec![partition(0, [1, 1], [1, 1], 0), stuck]);
    let unknown = "g has no committed offset for t-1, so its lag there is unknown";
    assert!(facts.needs_second_look());
    assert_eq!(causes(&facts), [unknown]);

    let mut stopped = facts.clone();
    stopped.members.clear();
    stopped.partitions[0].end = [Some(8); 2];
    let no_members = "g has a lag of 7 or more because it has no members";
    assert_eq!(causes(&stopped), [no_members, unknown]);

    // Recent records produce no finding, but the group is not reported as keeping up either.
    facts.partitions[1].recent = Some(0);
    assert_eq!(causes(&facts), [""; 0]);
    assert!(healthy_summary(&facts).starts_with("the lag of g is unknown"));

    // A first commit between the two samples counts as progress.
    facts.partitions[1].recent = None;
    facts.partitions[1].committed = [None, Some(500)];
    assert_eq!(causes(&facts), [""; 0]);
}

#[test]
fn uneven_keys_are_no_fault_of_the_member() {
    let hot = partition(0, [0, 900], [5000, 6000], 0);
    let cold = partition(1, [10, 20], [10, 20], 1);
    let causes = causes(&group(3, vec![hot, cold]));
    assert!(
        causes[0].starts_with("most records go to t-0"),
        "{causes:?}"
    );
    assert!(causes[1].starts_with("one member is idle"), "{causes:?}");
}

#[test]
fn a_failed_request_is_not_reported_as_a_missing_leader() {
    let unknown = |index| PartitionFacts {
        end: [None; 2],
        ..partition(index, [0, 0], [0, 0], 0)
    };
    let errors = BTreeMap::from([(TopicPartition::new("t", 0), "refused".to_owned())]);
    for (partitions, cause) in [
        (vec![unknown(0)], "cannot query the leader"),
        (vec![unknown(0), unknown(1)], "no leader is available"),
    ] {
        let facts = group(1, partitions);
        let mut findings = explain(&facts);
        add_offset_errors(&facts, &errors, &mut findings);
        assert!(findings[0].cause.ends_with(cause), "{findings:?}");
        assert!(findings[0].evidence[0].ends_with("refused"));
    }
}
