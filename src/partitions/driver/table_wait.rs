//! Decides which records retention and compaction keep for a topic's Iceberg table. Pure.
//!
//! The committer publishes how long retention has waited, so a restart continues the wait, and the cluster's downtime does not count. Each replica
//! adds the time since that publication, so the wait also ends if the committer hangs. That time is measured on the monotonic clock.

use std::ops::Range;

use dohle_base::state_machine::Tick;
use dohle_base::types::Offset;

#[derive(Debug)]
pub(crate) struct TableWait {
    table: String,
    /// The first offset that the table lacks.
    offset: Offset,
    limit_ms: i64,
    /// The published part of the wait.
    waited_ms: i64,
    /// When the table was first found to be behind with this `offset` and `waited_ms`.
    behind_since: Option<Tick>,
}

/// True before the free space reaches `min_free`, at which producers are rejected. Both are 0 until they have been measured.
pub(crate) fn is_low_on_space(free: u64, min_free: u64) -> bool {
    free < min_free.saturating_add(min_free / 2)
}

impl TableWait {
    pub(crate) fn new(table: &str, offset: Offset, limit_ms: i64) -> Self {
        Self {
            table: table.to_owned(),
            offset,
            limit_ms,
            waited_ms: 0,
            behind_since: None,
        }
    }

    pub(crate) fn after(self, waited_ms: i64) -> Self {
        Self { waited_ms, ..self }
    }

    /// Continues the previous wait unless the table has changed. Returns whether records are needed that were not needed before.
    pub(crate) fn continue_from(&mut self, previous: Option<&Self>) -> bool {
        let previous = previous.filter(|previous| previous.table == self.table);
        self.behind_since = previous
            .filter(|previous| {
                previous.offset == self.offset && previous.waited_ms == self.waited_ms
            })
            .and_then(|previous| previous.behind_since);
        previous.is_none_or(|previous| self.offset < previous.offset)
    }

    /// The offset from which records must be kept, or `None` if the wait has ended.
    pub(crate) fn held_from(&mut self, committed: Range<Offset>, now: Tick) -> Option<Offset> {
        let first = self.offset.max(committed.start);
        if first >= committed.end {
            self.behind_since = None;
            // A new leader's remote tier can reach beyond its high watermark.
            return Some(first);
        }
        let since = *self.behind_since.get_or_insert(now);
        (now < since.plus_ms(self.limit_ms.saturating_sub(self.waited_ms))).then_some(first)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn held(wait: &mut TableWait, end: i64, now: u64) -> Option<i64> {
        wait.held_from(Offset(0)..Offset(end), Tick(now))
            .map(|offset| offset.0)
    }

    #[test]
    fn a_restart_continues_the_published_wait() {
        let mut wait = TableWait::new("t", Offset(5), 100).after(70);
        assert_eq!(
            [1000, 1029, 1030].map(|now| held(&mut wait, 9, now)),
            [Some(5), Some(5), None]
        );
    }

    #[test]
    fn only_time_without_progress_counts() {
        let mut wait = TableWait::new("t", Offset(5), 100);
        for (end, now, expected) in [
            (5, 0, Some(5)),
            (9, 1000, Some(5)),
            (9, 1099, Some(5)),
            (9, 1100, None),
        ] {
            assert_eq!(held(&mut wait, end, now), expected, "{now}");
        }
        for (table, offset, needs_more, expected) in [
            ("t", 5, false, None),
            ("t", 6, false, Some(6)),
            ("t", 4, true, Some(4)),
            ("u", 5, true, Some(5)),
        ] {
            let mut next = TableWait::new(table, Offset(offset), 100);
            assert_eq!(next.continue_from(Some(&wait)), needs_more);
            assert_eq!(held(&mut next, 9, 2000), expected);
        }
    }

    #[test]
    fn space_is_low_before_producers_are_rejected() {
        assert!(is_low_on_space(149, 100));
        assert!(!is_low_on_space(150, 100) && !is_low_on_space(0, 0));
    }
}
