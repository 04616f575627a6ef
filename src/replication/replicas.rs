//! A leader's view of its followers: their progress, which may join the ISR, and which have fallen behind (KIP-16, KIP-497, KIP-903).
//!
//! The partition owns it and resets it for each leadership term. An ISR change takes effect when the controller commits it; until then a
//! record is committed only when the larger of the two sets has it. A follower fetches again only after storing its records as the topic
//! requires (on disk, with `durable.acks`), so the fetch offset also serves as its acknowledgement. A follower has seen every config change
//! that precedes the leader epoch of its fetch.

use crate::high_watermark::ReplicaProgress;
use crate::repair::FollowerAlert;
use dohle_base::state_machine::Tick;
use dohle_base::types::{NodeId, Offset};
use dohle_controller::PartitionState;
use dohle_controller::node_list::NodeList;

/// What the leader has heard of one follower.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Follower {
    node: NodeId,
    /// The incarnation that fetches, or -1: the controller lets no other one join.
    broker_epoch: i64,
    /// `None` until it has fetched in this reign.
    log_end: Option<Offset>,
    log_start: Offset,
    /// Whether it has fetched in this epoch, and since it last left the ISR.
    is_heard: bool,
    /// When it last had everything; `None`: not in this reign.
    caught_up: Option<Tick>,
    /// Its last fetch, and where the leader's log ended then.
    last_fetch: Option<(Tick, Offset)>,
}

/// A follower's fetch, as far as replication cares.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FollowerFetch {
    pub node: NodeId,
    pub broker_epoch: i64,
    /// Everything below is there.
    pub offset: Offset,
    pub log_start: Offset,
}

/// The leader's own log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LeaderLog {
    pub log_end: Offset,
    pub high_watermark: Offset,
    /// Where it ended when the reign began.
    pub reign_start: Offset,
    /// With `durable.acks`: all that is committed is on its disk.
    pub is_on_disk: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Replicas {
    leader: NodeId,
    followers: Vec<Follower>,
    /// Who copies it for reading only.
    observers: Vec<Follower>,
    isr: NodeList,
    /// Who may lead beside those in sync.
    eligible: NodeList,
    /// Who gets a replica since the cluster is made even.
    moving_to: NodeList,
    partition_epoch: i32,
    /// The controller is to be told when all that are in sync answer from disk.
    is_proof_due: bool,
    /// Asked of the controller, and for all that is known here it may be granted.
    asked: Option<NodeList>,
    /// Its answer is on its way.
    is_awaited: bool,
    /// Who has not had everything for so long is not in sync.
    lag_ms: i64,
    /// When the reign began.
    since: Tick,
}

impl Replicas {
    /// Leadership begins: who is in sync has the time that everybody has to show it.
    pub fn new(leader: NodeId, state: &PartitionState, lag_ms: i64, now: Tick) -> Self {
        let mut new = Self {
            leader,
            followers: Vec::new(),
            observers: Vec::new(),
            isr: state.isr.clone(),
            eligible: state.elr().clone(),
            moving_to: moving_to(state),
            partition_epoch: state.partition_epoch,
            is_proof_due: is_proof_due(state),
            asked: None,
            is_awaited: false,
            lag_ms,
            since: now,
        };
        new.set_replicas(&state.replicas, now);
        new
    }

    /// The same leader goes on under a new epoch.
    pub fn epoch_begins(&mut self) {
        let followers = self.followers.iter_mut();
        followers.for_each(|follower| follower.is_heard = false);
    }

    /// Committed metadata of the same reign: the ISR or the replicas have changed.
    pub fn committed(&mut self, state: &PartitionState, now: Tick) {
        if state.partition_epoch <= self.partition_epoch {
            return;
        }
        self.partition_epoch = state.partition_epoch;
        for follower in &mut self.followers {
            if self.isr.contains(&follower.node) && !state.isr.contains(&follower.node) {
                // Only a new fetch lets it rejoin, or makes the high watermark wait for it.
                follower.is_heard = false;
                follower.caught_up = None;
            }
        }
        self.isr = state.isr.clone();
        self.eligible = state.elr().clone();
        self.answered();
        self.moving_to = moving_to(state);
        self.is_proof_due = is_proof_due(state);
        self.set_replicas(&state.replicas, now);
    }

