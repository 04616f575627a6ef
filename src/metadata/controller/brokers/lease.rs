//! A node's lease: how long it may act as the leader of its partitions without confirmation from the ensemble.
//!
//! The node renews the lease with ZAB's SYNC. The response proves that a quorum still followed the ensemble leader after the request arrived, and
//! contains the last committed zxid. The controller moves a node's leaderships only after `broker.session.timeout.ms` without contact (`sessions`),
//! and the last contact cannot be earlier than the request.
//!
//! The lease therefore starts when the request was *sent*, by the node's own clock. Its duration is that timeout, capped at 2 seconds, minus 1/32 to
//! allow for clock drift. It takes effect once the node has applied the zxid in the response. A node that was paused therefore knows the current
//! leaders before it holds a lease again.
//!
//! This module is pure. `now` must come from a clock that keeps running while the machine is suspended.

use std::collections::VecDeque;

use crate::image::MetadataImage;
use dohle_base::state_machine::Tick;
use dohle_base::types::Zxid;

/// Renewal requests per lease duration.
const QUESTIONS: i64 = 4;
/// The lease is shortened by this fraction (1/n) of the timeout to allow for clock drift between machines.
const SHARE_FOR_CLOCKS: i64 = 32;

/// The default of `broker.session.timeout.ms`. A longer timeout does not extend the lease, because during a rolling change of the option the
/// active controller may still use the shorter value.
const LONGEST_MS: i64 = 2_000;

/// The upper bound on the lease of a broker with this `broker.session.timeout.ms`, before the allowance for clock drift. The broker reports it in its
/// registration.
pub fn longest_ms(session_timeout_ms: i64) -> i64 {
    session_timeout_ms.min(LONGEST_MS)
}

/// How long a controller with this timeout waits for a silent broker before it moves the broker's leaderships. This is at least the longest
/// lease of any unfenced broker.
pub fn patience_ms(image: &MetadataImage, session_timeout_ms: i64) -> i64 {
    let serving = image.brokers().filter(|broker| !broker.fenced);
    let leases = serving.filter_map(|broker| broker.lease_ms);
    leases.fold(session_timeout_ms, i64::max)
}

/// An outstanding renewal request: its number, and when it was sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct PendingRequest {
    number: u64,
    sent_at: Tick,
}

#[derive(Debug)]
pub struct Lease {
    lasts_ms: i64,
    open: VecDeque<PendingRequest>,
    /// Granted renewals: when each was requested, and the zxid that must be applied before it takes effect.
    answered: VecDeque<(Tick, Zxid)>,
    due: Tick,
    heard_until: Tick,
}

impl Lease {
    pub fn of_session(timeout_ms: i64) -> Self {
        Self::new(longest_ms(timeout_ms))
    }

    fn new(session_timeout_ms: i64) -> Self {
        Self {
            lasts_ms: session_timeout_ms - session_timeout_ms / SHARE_FOR_CLOCKS,
            open: VecDeque::new(),
            answered: VecDeque::new(),
            due: Tick(0),
            heard_until: Tick(0),
        }
    }

    /// When the next renewal request is due.
    pub fn due(&self) -> Tick {
        self.due
    }

    /// Called when the ensemble has a leader again. A renewal is then due immediately.
    pub fn on_leader(&mut self) {
        self.due = Tick(0);
    }

    /// Called when a renewal is due. `number` identifies the request, if one was sent.
    pub fn on_renewal_due(&mut self, number: Option<u64>, now: Tick) {
        self.due = now.plus_ms((self.lasts_ms / QUESTIONS).max(1));
        let lasts_ms = self.lasts_ms;
        self.open
            .retain(|open| open.sent_at.plus_ms(lasts_ms) > now);
        let requested_at = number.map(|number| PendingRequest {
            number,
            sent_at: now,
        });
        self.open.extend(requested_at);
    }

    pub fn on_answer(&mut self, number: u64, committed: Zxid) {
        while let Some(open) = self.open.pop_front_if(|open| open.number <= number) {
            if open.number == number {
                self.answered.push_back((open.sent_at, committed));
                self.heard_until = open.sent_at.plus_ms(self.lasts_ms);
            }
        }
    }

    /// When the lease would expire if the node had applied all committed proposals.
    pub fn heard_until(&self) -> Tick {
        self.heard_until
    }

    /// Returns the new expiry time if the lease was extended.
    pub fn on_applied(&mut self, applied: Zxid) -> Option<Tick> {
        let mut since = None;
        while let Some((requested_at, _)) =
            self.answered.pop_front_if(|(_, after)| *after <= applied)
        {
            since = Some(requested_at);
        }
        Some(since?.plus_ms(self.lasts_ms))
    }

