//! A draft of a decision: a copy of the group, and the records and timer changes applied to it so far.
//!
//! If the request succeeds, the shard adopts the draft. Otherwise the draft is discarded without effect.

use std::sync::Arc;

use super::{Group, MemberOf, log_records};
use crate::consumer::metadata_hash::TopicHashes;
use crate::consumer::{Cluster, PatternCache, Refusal, TargetMetadata};
use crate::shard::GroupCoordinatorShard;
use crate::{GroupConfig, GroupCoordinatorState, GroupDecision, TimerKey, heartbeats};
use dohle_base::error::ErrorCode;
use dohle_base::state_machine::Now;
use dohle_base::types::TimestampMs;

/// Delays are in milliseconds.
enum TimerChange {
    Set(i32),
    SetUnlessRunning(i32),
    Cancel,
}

pub struct Draft<G: Group> {
    pub group_id: Arc<str>,
    pub group: G,
    pub seen: G::Seen,
    /// The last result of [`Group::describe_change`].
    pub member_change: Option<String>,
    pub records: Vec<G::Record>,
    timers: Vec<(TimerKey, TimerChange)>,
    pub now: Now,
    pub cluster: Cluster,
    pub(crate) patterns: Arc<PatternCache>,
    pub(crate) topic_hashes: Arc<TopicHashes>,
    pub config: Arc<GroupConfig>,
    pub settings: G::Settings,
}

impl GroupCoordinatorShard {
    /// A draft of `group`, or of a new group.
    pub(crate) fn new_draft<G: Group>(
        &self,
        group_id: &Arc<str>,
        group: Option<&G>,
        seen: G::Seen,
        settings: G::Settings,
        now: Now,
    ) -> Draft<G> {
        Draft {
            group_id: group_id.clone(),
            group: group.cloned().unwrap_or_default(),
            seen,
            member_change: None,
            records: Vec::new(),
            timers: Vec::new(),
            now,
            cluster: self.cluster.clone(),
            patterns: self.patterns.clone(),
            topic_hashes: self.topic_hashes.clone(),
            config: self.config.clone(),
            settings,
        }
    }

    /// Moves the draft's records into `out`, and applies its timer changes. Returns the group id and the soft state, which the caller stores.
    pub(crate) fn adopt_draft<G: Group>(
        &mut self,
        draft: Draft<G>,
        out: &mut GroupDecision,
    ) -> (Arc<str>, G::Seen) {
        out.records
            .extend(log_records::<G>(&draft.group_id, draft.records));
        for (key, change) in draft.timers {
            match change {
                TimerChange::SetUnlessRunning(_) if self.timers.deadline(&key).is_some() => {}
                TimerChange::Set(delay_ms) | TimerChange::SetUnlessRunning(delay_ms) => {
                    let now = draft.now.tick;
                    self.timers.schedule_to_hear(key, now, i64::from(delay_ms));
                }
                TimerChange::Cancel => self.timers.cancel(&key),
            }
        }
        (draft.group_id, draft.seen)
    }

    /// Kafka's error when no group of type `G` has this ID. The message differs for a heartbeat from a member that has already joined.
    pub(crate) fn group_not_found<G: Group>(
        &self,
        hard: &GroupCoordinatorState,
        id: &str,
        had_joined: bool,
    ) -> Refusal {
        let reason = if self.group(id).is_some() || hard.is_not_classic(id) {
            format!("Group {id} is not a {} group.", G::TYPE)
        } else if had_joined {
            format!("{} group {id} not found.", G::TITLE)
        } else {
            format!("Group {id} not found.")
        };
        Refusal::new(ErrorCode::GroupIdNotFound, reason)
    }
}

impl<G: Group> Draft<G> {
    pub fn emit(&mut self, record: G::Record) {
        self.member_change = self
            .group
            .describe_change(&record)
            .or(self.member_change.take());
        self.group.replay(&record);
        self.records.push(record);
    }

    fn change_timer(&mut self, timer: G::Timer, member_id: &Arc<str>, change: TimerChange) {
        let key = G::timer_key(timer, self.group_id.clone(), member_id.clone());
        self.timers.push((key, change));
    }

    pub fn schedule(&mut self, timer: G::Timer, member_id: &Arc<str>, delay_ms: i32) {
        self.change_timer(timer, member_id, TimerChange::Set(delay_ms));
    }

    pub fn schedule_unless_running(
        &mut self,
        timer: G::Timer,
        member_id: &Arc<str>,
        delay_ms: i32,
    ) {
        self.change_timer(timer, member_id, TimerChange::SetUnlessRunning(delay_ms));
    }

    pub fn cancel(&mut self, timer: G::Timer, member_id: &Arc<str>) {
        self.change_timer(timer, member_id, TimerChange::Cancel);
    }