    fn set_replicas(&mut self, replicas: &[NodeId], now: Tick) {
        let isr = &self.isr;
        let before = std::mem::take(&mut self.followers);
        let others = replicas.iter().filter(|node| **node != self.leader);
        self.followers = others
            .map(|node| {
                let known = before.iter().find(|follower| follower.node == *node);
                let silent = || Follower::new(*node, isr.contains(node).then_some(now));
                known.cloned().unwrap_or_else(silent)
            })
            .collect();
        let is_replica = |node: NodeId| replicas.contains(&node);
        self.observers.retain(|observer| !is_replica(observer.node));
    }

    pub fn isr(&self) -> &NodeList {
        &self.isr
    }

    pub fn partition_epoch(&self) -> i32 {
        self.partition_epoch
    }

    /// Who could be made the leader while this one hears nothing.
    pub fn heirs(&self) -> impl Iterator<Item = NodeId> {
        let asked = self.asked.as_deref().unwrap_or_default();
        let nodes = self.followers.iter().map(|follower| follower.node);
        nodes.filter(|node| {
            self.isr.contains(node) || self.eligible.contains(node) || asked.contains(node)
        })
    }

    /// Whether every in-sync follower has fetched from this leader.
    pub fn is_confirmed(&self) -> bool {
        let mut followers = self.followers.iter();
        followers.all(|follower| follower.log_end.is_some() || !self.isr.contains(&follower.node))
    }

    pub fn has_heir(&self) -> bool {
        self.heirs().next().is_some()
    }

    /// The possible successors that have not fetched for `silent_ms`.
    pub fn silent_heirs(&self, now: Tick, silent_ms: i64) -> Vec<NodeId> {
        let is_silent = |node: &NodeId| {
            let follower = self.followers.iter().find(|known| known.node == *node);
            let last_fetch = follower.and_then(|follower| follower.last_fetch);
            now >= last_fetch
                .map_or(self.since, |(at, _)| at)
                .plus_ms(silent_ms)
        };
        self.heirs().filter(is_silent).collect()
    }

    /// Whether a follower is one of the partition's.
    pub fn knows(&self, node: NodeId) -> bool {
        self.followers.iter().any(|follower| follower.node == node)
    }

    /// Somebody who is no replica asked for records as one.
    pub fn on_observer_fetch(&mut self, fetch: FollowerFetch, leader_end: Offset, now: Tick) {
        if !self.observers.iter().any(|known| known.node == fetch.node) {
            self.observers.push(Follower::new(fetch.node, None));
        }
        let mut observers = self.observers.iter_mut();
        if let Some(observer) = observers.find(|known| known.node == fetch.node) {
            observer.fetched(fetch, leader_end, now);
        }
    }

    /// Whether the copying to a follower waits for `auto.rebalance.throttled.rate`.
    pub fn moves_to(&self, node: NodeId) -> bool {
        self.moving_to.contains(&node)
    }

    /// Whether a follower is in the ISR, or an observer has had everything of late.
    pub fn is_in_sync(&self, node: NodeId, now: Tick) -> bool {
        let mut observers = self.observers.iter().filter(|known| known.node == node);
        let is_recent = |at: Tick| now <= at.plus_ms(self.lag_ms);
        self.isr.contains(&node) || observers.any(|one| one.caught_up.is_some_and(is_recent))
    }

    pub fn is_observed(&self) -> bool {
        !self.observers.is_empty()
    }

    /// A follower asked for records. `leader_end` is where the leader's log ends now. True when its own begins elsewhere than before.
    pub fn on_fetch(&mut self, fetch: FollowerFetch, leader_end: Offset, now: Tick) -> bool {
        let found = self.followers.iter_mut().find(|f| f.node == fetch.node);
        let Some(follower) = found else {
            return false;
        };
        follower.fetched(fetch, leader_end, now)
    }

