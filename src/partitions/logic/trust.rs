//! Tracks whether a restarted replica still has every record that it acknowledged. The controller assumes so, but cannot see the replica's files.
//!
//! A log may have been damaged, deleted, or restored from an old copy. If that replica led, the others would truncate their logs to match it. It
//! therefore resigns if its log is known to lack committed records, or if another eligible replica has more records. The log is trusted again once it
//! has caught up with another leader.

use crate::repair::FollowerAlert;
use dohle_base::state_machine::Tick;
use dohle_base::types::Offset;
use dohle_controller::PartitionState;
use dohle_controller::command::Lack;

/// A leader that has held unreplicated records (`acks=1`) for this long no longer resigns on suspicion alone, because resigning would lose those
/// records.
const ALONE_FOR_MS: i64 = 5_000;
/// The maximum number of attempts to resign on suspicion. A controller of an earlier release rejects all of them.
const ATTEMPTS: u8 = 20;

/// Whether a replica's log is known to hold every committed record.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum LogConfidence {
    #[default]
    None,
    /// The log was on disk when the process started, or should have been.
    Unproven,
    /// The log lacks committed records. As far as is known, they extend to this offset.
    Short(Offset),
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
    yields: bool,
    refusals: u8,
    /// This follower has fetched from an unconfirmed leader in this leadership term.
    awaits_confirmation: bool,
    /// When this leader first acknowledged an unreplicated record in this leadership term.
    unreplicated_since: Option<Tick>,
}

impl Trust {
    pub fn new(confidence: LogConfidence) -> Self {
        Self {
            confidence,
            ..Self::default()
        }
    }

    /// Starts a leadership term. `elected` is `None` if another replica leads.
    pub fn on_reign(&mut self, elected: Option<Elected>) {
        *self = Self::new(match (elected, self.confidence) {
            (Some(Elected::AsItIs), _) => LogConfidence::None,
            (Some(Elected::ByItsMemory), LogConfidence::Short(_)) => LogConfidence::Unproven,
            (_, confidence) => confidence,
        });
        self.yields = elected.is_some() && matches!(self.confidence, LogConfidence::Short(_));
    }

    /// Why this leader serves no requests, and asks the controller to elect another.
    pub fn yields(&self) -> Option<Lack> {
        self.yields.then_some(match self.confidence {
            LogConfidence::Short(_) => Lack::Certain,
            LogConfidence::Unproven | LogConfidence::None => Lack::Suspected,
        })
    }

    pub fn is_unconfirmed(&self) -> bool {
        self.confidence != LogConfidence::None
    }

    pub fn on_answered_alone(&mut self, now: impl FnOnce() -> Tick) {
        if self.confidence != LogConfidence::None {
            self.unreplicated_since.get_or_insert_with(now);
        }
    }

    /// Reports that an eligible replica has records that this leader lacked at the start of its term.
    pub fn on_heir_ahead(&mut self, now: Tick) {
        let since = self.unreplicated_since;
        let is_early = since.is_none_or(|since| now < since.plus_ms(ALONE_FOR_MS));
        self.yields |= self.confidence != LogConfidence::None && is_early;
    }

    /// Reports that this leader's log is damaged, or that an eligible replica has committed records that this leader lacks.
    pub fn on_better_replica(&mut self) {
        self.yields = true;
    }

    /// Reports that this follower has removed records up to `end` that it had acknowledged.
    pub fn on_discarded(&mut self, end: Offset) {
        self.confidence = LogConfidence::Short(end);
        self.awaits_confirmation = false;
    }

    /// The controller has responded, but this replica still leads. If it only suspected a loss, it resumes serving until it has a new reason to resign.
    pub fn on_refused(&mut self) {
        if self.yields() == Some(Lack::Suspected) {
            self.yields = false;
            self.refusals = self.refusals.saturating_add(1);
            if self.refusals >= ATTEMPTS {
                self.confidence = LogConfidence::None;
            }
        }
    }

