//! A leader's record of one follower: what it has acknowledged, and when it was last caught up.
//!
//! As in Kafka, a fetch shows that the follower is caught up if it reaches the leader's log end, either now or at the time of the previous fetch. The
//! caught-up time is updated only once the follower has also flushed those records, so a follower with a hanging disk leaves the ISR.

use super::{Durable, FollowerFetch, LeaderLog};
use crate::repair::FollowerAlert;
use dohle_base::state_machine::Tick;
use dohle_base::types::{NodeId, Offset};
use dohle_protocol::durable_offsets::FetchId;

/// A time, and the leader's log end at that time.
type LogEndAt = (Tick, Offset);

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Follower {
    pub(super) node: NodeId,
    /// The broker epoch of the fetching process, or -1. The controller lets no other process of that broker join the ISR.
    pub(super) broker_epoch: i64,
    /// Never above `fetch_offset`. `None` until the first fetch of this leadership term.
    pub(super) acknowledged: Option<Offset>,
    fetch_offset: Offset,
    /// The id of the follower's last fetch, if that fetch listed a durable offset.
    fetch_id: Option<FetchId>,
    /// A flush report that arrived before the fetch that it belongs to.
    early_report: Option<Durable>,
    pub(super) log_start: Offset,
    pub(super) alert: Option<FollowerAlert>,
    /// Whether it has fetched in this leader epoch, and since it last left the ISR.
    pub(super) has_fetched: bool,
    /// `None` if it has not been caught up in this leadership term.
    pub(super) caught_up: Option<Tick>,
    /// The oldest and the newest leader log end that the follower has fetched up to but not acknowledged. If only the newest were kept, a follower
    /// whose flushes always trail its fetches would never count as caught up.
    unacknowledged: Option<[LogEndAt; 2]>,
    pub(super) last_fetch: Option<LogEndAt>,
    /// The log end that the next fetch must reach: that of `last_fetch`, unless the follower has been absent since then. A returning follower reaches
    /// the log end from before its outage however far behind it is, and the high watermark would wait for its copy.
    target: Option<LogEndAt>,
    /// An earlier leader log end that this follower has yet to acknowledge. If producers keep more in flight than one fetch returns, a
    /// follower never reaches the log end of its previous fetch, although it lags by only a moment.
    milestone: Option<LogEndAt>,
    /// The time of the last acknowledged milestone. Unlike `caught_up`, it never makes the high watermark wait for a replica outside the ISR.
    passed_milestone: Option<Tick>,
    /// With a quorum set: the last time at which it had every committed record.
    pub(super) had_committed_at: Tick,
    /// It was removed from the ISR early in this term, so it must be much closer than the lag time to rejoin.
    pub(super) was_removed_early: bool,
}

impl Follower {
    pub(super) fn new(node: NodeId, caught_up: Option<Tick>) -> Self {
        Self {
            node,
            broker_epoch: -1,
            acknowledged: None,
            fetch_offset: Offset(-1),
            fetch_id: None,
            early_report: None,
            log_start: Offset(-1),
            alert: None,
            has_fetched: false,
            caught_up,
            unacknowledged: None,
            last_fetch: None,
            target: None,
            milestone: None,
            passed_milestone: None,
            had_committed_at: Tick(0),
            was_removed_early: false,
        }
    }

    /// Returns whether its log start offset or its alert has changed.
    pub(super) fn fetched(
        &mut self,
        fetch: FollowerFetch,
        durable: Option<Durable>,
        leader_end: Offset,
        now: Tick,
    ) -> bool {
        // A fetch of an earlier process can still be waiting on the leader.
        if (0..self.broker_epoch).contains(&fetch.broker_epoch) {
            return false;
        }
        // The progress of the previous process counts only if the new one still has those records.
        if fetch.broker_epoch != self.broker_epoch && self.acknowledged > Some(fetch.offset) {
            self.forget_catching_up();
        }
        let previous = self.target.replace((now, leader_end));
        let previous = previous.filter(|_| fetch.broker_epoch == self.broker_epoch);
        let ends = [Some((now, leader_end)), previous].into_iter();
        if let Some(newest) = ends.flatten().find(|(_, end)| fetch.offset >= *end) {
            let oldest = self.unacknowledged.map_or(newest, |[oldest, _]| oldest);
            self.unacknowledged = Some([oldest, newest]);
        }
        self.milestone.get_or_insert((now, leader_end));
        self.has_fetched = true;
        self.broker_epoch = fetch.broker_epoch;
        self.fetch_offset = fetch.offset;
        self.last_fetch = Some((now, leader_end));
        let offset = durable.map_or(fetch.offset, |durable| self.with_reports(durable));
        self.fetch_id = durable.map(|durable| durable.fetch);
        self.acknowledge(offset);
        let before = (self.log_start, self.alert);
        (self.log_start, self.alert) = (fetch.log_start, fetch.alert);
        before != (self.log_start, self.alert)
    }