    /// How far those have come who must have a record before it is committed, the leader apart. One that has everything but
    /// for what came just now counts, too, where it may join: else it would run after the end for ever. `is_away` says whose
    /// broker is not there: it left the ISR for that, and nobody waits for it.
    pub fn in_sync(
        &self,
        now: Tick,
        is_away: impl Fn(NodeId) -> bool,
    ) -> impl Iterator<Item = ReplicaProgress> {
        let lag_ms = self.lag_ms;
        let joins = move |follower: &Follower| {
            let recent = follower
                .caught_up
                .is_some_and(|at| now <= at.plus_ms(lag_ms));
            recent && follower.log_end.is_some() && !is_away(follower.node)
        };
        let asked = self.asked.as_deref().unwrap_or_default();
        let counts = move |follower: &&Follower| {
            self.isr.contains(&follower.node) || asked.contains(&follower.node) || joins(follower)
        };
        self.followers.iter().filter(counts).map(|follower| {
            let reached = follower.log_end.unwrap_or(Offset(-1));
            ReplicaProgress {
                log_end: reached,
                durable: reached,
            }
        })
    }

    /// The replica in a consumer's rack that is furthest, of those that have the offset which is asked for; `None` where the
    /// leader itself is in it, or nobody (KIP-392).
    pub fn nearest(&self, offset: Offset, is_near: impl Fn(NodeId) -> bool) -> Option<NodeId> {
        if is_near(self.leader) {
            return None;
        }
        let has_it = |follower: &&Follower| {
            follower.log_start <= offset && follower.log_end.is_some_and(|end| end >= offset)
        };
        let others = self.followers.iter().chain(&self.observers);
        let near = others.filter(has_it);
        let near = near.filter(|follower| is_near(follower.node));
        near.max_by_key(|follower| (follower.log_end, follower.caught_up))
            .map(|follower| follower.node)
    }

    pub fn lacks_in_sync(&self) -> bool {
        self.isr.len() <= self.followers.len()
    }

    /// Fewer are in sync than `min.insync.replicas` asks for, where there are so many (KIP-966).
    pub fn is_under_min_isr(&self, min_insync: i32) -> bool {
        self.isr.len() < self.wanted_in_sync(min_insync)
    }

    /// How many `min.insync.replicas` asks for here: never more than there are.
    pub fn wanted_in_sync(&self, min_insync: i32) -> usize {
        usize::try_from(min_insync).unwrap_or(1).min(self.count())
    }

    /// With the leader.
    pub fn count(&self) -> usize {
        self.followers.len() + 1
    }

    /// How many in-sync replicas have asked for records since then; the leader counts.
    pub fn heard_in_sync(&self, since: Tick) -> usize {
        let heard = |follower: &&Follower| follower.last_fetch.is_some_and(|(at, _)| at >= since);
        let in_sync = self.followers.iter();
        let in_sync = in_sync.filter(|follower| self.isr.contains(&follower.node));
        1 + in_sync.filter(heard).count()
    }

    /// Where the log of all replicas that are there begins at the earliest: below it nothing is left anywhere.
    pub fn low_watermark(&self, leader_start: Offset, is_alive: impl Fn(NodeId) -> bool) -> Offset {
        let alive = self.followers.iter().filter(|f| is_alive(f.node));
        alive
            .map(|f| f.log_start)
            .min()
            .map_or(leader_start, |low| low.min(leader_start))
    }

    /// The ISR as it should be, where it is not, with the broker epoch of each follower's incarnation; `may_join` says
    /// whom the controller would take. Nothing while an earlier change is on its way; one that may have been granted is followed by another
    /// in any case, for the answer to that says what became of both.
    pub fn wanted_isr(
        &self,
        log: LeaderLog,
        now: Tick,
        may_join: impl Fn(NodeId) -> bool,
    ) -> Option<Vec<(NodeId, i64)>> {
        if self.is_awaited {
            return None;
        }
        let mut changed = self.asked.is_some() || self.can_prove(log);
        let mut wanted = vec![(self.leader, -1)];
        for follower in &self.followers {
            let is_in = self.isr.contains(&follower.node);
            let stays = match is_in {
                true => !follower.has_fallen_behind(log.log_end, self.lag_ms, now),
                false => follower.may_rejoin(log, self.lag_ms, now) && may_join(follower.node),
            };
            let stays = stays && !follower.is_damaged();
            changed |= stays != is_in;
            if stays {
                wanted.push((follower.node, follower.broker_epoch));
            }
        }
        changed.then_some(wanted)
    }

    /// Whether a follower outside the ISR has what it needs to join.
    pub fn can_join(&self, node: NodeId, log: LeaderLog) -> bool {
        let mut followers = self.followers.iter();
        !self.is_awaited
            && !self.isr.contains(&node)
            && followers.any(|follower| follower.node == node && follower.has_caught_up(log))
    }

