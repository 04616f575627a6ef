//! Diagnoses consumer group and share group lag.

mod out_of_range;
mod stuck;

use std::collections::{BTreeMap, BTreeSet};

pub use self::out_of_range::out_of_range;
pub use self::stuck::NextRecord;
use super::{Finding, Kind, listed, span};
use crate::diagnostics::Rebalance;
use crate::hanging::{self, HangingTransaction};
use crate::lag::{Lag, partition_lag};
use dohle_base::cold::ColdSort;
use dohle_base::types::TopicPartition;

/// Two samples of a partition that the group consumes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PartitionFacts {
    pub partition: TopicPartition,
    /// The committed offset in each sample, if any.
    pub committed: [Option<i64>; 2],
    /// The current log start offset.
    pub start: Option<i64>,
    /// The log end offset in each sample, or `None` if the partition has no leader.
    pub end: [Option<i64>; 2],
    /// The offset of the first record newer than [`RECENT_MS`], if any. A consumer may have read such records without committing yet.
    pub recent: Option<i64>,
    /// The current last stable offset.
    pub last_stable: Option<i64>,
    /// The owner of the oldest open transaction.
    pub held_by: Option<String>,
    /// The index of the assigned member.
    pub member: Option<usize>,
    pub next_record: NextRecord,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MemberFacts {
    /// Empty for a consumer that uses `assign()`.
    pub id: String,
    pub client_id: String,
    pub host: String,
    /// The bytes per second that brokers recently sent to the member, or `None` if they do not report it.
    pub reads_bytes: Option<u64>,
    /// The percentage of time for which a quota throttles the member.
    pub throttled_percent: u32,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupFacts {
    pub group: String,
    /// Kafka's name of the state, such as `Stable` or `Empty`.
    pub state: String,
    pub members: Vec<MemberFacts>,
    pub partitions: Vec<PartitionFacts>,
    /// The ongoing rebalance, if the coordinator reports one. A group that is [`NOT_READY`] waits for topics.
    pub rebalance: Option<Rebalance>,
    /// The time between the two samples, or 0 if there was only one.
    pub elapsed_ms: i64,
}

/// The state of a streams group whose topics do not match its topology.
pub const NOT_READY: &str = "NotReady";
/// Twice Kafka's default `auto.commit.interval.ms`. Newer records do not count as lag.
pub const RECENT_MS: i64 = 10_000;
/// A lag up to this size is normal for an active consumer.
const ALWAYS: i64 = 10;
/// The percentage of the total lag in one partition that indicates skewed keys.
const SKEWED: i64 = 80;
/// The maximum number of partitions without a committed offset to list by name. The rest are only counted.
const NAMED_PARTITIONS: usize = 5;
const UNKNOWN_QUOTA: &str = "cannot rule out a quota (`dohle quotas list`), because the brokers' reports on this consumer are unavailable";

impl PartitionFacts {
    fn known_lag(&self) -> Option<u64> {
        partition_lag(self.committed[1], self.start, self.end[1])
    }

    /// The partition has records that a consumer had time to commit, but the group has no offset for it.
    fn lacks_commit(&self) -> bool {
        let ([_, None], [_, Some(end)]) = (self.committed, self.end) else {
            return false;
        };
        self.recent.unwrap_or(end) > 0
    }

    /// A lower bound: 0 if the lag is unknown.
    fn lag(&self) -> i64 {
        i64::try_from(self.known_lag().unwrap_or(0)).unwrap_or(i64::MAX)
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

    /// Whether an open transaction blocks the consumer, which means that the consumer has read up to the last stable offset. Its committed offset may
    /// be slightly lower, because some clients do not commit past the markers of earlier transactions.
    fn is_held_back(&self) -> bool {
        let ([_, Some(committed)], [_, Some(end)], Some(stable)) =
            (self.committed, self.end, self.last_stable)
        else {
            return false;
        };
        self.overdue() > 0 && stable < end && (0..=ALWAYS).contains(&(stable - committed))
    }
}

/// Totals over a member's partitions.
#[derive(Debug, Default)]
struct Progress {
    lag: i64,
    is_behind: bool,
    /// The member made its first commit between the two samples, so `read` is too low.
    has_just_started: bool,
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

    fn total_lag(&self) -> Lag {
        let partitions = self.partitions.iter();
        partitions.map(PartitionFacts::known_lag).collect()
    }

    fn idle_samples(&self, at: usize) -> u32 {
        let member = self.members.get(at);
        member.map_or(0, |member| member.throttled_percent)
    }

    /// Whether a member lags for a reason that only a second sample can reveal.
    pub fn needs_second_look(&self) -> bool {
        let mut assigned = self
            .partitions
            .iter()
            .filter(|partition| partition.member.is_some());
        let awaits_commit = assigned.any(PartitionFacts::lacks_commit);
        let is_behind = self.unexplained(|_| true).next().is_some();
        self.state == "Stable" && (awaits_commit || is_behind || !stuck::explain(self).is_empty())
    }

    pub fn lags_without_members(&self) -> bool {
        self.members.is_empty() && self.lag() > 0
    }

    /// Offsets that advance without a member belong to a consumer that uses `assign()`. It is then diagnosed like the group's only member.
    pub fn add_standalone_consumer(&mut self) {
        if self.members.is_empty() && self.partitions.iter().any(|state| state.read() > 0) {
            self.members.push(MemberFacts::default());
            for state in &mut self.partitions {
                state.member = state.committed[1].map(|_| 0);
            }
        }
    }

    /// Members whose lag in the selected partitions is not explained by a transaction or a quota.
    fn unexplained(
        &self,
        select: fn(&PartitionFacts) -> bool,
    ) -> impl Iterator<Item = (usize, Progress)> {
        let mut by_member: BTreeMap<usize, Progress> = BTreeMap::new();
        for state in self.partitions.iter().filter(|partition| {
            !partition.is_held_back()
                && partition.next_record != NextRecord::Missing
                && select(partition)
        }) {
            if let Some(member) = state.member {
                let sum = by_member.entry(member).or_default();
                sum.lag += state.lag();
                sum.is_behind |= state.overdue() > ALWAYS;
                sum.has_just_started |= matches!(state.committed, [None, Some(_)]);
                sum.read += state.read();
                sum.written += state.written();
            }
        }
        let all = by_member.into_iter();
        all.filter(|(member, sum)| sum.is_behind && self.idle_samples(*member) == 0)
    }

    /// The members with unexplained lag whose partitions grow at least as fast as they consume, slowest first.
    fn slow(&self, select: fn(&PartitionFacts) -> bool) -> Vec<(usize, Progress)> {
        // A member that commits every few seconds always lags by the records read since its last commit.
        let is_slow = |sum: &Progress| {
            !sum.has_just_started && sum.read <= sum.written && sum.lag > 2 * sum.read
        };
        let slow = self.unexplained(select).filter(|(_, sum)| is_slow(sum));
        let mut slow: Vec<_> = slow.collect();
        slow.cold_sort_by_key(|(_, sum)| -sum.lag);
        slow
    }

    fn member(&self, at: usize) -> String {
        let member = self.members.get(at).filter(|member| !member.id.is_empty());
        let standalone = || "the consumer that uses assign()".to_owned();
        member.map_or_else(standalone, |member| {
            let host = member.host.trim_start_matches('/');
            format!("{} on {host} ({})", member.client_id, member.id)
        })
    }
}

/// The causes of a group's lag, most important first. Empty if the group keeps up.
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
        findings.extend(without_commit(facts));
        return findings;
    }
    findings.extend(held_back(facts));
    findings.extend(throttled(facts));
    let slow = facts.slow(|partition| !partition.is_stuck());
    // A slow member may only be late for a partition, so its slowness comes first.
    let (late, stuck): (Vec<_>, Vec<_>) = stuck::explain(facts)
        .into_iter()
        .partition(|(member, _)| slow.iter().any(|(at, _)| at == member));
    findings.extend(stuck.into_iter().map(|(_, finding)| finding));
    // If a single partition is overloaded, report the skew rather than its consumer.
    match skewed(facts) {
        Some(finding) if slow.len() == 1 => findings.push(finding),
        _ => findings.extend(
            slow.iter()
                .map(|(member, sum)| slow_member(facts, *member, sum)),
        ),
    }
    findings.extend(late.into_iter().map(|(_, finding)| finding));
    if !slow.is_empty() {
        findings.extend(idle_members(facts));
    }
    findings.extend(without_commit(facts));
    findings
}

