//! A partition as the leader of several replicas: follower progress, the ISR, and the resulting high watermark.
//!
//! Owned by the partition and protected by its lock. `dohle_partition_logic::replicas` decides. An ISR change is sent to the controller through
//! `IsrChanges` and takes effect when it comes back as committed metadata.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{oneshot, watch};

use super::lagging::{MAX_READER_LAG_MS, review_time};
use super::{CommitOutcome, FlushGuard, Partition, State, WriteGuard};
use crate::fetch_waiter::FetchWaiter;
use crate::isr_changes::IsrChanges;
use dohle_base::error::ErrorCode;
use dohle_base::state_machine::Tick;
use dohle_base::types::{LeaderEpoch, NodeId, Offset};
use dohle_controller::PartitionState;
use dohle_controller::command::Lack;
use dohle_host::monotonic_clock;
use dohle_partition_logic::admission::Admission;
use dohle_partition_logic::high_watermark::{self, ReplicaProgress};
use dohle_partition_logic::quota::Throttled;
use dohle_partition_logic::replicas::{Durable, FollowerFetch, LeaderLog, Replicas};

/// The most append boundaries that are remembered. Beyond this, several appends share an entry.
const MARKS: usize = 1024;
/// How often to recheck which replicas are alive.
const RECHECK_INTERVAL: Duration = Duration::from_millis(200);
/// A follower counts as silent after this long without a fetch. A healthy follower fetches several times in this period, even if there are no new
/// records.
const SILENT_MS: u64 = 3_000;

/// The state of a leader that has followers.
#[derive(Debug)]
pub(super) struct Leading {
    pub(super) replicas: Replicas,
    pub(super) admission: Admission,
    changes: Arc<IsrChanges>,
    /// Follower fetches that are waiting for records.
    waiting: Vec<Arc<FetchWaiter>>,
    /// The end offset of each append, with the total bytes appended up to it. Those bytes become readable when the high watermark reaches the offset.
    marks: VecDeque<(Offset, u64)>,
    /// Signaled when a follower's log start offset advances.
    low_watermark: watch::Sender<()>,
    /// The time of this partition's timer in `IsrChanges`.
    review_at: Option<Tick>,
    /// The partition has used the bucket transport in this term, so consumers may read from its proxies.
    has_proxies: bool,
    /// Handovers that wait until every in-sync follower has the records below an offset.
    drains: Vec<(Offset, oneshot::Sender<CommitOutcome>)>,
}

/// An ISR to request from the controller.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WantedIsr {
    pub leader_epoch: LeaderEpoch,
    pub partition_epoch: i32,
    /// Each replica with the broker epoch of its fetches, or -1 if that is unknown.
    pub isr: Vec<(NodeId, i64)>,
    /// All members have the committed records on disk, and acknowledge only after flushing.
    pub on_disk: bool,
    /// If set, the request asks the controller to stop relying on this replica's log, and `isr` has at most the desired successor.
    pub lacks: Option<Lack>,
}

fn is_away(changes: &IsrChanges, partition: &Partition, node: NodeId, min_insync: i32) -> bool {
    changes.is_unavailable(node)
        || changes.is_sidelined(partition.topic_id, partition.index, node, min_insync)
}

impl Leading {
    pub(super) fn new(me: NodeId, state: &PartitionState, changes: &Arc<IsrChanges>) -> Self {
        let lag_ms = changes.lag_ms();
        Self {
            replicas: Replicas::new(me, state, lag_ms, monotonic_clock()),
            admission: Admission::default(),
            changes: Arc::clone(changes),
            waiting: Vec::new(),
            marks: VecDeque::new(),
            low_watermark: watch::Sender::default(),
            review_at: None,
            has_proxies: false,
            drains: Vec::new(),
        }
    }

    /// How long this node has certainly been the only leader, without interruption. `None` if another may have taken over.
    fn sole_leader_duration(&self) -> Option<Duration> {
        match self.replicas.has_heir() {
            true => self.changes.lease().held_for(),
            false => Some(Duration::MAX),
        }
    }

    /// Resolves when the records below `end` are committed, and whichever follower is elected has them. `None` if that is already the case.
    pub(super) fn drain(
        &mut self,
        end: Offset,
        high_watermark: Offset,
    ) -> Option<oneshot::Receiver<CommitOutcome>> {
        self.drains.retain(|(_, drain)| !drain.is_closed());
        (high_watermark.min(self.replicas.acknowledged_by_all()) < end).then(|| {
            let (sender, receiver) = oneshot::channel();
            self.drains.push((end, sender));
            receiver
        })
    }