    pub fn renew_session(&mut self, member_id: &Arc<str>) {
        let timeout_ms = G::intervals(&self.settings).session_timeout_ms;
        self.schedule(G::SESSION_TIMER, member_id, timeout_ms);
    }

    pub fn member(&self, member_id: &str) -> Result<Arc<MemberOf<G>>, Refusal> {
        let member = self.group.membership().member(member_id).cloned();
        member.ok_or_else(|| heartbeats::no_member(member_id, &self.group_id))
    }

    /// Rejects a new member if the group is full.
    pub fn check_capacity(&self, member_id: &str, max_size: usize) -> Result<(), Refusal> {
        let members = &self.group.membership().members;
        match members.len() >= max_size && !members.contains_key(member_id) {
            true => Err(heartbeats::full(G::TYPE, max_size)),
            false => Ok(()),
        }
    }

    /// Accepts a rejoin (epoch 0) or the member's current epoch. The member's previous epoch means that a heartbeat response was lost. That epoch is
    /// accepted if the member reports owning only what is still assigned to it.
    pub fn check_epoch(
        member: &MemberOf<G>,
        received: i32,
        owns_only_assigned: impl FnOnce() -> bool,
    ) -> Result<(), Refusal> {
        let (known, previous) = G::epoch_and_previous(&member.current);
        let is_previous = received < known && received == previous;
        match received == 0 || received == known || is_previous && owns_only_assigned() {
            true => Ok(()),
            false => Err(heartbeats::fenced_epoch(G::TYPE, received, known)),
        }
    }

    /// Writes the member's tombstones, in the order that replay requires.
    pub fn delete_member(&mut self, member_id: &Arc<str>) {
        self.emit(G::current_record(member_id.clone(), None));
        self.emit(G::target_record(member_id.clone(), None));
        self.emit(G::member_record(member_id.clone(), None));
    }

    /// Moves a static member's metadata and assignments to its new member ID, with epoch 0.
    pub fn replace_member(
        &mut self,
        before: &MemberOf<G>,
        member_id: &Arc<str>,
    ) -> Result<Arc<MemberOf<G>>, Refusal> {
        let target = self.group.membership().target(&before.member_id);
        let current = Arc::new(G::with_epochs((*before.current).clone(), 0));
        self.delete_member(&before.member_id);
        self.emit(G::member_record(
            member_id.clone(),
            Some(before.metadata.clone()),
        ));
        self.emit(G::target_record(member_id.clone(), Some(target)));
        self.emit(G::current_record(member_id.clone(), Some(current)));
        self.member(member_id)
    }

    /// Whether the group epoch has a target assignment.
    pub fn is_assigned(&self) -> bool {
        self.group.target_metadata().epoch >= self.group.epoch()
    }

    /// The remaining time until the assignment interval (KIP-1263) allows the pending target assignment to be computed.
    pub fn assignment_delay_ms(&self) -> i64 {
        let interval_ms = G::intervals(&self.settings).assignment_interval_ms;
        match self.is_assigned() {
            true => 0,
            false => {
                heartbeats::assigns_in_ms(self.group.target_metadata(), interval_ms, self.now.wall)
            }
        }
    }

    /// Writes the target assignment for the group epoch, skipping unchanged members. If `starts_interval` is set, the next assignment must wait for
    /// the assignment interval.
    pub fn set_targets(
        &mut self,
        targets: impl Iterator<Item = (Arc<str>, G::Target)>,
        starts_interval: bool,
    ) {
        for (member_id, target) in targets {
            let stored = self.group.membership().targets.get(&member_id);
            if stored.is_none_or(|stored| **stored != target) {
                self.emit(G::target_record(member_id, Some(Arc::new(target))));
            }
        }
        self.set_target_epoch(starts_interval);
        *G::changed_at(&mut self.seen) = self.now.tick;
    }

    /// An empty group has nothing to assign, so its next member need not wait for the assignment interval.
    pub fn finish_assignment_if_empty(&mut self) {
        if self.group.membership().members.is_empty() {
            self.set_target_epoch(false);
        }
    }

    fn set_target_epoch(&mut self, starts_interval: bool) {
        let timestamp = if starts_interval {
            self.now.wall
        } else {
            TimestampMs(0)
        };
        let epoch = self.group.epoch();
        self.emit(G::target_metadata_record(TargetMetadata {
            epoch,
            timestamp,
        }));
    }

    /// The interval is short after a change and then grows to the configured one, because members receive assignments only in heartbeats.
    pub fn heartbeat_interval_ms(&mut self) -> i32 {
        let rest_ms = heartbeats::unchanged_ms(*G::changed_at(&mut self.seen), self.now.tick);
        let size = self.group.membership().members.len();
        let configured = G::intervals(&self.settings).heartbeat_interval_ms;
        heartbeats::interval_ms(rest_ms.max(self.assignment_delay_ms()), size, configured)
    }
}