    /// Whether a follower in the ISR has asked to leave it.
    pub fn must_leave(&self, node: NodeId) -> bool {
        let mut followers = self.followers.iter();
        !self.is_awaited
            && self.isr.contains(&node)
            && followers.any(|one| one.node == node && one.is_damaged())
    }

    /// Whether the controller waits for the word that the ISR answers from disk, and may have it.
    pub fn can_prove(&self, log: LeaderLog) -> bool {
        self.is_proof_due && !self.is_awaited && self.answers_from_disk(&self.isr, log)
    }

    /// Whether these replicas have on disk what is committed, and answer from there: each has done so in this epoch.
    pub fn answers_from_disk(&self, isr: &[NodeId], log: LeaderLog) -> bool {
        let others = isr.iter().filter(|node| **node != self.leader);
        let mut heard = others.map(|node| {
            let mut followers = self.followers.iter();
            followers.any(|follower| follower.node == *node && follower.is_heard)
        });
        log.is_on_disk && heard.all(|is_heard| is_heard)
    }

    /// The controller has been asked.
    pub fn asked(&mut self, isr: &[(NodeId, i64)]) {
        let before = self.asked.take().unwrap_or(NodeList::EMPTY);
        let wanted = isr.iter().map(|(node, _)| *node);
        let others = wanted.filter(|node| !before.contains(node));
        self.asked = Some(before.iter().copied().chain(others).collect());
        self.is_awaited = true;
    }

    /// It has answered, and what it made of the ISR is known here.
    pub fn answered(&mut self) {
        self.asked = None;
        self.is_awaited = false;
    }

    /// Nobody knows what has become of it: whoever may have been let in must go on having everything.
    pub fn unanswered(&mut self) {
        self.is_awaited = false;
    }
}

/// Of who is eligible and away the leader knows nothing.
fn is_proof_due(state: &PartitionState) -> bool {
    state.volatile && state.elr().is_empty()
}

fn moving_to(state: &PartitionState) -> NodeList {
    match state.is_throttled() {
        true => state.adding_replicas().clone(),
        false => NodeList::EMPTY,
    }
}

impl Follower {
    fn new(node: NodeId, caught_up: Option<Tick>) -> Self {
        Self {
            node,
            broker_epoch: -1,
            log_end: None,
            log_start: Offset(-1),
            is_heard: false,
            caught_up,
            last_fetch: None,
        }
    }

    /// True when its log begins elsewhere than before.
    fn fetched(&mut self, fetch: FollowerFetch, leader_end: Offset, now: Tick) -> bool {
        if fetch.offset >= leader_end {
            self.caught_up = Some(now);
        } else if let Some((then, end)) = self.last_fetch
            && fetch.offset >= end
        {
            // It has all that was there when it last asked.
            self.caught_up = self.caught_up.max(Some(then));
        }
        self.is_heard = true;
        self.broker_epoch = fetch.broker_epoch;
        self.log_end = Some(fetch.offset);
        self.last_fetch = Some((now, leader_end));
        std::mem::replace(&mut self.log_start, fetch.log_start) != fetch.log_start
    }

    fn has_caught_up(&self, log: LeaderLog) -> bool {
        let enough = log.high_watermark.max(log.reign_start);
        self.is_heard && !self.is_damaged() && self.log_end.is_some_and(|end| end >= enough)
    }

    fn is_damaged(&self) -> bool {
        FollowerAlert::of(self.log_start) == Some(FollowerAlert::Damaged)
    }

    /// Below `min.insync.replicas` the high watermark stands still, so reaching it does not show that the follower keeps up.
    fn may_rejoin(&self, log: LeaderLog, lag_ms: i64, now: Tick) -> bool {
        let fetches = self
            .last_fetch
            .is_some_and(|(at, _)| now <= at.plus_ms(lag_ms));
        fetches && self.has_caught_up(log) && !self.has_fallen_behind(log.log_end, lag_ms, now)
    }

    fn has_fallen_behind(&self, leader_end: Offset, lag_ms: i64, now: Tick) -> bool {
        let has_all = self.log_end == Some(leader_end);
        !has_all && self.caught_up.is_none_or(|at| now > at.plus_ms(lag_ms))
    }
}