    pub(super) fn complete_drains(&mut self, high_watermark: Offset) {
        let reached = || high_watermark.min(self.replicas.acknowledged_by_all());
        for (_, drain) in self.drains.extract_if(.., |(end, _)| *end <= reached()) {
            // The handover may have timed out.
            let _ = drain.send(Ok(()));
        }
    }

    pub(super) fn is_away(&self, partition: &Partition, node: NodeId, min_insync: i32) -> bool {
        is_away(&self.changes, partition, node, min_insync)
    }

    pub(super) fn high_watermark(
        &self,
        partition: &Partition,
        current: Offset,
        own_progress: ReplicaProgress,
        durable: bool,
        min_insync: i32,
    ) -> Offset {
        if self.replicas.is_under_min_isr(min_insync) {
            return current;
        }
        let is_away = |node| self.is_away(partition, node, min_insync);
        let others = self.replicas.in_sync(monotonic_clock(), is_away);
        high_watermark::advance(current, others.chain([own_progress]), durable)
    }

    pub(super) fn on_high_watermark(
        &mut self,
        partition: &Partition,
        reached: Offset,
        min_insync: i32,
    ) {
        let is_away = |node| is_away(&self.changes, partition, node, min_insync);
        self.replicas.on_high_watermark(reached, is_away);
    }

    pub(super) fn appended(&mut self, end: Offset, all_bytes: u64, bytes: usize) {
        if self.marks.len() >= MARKS {
            self.marks.pop_back();
        }
        self.marks.push_back((end, all_bytes));
        for follower in &self.waiting {
            follower.bytes_readable(bytes as u64);
        }
    }

    /// The total bytes of the appends that end at or before `offset`.
    pub(super) fn bytes_below(&mut self, offset: Offset) -> u64 {
        let mut below = 0;
        while let Some((end, bytes)) = self.marks.front()
            && *end <= offset
        {
            below = *bytes;
            self.marks.pop_front();
        }
        below
    }

    /// Whether consumers may read from followers, which therefore need every new high watermark immediately.
    pub(super) fn has_reading_followers(&self) -> bool {
        self.has_proxies || self.changes.followers_serve() || self.replicas.is_observed()
    }

    pub(super) fn notify_high_watermark(&mut self) {
        if self.has_reading_followers() {
            self.wake_followers();
        }
    }

    /// Ends the followers' waiting fetches, so that they learn of a change without new records.
    pub(super) fn wake_followers(&mut self) {
        self.waiting.drain(..).for_each(|follower| follower.wake());
    }

    pub(super) fn wait(&mut self, waiter: &Arc<FetchWaiter>) {
        self.waiting.push(Arc::clone(waiter));
    }

    pub(super) fn leave(&mut self, waiter: &Arc<FetchWaiter>) {
        if let Some(at) = self.waiting.iter().position(|w| Arc::ptr_eq(w, waiter)) {
            self.waiting.swap_remove(at);
        }
    }
}

impl Drop for Leading {
    /// Wakes waiting followers, so that they learn of the new leader.
    fn drop(&mut self) {
        self.waiting.iter().for_each(|follower| follower.wake());
    }
}

impl State {
    pub(super) fn leads_since(&self, term_epoch: LeaderEpoch) -> bool {
        self.leading_epoch().is_ok() && self.assignment.term == term_epoch
    }

    /// Applies the committed replica set.
    pub(super) fn lead_replicas(
        &mut self,
        committed: &PartitionState,
        changes: &Arc<IsrChanges>,
        is_new_epoch: bool,
    ) {
        let Some(term) = self.role.term_mut() else {
            return;
        };
        match &mut term.followers {
            _ if committed.replicas.len() < 2 && !self.assignment.has_quorum_set() => {
                term.followers = None
            }
            Some(leading) => {
                if is_new_epoch {
                    leading.replicas.epoch_begins();
                }
                if committed.partition_epoch > leading.replicas.partition_epoch() {
                    changes.counts.changed(leading.replicas.isr(), committed);
                }
                leading.replicas.committed(committed, monotonic_clock());
            }
            None => self.begin_leading(committed, changes),
        }
    }