    /// The follower has acknowledged every record that the leader had at this time.
    pub(super) fn complete_as_of(&self) -> Option<Tick> {
        self.caught_up.max(self.passed_milestone)
    }

    /// When it had last fetched every committed record. Unflushed records count, because a flush report can make commits wait for the follower
    /// while its fetch is waiting.
    pub(super) fn level_at(&self, log: LeaderLog) -> Option<Tick> {
        let is_level = self.fetch_offset >= log.high_watermark.max(log.reign_start);
        let last_fetch = self.last_fetch.filter(|_| is_level);
        let unflushed = self.unacknowledged.map(|[_, newest]| newest);
        let fetched_at = last_fetch.max(unflushed).map(|(at, _)| at);
        self.caught_up.max(fetched_at)
    }

    /// Treats a session's heartbeat as a repetition of the last fetch, provided that fetch acknowledged the whole log.
    pub(super) fn on_heartbeat(&mut self, leader_end: Offset, at: Tick) {
        if self.has_fetched && self.acknowledged == Some(leader_end) {
            self.last_fetch = self.last_fetch.max(Some((at, leader_end)));
            self.target = self.last_fetch;
            self.caught_up = self.caught_up.max(Some(at));
        }
    }

    /// The follower's durable offset: the one listed in its fetch, or a later one from a flush report for that fetch. A waiting fetch is processed again when
    /// it wakes up, and must not undo the reports that arrived meanwhile.
    fn with_reports(&mut self, listed: Durable) -> Offset {
        let early = self.early_report.take();
        let early = early.filter(|report| report.fetch == listed.fetch);
        let is_repeated = self.fetch_id == Some(listed.fetch);
        let applied = self.acknowledged.filter(|_| is_repeated);
        let reported = early.map(|report| report.offset).max(applied);
        reported.map_or(listed.offset, |offset| offset.max(listed.offset))
    }

    /// A report counts only together with its fetch, because the fetch checks the leader epoch and that the two logs agree.
    pub(super) fn flushed(&mut self, report: Durable) {
        if self.fetch_id != Some(report.fetch) {
            self.early_report = Some(report);
        } else if Some(report.offset) > self.acknowledged {
            self.acknowledge(report.offset);
        }
    }

    fn acknowledge(&mut self, durable: Offset) {
        let durable = durable.min(self.fetch_offset);
        self.acknowledged = Some(durable);
        if let Some((at, _)) = self.milestone.take_if(|(_, end)| durable >= *end) {
            self.passed_milestone = Some(at);
        }
        let (at, remaining) = match self.unacknowledged {
            Some([_, (at, end)]) if durable >= end => (at, None),
            Some([(at, end), newest]) if durable >= end => (at, Some([newest; 2])),
            _ => return,
        };
        self.caught_up = self.caught_up.max(Some(at));
        self.unacknowledged = remaining;
    }

    pub(super) fn forget_catching_up(&mut self) {
        (self.caught_up, self.unacknowledged, self.target) = (None, None, None);
        (self.milestone, self.passed_milestone) = (None, None);
    }

    pub(super) fn has_caught_up(&self, log: LeaderLog) -> bool {
        let enough = log.high_watermark.max(log.reign_start);
        self.has_fetched && !self.is_damaged() && self.acknowledged >= Some(enough)
    }

    pub(super) fn is_damaged(&self) -> bool {
        self.alert == Some(FollowerAlert::Damaged)
    }

    /// Below `min.insync.replicas` the high watermark does not advance, so reaching it does not show that the follower keeps up.
    pub(super) fn may_rejoin(&self, log: LeaderLog, lag_ms: i64, now: Tick) -> bool {
        let fetches = self
            .last_fetch
            .is_some_and(|(at, _)| now <= at.plus_ms(lag_ms));
        fetches && self.has_caught_up(log) && !self.has_fallen_behind(log.log_end, lag_ms, now)
    }

    pub(super) fn has_fallen_behind(&self, leader_end: Offset, lag_ms: i64, now: Tick) -> bool {
        let has_all = self.acknowledged == Some(leader_end);
        !has_all
            && self
                .complete_as_of()
                .is_none_or(|at| now > at.plus_ms(lag_ms))
    }
}
