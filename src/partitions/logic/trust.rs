//! Tracks whether a replica still has every record that it acknowledged. The controller assumes so, but cannot see the replica's files.
//!
//! A log may have been damaged, deleted, or restored from an old copy. If that replica led, the others would truncate their logs to match it.
//!
//! | from | to | when |
//! | --- | --- | --- |
//! | | `Unproven`, `MaybeShort`, `Short` | the process starts, depending on what it finds |
//! | `Unproven` | `MaybeShort` | the leader has committed records that this replica should have, and lacks |
//! | any | `Short` | the replica discards damaged records |
//! | `MaybeShort`, `Short` | `Unproven` | the controller knows of the loss, or the loss does not matter (`is_settled_by`) |
//! | `MaybeShort`, `Short` | `Trusted` | the controller has rejected the report, and the replica has caught up |
//! | `Unproven` | `Trusted` | the replica has caught up with a confirmed leader |
//! | any | `Trusted` | the replica is elected regardless of its log. If it has lost records, it still resigns for a longer log |
//!
//! In `MaybeShort` and `Short`, the replica reports its loss to the controller, neither leads nor confirms a leader, and is listed in its log
//! directory's loss checkpoint. An `Unproven` leader resigns if another eligible replica has more records. Every process starts at least as `Unproven`, so
//! a restart never makes a replica more trusted.

use crate::assignment::{Assignment, CommitRule};
use crate::repair::FollowerAlert;
use dohle_base::state_machine::Tick;
use dohle_base::types::{NodeId, Offset};
use dohle_controller::command::Lack;
use dohle_controller::features::ELIGIBLE_LEADER_REPLICAS;
use dohle_controller::quorum::MEMBERS_TO_CONFIRM;
use dohle_controller::{MetadataImage, PartitionState};

/// A leader that has held unreplicated records (`acks=1`) for this long no longer resigns on suspicion alone, because resigning would lose those
/// records.
const ALONE_FOR_MS: i64 = 5_000;
/// The maximum number of attempts to resign on suspicion, or to decline an election.
const ATTEMPTS: u8 = 20;

/// Whether a replica's log is known to hold every record that the replica has acknowledged.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum LogConfidence {
    #[default]
    Trusted,
    /// The log was on disk when the process started, and shows no sign of a loss.
    Unproven,
    /// There is a sign of a loss, such as a missing directory. It may have a harmless cause, so the last electable replica keeps its role.
    MaybeShort,
    /// The log lacks committed records. As far as is known, they extend to this offset.
    Short(Offset),
}

impl LogConfidence {
    /// Without flushed acknowledgments, every crash may shorten a log. The controller then stops relying on the replica, except in a cluster without the
    /// ELR, where the last in-sync replica stays and must lead with whatever it has.
    pub fn under_rules(
        self,
        image: &MetadataImage,
        committed: &PartitionState,
        is_durable: bool,
    ) -> Self {
        let was_flushed = is_durable && !committed.volatile;
        match self {
            Self::Short(_) if !was_flushed && image.feature(ELIGIBLE_LEADER_REPLICAS) == 0 => {
                Self::MaybeShort
            }
            confidence => confidence,
        }
    }

    pub fn is_loss(self) -> bool {
        matches!(self, Self::MaybeShort | Self::Short(_))
    }
}

/// The basis on which a replica was elected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Elected {
    /// It was elected for the records that it acknowledged as durable.
    ByItsDisk,
    /// It was elected for records that it may have had only in memory, so a short log is expected.
    ByItsMemory,
    /// It was elected regardless of its log's contents: it is the only replica, or the election was unclean.
    AsItIs,
}

impl Elected {
    /// The basis on which the partition's leader was elected. `is_durable` is the topic's `durable.acks`.
    pub fn of(committed: &PartitionState, is_durable: bool) -> Self {
        if committed.recovering || committed.replicas.len() < 2 {
            Self::AsItIs
        } else if is_durable && !committed.volatile {
            Self::ByItsDisk
        } else {
            Self::ByItsMemory
        }
    }
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Trust {
    confidence: LogConfidence,
    /// The log has recovered from a loss, but a crash would undo that until it is durable up to this offset.
    unflushed_recovery: Option<Offset>,
    term: TermTrust,
}

/// The part of `Trust` that ends with the leadership term.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct TermTrust {
    yields: bool,
    refusals: u8,
    unclean_election: UncleanElection,
    /// This follower has fetched from an unconfirmed leader.
    awaits_confirmation: bool,
    /// When this leader first acknowledged an unreplicated record.
    unreplicated_since: Option<Tick>,
    /// The partition epoch in which this follower has reported its loss.
    reported_in: Option<i32>,
    is_report_rejected: bool,
    defers_report: bool,
    /// The log end at which this follower has caught up after its loss.
    caught_up_at: Option<Offset>,
}