    fn begin_leading(&mut self, committed: &PartitionState, changes: &Arc<IsrChanges>) {
        if let Some(term) = self.role.term_mut() {
            let mut leading = Leading::new(self.assignment.me, committed, changes);
            leading.appended(self.log.log_end_offset(), self.bytes.appended(), 0);
            term.followers = Some(Box::new(leading));
        }
    }

    /// Fails if another broker may now be the leader. Call this after reading the state that is to be reported (`dohle_metadata_driver::lease`).
    pub(super) fn is_sole_leader(&self) -> Result<(), ErrorCode> {
        let alone = self.sole_leader_duration();
        alone.map(|_| ()).ok_or(ErrorCode::NotLeaderOrFollower)
    }

    fn sole_leader_duration(&self) -> Option<Duration> {
        let replicated = self.role.followers();
        replicated.map_or(Some(Duration::MAX), |leading| {
            leading.sole_leader_duration()
        })
    }

    /// Creates the leader state for a partition with no other replica. The state is needed when an observer follows the partition, for example.
    pub(super) fn ensure_leader_state(&mut self) {
        if let (Some(epoch), None, Some(changes)) =
            (self.own_epoch(), self.role.followers(), &self.changes)
        {
            let alone = PartitionState::alone(self.assignment.leader, epoch);
            self.begin_leading(&alone, &Arc::clone(changes));
        }
    }

    fn waits_for_follower(&self, node: NodeId) -> bool {
        let replicas = self.role.followers().map(|leading| &leading.replicas);
        replicas.is_some_and(|all| all.waits_for(node, self.leader_log(), monotonic_clock()))
    }

    pub(super) fn leader_log(&self) -> LeaderLog {
        LeaderLog {
            log_end: self.log.log_end_offset(),
            high_watermark: self.high_watermark,
            reign_start: self.role.inherited_end(),
            is_on_disk: self.config.durable_acks
                && self.log.durable_offset() >= self.high_watermark,
        }
    }
}

impl WriteGuard<'_> {
    /// Moves the start of the term to `end`, after the leader has truncated or restarted its own log.
    pub(super) fn restart_term_at(&mut self, epoch: LeaderEpoch, end: Offset) {
        self.log_mut().assign_epoch_start(epoch, end);
        if let Some(term) = self.role.term_mut() {
            (term.start, term.is_behind_tier) = (end, false);
        }
    }
}

impl Partition {
    /// How long this node has certainly been the only leader, without interruption. `None` if another may have taken over, or the leadership
    /// term `term_epoch` has ended.
    pub fn led_alone_for(&self, term_epoch: LeaderEpoch) -> Option<Duration> {
        let state = self.state.lock();
        state
            .sole_leader_duration()
            .filter(|_| state.leads_since(term_epoch))
    }

    /// This node's leader epoch, and the replicas that may have taken over. `None` if none can have, or if this node is not the leader.
    pub fn heirs(&self) -> Option<(LeaderEpoch, Vec<NodeId>)> {
        let state = self.state.lock_while_detached();
        let epoch = state.leading_epoch().ok()?;
        let leading = state.role.followers()?;
        let is_unsure = leading.sole_leader_duration().is_none();
        is_unsure.then(|| (epoch, leading.replicas.heirs().collect()))
    }

    /// Returns a receiver that fires when the current log end is committed in the same leadership term, or `None` if it already is.
    pub fn committed_in(
        &self,
        term_epoch: LeaderEpoch,
    ) -> Option<oneshot::Receiver<CommitOutcome>> {
        let mut state = self.state.lock();
        let end = state.log.log_end_offset();
        let leads = state.leads_since(term_epoch);
        let is_committed = state.high_watermark >= end;
        if leads && is_committed && state.is_sole_leader().is_ok() {
            return None;
        }
        // The commit also confirms the leadership, because a follower that acknowledges the log end knows of no other leader.
        Some(match leads && !is_committed {
            true => state.waiters.wait_for(end),
            // The receiver fails at once.
            false => oneshot::channel().1,
        })
    }