/// Like `explain`, for a share group, whose members share the partitions.
pub fn explain_shared(facts: &GroupFacts) -> Vec<Finding> {
    let mut findings = Vec::from_iter(without_leader(facts));
    if facts.lag() > 0 {
        findings.extend(not_reading(facts));
    }
    findings.extend(held_back(facts));
    findings.extend(throttled(facts));
    let slow = facts.slow(|_| true);
    if slow.is_empty() {
        return findings;
    }
    let sum = |field: fn(&Progress) -> i64| slow.iter().map(|(_, sum)| field(sum)).sum::<i64>();
    let (group, read) = (&facts.group, sum(|partition| partition.read));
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
    findings.push(Finding::new(
        cause,
        vec![format!(
            "processed: {} records/s, produced: {} records/s, lag: {}",
            facts.per_second(read.max(0)),
            facts.per_second(sum(|partition| partition.written)),
            sum(|partition| partition.lag)
        )],
        next,
    ));
    findings
}

fn not_ready(facts: &GroupFacts) -> Finding {
    let missing = facts.rebalance.as_ref().map(|lacks| &lacks.waits_for);
    let (reason, next) = match missing.filter(|missing| !missing.is_empty()) {
        Some(missing) => (
            format!("source topics are missing: {}", listed(missing)),
            "create each missing topic with `dohle topics create TOPIC`",
        ),
        None => (
            "a topic in its topology is missing or has the wrong number of partitions".to_owned(),
            "check the application's log for the name of the topic",
        ),
    };
    Finding::new(
        format!("{} has no tasks: {reason}", facts.group),
        vec![format!("state {}", facts.state)],
        next,
    )
}