#[cfg(test)]
mod tests {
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
    fn nobody_in_sync_is_passed_over_before_it_has_spoken() {
        let mut replicas = replicas(&[1, 2, 3]);
        assert_eq!(reached(&replicas, 1), [-1, -1]);
        replicas.on_fetch(fetch(2, 10), Offset(10), Tick(1));
        assert_eq!(reached(&replicas, 1), [10, -1]);
    }

    #[test]
    fn who_has_left_with_its_broker_holds_nobody_up() {
        let of = |isr: &[i32], epoch| state(&[1, 2, 9], isr, epoch);
        let mut replicas = Replicas::new(NodeId(1), &of(&[1, 2, 9], 0), LAG, Tick(0));
        replicas.on_fetch(fetch(2, 10), Offset(10), Tick(1));
        replicas.on_fetch(fetch(9, 10), Offset(10), Tick(1));
        replicas.on_fetch(fetch(2, 20), Offset(20), Tick(2));
        // In sync until the controller has said otherwise; then not even for having had everything a moment ago.
        assert_eq!(reached(&replicas, 3), [20, 10]);
        replicas.committed(&of(&[1, 2], 1), Tick(3));
        assert_eq!(reached(&replicas, 3), [20]);
    }

    #[test]
    fn who_is_behind_for_too_long_falls_out_and_who_has_caught_up_joins() {
        let mut replicas = replicas(&[1, 2, 3]);
        replicas.on_fetch(fetch(2, 10), Offset(10), Tick(500));
        replicas.on_fetch(fetch(3, 4), Offset(10), Tick(500));
        assert_eq!(wanted(&replicas, log(10, 4), 900), None);
        // 3 had everything last when the epoch began. 2 has everything, however long ago it asked.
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
        // But it joins by what it says in this one.
        assert_eq!(wanted(&replicas, log(10, 10), 3), None);
        replicas.on_fetch(fetch(3, 10), Offset(10), Tick(3));
        assert_eq!(wanted(&replicas, log(10, 10), 3), Some(vec![1, 2, 3]));
    }

    #[test]
    fn the_isr_is_proven_by_fetches_of_the_epoch_in_which_that_was_asked_for() {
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
        replicas.asked(&[(NodeId(1), -1), (NodeId(3), 7)]);
        assert_eq!(reached(&replicas, 1), [10, 8]);
        assert_eq!(wanted(&replicas, log(20, 8), 9_000), None);
        // Without an answer both go on counting, and the controller is asked again, though it were for the same.
        replicas.unanswered();
        assert_eq!(reached(&replicas, 1), [10, 8]);
        assert_eq!(wanted(&replicas, log(10, 10), 1), Some(vec![1, 2]));
        replicas.asked(&[(NodeId(1), -1), (NodeId(2), 7)]);
        assert_eq!(reached(&replicas, 1), [10, 8]);
        replicas.answered();
        assert_eq!(reached(&replicas, 1), [10]);
        // What is no newer changes nothing.
        replicas.committed(&state(&[1], &[1], 0), Tick(2));
        assert_eq!(replicas.isr(), &NodeList::from([1, 2]));
    }

    #[test]
    fn one_about_to_join_is_waited_for() {
        let mut replicas = replicas(&[1]);
        assert!(reached(&replicas, 1).is_empty());
        replicas.on_fetch(fetch(2, 10), Offset(10), Tick(5));
        assert_eq!(reached(&replicas, 6), [10]);
        // It has gone: nobody waits.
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
        // It is made a replica.
        replicas.committed(&state(&[1, 2, 4], &[1, 2], 1), Tick(2));
        assert!(!replicas.is_observed() && replicas.knows(NodeId(4)));
    }

    #[test]
    fn the_low_watermark_is_that_of_who_is_there() {
        let mut replicas = replicas(&[1, 2, 3]);
        let mut behind = fetch(2, 10);
        behind.log_start = Offset(3);
        replicas.on_fetch(behind, Offset(10), Tick(1));
        let alive = |node| node == NodeId(2);
        assert_eq!(replicas.low_watermark(Offset(5), alive), Offset(3));
        assert_eq!(replicas.low_watermark(Offset(5), |_| false), Offset(5));
    }
}