    /// The alert for an unconfirmed leader. A log that has lost records must not confirm that leader's log end.
    pub fn alert(&self) -> Option<FollowerAlert> {
        match self.confidence {
            LogConfidence::None => None,
            LogConfidence::Unproven => Some(FollowerAlert::Unproven),
            LogConfidence::Short(_) => Some(FollowerAlert::Damaged),
        }
    }

    /// Like `on_followed`, for an unconfirmed leader. Catching up with it proves nothing yet.
    pub fn on_followed_unconfirmed(&mut self) {
        self.awaits_confirmation = true;
    }

    /// Reports that this replica is in the ISR of a confirmed leader. An idle partition gets no further fetch response.
    pub fn on_in_sync(&mut self) {
        if std::mem::take(&mut self.awaits_confirmation) {
            self.confidence = LogConfidence::None;
        }
    }

    /// Handles a fetch response from the leader, with or without records. `end` is the resulting log end.
    pub fn on_followed(&mut self, end: Offset, committed: Offset, has_got_records: bool) {
        let lacks =
            matches!(self.confidence, LogConfidence::Short(owed) if end < owed && has_got_records);
        if end >= committed && !lacks {
            self.confidence = LogConfidence::None;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHORT: LogConfidence = LogConfidence::Short(Offset(100));

    fn leading(confidence: LogConfidence, elected: Elected) -> Trust {
        let mut trust = Trust::new(confidence);
        trust.on_reign(Some(elected));
        trust
    }

    #[test]
    fn a_leader_yields_where_it_may_lack_what_was_committed() {
        let (certain, suspected) = (Some(Lack::Certain), Some(Lack::Suspected));
        // The expected result immediately, and after another replica turns out to be ahead.
        for (confidence, elected, expected) in [
            (SHORT, Elected::ByItsDisk, (certain, certain)),
            (SHORT, Elected::ByItsMemory, (None, suspected)),
            (SHORT, Elected::AsItIs, (None, None)),
            (
                LogConfidence::Unproven,
                Elected::ByItsDisk,
                (None, suspected),
            ),
            (LogConfidence::Unproven, Elected::AsItIs, (None, None)),
            (LogConfidence::None, Elected::ByItsDisk, (None, None)),
        ] {
            let mut trust = leading(confidence, elected);
            let yields_immediately = trust.yields();
            trust.on_heir_ahead(Tick(0));
            assert_eq!(
                (yields_immediately, trust.yields()),
                expected,
                "{confidence:?} {elected:?}"
            );
            trust.on_reign(None);
            assert_eq!(trust.yields(), None);
        }
    }

    #[test]
    fn a_suspicion_is_not_worth_everything() {
        for (at, yields) in [(5_999, true), (6_000, false)] {
            let mut trust = leading(LogConfidence::Unproven, Elected::ByItsDisk);
            trust.on_answered_alone(|| Tick(1_000));
            trust.on_answered_alone(|| Tick(5_000));
            trust.on_heir_ahead(Tick(at));
            assert_eq!(trust.yields().is_some(), yields, "{at}");
        }
        for (confidence, remains_leader) in [(LogConfidence::Unproven, true), (SHORT, false)] {
            let mut trust = leading(confidence, Elected::ByItsDisk);
            for _ in 0..ATTEMPTS {
                trust.on_heir_ahead(Tick(0));
                assert!(trust.yields().is_some());
                trust.on_refused();
            }
            trust.on_heir_ahead(Tick(0));
            assert_eq!(trust.yields().is_none(), remains_leader, "{confidence:?}");
        }
    }

    #[test]
    fn a_replica_that_has_caught_up_is_trusted_again() {
        // The log end, the leader's high watermark, and whether the response had records.
        for (confidence, (end, committed, has_got), is_trusted) in [
            (LogConfidence::Unproven, (50, 60, true), false),
            (LogConfidence::Unproven, (60, 60, true), true),
            (SHORT, (60, 0, true), false),
            (SHORT, (100, 0, true), true),
            // The leader has no more records.
            (SHORT, (60, 60, false), true),
        ] {
            let mut trust = Trust::new(confidence);
            trust.on_followed(Offset(end), Offset(committed), has_got);
            assert_eq!(
                trust == Trust::default(),
                is_trusted,
                "{confidence:?} {end}"
            );
        }
    }
}