    /// Records a follower's fetch, which implies that it has everything below the fetch offset. Returns why it is throttled, if it is, and
    /// whether producers may wait for it. `durable` is present if the follower may not have flushed everything below its fetch offset.
    pub fn on_pipelined_fetch(
        self: &Arc<Self>,
        fetch: FollowerFetch,
        durable: Option<Durable>,
    ) -> (Throttled, bool) {
        let mut state = self.state.lock_during_write();
        self.take_progress(&mut state, fetch, durable);
        let listed = &state.config.leader_replication_throttled_replicas;
        let by_topic = listed.has(self.index, state.assignment.me);
        let replicas = state.role.followers().map(|leading| &leading.replicas);
        let throttled = Throttled {
            by_topic,
            by_plan: replicas.is_some_and(|all| all.moves_to(fetch.node)),
        };
        let min_insync = state.config.min_insync_replicas;
        let is_awaited =
            state.waits_for_follower(fetch.node) || state.assignment.lifts_throttles(min_insync);
        (throttled, is_awaited)
    }

    pub(crate) fn waits_for_follower(&self, node: NodeId) -> bool {
        self.state.lock_while_detached().waits_for_follower(node)
    }

    fn take_progress(
        self: &Arc<Self>,
        state: &mut FlushGuard<'_>,
        fetch: FollowerFetch,
        durable: Option<Durable>,
    ) {
        let log = state.leader_log();
        state.ensure_leader_state();
        let Some(leading) = state.role.followers_mut() else {
            return;
        };
        let now = monotonic_clock();
        if !leading.replicas.knows(fetch.node) {
            leading.replicas.on_observer_fetch(fetch, log.log_end, now);
            return;
        }
        let replicas = &mut leading.replicas;
        if replicas.on_pipelined_fetch(fetch, durable, log.log_end, now) {
            leading.low_watermark.send_replace(());
        }
        self.on_follower_progress(state, fetch.node);
    }

    /// Applies one entry of a follower's flush report.
    pub fn on_flush_report(self: &Arc<Self>, node: NodeId, durable: Durable) {
        let mut state = self.state.lock_for_reader();
        if state.replicating_epoch().is_ok()
            && let Some(leading) = state.followers_mut()
        {
            leading.replicas.on_flush_report(node, durable);
            match state.upgrade() {
                Some(state) => self.on_follower_progress(state, node),
                // The return of the log repeats the follower's fetch, which applies the progress.
                None => _ = state.await_if_detached(),
            }
        }
    }

    fn on_follower_progress(self: &Arc<Self>, state: &mut FlushGuard<'_>, node: NodeId) {
        let log = state.leader_log();
        if let Some(leading) = state.role.followers() {
            let replicas = &leading.replicas;
            if replicas.can_join(node, log) || replicas.must_leave(node) || replicas.can_prove(log)
            {
                leading.changes.add(self);
            }
        }
        self.advance_high_watermark(state);
    }

    /// Returns the ISR change to request, if any, and marks it as pending. `may_join` reports which brokers are active.
    pub fn propose_isr(&self, may_join: impl Fn(NodeId) -> bool) -> Option<WantedIsr> {
        let mut state = self.state.lock();
        if let Some(wanted) = state.propose_loss() {
            return Some(wanted);
        }
        let leader_epoch = state.leading_epoch().ok()?;
        let log = state.leader_log();
        let min_insync = state.config.min_insync_replicas;
        let Leading {
            replicas, changes, ..
        } = state.role.followers_mut()?;
        let may_join = |node| {
            may_join(node) && !changes.is_sidelined(self.topic_id, self.index, node, min_insync)
        };
        let isr = replicas.wanted_isr(log, monotonic_clock(), may_join)?;
        replicas.on_isr_requested(&isr);
        let nodes: Vec<NodeId> = isr.iter().map(|(node, _)| *node).collect();
        Some(WantedIsr {
            leader_epoch,
            partition_epoch: replicas.partition_epoch(),
            on_disk: replicas.answers_from_disk(&nodes, log),
            isr,
            lacks: None,
        })
    }

    /// Called when the controller has responded, and all its decisions up to then have been applied here.
    pub fn isr_answered(self: &Arc<Self>) {
        let mut state = self.state.lock();
        if let Some(leading) = state.role.followers_mut() {
            leading.replicas.answered();
        }
        let partition_epoch = state.assignment.partition_epoch;
        state.trust.on_response(partition_epoch);
        self.schedule_report(&state);
        self.advance_high_watermark(&mut state);
    }

    /// Called when no response arrived. The requested ISR may still have been committed.
    pub fn isr_unanswered(&self) {
        let mut state = self.state.lock();
        state.trust.set_reported(None);
        if let Some(leading) = state.role.followers_mut() {
            leading.replicas.unanswered();
        }
    }