/// The message when there are no findings.
pub fn healthy_summary(facts: &GroupFacts) -> String {
    let (group, mut all) = (&facts.group, facts.partitions.iter());
    if all.all(|partition| partition.committed[1].is_none()) {
        return format!("{group} has committed no offsets, so its lag is unknown");
    }
    let unknown = partition_names(facts, |partition| partition.known_lag().is_none());
    if !unknown.is_empty() {
        return format!(
            "the lag of {group} is {}: the group has no offset for {} yet",
            facts.total_lag(),
            listed(&unknown)
        );
    }
    let unread = partition_names(facts, |partition| {
        partition.stands_still() && partition.next_record == NextRecord::Unreadable
    });
    if !unread.is_empty() {
        return format!(
            "{group} has a lag of {}, and may be stuck in {}: the next record could not be read in time, or this user lacks Read on the topic",
            facts.lag(),
            listed(&unread)
        );
    }
    match facts.unexplained(|_| true).next() {
        Some(_) => format!(
            "{group} has a lag of {} but is consuming as fast as records are produced",
            facts.lag()
        ),
        None => format!("{group} is keeping up"),
    }
}

fn partition_names(facts: &GroupFacts, select: fn(&PartitionFacts) -> bool) -> Vec<String> {
    let mut selected = facts
        .partitions
        .iter()
        .filter(|partition| select(partition));
    let named = selected.by_ref().take(NAMED_PARTITIONS);
    let mut names: Vec<String> = named
        .map(|partition| partition.partition.to_string())
        .collect();
    let more = selected.count();
    names.extend((more > 0).then(|| format!("{more} more")));
    names
}

fn without_commit(facts: &GroupFacts) -> Option<Finding> {
    let names = partition_names(facts, PartitionFacts::lacks_commit);
    let partitions = facts
        .partitions
        .iter()
        .filter(|partition| partition.lacks_commit());
    let evidence = partitions.take(NAMED_PARTITIONS).map(|partition| {
        let owner = partition
            .member
            .map_or_else(|| "no member".to_owned(), |at| facts.member(at));
        let end = partition.end[1].unwrap_or_default();
        format!(
            "{}: end offset {end}, assigned to {owner}",
            partition.partition
        )
    });
    (!names.is_empty()).then(|| Finding::new(
        format!(
            "{} has no committed offset for {}, so its lag there is unknown",
            facts.group,
            listed(&names)
        ),
        evidence.collect(),
        "check the consumer's log for a failure on the first record. This is harmless if the consumer started at the end \
         (auto.offset.reset=latest) and no record has arrived since",
    ))
}

