//! A leader's rules for quorum acknowledgments: which records are committed, and when to replace or clear the quorum set (`README.md`).
//!
//! A commit satisfies the rule in the metadata, every rule that was requested since, and the *target*: the rule that the leader wants to request next.
//! The target is only for progress. A rule can be requested once it holds for the high watermark, which under load would always be ahead.

use super::follower::Follower;
use super::{LeaderLog, Replicas};
use crate::repair::FollowerAlert;
use dohle_base::state_machine::Tick;
use dohle_base::types::{NodeId, Offset};
use dohle_controller::PartitionState;
use dohle_controller::node_list::NodeList;
use dohle_controller::quorum::mutation::QuorumMutation;
use dohle_controller::quorum::{QuorumChange, survives_reassignment};

/// How long an unconfirmed leader waits for members that it does not strictly need.
const MEMBER_WAIT_MS: i64 = 2_000;
/// A leader hands over if a committed record is still not on its own disk after this long, because its unflushed records use memory.
const MAX_OWN_LAG_MS: i64 = 5_000;
/// See `Follower::was_removed_early`.
const REJOIN_LAG_MS: i64 = 500;
/// The fewest copies with which a quorum set commits a record.
const MIN_COPIES: usize = 2;
const NOTHING: Offset = Offset(-1);

