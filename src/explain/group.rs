//! Diagnoses consumer group and share group lag.

use std::collections::{BTreeMap, BTreeSet};

use super::{Finding, listed, span};
use crate::diagnostics::Rebalance;
use dohle_base::types::TopicPartition;

/// A partition that the group reads, looked at twice.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PartitionFacts {
    pub partition: TopicPartition,
    /// What the group had committed, then and now. `None`: nothing.
    pub committed: [Option<i64>; 2],
    /// Where the log ended, then and now. `None`: nobody leads it.
    pub end: [Option<i64>; 2],
    /// The first record of the last seconds ([`RECENT_MS`]), which a consumer may have read and not committed yet. `None`: there is none.
    pub recent: Option<i64>,
    /// Up to where readers of committed records may read now.
    pub last_stable: Option<i64>,
    /// Whose open transaction is the first one.
    pub held_by: Option<String>,
    /// Who is to read it, by its place among the members.
    pub member: Option<usize>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberFacts {
    pub id: String,
    pub client_id: String,
    pub host: String,
    /// What brokers have sent it of late, a second; `None`: they do not tell.
    pub reads_bytes: Option<u64>,
    /// How much of its time it is throttled for a quota.
    pub throttled_percent: u32,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupFacts {
    pub group: String,
    /// As Kafka names it: `Stable`, `Empty`, …
    pub state: String,
    pub members: Vec<MemberFacts>,
    pub partitions: Vec<PartitionFacts>,
    /// That goes on now, where the coordinator tells of it. A group that is [`NOT_READY`] waits for topics.
    pub rebalance: Option<Rebalance>,
    /// Between the two looks; 0: there was only one.
    pub elapsed_ms: i64,
}

/// The state of a streams group whose topics do not fit its topology.
pub const NOT_READY: &str = "NotReady";
/// Twice Kafka's `auto.commit.interval.ms`: what is younger is no lag yet.
pub const RECENT_MS: i64 = 10_000;
/// A lag that is no larger is on its way, where somebody reads.
const ALWAYS: i64 = 10;
/// A share of the whole lag, in percent, that one partition has alone.
const SKEWED: i64 = 80;

impl PartitionFacts {
    fn lag(&self) -> i64 {
        let [_, end] = self.end;
        let [_, committed] = self.committed;
        // As with Kafka's tool, where nothing is committed no lag is known.
        end.zip(committed)
            .map_or(0, |(end, committed)| (end - committed).max(0))
    }

    /// The part of the lag that should have been committed by now.
    fn overdue(&self) -> i64 {
        let [_, committed] = self.committed;
        let old = self
            .recent
            .zip(committed)
            .map(|(recent, committed)| recent - committed);
        old.unwrap_or(i64::MAX).clamp(0, self.lag())
    }

    fn read(&self) -> i64 {
        let [before, now] = self.committed;
        now.unwrap_or(0) - before.or(now).unwrap_or(0)
    }

    fn written(&self) -> i64 {
        let [before, now] = self.end;
        now.unwrap_or(0) - before.or(now).unwrap_or(0)
    }

    /// Everything was read that may be, but for the markers of earlier transactions, which some clients do not commit.
    fn is_held_back(&self) -> bool {
        let ([_, Some(committed)], [_, Some(end)], Some(stable)) =
            (self.committed, self.end, self.last_stable)
        else {
            return false;
        };
        self.overdue() > 0 && stable < end && (0..=ALWAYS).contains(&(stable - committed))
    }
}

/// Of all partitions of a member.
#[derive(Debug, Default)]
struct Progress {
    lag: i64,
    is_behind: bool,
    read: i64,
    written: i64,
}

impl GroupFacts {
    fn per_second(&self, count: i64) -> i64 {
        count.saturating_mul(1000) / self.elapsed_ms.max(1)
    }

    fn lag(&self) -> i64 {
        self.partitions.iter().map(PartitionFacts::lag).sum()
    }

    fn rests(&self, at: usize) -> u32 {
        let member = self.members.get(at);
        member.map_or(0, |member| member.throttled_percent)
    }

    /// Whether somebody is behind for a reason that shows only in how they get on.
    pub fn needs_second_look(&self) -> bool {
        self.state == "Stable" && self.unexplained().next().is_some()
    }

    /// Members that are behind, and that no transaction and no quota holds back.
    fn unexplained(&self) -> impl Iterator<Item = (usize, Progress)> {
        let mut by_member: BTreeMap<usize, Progress> = BTreeMap::new();
        for state in self.partitions.iter().filter(|state| !state.is_held_back()) {
            if let Some(member) = state.member {
                let sum = by_member.entry(member).or_default();
                sum.lag += state.lag();
                sum.is_behind |= state.overdue() > ALWAYS;
                sum.read += state.read();
                sum.written += state.written();
            }
        }
        let all = by_member.into_iter();
        all.filter(|(member, sum)| sum.is_behind && self.rests(*member) == 0)
    }

    /// Those of them whose partitions grow at least as fast as they read, the slowest first.
    fn slow(&self) -> Vec<(usize, Progress)> {
        // Who commits every few seconds is always behind by what was read in them.
        let is_slow = |sum: &Progress| sum.read <= sum.written && sum.lag > 2 * sum.read;
        let slow = self.unexplained().filter(|(_, sum)| is_slow(sum));
        let mut slow: Vec<_> = slow.collect();
        slow.sort_by_key(|(_, sum)| -sum.lag);
        slow
    }

    fn member(&self, at: usize) -> String {
        let member = self.members.get(at);
        member.map_or_else(String::new, |member| {
            let host = member.host.trim_start_matches('/');
            format!("{} on {host} ({})", member.client_id, member.id)
        })
    }
}

/// The causes of a lag, the first one first. None: the group keeps up.
pub fn explain(facts: &GroupFacts) -> Vec<Finding> {
    if facts.state == NOT_READY {
        return vec![not_ready(facts)];
    }
    let mut findings = Vec::new();
    findings.extend(without_leader(facts));
    if facts.lag() > 0
        && let Some(finding) = not_reading(facts)
    {
        findings.push(finding);
        return findings;
    }
    findings.extend(held_back(facts));
    findings.extend(throttled(facts));
    let slow = facts.slow();
    // One partition that is too much is no fault of its reader.
    match skewed(facts) {
        Some(finding) if slow.len() == 1 => findings.push(finding),
        _ => findings.extend(slow.iter().map(|slow| slow_member(facts, slow))),
    }
    if !slow.is_empty() {
        findings.extend(idle_members(facts));
    }
    findings
}

/// The same of a share group, whose members are all in it together.
pub fn explain_shared(facts: &GroupFacts) -> Vec<Finding> {
    let mut findings = Vec::from_iter(without_leader(facts));
    if facts.lag() > 0 {
        findings.extend(not_reading(facts));
    }
    findings.extend(held_back(facts));
    findings.extend(throttled(facts));
    let slow = facts.slow();
    if slow.is_empty() {
        return findings;
    }
    let sum = |of: fn(&Progress) -> i64| slow.iter().map(|(_, sum)| of(sum)).sum::<i64>();
    let (group, read) = (&facts.group, sum(|one| one.read));
    let (cause, next) = match read {
        ..=0 => (
            format!(
                "{group} is making no progress: it has completed no records in {}",
                span(facts.elapsed_ms)
            ),
            "one unfinished record blocks the group after share.partition.max.record.locks further records. Check the member and broker logs for a record that is locked, delayed, or waiting for the dead letter queue",
        ),
        _ => (
            format!("{group} processes records more slowly than they are produced"),
            "add members; a share group can have more members than partitions",
        ),
    };
    findings.push(Finding {
        cause,
        evidence: vec![format!(
            "processed: {} records/s, produced: {} records/s, lag: {}",
            facts.per_second(read.max(0)),
            facts.per_second(sum(|one| one.written)),
            sum(|one| one.lag)
        )],
        next: next.to_owned(),
    });
    findings
}

fn not_ready(facts: &GroupFacts) -> Finding {
    let missing = facts.rebalance.as_ref().map(|lacks| &lacks.waits_for);
    let (why, next) = match missing.filter(|missing| !missing.is_empty()) {
        Some(missing) => (
            format!("source topics are missing: {}", listed(missing)),
            "create each missing topic with `dohle topics create TOPIC`",
        ),
        None => (
            "a topic in its topology is missing or has the wrong number of partitions".to_owned(),
            "check the application's log for the name of the topic",
        ),
    };
    Finding {
        cause: format!("{} has no tasks: {why}", facts.group),
        evidence: vec![format!("state {}", facts.state)],
        next: next.to_owned(),
    }
}

/// What there is to say where nothing is found.
pub fn well(facts: &GroupFacts) -> String {
    let (group, mut all) = (&facts.group, facts.partitions.iter());
    if all.all(|state| state.committed[1].is_none()) {
        return format!("{group} has committed no offsets, so its lag is unknown");
    }
    match facts.unexplained().next() {
        Some(_) => format!(
            "{group} has a lag of {} but is consuming as fast as records are produced",
            facts.lag()
        ),
        None => format!("{group} is keeping up"),
    }
}

fn without_leader(facts: &GroupFacts) -> Option<Finding> {
    let lost = facts
        .partitions
        .iter()
        .filter(|state| state.end[1].is_none());
    let lost: Vec<String> = lost.map(|state| state.partition.to_string()).collect();
    let first = lost.first()?.clone();
    Some(Finding {
        cause: format!(
            "{} cannot read {}: no leader is available",
            facts.group,
            listed(&lost)
        ),
        evidence: Vec::new(),
        next: format!("run `dohle explain {first}` to find the cause"),
    })
}

fn not_reading(facts: &GroupFacts) -> Option<Finding> {
    let lag = facts.lag();
    let group = &facts.group;
    if facts.members.is_empty() {
        return Some(Finding {
            cause: format!("{group} has a lag of {lag} because it has no members"),
            evidence: vec![format!("state {}", facts.state)],
            next: "start the group's consumers, or check their logs for why they left".to_owned(),
        });
    }
    (facts.state != "Stable").then(|| rebalancing(facts))
}

/// Since when, by whom, and who is waited for, as far as the coordinator tells.
fn rebalancing(facts: &GroupFacts) -> Finding {
    let (group, lag, members) = (&facts.group, facts.lag(), facts.members.len());
    let known = facts.rebalance.clone().unwrap_or_default();
    let mut cause = format!("{group} has a lag of {lag} because it is rebalancing");
    if !known.cause.is_empty() {
        cause += &format!(": {}, {} ago", known.cause, span(known.since_ms));
    }
    let mut evidence = vec![format!("state {}, members: {members}", facts.state)];
    if !known.waits_for.is_empty() {
        evidence.push(format!("waiting for {}", listed(&known.waits_for)));
    }
    let next = match known.waits_for.is_empty() {
        true => "if the group rebalances repeatedly, a member is exceeding max.poll.interval.ms or losing its connection; check the \
         consumer logs".to_owned(),
        false => "these members are still processing the records from their last poll; lower max.poll.records so that they rejoin sooner".to_owned(),
    };
    Finding {
        cause,
        evidence,
        next,
    }
}

fn held_back(facts: &GroupFacts) -> Option<Finding> {
    let held = || facts.partitions.iter().filter(|state| state.is_held_back());
    let holders: BTreeSet<&str> = held()
        .filter_map(|state| state.held_by.as_deref())
        .collect();
    let holders: Vec<String> = holders.into_iter().map(str::to_owned).collect();
    let whose = match holders.is_empty() {
        true => "an open transaction".to_owned(),
        false => format!("the open transaction of {}", listed(&holders)),
    };
    let lines = held().map(|state| {
        let [_, end] = state.end;
        format!(
            "{}: last stable offset {}, end offset {}",
            state.partition,
            state.last_stable.unwrap_or(0),
            end.unwrap_or(0)
        )
    });
    let evidence: Vec<String> = lines.collect();
    (!evidence.is_empty()).then(|| Finding {
        cause: format!(
            "{} is blocked by {whose}: later records cannot be read yet",
            facts.group
        ),
        evidence,
        next: "run `dohle transactions list` to find the Ongoing transaction; it is aborted automatically after its \
         transaction.timeout.ms".to_owned(),
    })
}

fn throttled(facts: &GroupFacts) -> Vec<Finding> {
    let behind = facts
        .partitions
        .iter()
        .filter(|state| state.overdue() > ALWAYS);
    let behind: BTreeSet<usize> = behind.filter_map(|state| state.member).collect();
    let held = behind.into_iter().filter(|at| facts.rests(*at) > 0);
    let finding = |at| Finding {
        cause: format!(
            "{} is throttled by a quota {}% of the time",
            facts.member(at),
            facts.rests(at)
        ),
        evidence: Vec::new(),
        next: "run `dohle quotas list` to see user and client quotas".to_owned(),
    };
    held.map(finding).collect()
}

fn slow_member(facts: &GroupFacts, (member, sum): &(usize, Progress)) -> Finding {
    let name = facts.member(*member);
    let fetches = facts
        .members
        .get(*member)
        .and_then(|member| member.reads_bytes);
    let cause = match (sum.read, fetches) {
        (0, Some(0)) => format!(
            "{name} is not fetching: it is paused, or still processing the records from its last poll"
        ),
        (0, _) => format!(
            "{name} is making no progress: it has committed no offsets in {}",
            span(facts.elapsed_ms)
        ),
        _ => format!("{name} consumes records more slowly than they are produced"),
    };
    let (read, written) = (facts.per_second(sum.read), facts.per_second(sum.written));
    Finding {
        cause,
        evidence: vec![format!(
            "consumed: {read} records/s, produced: {written} records/s, lag: {}",
            sum.lag
        )],
        next: "speed up the consumer's record processing, or add members (up to one per partition)"
            .to_owned(),
    }
}

fn skewed(facts: &GroupFacts) -> Option<Finding> {
    let all = facts.lag();
    let most = facts.partitions.iter().max_by_key(|state| state.lag())?;
    let is_alone = facts.partitions.len() > 1 && most.lag() * 100 >= all * SKEWED;
    let others = facts.partitions.iter().filter(|state| *state != most);
    let others: i64 = others.map(PartitionFacts::written).sum();
    // More comes into this one than into all others, and its reader is at work.
    (is_alone && most.written() > others && most.read() > 0).then(|| Finding {
        cause: format!(
            "most records go to {}, which a single member must consume: the keys are skewed",
            most.partition
        ),
        evidence: vec![format!(
            "lag of this partition: {} of {all} in total; produced: {} records/s to this partition, {} records/s to all others",
            most.lag(),
            facts.per_second(most.written()),
            facts.per_second(others)
        )],
        next: "use record keys that are more evenly distributed; adding members will not help".to_owned(),
    })
}

fn idle_members(facts: &GroupFacts) -> Option<Finding> {
    let busy: BTreeSet<usize> = facts
        .partitions
        .iter()
        .filter_map(|state| state.member)
        .collect();
    let idle = facts.members.len().saturating_sub(busy.len());
    let who = match idle {
        1 => "one member is".to_owned(),
        idle => format!("{idle} members are"),
    };
    (idle > 0 && !busy.is_empty()).then(|| Finding {
        cause: format!("{who} idle: there are fewer partitions than members"),
        evidence: vec![format!(
            "partitions: {}, members: {}",
            facts.partitions.len(),
            facts.members.len()
        )],
        next: "add partitions with `dohle topics alter TOPIC --partitions COUNT`".to_owned(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Committed and end, before and now.
    fn partition(index: i32, read: [i64; 2], end: [i64; 2], member: usize) -> PartitionFacts {
        PartitionFacts {
            partition: TopicPartition::new("t", index),
            committed: read.map(Some),
            end: end.map(Some),
            recent: None,
            last_stable: Some(end[1]),
            held_by: None,
            member: Some(member),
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
    fn who_keeps_up_needs_no_explanation() {
        let busy = group(1, vec![partition(0, [100, 200], [105, 205], 0)]);
        assert_eq!(causes(&busy), [""; 0]);
        // It lags and catches up.
        let catching = group(1, vec![partition(0, [100, 900], [5000, 5100], 0)]);
        assert_eq!(causes(&catching), [""; 0]);
        assert!(well(&catching).starts_with("g has a lag of 4200 but is consuming"));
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
    fn a_streams_group_without_its_topics_says_which() {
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
    fn who_commits_every_five_seconds_is_well() {
        let mut between = partition(0, [1000, 1000], [1400, 1400], 0);
        between.recent = Some(500);
        // A transaction that has just begun holds nobody back, and spare members are no fault.
        let mut open = between.clone();
        open.last_stable = Some(1000);
        let mut new = partition(0, [0, 0], [900, 900], 0);
        new.committed = [None; 2];
        for state in [between, open, new] {
            let facts = group(2, vec![state]);
            assert_eq!(causes(&facts), [""; 0]);
            assert!(!facts.needs_second_look());
        }
        // Its records carry times of long ago: it takes a second look.
        let dated = group(1, vec![partition(0, [1000, 1500], [1400, 2000], 0)]);
        assert!(dated.needs_second_look());
        assert_eq!(causes(&dated), [""; 0]);
    }

    #[test]
    fn each_cause_comes_first_where_it_is_the_one() {
        let slow = || partition(0, [100, 150], [5000, 5100], 0);
        let well = |index, member| partition(index, [100, 200], [100, 200], member);
        let mut gone = group(0, vec![slow()]);
        gone.state = "Empty".to_owned();
        let mut rebalancing = group(2, vec![slow()]);
        rebalancing.state = "PreparingRebalance".to_owned();
        let mut told = rebalancing.clone();
        told.rebalance = Some(Rebalance {
            since_ms: 200_000,
            cause: "c joined".to_owned(),
            waits_for: vec!["d".to_owned()],
        });
        let mut held = partition(0, [100, 100], [5000, 5100], 0);
        // Behind the marker of an earlier one.
        held.last_stable = Some(101);
        let mut whose = held.clone();
        whose.held_by = Some("pay-1".to_owned());
        let stuck = || partition(0, [100, 100], [5000, 5100], 0);
        let mut paused = group(1, vec![stuck()]);
        paused.members[0].reads_bytes = Some(0);
        let mut throttled = group(1, vec![stuck()]);
        throttled.members[0].throttled_percent = 40;
        let mut lost = well(1, 0);
        lost.end = [Some(100), None];
        let mut little = group(0, vec![partition(0, [1, 1], [2, 2], 0)]);
        little.state = "Empty".to_owned();
        let table = [
            (gone, "g has a lag of 4950 because it has no members"),
            (little, "g has a lag of 1 because it has no members"),
            (rebalancing, "g has a lag of 4950 because it is rebalancing"),
            (
                told,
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
            (paused, "c on 10.0.0.1 (m0) is not fetching: it is paused"),
            (throttled, "c on 10.0.0.1 (m0) is throttled by a quota 40%"),
            (
                group(2, vec![slow(), well(1, 1)]),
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
                "c on 10.0.0.1 (m0) is making no progress",
            ),
            (group(1, vec![lost]), "g cannot read t-1"),
        ];
        for (facts, expected) in table {
            let causes = causes(&facts);
            assert!(causes[0].starts_with(expected), "{expected}: {causes:?}");
        }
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
}