    /// Sets the timer for the next review. A timer is only ever moved to an earlier time, so a busy partition sets it once per lag time.
    pub(super) fn schedule_review(self: &Arc<Self>, state: &mut State) {
        let (log, min_insync) = (state.leader_log(), state.config.min_insync_replicas);
        let Some(leading) = state.role.followers_mut() else {
            return;
        };
        let (now, brokers) = (monotonic_clock(), leading.changes.broker_version());
        let is_away = |node| leading.is_away(self, node, min_insync);
        let due = leading.replicas.next_review(log, now, is_away);
        if let Some(due) = due.map(|due| review_time(&leading.changes, due, now))
            && leading.review_at.is_none_or(|at| due < at)
        {
            leading
                .changes
                .move_timer(self, leading.review_at.replace(due), Some(due));
            // A concurrent broker change may have missed the new timer.
            if leading.changes.broker_version() != brokers {
                leading.changes.add(self);
            }
        }
    }

    /// Advances the high watermark past the followers that no longer count, and sets the next timer. Call `propose_change` afterwards.
    pub fn review(self: &Arc<Self>) {
        let mut state = self.state.lock();
        if let Some(leading) = state.role.followers_mut() {
            leading
                .changes
                .move_timer(self, leading.review_at.take(), None);
            state.expire_followers();
            self.queue_flush(&mut state);
            self.update_high_watermark(&mut state);
        }
    }

    /// Sends every new high watermark to the followers at once, until the leadership term ends.
    pub fn serve_from_followers(&self) {
        if let Some(leading) = self.state.lock().role.followers_mut() {
            leading.has_proxies = true;
        }
    }

    pub(crate) fn has_reading_followers(&self) -> bool {
        let state = self.state.lock_while_detached();
        let leading = state.role.followers();
        leading.is_some_and(|leading| leading.has_reading_followers())
    }

    /// Whether this node leads the partition, and it has followers.
    pub fn leads_replicas(&self) -> bool {
        self.state.lock().role.followers().is_some()
    }

    /// Resolves when no live replica has records below `offset`. Returns the lowest log start offset among them.
    pub async fn deleted_below(&self, offset: Offset, is_alive: impl Fn(NodeId) -> bool) -> Offset {
        loop {
            let mut news = {
                let mut state = self.state.lock();
                let start = state.log.log_start_offset();
                let Some(leading) = state.role.followers_mut() else {
                    return start;
                };
                let low = leading.replicas.low_watermark(start, &is_alive);
                if low >= offset {
                    return low;
                }
                leading.wake_followers();
                leading.low_watermark.subscribe()
            };
            // Use a timeout, because a replica that dies sends no notification and must not be waited for.
            let _ = tokio::time::timeout(RECHECK_INTERVAL, news.changed()).await;
        }
    }

    /// An in-sync replica that has `offset` and is closer to the consumer.
    pub fn nearest_replica(
        &self,
        offset: Offset,
        is_near: impl Fn(NodeId) -> bool,
    ) -> Option<NodeId> {
        let state = self.state.lock_while_detached();
        let replicas = &state.role.followers()?.replicas;
        let now = monotonic_clock();
        replicas.nearest(offset, |node| {
            let lags = state.assignment.has_quorum_set()
                && node != state.assignment.me
                && replicas.member_lag_ms(node, state.high_watermark, now) > MAX_READER_LAG_MS;
            replicas.is_in_sync(node, now) && !lags && is_near(node)
        })
    }

    /// Returns whether the partition is under-replicated, and whether it is under the minimum ISR for `acks=all`. Both are false on a follower.
    /// The ISR cannot shrink while this node is cut off from the ensemble, so then only replicas that still fetch are counted.
    pub fn under_replicated(&self) -> (bool, bool) {
        let state = self.state.lock_while_detached();
        let Some(leading) = state.role.followers() else {
            return (false, state.is_under_min_isr());
        };
        let replicas = &leading.replicas;
        if leading.changes.lease().holds() {
            return (replicas.lacks_in_sync(), state.is_under_min_isr());
        }
        let since = Tick(monotonic_clock().0.saturating_sub(SILENT_MS));
        let heard = replicas.heard_in_sync(since);
        let wanted = replicas.wanted_in_sync(state.config.min_insync_replicas);
        (heard < replicas.count(), heard < wanted)
    }
}