fn without_leader(facts: &GroupFacts) -> Option<Finding> {
    let lost = facts
        .partitions
        .iter()
        .filter(|partition| partition.end[1].is_none());
    let lost: Vec<String> = lost
        .map(|partition| partition.partition.to_string())
        .collect();
    let first = lost.first()?.clone();
    Some(Finding::new(
        format!(
            "{} cannot read {}: no leader is available",
            facts.group,
            listed(&lost)
        ),
        Vec::new(),
        format!("run `dohle explain {first}` to find the cause"),
    ))
}

/// Corrects the claim that partitions have no leader. `errors` has those with a leader that did not return the end offset.
pub fn add_offset_errors(
    facts: &GroupFacts,
    errors: &BTreeMap<TopicPartition, String>,
    findings: &mut [Finding],
) {
    let claim = without_leader(facts);
    let Some(finding) = findings
        .iter_mut()
        .find(|known| Some(&**known) == claim.as_ref())
    else {
        return;
    };
    for (partition, error) in errors.iter().take(NAMED_PARTITIONS) {
        finding.evidence.push(format!(
            "{partition} has a leader, but the request for its end offset failed: {error}"
        ));
    }
    let mut all = facts.partitions.iter();
    if all.all(|state| state.end[1].is_some() || errors.contains_key(&state.partition)) {
        let names = partition_names(facts, |state| state.end[1].is_none());
        finding.cause = format!(
            "the lag of {} is unknown for {}: cannot query the leader",
            facts.group,
            listed(&names)
        );
    }
}

fn not_reading(facts: &GroupFacts) -> Option<Finding> {
    let lag = facts.total_lag();
    let group = &facts.group;
    if facts.members.is_empty() {
        let behind = facts.partitions.iter().filter(|state| state.lag() > 0);
        let behind = behind.take(NAMED_PARTITIONS).map(|state| {
            let (partition, offset) = (&state.partition, state.committed[1].unwrap_or(0));
            format!(
                "{partition}: committed offset {offset}, lag: {}",
                state.lag()
            )
        });
        return Some(Finding::new(
            format!("{group} has a lag of {lag} because it has no members"),
            Vec::from_iter(std::iter::once(format!("state {}", facts.state)).chain(behind)),
            "start the group's consumers, or check their logs for why they left. If a consumer that uses assign() is running, its offsets do not advance; check its log for a failure at these offsets",
        ));
    }
    (!matches!(facts.state.as_str(), "Stable" | "Empty")).then(|| rebalancing(facts))
}

/// Reports a rebalance with its duration, trigger and pending members, as far as the coordinator provides them.
fn rebalancing(facts: &GroupFacts) -> Finding {
    let (group, lag, members) = (&facts.group, facts.total_lag(), facts.members.len());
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
    Finding::new(cause, evidence, next)
}

fn held_back(facts: &GroupFacts) -> Option<Finding> {
    let held = || {
        facts
            .partitions
            .iter()
            .filter(|partition| partition.is_held_back())
    };
    let holders: BTreeSet<&str> = held()
        .filter_map(|partition| partition.held_by.as_deref())
        .collect();
    let holders: Vec<String> = holders.into_iter().map(str::to_owned).collect();
    let whose = match holders.is_empty() {
        true => "an open transaction".to_owned(),
        false => format!("the open transaction of {}", listed(&holders)),
    };
    let lines = held().map(|partition| {
        let [_, end] = partition.end;
        format!(
            "{}: last stable offset {}, end offset {}",
            partition.partition,
            partition.last_stable.unwrap_or(0),
            end.unwrap_or(0)
        )
    });
    let evidence: Vec<String> = lines.collect();
    (!evidence.is_empty()).then(|| Finding::new(
        format!(
            "{} is blocked by {whose}: later records cannot be read yet",
            facts.group
        ),
        evidence,
        "run `dohle transactions list` to find the Ongoing transaction; it is aborted automatically after its \
         transaction.timeout.ms",
    ).with_kind(Kind::OpenTransaction))
}