/// How a leader that has lost records treats its unclean election.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum UncleanElection {
    #[default]
    Accepted,
    /// It serves, but hands over to a replica with more records, until it has an in-sync follower or new records.
    UntilLongerLog,
    /// It leads only if the controller finds no successor.
    Declined(Option<NodeId>),
}

impl Trust {
    pub fn new(confidence: impl Into<LogConfidence>) -> Self {
        Self {
            confidence: confidence.into(),
            ..Self::default()
        }
    }

    /// Starts a leadership term. `on_metadata` must follow.
    pub fn begin_term(
        &mut self,
        committed: &PartitionState,
        me: NodeId,
        is_durable: bool,
        log_end: Offset,
    ) {
        let elected = (committed.leader == me).then(|| Elected::of(committed, is_durable));
        // The controller may have chosen this replica before it could know of the loss.
        let is_blind = elected == Some(Elected::AsItIs)
            && self.confidence.is_loss()
            && committed.replicas.len() > 1;
        self.on_term(elected);
        match is_blind {
            // Any other log is at least as good as an empty one.
            true if log_end == Offset::ZERO => self.decline_election(None),
            true => self.term.unclean_election = UncleanElection::UntilLongerLog,
            false => {}
        }
    }

    /// Whether this leader would hand over to any replica with a longer log.
    pub fn prefers_longer_log(&self) -> bool {
        self.term.unclean_election == UncleanElection::UntilLongerLog
    }

    /// Makes this leader ask the controller to repeat its unclean election, with this successor or with any other replica.
    pub fn decline_election(&mut self, successor: Option<NodeId>) {
        self.confidence = LogConfidence::MaybeShort;
        self.term.yields = true;
        self.term.unclean_election = UncleanElection::Declined(successor);
    }

    pub fn successor(&self) -> Option<NodeId> {
        match self.term.unclean_election {
            UncleanElection::Declined(successor) => successor,
            UncleanElection::Accepted | UncleanElection::UntilLongerLog => None,
        }
    }

    fn has_declined(&self) -> bool {
        matches!(self.term.unclean_election, UncleanElection::Declined(_))
    }

    /// `elected` is `None` if another replica leads.
    pub(crate) fn on_term(&mut self, elected: Option<Elected>) {
        if elected == Some(Elected::AsItIs) {
            *self = Self::default();
        }
        self.term = TermTrust {
            yields: elected.is_some() && self.confidence.is_loss(),
            ..TermTrust::default()
        };
    }

    /// Applies a committed change of the partition. `is_durable` is the topic's `durable.acks`.
    pub fn on_metadata(&mut self, committed: &PartitionState, me: NodeId, is_durable: bool) {
        if self.confidence.is_loss() && self.is_settled_by(committed, me) {
            self.settle_loss();
        }
        if self.prefers_longer_log() && !committed.recovering {
            self.term.unclean_election = UncleanElection::Accepted;
        }
        // Without flushed acknowledgments, every crash may shorten the log. A report would then prevent the election of the last known leader.
        let was_flushed = is_durable && !committed.volatile;
        self.term.defers_report = !was_flushed && committed.leader == NodeId::NONE;
        // An idle partition gets no further fetch response after its leader is confirmed.
        if !committed.is_unconfirmed()
            && committed.isr.contains(&me)
            && std::mem::take(&mut self.term.awaits_confirmation)
            && !self.confidence.is_loss()
        {
            self.confidence = LogConfidence::Trusted;
        }
    }

    /// Whether a report of the loss would gain nothing.
    fn is_settled_by(&self, committed: &PartitionState, me: NodeId) -> bool {
        if committed.replicas.len() < 2 || !committed.replicas.contains(&me) {
            return true;
        }
        if !committed.is_electable(me) {
            // The mark makes an unclean election prefer other replicas.
            return committed.emptied().contains(&me);
        }
        let is_dispensable = match committed.quorum_set() {
            Some(members) => members.len() > MEMBERS_TO_CONFIRM,
            None => committed
                .isr
                .iter()
                .chain(committed.elr().iter())
                .any(|node| *node != me),
        };
        let is_certain = matches!(self.confidence, LogConfidence::Short(_));
        !is_certain && !is_dispensable && !self.has_declined()
    }

    pub(crate) fn settle_loss(&mut self) {
        self.confidence = LogConfidence::Unproven;
        self.unflushed_recovery = None;
        self.term = TermTrust::default();
    }

    pub fn confidence(&self) -> LogConfidence {
        self.confidence
    }

    /// Whether a restart must not forget that this replica has lost records.
    pub fn has_loss(&self) -> bool {
        self.confidence.is_loss() || self.unflushed_recovery.is_some()
    }

    /// Why this leader serves no requests, and asks the controller to elect another.
    pub fn yields(&self) -> Option<Lack> {
        self.term.yields.then_some(match self.confidence.is_loss() {
            true => Lack::Certain,
            false => Lack::Suspected,
        })
    }

    /// Whether this follower must report its loss. It reports once per partition epoch, so that a rejected report is not repeated at once.
    pub fn is_report_due(&self, partition_epoch: i32) -> bool {
        self.confidence.is_loss()
            && !self.term.defers_report
            && self.term.reported_in != Some(partition_epoch)
    }

