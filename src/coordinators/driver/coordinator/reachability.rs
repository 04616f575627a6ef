//! Tracks how long a coordinator has been continuously reachable, so that a client's deadline never expires while the client could not reach the
//! coordinator.
//!
//! A coordinator counts as reachable while no other broker can have taken over. Without a lease, that is the case as long as the in-sync replicas,
//! which are the candidates for leadership, keep confirming the coordinator's leadership. A coordinator that handles a deadline late was paused, and
//! has not yet read the requests that arrived in the meantime.
//!
//! This module does no I/O.

use dohle_base::state_machine::Tick;

/// A timer that fires this late means that the process was paused.
const PAUSED_MS: i64 = 2_000;
/// How long the result of a leadership confirmation by the in-sync replicas stays valid, whether it succeeded or failed.
const ANSWER_COUNTS_MS: i64 = 1_000;
const PROBE_INTERVAL_MS: i64 = 100;

#[derive(Debug, Default)]
pub(super) struct Reachability {
    since: Tick,
    /// Whether the replicas confirmed the leadership, and when.
    answer: Option<(bool, Tick)>,
    /// Deadlines are not checked before this time, because a confirmation is pending.
    paused_until: Tick,
}

impl Reachability {
    pub(super) fn paused_until(&self) -> Tick {
        self.paused_until
    }

    /// Whether to request a confirmation from the replicas. After a failed one, allows one request per `ANSWER_COUNTS_MS`.
    pub(super) fn may_request_confirmation(&mut self, now: Tick) -> bool {
        match &mut self.answer {
            Some((false, at)) => {
                let is_over = at.plus_ms(ANSWER_COUNTS_MS) <= now;
                if is_over {
                    *at = now;
                }
                is_over
            }
            _ => true,
        }
    }

    /// A write was committed, so the in-sync replicas know of no other leader.
    pub(super) fn on_confirmed(&mut self, now: Tick) {
        self.answer = Some((true, now));
        self.paused_until = Tick(0);
    }

    /// A write was not committed, so no client got a valid response.
    pub(super) fn on_unconfirmed(&mut self, now: Tick) {
        self.answer = Some((false, now));
        self.since = now;
    }

    /// Handles a due deadline. Returns the time since which clients have been able to reach this coordinator, or `None` if the replicas must first confirm its
    /// leadership.
    ///
    /// `sole_since` is when this node became certain that it is the only coordinator. It is `None` if another node may have taken over.
    pub(super) fn on_due(
        &mut self,
        due: Tick,
        now: Tick,
        sole_since: Option<Tick>,
    ) -> Option<Tick> {
        if due.plus_ms(PAUSED_MS) <= now {
            self.since = now;
        }
        match (sole_since, self.answer) {
            (Some(sole), _) => self.since = self.since.max(sole),
            (None, Some((true, at))) if at.plus_ms(ANSWER_COUNTS_MS) > now => {}
            (None, _) => {
                self.paused_until = now.plus_ms(PROBE_INTERVAL_MS);
                return None;
            }
        }
        Some(self.since)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug)]
    enum Step {
        /// The expected result of `may_request_confirmation`.
        MayRequest(bool),
        Confirmed,
        Unconfirmed,
        /// The current time, which is also the deadline; `sole_since`; and the expected result of `on_due`.
        Due(u64, Option<u64>, Option<u64>),
    }
    use Step::*;

    #[test]
    fn a_deadline_counts_from_when_the_coordinator_is_reachable() {
        let table: [(&str, &[(u64, Step)]); 6] = [
            (
                "with a lease all the time",
                &[(9_000, Due(9_000, Some(0), Some(0)))],
            ),
            (
                "the lease was away for a while",
                &[(9_000, Due(8_999, Some(7_000), Some(7_000)))],
            ),
            (
                "the replicas confirm it while no quorum answers",
                &[
                    (9_000, Due(9_000, None, None)),
                    (9_010, Confirmed),
                    (9_011, Due(9_000, None, Some(0))),
                    (10_009, Due(10_009, None, Some(0))),
                    (10_010, Due(10_010, None, None)),
                ],
            ),
            (
                "cut off from everybody, and back",
                &[
                    (9_000, Due(9_000, None, None)),
                    (9_000, MayRequest(true)),
                    (9_001, MayRequest(true)),
                    (10_000, Unconfirmed),
                    (10_000, Due(9_000, None, None)),
                    (10_999, MayRequest(false)),
                    (11_000, MayRequest(true)),
                    (11_001, MayRequest(false)),
                    (11_010, Confirmed),
                    (11_011, MayRequest(true)),
                    (12_000, Unconfirmed),
                    (12_500, Due(12_400, Some(12_300), Some(12_300))),
                ],
            ),
            (
                "paused, and still the only one who can coordinate",
                &[
                    (9_000, Due(7_000, Some(0), Some(9_000))),
                    (9_001, Due(9_001, Some(0), Some(9_000))),
                ],
            ),
            (
                "late, as a busy machine is",
                &[(9_000, Due(7_001, Some(0), Some(0)))],
            ),
        ];
        for (case, steps) in table {
            let mut hearing = Reachability::default();
            for (now, step) in steps {
                let at = Tick(*now);
                match step {
                    MayRequest(expected) => assert_eq!(
                        hearing.may_request_confirmation(at),
                        *expected,
                        "{case} at {now}"
                    ),
                    Confirmed => hearing.on_confirmed(at),
                    Unconfirmed => hearing.on_unconfirmed(at),
                    Due(due, sole_since, expected) => {
                        let heard = hearing.on_due(Tick(*due), at, sole_since.map(Tick));
                        assert_eq!(heard, expected.map(Tick), "{case} at {now}");
                        let rests = expected.is_none().then(|| at.plus_ms(PROBE_INTERVAL_MS));
                        let rests = rests.unwrap_or(Tick(0));
                        assert!(hearing.paused_until() == rests, "{case} at {now}");
                    }
                }
            }
        }
    }
}