/// Whether an open transaction blocks the group.
pub fn is_held_back(facts: &GroupFacts) -> bool {
    facts.partitions.iter().any(PartitionFacts::is_held_back)
}

/// Puts the hanging transactions that block the group first. The advice to wait for a timeout remains only if another transaction blocks it too.
pub fn add_hanging(
    facts: &GroupFacts,
    mut transactions: Vec<HangingTransaction>,
    findings: &mut Vec<Finding>,
) {
    let name = |one: &HangingTransaction| TopicPartition::new(one.topic.as_str(), one.partition);
    let held = facts.partitions.iter().filter(|state| state.is_held_back());
    let held = BTreeSet::from_iter(held.map(|state| state.partition.clone()));
    transactions.retain(|one| held.contains(&name(one)));
    if held == BTreeSet::from_iter(transactions.iter().map(name)) {
        findings.retain(|finding| finding.kind != Kind::OpenTransaction);
    }
    findings.splice(0..0, hanging::explain(&transactions));
}

fn throttled(facts: &GroupFacts) -> Vec<Finding> {
    let behind = facts
        .partitions
        .iter()
        .filter(|partition| partition.overdue() > ALWAYS);
    let behind: BTreeSet<usize> = behind.filter_map(|partition| partition.member).collect();
    let held = behind.into_iter().filter(|at| facts.idle_samples(*at) > 0);
    let finding = |at| {
        Finding::new(
            format!(
                "{} is throttled by a quota {}% of the time",
                facts.member(at),
                facts.idle_samples(at)
            ),
            Vec::new(),
            "run `dohle quotas list` to see user and client quotas",
        )
    };
    held.map(finding).collect()
}

fn slow_member(facts: &GroupFacts, member: usize, sum: &Progress) -> Finding {
    let name = facts.member(member);
    let fetches = facts
        .members
        .get(member)
        .and_then(|member| member.reads_bytes);
    let cause = format!("{name} consumes records more slowly than they are produced");
    let (read, written) = (facts.per_second(sum.read), facts.per_second(sum.written));
    let mut evidence = vec![format!(
        "consumed: {read} records/s, produced: {written} records/s, lag: {}",
        sum.lag
    )];
    if fetches.is_none() {
        evidence.push(UNKNOWN_QUOTA.to_owned());
    }
    Finding::new(
        cause,
        evidence,
        "speed up the consumer's record processing, or add consumers (up to one per partition)",
    )
}

fn skewed(facts: &GroupFacts) -> Option<Finding> {
    let all = facts.lag();
    let most = facts
        .partitions
        .iter()
        .max_by_key(|partition| partition.lag())?;
    let is_alone = facts.partitions.len() > 1 && most.lag() * 100 >= all * SKEWED;
    let others = facts
        .partitions
        .iter()
        .filter(|partition| *partition != most);
    let others: i64 = others.map(PartitionFacts::written).sum();
    // This partition receives more records than all others combined, and its consumer is active.
    (is_alone && most.written() > others && most.read() > 0).then(|| Finding::new(
        format!(
            "most records go to {}, which a single member must consume: the keys are skewed",
            most.partition
        ),
        vec![format!(
            "lag of this partition: {} of {all} in total; produced: {} records/s to this partition, {} records/s to all others",
            most.lag(),
            facts.per_second(most.written()),
            facts.per_second(others)
        )],
        "use record keys that are more evenly distributed; adding members will not help",
    ))
}

fn idle_members(facts: &GroupFacts) -> Option<Finding> {
    let busy: BTreeSet<usize> = facts
        .partitions
        .iter()
        .filter_map(|partition| partition.member)
        .collect();
    let idle = facts.members.len().saturating_sub(busy.len());
    let who = match idle {
        1 => "one member is".to_owned(),
        idle => format!("{idle} members are"),
    };
    (idle > 0 && !busy.is_empty()).then(|| {
        Finding::new(
            format!("{who} idle: there are fewer partitions than members"),
            vec![format!(
                "partitions: {}, members: {}",
                facts.partitions.len(),
                facts.members.len()
            )],
            "add partitions with `dohle topics alter TOPIC --partitions COUNT`",
        )
    })
}

#[cfg(test)]
mod tests;