    /// `None` means that the outcome of the last report is unknown.
    pub fn set_reported(&mut self, partition_epoch: Option<i32>) {
        self.term.reported_in = partition_epoch;
    }

    pub fn is_unconfirmed(&self) -> bool {
        self.confidence != LogConfidence::Trusted
    }

    pub fn on_answered_alone(&mut self, now: impl FnOnce() -> Tick) {
        if self.is_unconfirmed() {
            self.term.unreplicated_since.get_or_insert_with(now);
        }
    }

    /// Reports that an eligible replica has records that this leader lacked at the start of its term.
    pub fn on_heir_ahead(&mut self, now: Tick) {
        let since = self.term.unreplicated_since;
        let is_early = since.is_none_or(|since| now < since.plus_ms(ALONE_FOR_MS));
        self.term.yields |= self.is_unconfirmed() && is_early;
    }

    /// Reports that this leader's log is damaged, or that an eligible replica has committed records that this leader lacks.
    pub fn on_better_replica(&mut self) {
        self.term.yields = true;
    }

    /// Reports that this follower has removed records up to `end` that it had acknowledged.
    pub fn on_discarded(&mut self, end: Offset) {
        self.confidence = LogConfidence::Short(end);
        self.term = TermTrust {
            yields: self.term.yields,
            ..TermTrust::default()
        };
    }

    /// Compares this follower's log end with its leader's high watermark, before an append. Returns whether that reveals a loss: without a quorum set, an
    /// electable replica has every committed record. The loss is not certain, because the assignment may be stale.
    pub fn detect_loss(&mut self, assignment: &Assignment, end: Offset, committed: Offset) -> bool {
        let is_loss = self.confidence == LogConfidence::Unproven
            && end < committed
            && assignment.is_electable()
            && assignment.commit_rule == CommitRule::Isr;
        if is_loss {
            self.confidence = LogConfidence::MaybeShort;
        }
        is_loss
    }

    /// The controller has responded, but this replica still leads. If it only suspected a loss, it resumes serving until it has a new reason to resign.
    pub fn on_refused(&mut self) {
        if self.yields() == Some(Lack::Suspected) {
            self.term.yields = false;
            self.term.refusals = self.term.refusals.saturating_add(1);
            if self.term.refusals >= ATTEMPTS {
                self.confidence = LogConfidence::Trusted;
            }
        }
    }

    /// The alert for an unconfirmed leader. A log that has lost records must not confirm that leader's log end.
    pub fn alert(&self) -> Option<FollowerAlert> {
        match self.confidence {
            LogConfidence::Trusted => None,
            LogConfidence::Unproven => Some(FollowerAlert::Unproven),
            LogConfidence::MaybeShort | LogConfidence::Short(_) => Some(FollowerAlert::Damaged),
        }
    }

    /// Like `on_followed`, for an unconfirmed leader. Catching up with it proves nothing yet.
    pub fn on_followed_unconfirmed(&mut self) {
        self.term.awaits_confirmation = true;
    }

    /// Handles a fetch response from the leader, with or without records. `end` is the resulting log end.
    pub fn on_followed(&mut self, end: Offset, committed: Offset, has_got_records: bool) {
        let lacks =
            matches!(self.confidence, LogConfidence::Short(owed) if end < owed && has_got_records);
        if end < committed || lacks {
            return;
        }
        if self.confidence.is_loss() {
            self.term.caught_up_at = Some(end);
            self.recover_without_controller();
        } else {
            self.confidence = LogConfidence::Trusted;
        }
    }

    /// The controller has responded to a request. An accepted report would have changed the partition epoch.
    pub fn on_response(&mut self, partition_epoch: i32) {
        self.term.is_report_rejected |= self.term.reported_in == Some(partition_epoch);
        if self.has_declined() && self.term.is_report_rejected {
            // No successor is available yet, but one may still show a longer log.
            let refusals = self.term.refusals.saturating_add(1);
            *self = Self::default();
            if refusals < ATTEMPTS {
                self.term.unclean_election = UncleanElection::UntilLongerLog;
                self.term.refusals = refusals;
            }
        }
        self.recover_without_controller();
        self.on_refused();
    }

    /// Catching up is weaker proof than rejoining the ISR, because the high watermark of a new leader can be behind the committed records.
    fn recover_without_controller(&mut self) {
        if self.confidence.is_loss()
            && self.term.is_report_rejected
            && self.term.caught_up_at.is_some()
        {
            self.unflushed_recovery = self.term.caught_up_at.take();
            self.confidence = LogConfidence::Trusted;
        }
    }

    /// Reports that the records below `durable` are stored as the topic requires.
    pub fn on_flushed(&mut self, durable: Offset, log_end: Offset) {
        self.unflushed_recovery
            .take_if(|end| durable >= log_end.min(*end));
    }
}

#[cfg(test)]
mod tests;
