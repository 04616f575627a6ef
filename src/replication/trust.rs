//! Whether a replica has all that it has acknowledged, after its process has started again. The controller believes so, but cannot see its files.
//!
//! A log may be damaged, removed, or put back from an old copy. Should it lead then, the other replicas would cut theirs to match it. So it yields
//! where it is known to be short, and where another replica that may lead has more. The doubt ends when it has caught up with another leader.

use dohle_base::state_machine::Tick;
use dohle_base::types::Offset;
use dohle_controller::command::Lack;

/// What a leader has answered for alone (`acks=1`) is lost when it yields. After so long that outweighs a mere suspicion.
const ALONE_FOR_MS: i64 = 5_000;
/// A controller of an earlier release lets nobody yield.
const ATTEMPTS: u8 = 20;

#[doc(hidden)]
pub use self::LogConfidence as Doubt;

/// Whether a replica's log is known to hold every committed record.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum LogConfidence {
    #[default]
    None,
    /// It was on disk when the process began, or should have been.
    Unproven,
    /// It ends before what was committed: before this offset, as far as is known.
    Short(Offset),
}

/// How a replica has come to lead.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Elected {
    /// For what it has promised to have on disk.
    ByItsDisk,
    /// For what it may have had in memory alone: a short log is no news then.
    ByItsMemory,
    /// With whatever it has: it is the only replica, or the election was unclean.
    AsItIs,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Trust {
    doubt: LogConfidence,
    yields: bool,
    refusals: u8,
    /// When it first answered a producer alone in this reign.
    alone_since: Option<Tick>,
}

impl Trust {
    pub fn new(doubt: LogConfidence) -> Self {
        Self {
            doubt,
            ..Self::default()
        }
    }

    /// A reign begins; `None`: that of another replica.
    pub fn on_reign(&mut self, elected: Option<Elected>) {
        *self = Self::new(match (elected, self.doubt) {
            (Some(Elected::AsItIs), _) => LogConfidence::None,
            (Some(Elected::ByItsMemory), LogConfidence::Short(_)) => LogConfidence::Unproven,
            (_, doubt) => doubt,
        });
        self.yields = elected.is_some() && matches!(self.doubt, LogConfidence::Short(_));
    }

    /// Why it serves nobody, and asks the controller for another leader.
    pub fn yields(&self) -> Option<Lack> {
        self.yields.then_some(match self.doubt {
            LogConfidence::Short(_) => Lack::Certain,
            LogConfidence::Unproven | LogConfidence::None => Lack::Suspected,
        })
    }

    pub fn is_in_doubt(&self) -> bool {
        self.doubt != LogConfidence::None
    }

    pub fn on_answered_alone(&mut self, now: impl FnOnce() -> Tick) {
        if self.doubt != LogConfidence::None {
            self.alone_since.get_or_insert_with(now);
        }
    }

    /// A replica that may lead has records that this one did not have when its reign began.
    pub fn on_heir_ahead(&mut self, now: Tick) {
        let since = self.alone_since;
        let is_early = since.is_none_or(|since| now < since.plus_ms(ALONE_FOR_MS));
        self.yields |= self.doubt != LogConfidence::None && is_early;
    }

    /// This leader's log is damaged, or a replica that may lead has committed records that it lacks.
    pub fn on_better_replica(&mut self) {
        self.yields = true;
    }

    /// This follower has removed records up to `end` that it had acknowledged.
    pub fn on_discarded(&mut self, end: Offset) {
        self.doubt = LogConfidence::Short(end);
    }

    /// The controller has answered, and this replica still leads. On a suspicion it goes on until it is given cause again.
    pub fn on_refused(&mut self) {
        if self.yields() == Some(Lack::Suspected) {
            self.yields = false;
            self.refusals = self.refusals.saturating_add(1);
            if self.refusals >= ATTEMPTS {
                self.doubt = LogConfidence::None;
            }
        }
    }

    /// Its leader has answered, with records or without, and the log ends there now.
    pub fn on_followed(&mut self, end: Offset, committed: Offset, has_got_records: bool) {
        let lacks =
            matches!(self.doubt, LogConfidence::Short(owed) if end < owed && has_got_records);
        if end >= committed && !lacks {
            self.doubt = LogConfidence::None;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHORT: LogConfidence = LogConfidence::Short(Offset(100));

    fn leading(doubt: LogConfidence, elected: Elected) -> Trust {
        let mut trust = Trust::new(doubt);
        trust.on_reign(Some(elected));
        trust
    }

    #[test]
    fn a_leader_yields_where_it_may_lack_what_was_committed() {
        let (certain, suspected) = (Some(Lack::Certain), Some(Lack::Suspected));
        // At once, and when another one has more.
        for (doubt, elected, expected) in [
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
            let mut trust = leading(doubt, elected);
            let at_once = trust.yields();
            trust.on_heir_ahead(Tick(0));
            assert_eq!((at_once, trust.yields()), expected, "{doubt:?} {elected:?}");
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
        for (doubt, goes_on) in [(LogConfidence::Unproven, true), (SHORT, false)] {
            let mut trust = leading(doubt, Elected::ByItsDisk);
            for _ in 0..ATTEMPTS {
                trust.on_heir_ahead(Tick(0));
                assert!(trust.yields().is_some());
                trust.on_refused();
            }
            trust.on_heir_ahead(Tick(0));
            assert_eq!(trust.yields().is_none(), goes_on, "{doubt:?}");
        }
    }

    #[test]
    fn who_has_caught_up_is_trusted_again() {
        // Where its log ends, what its leader knows to be committed, whether records came.
        for (doubt, (end, committed, has_got), is_trusted) in [
            (LogConfidence::Unproven, (50, 60, true), false),
            (LogConfidence::Unproven, (60, 60, true), true),
            (SHORT, (60, 0, true), false),
            (SHORT, (100, 0, true), true),
            // Its leader has no more.
            (SHORT, (60, 60, false), true),
        ] {
            let mut trust = Trust::new(doubt);
            trust.on_followed(Offset(end), Offset(committed), has_got);
            assert_eq!(trust == Trust::default(), is_trusted, "{doubt:?} {end}");
        }
    }
}