/// The leader's state outside `Replicas`.
#[derive(Clone, Copy)]
pub struct QuorumInputs<'a> {
    pub log: LeaderLog,
    /// All records below this offset are on the leader's disk.
    pub durable: Offset,
    pub min_insync: i32,
    /// The topic's options and the brokers' releases allow a quorum set.
    pub is_enabled: bool,
    /// See `LogConfidence::Unproven`.
    pub is_unproven: bool,
    /// The longest lease of any broker.
    pub lease_ms: i64,
    pub now: Tick,
    /// Whether the controller would reject a replica in the ISR.
    pub is_away: &'a dyn Fn(NodeId) -> bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct QuorumRequest {
    /// Each replica with the broker epoch of its fetches.
    pub isr: Vec<(NodeId, i64)>,
    pub change: Option<QuorumChange>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct QuorumStatus {
    pub is_unconfirmed: bool,
    pub members: Vec<MemberLag>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MemberLag {
    pub node: NodeId,
    /// The committed records that the member has not flushed.
    pub records: i64,
    /// 0 if there are no such records.
    pub ms: u64,
}

/// The replicas that must flush a record: all of them, or all but one if they are a quorum set.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Rule {
    nodes: NodeList,
    is_set: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Quorum {
    set: Option<Rule>,
    is_unconfirmed: bool,
    /// False for a mirror, whose leader truncates its log, and while acknowledged records may be only in memory.
    is_allowed: bool,
    adding: NodeList,
    removing: NodeList,
    /// The distinct rules that the controller may have committed since this partition epoch.
    requested: Vec<Rule>,
    /// The members that have records beyond the log of this unconfirmed leader.
    longer: NodeList,
    /// An earlier high watermark that the leader's disk has not reached, with its time.
    unflushed: Option<(Tick, Offset)>,
}

impl Quorum {
    pub(super) fn new(state: &PartitionState) -> Self {
        Self {
            set: state.quorum_set().map(|members| Rule {
                nodes: members.clone(),
                is_set: true,
            }),
            is_unconfirmed: state.is_unconfirmed(),
            is_allowed: !state.volatile && !state.is_mirrored(),
            adding: state.adding_replicas().clone(),
            removing: state.removing_replicas().clone(),
            requested: Vec::new(),
            longer: NodeList::EMPTY,
            unflushed: None,
        }
    }

    pub(super) fn committed(&mut self, state: &PartitionState) {
        *self = Self {
            longer: self.longer.clone(),
            ..Self::new(state)
        };
    }

    pub(super) fn answered(&mut self) {
        self.requested = Vec::new();
    }

    pub(super) fn has_set(&self) -> bool {
        self.set.is_some()
    }

    /// Whether a request is needed even if no follower changes.
    pub(super) fn needs_request(&self) -> bool {
        self.is_unconfirmed || !self.requested.is_empty()
    }

    pub(super) fn may_elect(&self, node: NodeId) -> bool {
        self.rules().any(|rule| rule.nodes.contains(&node))
    }

    fn rules(&self) -> impl Iterator<Item = &Rule> {
        self.set.iter().chain(&self.requested)
    }

    fn is_member(&self, node: NodeId) -> bool {
        self.set.iter().any(|set| set.nodes.contains(&node))
    }
}

impl Replicas {
    /// Whether the partition has a quorum set, or a request for one may have succeeded.
    pub fn may_have_quorum_set(&self) -> bool {
        self.quorum.rules().next().is_some()
    }

    /// Whether these possible successors could have a serving leader without the other replicas. One member of a set cannot.
    pub fn could_replace_leader(&self, successors: &[NodeId]) -> bool {
        match successors {
            [] => false,
            [only] if self.quorum.has_set() => {
                let mut rules = self.quorum.rules();
                rules.any(|rule| !rule.is_set && rule.nodes.contains(only))
            }
            _ => true,
        }
    }

    /// The offset that every in-sync follower has acknowledged.
    pub fn acknowledged_by_all(&self) -> Offset {
        let followers = self.followers.iter();
        let in_sync = followers.filter(|follower| self.isr.contains(&follower.node));
        let offsets = in_sync.map(|follower| follower.acknowledged.unwrap_or(NOTHING));
        offsets.min().unwrap_or(Offset(i64::MAX))
    }

    /// Records that a follower has records that this unconfirmed leader lacks.
    pub fn on_longer_log(&mut self, node: NodeId) {
        let longer = &mut self.quorum.longer;
        if !longer.contains(&node) {
            *longer = longer.iter().copied().chain([node]).collect();
        }
    }

    /// Whether this unconfirmed leader must send no records to a member that has restarted with an empty log. That member may have lost its files
    /// before their first checkpoint. With a copy of the leader's log, it would confirm the leader although an absent member has more committed records.
    pub fn withholds_records(&self, node: NodeId, log: LeaderLog) -> bool {
        let is_empty = |member: &Follower| {
            member.node == node && member.acknowledged == Some(Offset::ZERO) && !is_proven(member)
        };
        // If the leader's log is empty too, the member is a witness.
        self.quorum.is_unconfirmed
            && self.other_members().any(is_empty)
            && self.witnesses(log).next().is_none()
            && !self.other_members().all(has_matched)
    }

    /// Call this with the old high watermark before it advances. A follower's lag starts then, and not when its waiting fetch arrived.
    pub fn before_commit(&mut self, high_watermark: Offset, now: Tick) {
        for follower in &mut self.followers {
            if follower.acknowledged >= Some(high_watermark) {
                follower.had_committed_at = now;
            }
        }
    }

    /// Call this whenever the high watermark or the leader's durable offset has changed.
    pub fn on_own_progress(&mut self, durable: Offset, high_watermark: Offset, now: Tick) {
        let earlier = self.quorum.unflushed.filter(|(_, end)| durable < *end);
        self.quorum.unflushed =
            earlier.or((durable < high_watermark).then_some((now, high_watermark)));
    }

    /// The new high watermark. `None` if no quorum set is involved, so that `in_sync` decides.
    pub fn quorum_high_watermark(&self, inputs: &QuorumInputs<'_>) -> Option<Offset> {
        let current = inputs.log.high_watermark;
        if self.quorum.is_unconfirmed || self.is_under_min_isr(inputs.min_insync) {
            return Some(current);
        }
        let target = self.target(inputs);
        // `in_sync` would wait for such a follower. It needs no help, because it can rejoin as the lagging member.
        let is_removed =
            |follower: &Follower| follower.was_removed_early && !self.isr.contains(&follower.node);
        let has_removed =
            || inputs.is_enabled && self.quorum.is_allowed && self.followers.iter().any(is_removed);
        if !target.is_set && !self.may_have_quorum_set() && !has_removed() {
            return None;
        }
        let all_of = |nodes: &NodeList| Rule {
            nodes: nodes.clone(),
            is_set: false,
        };
        let old = self.quorum.set.clone().unwrap_or_else(|| all_of(&self.isr));
        let pending_isr = self.pending_isr.as_ref().map(all_of);
        let requested = &self.quorum.requested;
        let skips = |mutation: QuorumMutation| !requested.is_empty() && mutation.is_enabled();
        let new = requested.iter().chain(&pending_isr).chain([&target]);
        let new = new.filter(|_| !skips(QuorumMutation::IgnoreRequestedRule));
        let rules = new.chain((!skips(QuorumMutation::IgnoreOldRule)).then_some(&old));
        let reached = rules.map(|rule| self.reached(rule, inputs)).min();
        reached.max(Some(current))
    }

    /// The request to send now. Without a quorum set, `wanted_isr` applies if there is none.
    pub fn wanted_quorum(&self, inputs: &QuorumInputs<'_>) -> Option<QuorumRequest> {
        if self.is_awaited || self.awaits_fetch(inputs.log) {
            return None;
        }
        if let Some(successor) = self.successor(inputs) {
            return Some(self.request(&[], Some(QuorumChange::HandOver(successor))));
        }
        let target = self.target(inputs);
        let is_settled = match &self.quorum.set {
            Some(set) => {
                *set == target && self.isr.len() == set.nodes.len() && !self.quorum.needs_request()
            }
            None => !target.is_set,
        };
        if is_settled || self.quorum.is_unconfirmed && !self.can_confirm(inputs) {
            return None;
        }
        if target.nodes.len() < self.wanted_in_sync(inputs.min_insync).min(MIN_COPIES)
            && (self.quorum.is_unconfirmed || self.needs_absent_members())
        {
            // The set stays, because its absent members have the second copy of the committed records.
            let is_due = self.isr.len() > 1 || !self.quorum.requested.is_empty();
            return (is_due && !self.quorum.is_unconfirmed)
                .then(|| self.request(&target.nodes, None));
        }
        // An earlier leader may have committed any of the inherited records.
        let owed = inputs.log.high_watermark.max(inputs.log.reign_start);
        let holds = self.reached(&target, inputs) >= owed
            || QuorumMutation::RequestBeforeRuleHolds.is_enabled();
        let change = match target.is_set {
            true => QuorumChange::Replace,
            false => QuorumChange::Clear,
        };
        holds.then(|| self.request(&target.nodes, Some(change)))
    }

    /// Records that the request was sent.
    pub fn on_quorum_requested(&mut self, request: &QuorumRequest) {
        self.is_awaited = true;
        let is_set = match request.change {
            Some(QuorumChange::Replace) => true,
            Some(QuorumChange::Clear) => false,
            Some(QuorumChange::HandOver(_)) | None => return,
        };
        let nodes = request.isr.iter().map(|(node, _)| *node).collect();
        let rule = Rule { nodes, is_set };
        if !self.quorum.requested.contains(&rule) {
            self.quorum.requested.push(rule);
        }
    }

    /// `None` without a quorum set.
    pub fn quorum_status(&self, inputs: &QuorumInputs<'_>) -> Option<QuorumStatus> {
        let high_watermark = inputs.log.high_watermark;
        let members = self.quorum.set.as_ref()?.nodes.iter();
        let members = members.map(|node| MemberLag {
            node: *node,
            records: (high_watermark.0 - self.flushed_by(*node, inputs).0.max(0)).max(0),
            ms: self.member_lag_ms(*node, high_watermark, inputs.now),
        });
        Some(QuorumStatus {
            is_unconfirmed: self.quorum.is_unconfirmed,
            members: members.collect(),
        })
    }

    /// The time since a replica last had every committed record on disk.
    pub fn member_lag_ms(&self, node: NodeId, high_watermark: Offset, now: Tick) -> u64 {
        let since = match self.find_follower(node) {
            Some(follower) => (follower.acknowledged < Some(high_watermark)).then(|| {
                let complete = follower.complete_as_of().unwrap_or(self.since);
                complete.max(follower.had_committed_at)
            }),
            None if node == self.leader => self.quorum.unflushed.map(|(at, _)| at),
            None => None,
        };
        since.map_or(0, |since| now.0.saturating_sub(since.0))
    }

    /// Whether a leader that is alone must keep its set. It need not if the set has no other member, or if a reassignment removes all followers, which
    /// waits for the set to be cleared.
    fn needs_absent_members(&self) -> bool {
        let is_removed = |follower: &Follower| self.quorum.removing.contains(&follower.node);
        self.other_members().next().is_some() && !self.followers.iter().all(is_removed)
    }

    fn find_follower(&self, node: NodeId) -> Option<&Follower> {
        self.followers.iter().find(|follower| follower.node == node)
    }

    fn other_members(&self) -> impl Iterator<Item = &Follower> {
        let followers = self.followers.iter();
        followers.filter(|follower| self.quorum.is_member(follower.node))
    }

    fn flushed_by(&self, node: NodeId, inputs: &QuorumInputs<'_>) -> Offset {
        match self.find_follower(node) {
            Some(follower) => follower.acknowledged.unwrap_or(NOTHING),
            None if node != self.leader => NOTHING,
            None if QuorumMutation::CountUnflushedLeader.is_enabled() => inputs.log.log_end,
            None => inputs.durable,
        }
    }

    /// The offset up to which a rule holds.
    fn reached(&self, rule: &Rule, inputs: &QuorumInputs<'_>) -> Offset {
        let (mut lowest, mut second) = (inputs.log.log_end, inputs.log.log_end);
        for node in rule.nodes.iter() {
            let flushed = self.flushed_by(*node, inputs);
            second = second.min(flushed.max(lowest));
            lowest = lowest.min(flushed);
        }
        debug_assert!(
            rule.nodes
                .iter()
                .filter(|node| self.flushed_by(**node, inputs) < second)
                .count()
                <= 1,
            "two members of a quorum set lack a record below offset {second}"
        );
        match rule.is_set && self.has_spare(&rule.nodes, inputs) {
            true => second,
            false => lowest,
        }
    }

    fn has_spare(&self, nodes: &[NodeId], inputs: &QuorumInputs<'_>) -> bool {
        nodes.len() > self.wanted_in_sync(inputs.min_insync).max(MIN_COPIES)
    }

    fn target(&self, inputs: &QuorumInputs<'_>) -> Rule {
        let belongs = |follower: &Follower| self.belongs_in_isr(follower, inputs);
        let is_unchanged =
            |follower: &Follower| belongs(follower) == self.isr.contains(&follower.node);
        // This runs for every append and fetch, so the usual case must not allocate.
        let nodes: NodeList = if self.followers.iter().all(is_unchanged) {
            self.isr.clone()
        } else {
            let followers = self.followers.iter().filter(|follower| belongs(follower));
            let followers = followers.map(|follower| follower.node);
            [self.leader].into_iter().chain(followers).collect()
        };
        let mut named = nodes.iter().filter_map(|node| self.find_follower(*node));
        let is_set = inputs.is_enabled
            && self.quorum.is_allowed
            && self.has_spare(&nodes, inputs)
            && named.all(has_matched)
            && self.allows_reassignment(&nodes);
        Rule { nodes, is_set }
    }

    fn allows_reassignment(&self, set: &[NodeId]) -> bool {
        let (adding, removing) = (&self.quorum.adding, &self.quorum.removing);
        if adding.is_empty() && removing.is_empty() {
            return true;
        }
        let followers = self.followers.iter().map(|follower| follower.node);
        let replicas: Vec<NodeId> = followers.chain([self.leader]).collect();
        survives_reassignment(&replicas, adding, removing, set)
    }

    /// A follower that has nearly caught up need not reach the high watermark, because it can join as the lagging member.
    fn belongs_in_isr(&self, follower: &Follower, inputs: &QuorumInputs<'_>) -> bool {
        let (log, now) = (inputs.log, inputs.now);
        if follower.is_damaged() || follower.has_fallen_behind(log.log_end, self.lag_ms, now) {
            return false;
        }
        if self.isr.contains(&follower.node) {
            return !self.quorum.is_unconfirmed || has_matched(follower);
        }
        let max_lag_ms = if follower.was_removed_early {
            REJOIN_LAG_MS
        } else {
            self.lag_ms
        };
        let is_recent = |at: Tick| now <= at.plus_ms(max_lag_ms);
        let is_close = follower.has_fetched && follower.caught_up.is_some_and(is_recent);
        (is_close || follower.may_rejoin(log, self.lag_ms, now)) && !(inputs.is_away)(follower.node)
    }

    /// Whether the term is older than `at_least_ms` and than `MEMBER_WAIT_MS`. The wait ends before the ISR would shrink.
    fn has_waited(&self, at_least_ms: i64, now: Tick) -> bool {
        let wait_ms = MEMBER_WAIT_MS.max(at_least_ms).min(self.lag_ms / 2);
        now >= self.since.plus_ms(wait_ms)
    }

    fn is_longer(&self, member: &Follower) -> bool {
        member.acknowledged.is_none() && self.quorum.longer.contains(&member.node)
    }

    /// The other members that have flushed exactly this leader's log.
    fn witnesses(&self, log: LeaderLog) -> impl Iterator<Item = &Follower> {
        self.followers.iter().filter(move |follower| {
            (self.quorum.is_member(follower.node) || QuorumMutation::NonMemberConfirms.is_enabled())
                && follower.acknowledged == Some(log.log_end)
                && !follower.is_damaged()
        })
    }

    /// Whether this leader can neither confirm itself nor hand over before a member's next fetch or flush report. It then needs no timer.
    pub(super) fn awaits_fetch(&self, log: LeaderLog) -> bool {
        self.quorum.is_unconfirmed
            && self.quorum.longer.is_empty()
            && self.witnesses(log).next().is_none()
    }

    fn can_confirm(&self, inputs: &QuorumInputs<'_>) -> bool {
        let (log, now) = (inputs.log, inputs.now);
        // An old copy of a disk looks like a lagging member. Only a third log can reveal it.
        let is_proven = !inputs.is_unproven && self.witnesses(log).any(is_proven);
        let is_awaited = |member: &Follower| {
            if has_matched(member) || self.is_longer(member) && is_proven {
                return false;
            }
            match (inputs.is_away)(member.node) {
                true => !is_proven && !self.has_waited(0, now),
                // It may be the previous leader, which reports end offsets until its lease expires.
                false => !self.has_waited(inputs.lease_ms, now),
            }
        };
        self.flushed_by(self.leader, inputs) >= log.log_end
            && self.witnesses(log).next().is_some()
            && !self.other_members().any(is_awaited)
    }

    /// The member that should lead instead.
    fn successor(&self, inputs: &QuorumInputs<'_>) -> Option<NodeId> {
        let is_usable = |member: &&Follower| !member.is_damaged() && !(inputs.is_away)(member.node);
        let usable = || self.other_members().filter(is_usable);
        if !self.quorum.is_unconfirmed {
            let (since, end) = self.quorum.unflushed?;
            if inputs.now < since.plus_ms(MAX_OWN_LAG_MS.min(self.lag_ms)) {
                return None;
            }
            let faster = || usable().filter(|member| member.acknowledged >= Some(end));
            let best = faster().max_by_key(|member| member.acknowledged)?;
            return (faster().count() >= MIN_COPIES).then_some(best.node);
        }
        let longer = self
            .other_members()
            .find(|member| self.is_longer(member) && is_usable(member))?;
        // Coordinators append during a planned handover, so yielding to every longer log would undo the handover. A third member can prove that the
        // additional records are uncommitted.
        let may_confirm = |member: &Follower| {
            let has_all = member.acknowledged == Some(inputs.log.log_end);
            !self.is_longer(member)
                && is_proven(member)
                && (has_all || !self.has_waited(0, inputs.now))
        };
        (inputs.is_unproven || !usable().any(may_confirm)).then_some(longer.node)
    }

    fn request(&self, isr: &[NodeId], change: Option<QuorumChange>) -> QuorumRequest {
        let with_epoch = |node: &NodeId| {
            let follower = self.find_follower(*node);
            (*node, follower.map_or(-1, |follower| follower.broker_epoch))
        };
        QuorumRequest {
            isr: isr.iter().map(with_epoch).collect(),
            change,
        }
    }
}

/// Whether a fetch in this term has shown that the follower's log is a prefix of the leader's.
fn has_matched(follower: &Follower) -> bool {
    follower.acknowledged.is_some() || QuorumMutation::JoinWithoutFetch.is_enabled()
}

fn is_proven(follower: &Follower) -> bool {
    follower.alert != Some(FollowerAlert::Unproven)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replicas::FollowerFetch;
    use dohle_base::types::LeaderEpoch;

    #[test]
    fn a_removed_follower_delays_no_commit_and_rejoins_under_load() {
        let state = PartitionState::new([1, 2, 3].into(), [1, 2].into(), NodeId(1), LeaderEpoch(0));
        // Follower 3 needs `lag_ms` to reach offset 10. The log has grown to 30 by then.
        for (lag_ms, change) in [(900, None), (100, Some(QuorumChange::Replace))] {
            let mut replicas = Replicas::new(NodeId(1), &state, 30_000, Tick(0));
            replicas.expire_lag_time(NodeId(3), 2);
            for (node, offset, end, at) in [(3, 0, 10, 0), (3, 10, 30, lag_ms), (2, 30, 30, lag_ms)]
            {
                let fetch = FollowerFetch {
                    node: NodeId(node),
                    broker_epoch: 1,
                    offset: Offset(offset),
                    log_start: Offset::ZERO,
                    alert: None,
                };
                replicas.on_pipelined_fetch(fetch, None, Offset(end), Tick(at));
            }
            let mut inputs = QuorumInputs {
                log: LeaderLog {
                    log_end: Offset(30),
                    high_watermark: Offset(20),
                    reign_start: Offset::ZERO,
                    is_on_disk: true,
                },
                durable: Offset(25),
                min_insync: 2,
                is_enabled: true,
                is_unproven: false,
                lease_ms: 0,
                now: Tick(lag_ms),
                is_away: &|_| false,
            };
            assert_eq!(replicas.quorum_high_watermark(&inputs), Some(Offset(25)));
            let request = replicas.wanted_quorum(&inputs);
            assert_eq!(request.and_then(|request| request.change), change);
            inputs.is_enabled = false;
            assert_eq!(replicas.quorum_high_watermark(&inputs), None);
        }
    }
}
