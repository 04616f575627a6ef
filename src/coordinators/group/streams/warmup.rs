//! Decides when a warm-up task has caught up, so that the active task can move.
//!
//! Normally the member's lag decides. The lag is often unknown, though: Kafka Streams learns the end of a changelog only from a fetched
//! record, and reports `i64::MAX` for the whole task while one of its stores has received nothing. The coordinator then watches the
//! member's position instead, and moves the task once the position no longer advances at the speed of a restoration.

use super::command::Progress;
use super::task::Task;
use dohle_base::state_machine::Tick;

/// The heartbeat and report interval of a member with a warm-up task of unknown lag.
pub(super) const REPORT_INTERVAL_MS: i32 = 500;
/// The task moves after this time in any case, so a member that cannot catch up does not keep the group unbalanced.
const TIMEOUT_MS: i64 = 600_000;
/// The timeout if the lag is unknown. It is shorter, because heavy traffic cannot be distinguished from a restoration.
const UNKNOWN_LAG_TIMEOUT_MS: i64 = 30_000;
/// How long a member may take to open the task's stores. Measuring starts earlier if the member reports an end offset.
const STARTUP_MS: i64 = 5_000;
const WINDOW_MS: i64 = 2_000;
/// If the position advances by more than this many records in one window, the member is considered to be restoring state.
const RESTORING_RECORDS: i64 = 10_000;

/// The soft state of one warm-up task.
#[derive(Debug, Clone, Copy)]
pub(super) struct Warmup {
    started_at: Tick,
    /// The start of the current window, and the member's position at that time.
    window: Option<(Tick, i64)>,
    /// The last complete window showed no restoration.
    has_settled: bool,
    /// Some window showed a restoration.
    has_restored: bool,
}

impl Warmup {
    pub(super) fn new(started_at: Tick) -> Self {
        Self {
            started_at,
            window: None,
            has_settled: false,
            has_restored: false,
        }
    }

    /// Call this for every heartbeat of the member: clients omit offsets that have not changed.
    pub(super) fn observe(&mut self, progress: &Progress, task: &Task, now: Tick) {
        let position = known(progress.offsets.get(task)).unwrap_or(0);
        match self.window {
            None if progress.end_offsets.contains_key(task) => {}
            None if self.started_at.plus_ms(STARTUP_MS) <= now => {}
            Some((start, before)) if start.plus_ms(WINDOW_MS) <= now => {
                self.has_settled = position - before <= RESTORING_RECORDS;
                self.has_restored |= !self.has_settled;
            }
            _ => return,
        }
        self.window = Some((now, position));
    }

    /// Whether the task may move although its lag is unknown or too large.
    pub(super) fn has_timed_out(&self, lag: Option<i64>, now: Tick) -> bool {
        match lag {
            Some(_) => self.started_at.plus_ms(TIMEOUT_MS) <= now,
            None => self.has_settled || self.started_at.plus_ms(UNKNOWN_LAG_TIMEOUT_MS) <= now,
        }
    }

    /// Whether the member turned out to have little or nothing to restore.
    pub(super) fn was_idle(&self) -> bool {
        self.has_settled && !self.has_restored
    }
}

/// The number of changelog records that the member has yet to restore, or `None` if unknown.
pub(super) fn lag(progress: &Progress, task: &Task) -> Option<i64> {
    Some(known(progress.end_offsets.get(task))? - known(progress.offsets.get(task))?)
}

/// Clients use negative values and `i64::MAX` as markers.
fn known(offset: Option<&i64>) -> Option<i64> {
    offset.copied().filter(|at| (0..i64::MAX).contains(at))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sends a heartbeat every 500 ms. Returns when the warm-up ended, and whether it was idle.
    fn run(end: Option<i64>, position: impl Fn(i64) -> i64) -> (i64, bool) {
        let task = Task {
            subtopology: "0".into(),
            partition: 0,
        };
        let mut warmup = Warmup::new(Tick(0));
        let ended = (0..=TIMEOUT_MS).step_by(500).find(|ms| {
            let progress = Progress {
                offsets: [(task.clone(), position(*ms))].into(),
                end_offsets: end.map(|end| (task.clone(), end)).into_iter().collect(),
            };
            let now = Tick(0).plus_ms(*ms);
            warmup.observe(&progress, &task, now);
            warmup.has_timed_out(lag(&progress, &task), now)
        });
        (ended.unwrap(), warmup.was_idle())
    }

    #[test]
    fn a_warmup_of_unknown_lag_ends_when_the_restoration_does() {
        let unknown = Some(i64::MAX);
        assert_eq!(run(unknown, |_| 0), (2_000, true), "empty stores");
        assert_eq!(run(unknown, |_| 9_000_000), (2_000, true), "state on disk");
        assert_eq!(run(unknown, |ms| ms), (2_000, true), "light traffic");
        let restoration = |ms: i64| 100 * ms.min(8_000);
        assert_eq!(run(unknown, restoration), (10_000, false));
        assert_eq!(run(unknown, |ms| 100 * ms), (30_000, false));
    }

    #[test]
    fn markers_and_missing_offsets_are_not_a_lag() {
        assert_eq!(run(Some(-1), |_| 0).0, 2_000);
        assert_eq!(run(Some(1_000_000), |_| -3).0, 2_000);
        assert_eq!(run(Some(1_000_000), |_| i64::MAX).0, 2_000);
        assert_eq!(run(None, |_| 0).0, 7_000);
        assert_eq!(run(Some(1_000_000), |_| 0).0, TIMEOUT_MS, "a known lag");
    }
}