    /// Called when this node has closed a peer connection, because other nodes then assume that its process has exited.
    pub fn give_up(&mut self) {
        self.open.clear();
        self.answered.clear();
        self.heard_until = Tick(0);
        self.due = Tick(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::Command;
    use crate::testing::{cluster_of, fence, registration, run};

    #[derive(Debug)]
    enum Step {
        Renews(u64),
        Answered(u64, u64),
        /// The applied zxid, and the expected expiry time.
        Applied(u64, Option<u64>),
        Abandons,
    }
    use Step::*;

    /// The lease is created with an uncapped timeout of 3200 ms, so a renewal lasts 3100 ms.
    #[test]
    fn an_answer_is_good_from_its_question_on() {
        let table: [(&str, &[(u64, Step)]); 6] = [
            (
                "one question after the other",
                &[
                    (100, Renews(1)),
                    (140, Answered(1, 7)),
                    (140, Applied(7, Some(3_200))),
                    (141, Applied(8, None)),
                    (900, Renews(2)),
                    (950, Answered(2, 9)),
                    (950, Applied(9, Some(4_000))),
                ],
            ),
            (
                "it has to know what the answer knows",
                &[
                    (100, Renews(1)),
                    (140, Answered(1, 7)),
                    (140, Applied(6, None)),
                    (9_000, Applied(7, Some(3_200))),
                ],
            ),
            (
                "paused between question and answer",
                &[
                    (100, Renews(1)),
                    (9_000, Answered(1, 7)),
                    (9_000, Applied(7, Some(3_200))),
                ],
            ),
            (
                "an answer stands for all questions before it",
                &[
                    (100, Renews(1)),
                    (900, Renews(2)),
                    (950, Answered(2, 7)),
                    (960, Answered(1, 7)),
                    (960, Applied(7, Some(4_000))),
                    (961, Answered(1, 7)),
                    (962, Applied(7, None)),
                ],
            ),
            (
                "an answer to nobody's question",
                &[(100, Answered(1, 7)), (100, Applied(7, None))],
            ),
            (
                "what was asked before it gave up",
                &[
                    (100, Renews(1)),
                    (110, Abandons),
                    (120, Answered(1, 7)),
                    (120, Applied(7, None)),
                ],
            ),
        ];
        for (name, steps) in table {
            let mut lease = Lease::new(3_200);
            for (now, step) in steps {
                match step {
                    Renews(number) => {
                        assert!(lease.due() <= Tick(*now), "{name}");
                        lease.on_renewal_due(Some(*number), Tick(*now));
                        assert_eq!(lease.due(), Tick(now + 775), "{name}");
                    }
                    Answered(number, zxid) => lease.on_answer(*number, Zxid(*zxid)),
                    Applied(zxid, until) => {
                        assert_eq!(lease.on_applied(Zxid(*zxid)), until.map(Tick), "{name}");
                    }
                    Abandons => lease.give_up(),
                }
            }
        }
    }

    #[test]
    fn a_longer_session_makes_no_longer_lease() {
        for (session, lease) in [(500, 500), (2_000, 2_000), (30_000, 2_000)] {
            let lasts_ms = Lease::of_session(session).lasts_ms;
            assert_eq!(lasts_ms, Lease::new(lease).lasts_ms);
        }
    }

    #[test]
    fn a_leader_with_a_shorter_timeout_waits_for_the_longest_lease() {
        let mut image = cluster_of(&[(1, None)]);
        assert_eq!(patience_ms(&image, 300), 300, "nobody has told");
        for (id, session_ms) in [(2, 500), (3, 30_000)] {
            let mut broker = registration(id, None);
            broker.lease_ms = Some(longest_ms(session_ms));
            run(&mut image, Command::RegisterBroker(broker));
        }
        assert_eq!(patience_ms(&image, 300), 2_000);
        assert_eq!(patience_ms(&image, 9_000), 9_000);
        fence(&mut image, 3);
        assert_eq!(patience_ms(&image, 300), 500);
    }

    #[test]
    fn an_unsent_renewal_is_retried_and_a_new_leader_gets_one_immediately() {
        let mut lease = Lease::new(3_200);
        lease.on_renewal_due(None, Tick(100));
        assert_eq!(lease.due(), Tick(875));
        lease.on_leader();
        assert_eq!(lease.due(), Tick(0));
    }
}
