//! Time as an input of the pure state machines: monotonic ticks, and timers that fire on them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::types::TimestampMs;

/// Milliseconds of a monotonic clock, for deadlines.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Tick(pub u64);

impl Tick {
    /// The tick `delay_ms` later. A negative delay counts as zero.
    pub fn plus_ms(self, delay_ms: i64) -> Tick {
        Tick(self.0.saturating_add(u64::try_from(delay_ms).unwrap_or(0)))
    }

    /// The tick `time` earlier, saturating at zero.
    pub fn minus(self, time: Duration) -> Tick {
        let ms = u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        Tick(self.0.saturating_sub(ms))
    }
}

/// The time of a decision. The wall clock is used for records and the tick for deadlines, so adjusting the wall clock expires nothing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Now {
    pub wall: TimestampMs,
    pub tick: Tick,
}

/// Named deadlines. Setting a name again moves its deadline. Equal deadlines fire in name order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Timers<K: Ord> {
    by_deadline: BTreeSet<(Tick, K)>,
    deadlines: BTreeMap<K, Deadline>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Deadline {
    at: Tick,
    /// How long this node must have been reachable before the deadline can fire.
    heard_ms: i64,
}

impl<K: Ord> Default for Timers<K> {
    fn default() -> Self {
        Self {
            by_deadline: BTreeSet::new(),
            deadlines: BTreeMap::new(),
        }
    }
}

impl<K: Ord + Clone> Timers<K> {
    /// Sets an unconditional deadline.
    pub fn schedule(&mut self, name: K, at: Tick) {
        self.set(name, Deadline { at, heard_ms: 0 });
    }

    /// Sets a timeout for hearing from a client or peer. Time in which this node was unreachable does not count.
    pub fn schedule_to_hear(&mut self, name: K, now: Tick, delay_ms: i64) {
        let deadline = Deadline {
            at: now.plus_ms(delay_ms),
            heard_ms: delay_ms,
        };
        self.set(name, deadline);
    }

    fn set(&mut self, name: K, deadline: Deadline) {
        if let Some(before) = self.deadlines.insert(name.clone(), deadline) {
            if before.at == deadline.at {
                return;
            }
            self.by_deadline.remove(&(before.at, name.clone()));
        }
        self.by_deadline.insert((deadline.at, name));
    }

    pub fn cancel(&mut self, name: &K) {
        if let Some(deadline) = self.deadlines.remove(name) {
            self.by_deadline.remove(&(deadline.at, name.clone()));
        }
    }

    pub fn next(&self) -> Option<Tick> {
        self.by_deadline.first().map(|(at, _)| *at)
    }

    pub fn deadline(&self, name: &K) -> Option<Tick> {
        self.deadlines.get(name).map(|deadline| deadline.at)
    }

    /// Removes and returns the earliest name whose deadline is not after `now`.
    pub fn pop_due(&mut self, now: Tick) -> Option<K> {
        self.pop_due_heard(now, Tick(0))
    }

    /// Like `pop_due`, for a node that became reachable at `heard_since`. A timeout from `schedule_to_hear` starts again at that tick.
    pub fn pop_due_heard(&mut self, now: Tick, heard_since: Tick) -> Option<K> {
        while self.by_deadline.first()?.0 <= now {
            let (_, name) = self.by_deadline.pop_first()?;
            let heard_ms = self.deadlines.remove(&name)?.heard_ms;
            if heard_since.plus_ms(heard_ms) <= now {
                return Some(name);
            }
            self.schedule_to_hear(name, heard_since, heard_ms);
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_timer_moves_when_set_again_and_is_popped_once() {
        let mut timers = Timers::default();
        timers.schedule("b", Tick(10));
        timers.schedule("a", Tick(10));
        timers.schedule("c", Tick(5));
        timers.schedule("c", Tick(20));
        assert_eq!(timers.next(), Some(Tick(10)));
        assert_eq!(timers.pop_due(Tick(9)), None);
        assert_eq!(timers.pop_due(Tick(10)), Some("a"));
        timers.cancel(&"b");
        assert_eq!(timers.pop_due(Tick(19)), None);
        assert_eq!(timers.deadline(&"c"), Some(Tick(20)));
        assert_eq!(timers.pop_due(Tick(30)), Some("c"));
        assert_eq!(timers.pop_due(Tick(u64::MAX)), None);
        assert_eq!(timers.next(), None);
    }

    #[test]
    fn unreachable_time_does_not_count_towards_timeouts() {
        // A 10 ms timeout starts at 100. Each row has `heard_since` and the expected expiry.
        let table = [
            ("all the time", 0, 110),
            ("before he had a deadline", 99, 110),
            ("for a part of the time", 104, 114),
            ("only from the deadline on", 110, 120),
            ("long after it", 900, 910),
        ];
        for (case, heard_since, over) in table {
            let mut timers = Timers::default();
            timers.schedule_to_hear("member", Tick(100), 10);
            timers.schedule("look", Tick(110));
            let since = Tick(heard_since);
            let mut due = Vec::new();
            for now in 100..=1_000 {
                while let Some(name) = timers.pop_due_heard(Tick(now), since.min(Tick(now))) {
                    due.push((name, now));
                }
            }
            due.sort_unstable();
            assert_eq!(due, [("look", 110), ("member", over)], "{case}");
        }
    }

    #[test]
    fn a_negative_delay_is_due_immediately() {
        assert_eq!(Tick(7).plus_ms(-1), Tick(7));
        assert_eq!(Tick(u64::MAX).plus_ms(5), Tick(u64::MAX));
    }
}
