//! Handles the source cluster's fetch response for a mirrored partition: append the records, request more information, or report that continuing
//! would silently lose records.
//!
//! The link fetches as a `read_uncommitted` consumer, so the source returns only replicated records. If a copied record later disappears, the source
//! has lost it. The partition then stops until an operator decides how to proceed.

use dohle_base::error::ErrorCode;
use dohle_base::state_machine::Tick;
use dohle_base::types::{LeaderEpoch, Offset};
use dohle_controller::links::Trouble;
use dohle_partition_logic::diverging::{self, LeadersEpoch};
use dohle_partition_logic::fetcher::Position;

/// A range of offsets, with an exclusive end.
pub type Offsets = (Offset, Offset);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Next {
    /// No error: append the fetched records.
    Take,
    /// The source partition has a new leader, or the topic was replaced.
    LookAgain,
    /// The next step depends on the source's log start and end: see `outside`.
    FindEnds,
    /// The source is temporarily unavailable.
    Rest,
    /// The source's log has diverged.
    Stop(Trouble, Offsets),
}

/// `own` is this log's largest epoch not above the source's, with its end offset.
pub fn next(
    position: Position,
    error: ErrorCode,
    diverging: Option<(LeadersEpoch, Option<(LeaderEpoch, Offset)>)>,
) -> Next {
    match error {
        ErrorCode::None => match diverging {
            None => Next::Take,
            Some((leaders, own)) => {
                let common = diverging::truncation(leaders, own, position.offset);
                Next::Stop(Trouble::Diverged, (common, position.offset))
            }
        },
        ErrorCode::OffsetOutOfRange => Next::FindEnds,
        ErrorCode::NotLeaderOrFollower
        | ErrorCode::FencedLeaderEpoch
        | ErrorCode::UnknownLeaderEpoch
        | ErrorCode::UnknownTopicOrPartition
        | ErrorCode::UnknownTopicId
        | ErrorCode::InconsistentTopicId
        | ErrorCode::LeaderNotAvailable => Next::LookAgain,
        _ => Next::Rest,
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outside {
    /// Restart this log at the source's log start. Includes the range that was never copied, if any.
    BeginAt(Offset, Option<Offsets>),
    Stop(Trouble, Offsets),
    /// Fetch without a leader epoch. Either the offset is in range by now, or the source does not know the epochs of its own log.
    AskWithoutEpoch,
}

/// Handles an out-of-range error from the source, whose log spans `start..end`. `position` has the source's leader epoch.
pub fn outside(position: Position, start: Offset, end: Offset) -> Outside {
    if position.offset < start {
        // If nothing has been copied yet, no records count as missed.
        let missing = (position.offset > Offset::ZERO).then_some((position.offset, start));
        Outside::BeginAt(start, missing)
    } else if position.offset > end {
        Outside::Stop(Trouble::Diverged, (end, position.offset))
    } else if (LeaderEpoch(0)..position.last_fetched_epoch).contains(&position.leader_epoch) {
        // The source has not reached the epoch of a copied record, so it was restored. The first lost offset is unknown.
        Outside::Stop(Trouble::Diverged, (start, position.offset))
    } else {
        Outside::AskWithoutEpoch
    }
}

/// Unused allowance accumulates for this long, because timers fire late.
const SAVED_SECONDS: f64 = 0.2;

/// Enforces `link.throttled.rate`. Excess is tracked as a debt in bytes, so that a new rate applies immediately.
#[derive(Debug, Default)]
pub struct Allowance {
    bytes: f64,
    filled: Option<Tick>,
}

impl Allowance {
    /// The number of bytes to fetch now, at `rate` bytes per second. Returns `None` while there is a debt.
    pub fn grant(&mut self, rate: i64, now: Tick) -> Option<i64> {
        let before = self.filled.replace(now).unwrap_or(now);
        let seconds = now.0.saturating_sub(before.0) as f64 / 1000.0;
        let max = rate as f64 * SAVED_SECONDS;
        self.bytes = max.min(self.bytes + rate as f64 * seconds);
        (self.bytes >= 0.0).then_some(rate)
    }

    /// The source returns at least one whole batch, however few bytes were requested.
    pub fn spend(&mut self, bytes: usize) {
        self.bytes -= bytes as f64;
    }
}

const MAX_THROTTLE_MS: i64 = 300_000;
/// How long the status keeps reporting a throttle, so that it does not flap between two throttled fetches.
const REPORT_THROTTLE_FOR_MS: i64 = 10_000;

/// The link's fetch quota on one source broker. A throttling broker responds at once, and then ignores the connection for the throttle time
/// (KIP-219), so a fetch sent during that time could time out.
#[derive(Debug, Default)]
pub struct SourceQuota {
    throttled_until: Option<Tick>,
}

impl SourceQuota {
    pub fn on_response(&mut self, throttle_ms: i32, now: Tick) {
        if throttle_ms > 0 {
            self.throttled_until = Some(now.plus_ms(i64::from(throttle_ms).min(MAX_THROTTLE_MS)));
        }
    }

    pub fn allows_fetch(&self, now: Tick) -> bool {
        self.throttled_until.is_none_or(|until| now >= until)
    }

    /// Whether the link's status mentions the quota.
    pub fn is_reported(&self, now: Tick) -> bool {
        let until = self.throttled_until;
        until.is_some_and(|until| now < until.plus_ms(REPORT_THROTTLE_FOR_MS))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(offset: i64) -> Position {
        Position {
            offset: Offset(offset),
            log_start: Offset(0),
            last_fetched_epoch: LeaderEpoch(3),
            leader_epoch: LeaderEpoch(3),
            alert: None,
        }
    }

    #[test]
    fn nothing_that_was_copied_is_cut_without_a_word() {
        let leaders = |epoch, end| LeadersEpoch {
            epoch: LeaderEpoch(epoch),
            end: Offset(end),
        };
        let own = |epoch, end| Some((LeaderEpoch(epoch), Offset(end)));
        let diverged = |from, to| Next::Stop(Trouble::Diverged, (Offset(from), Offset(to)));
        let table = [
            (ErrorCode::None, None, Next::Take),
            // According to the source, epoch 3 ended at offset 80, or never existed.
            (
                ErrorCode::None,
                Some((leaders(3, 80), own(3, 100))),
                diverged(80, 100),
            ),
            (
                ErrorCode::None,
                Some((leaders(2, 90), own(2, 60))),
                diverged(60, 100),
            ),
            (ErrorCode::OffsetOutOfRange, None, Next::FindEnds),
            (ErrorCode::FencedLeaderEpoch, None, Next::LookAgain),
            (ErrorCode::UnknownTopicId, None, Next::LookAgain),
            (ErrorCode::KafkaStorageError, None, Next::Rest),
            (ErrorCode::TopicAuthorizationFailed, None, Next::Rest),
        ];
        for (error, diverging, expected) in table {
            assert_eq!(next(at(100), error, diverging), expected, "{error:?}");
        }
    }

    #[test]
    fn the_rate_is_enforced_and_a_change_applies_immediately() {
        // Instant responses of one megabyte, with a check every 50 ms.
        for rate in [100_000, 5_000_000, 300_000_000] {
            let (mut allowance, mut copied) = (Allowance::default(), 0);
            for ms in (0..100_000).step_by(50) {
                while allowance.grant(rate, Tick(ms)).is_some() {
                    allowance.spend(1_000_000);
                    copied += 1_000_000;
                }
            }
            assert!((99..=100).contains(&(copied / rate)), "{copied} at {rate}");
        }
        let mut allowance = Allowance::default();
        assert_eq!(allowance.grant(10, Tick(0)), Some(10));
        allowance.spend(1_000_000);
        assert_eq!(allowance.grant(10, Tick(5_000)), None);
        assert_eq!(allowance.grant(i64::MAX, Tick(5_050)), Some(i64::MAX));
        // No allowance accumulates while there is no limit.
        assert_eq!(allowance.grant(10, Tick(9_000)), Some(10));
        allowance.spend(10);
        assert_eq!(allowance.grant(10, Tick(9_000)), None);
    }

    #[test]
    fn a_source_quota_delays_fetches_and_is_reported() {
        let mut quota = SourceQuota::default();
        let at =
            |quota: &SourceQuota, ms| (quota.allows_fetch(Tick(ms)), quota.is_reported(Tick(ms)));
        quota.on_response(0, Tick(0));
        assert_eq!(at(&quota, 0), (true, false));
        quota.on_response(40_000, Tick(0));
        assert_eq!(at(&quota, 39_999), (false, true));
        assert_eq!(at(&quota, 40_000), (true, true));
        assert_eq!(at(&quota, 50_000), (true, false));
    }

    #[test]
    fn a_source_with_an_older_epoch_has_diverged() {
        let position = Position {
            leader_epoch: LeaderEpoch(2),
            ..at(50)
        };
        let found = outside(position, Offset(0), Offset(90));
        assert!(matches!(found, Outside::Stop(Trouble::Diverged, _)));
    }

    #[test]
    fn what_lies_outside_of_the_sources_log_is_named() {
        let begin = |at, missing: Option<(i64, i64)>| {
            let missing = missing.map(|(from, to)| (Offset(from), Offset(to)));
            Outside::BeginAt(Offset(at), missing)
        };
        let table = [
            // The local offset, and the source's log start and end.
            (0, (40, 90), begin(40, None)),
            (30, (40, 90), begin(40, Some((30, 40)))),
            (
                95,
                (40, 90),
                Outside::Stop(Trouble::Diverged, (Offset(90), Offset(95))),
            ),
            (90, (40, 90), Outside::AskWithoutEpoch),
            (40, (40, 90), Outside::AskWithoutEpoch),
        ];
        for (here, (start, end), expected) in table {
            let found = outside(at(here), Offset(start), Offset(end));
            assert_eq!(found, expected, "{here} in {start}..{end}");
        }
    }
}
