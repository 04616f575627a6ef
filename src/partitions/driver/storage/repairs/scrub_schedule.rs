//! Decides when the background scrubber may take its next step. Pure: the time and the options are inputs.
//!
//! Each step is followed by a pause that keeps the scrubber within its rate, so idle time never accumulates into a burst. The pause is computed from
//! the current options, so a change takes effect at once.

use dohle_base::state_machine::Tick;

/// Delays the first pass, so that it does not compete with clients right after startup.
const FIRST_PASS_AFTER_MS: u64 = 3_000;
/// The pause between passes, as a multiple of a pass's duration. A small broker therefore scrubs for about 1% of the time.
const PAUSE_PER_PASS_DURATION: u64 = 100;
const MIN_PAUSE_MS: u64 = 30_000;
/// Opening a file costs about as much as reading this many bytes.
const MIN_FILE_BYTES: u64 = 64 << 10;

#[derive(Debug, Clone, Copy)]
pub(super) struct Limits {
    /// 0 disables the scrubber.
    pub bytes_per_second: u64,
    /// The longest time between the starts of two passes.
    pub interval_ms: u64,
}

/// What one step has read.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Step {
    pub files: u64,
    pub bytes: u64,
}

#[derive(Debug, Clone, Copy)]
enum Phase {
    BeforeFirstPass,
    Scrubbing,
    BetweenPasses,
}

#[derive(Debug)]
pub(super) struct Schedule {
    phase: Phase,
    pass_started: Tick,
    pass_cost: u64,
    step_ended: Tick,
    step_cost: u64,
}

impl Schedule {
    pub fn new(now: Tick) -> Self {
        Self {
            phase: Phase::BeforeFirstPass,
            pass_started: now,
            pass_cost: 0,
            step_ended: now,
            step_cost: 0,
        }
    }

    /// When the next step or pass is due. `None` while the scrubber is disabled.
    pub fn due(&self, limits: Limits) -> Option<Tick> {
        let rate = Some(limits.bytes_per_second).filter(|rate| *rate > 0)?;
        let duration_ms = |cost: u64| cost.saturating_mul(1000).div_ceil(rate);
        let after = |tick: Tick, ms: u64| Tick(tick.0.saturating_add(ms));
        let throttled = after(self.step_ended, duration_ms(self.step_cost));
        Some(match self.phase {
            Phase::BeforeFirstPass => after(self.pass_started, FIRST_PASS_AFTER_MS),
            Phase::Scrubbing => throttled,
            Phase::BetweenPasses => {
                let pause_ms = duration_ms(self.pass_cost).saturating_mul(PAUSE_PER_PASS_DURATION);
                let rested = after(self.step_ended, pause_ms.max(MIN_PAUSE_MS));
                rested
                    .min(after(self.pass_started, limits.interval_ms))
                    .max(throttled)
            }
        })
    }

    pub fn on_pass_started(&mut self, now: Tick) {
        *self = Self {
            phase: Phase::Scrubbing,
            ..Self::new(now)
        };
    }

    pub fn on_step(&mut self, step: Step, now: Tick) {
        (self.step_ended, self.step_cost) = (now, step.bytes.max(step.files * MIN_FILE_BYTES));
        self.pass_cost = self.pass_cost.saturating_add(self.step_cost);
    }

    pub fn on_pass_ended(&mut self) {
        self.phase = Phase::BetweenPasses;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WEEK_MS: u64 = 7 * 86_400_000;
    const DEFAULTS: Limits = Limits {
        bytes_per_second: 8 << 20,
        interval_ms: WEEK_MS,
    };
    const BLOCK: Step = Step {
        files: 1,
        bytes: 4 << 20,
    };

    /// Runs a pass from time 0 on a disk that takes no time. Returns when its last step ran, and when the next pass is due.
    fn pass(step: Step, steps: u64, limits: Limits) -> (u64, u64) {
        let (mut schedule, mut now) = (Schedule::new(Tick(0)), Tick(0));
        schedule.on_pass_started(now);
        for _ in 0..steps {
            now = schedule.due(limits).unwrap();
            schedule.on_step(step, now);
        }
        schedule.on_pass_ended();
        (now.0, schedule.due(limits).unwrap().0)
    }

    #[test]
    fn small_brokers_repeat_sooner() {
        assert_eq!(Schedule::new(Tick(500)).due(DEFAULTS), Some(Tick(3_500)));
        assert_eq!(pass(BLOCK, 0, DEFAULTS), (0, MIN_PAUSE_MS));
        assert_eq!(pass(BLOCK, 20, DEFAULTS), (9_500, 1_009_500));
        assert_eq!(pass(BLOCK, 100_000, DEFAULTS).1, WEEK_MS);
    }

    #[test]
    fn a_short_interval_does_not_lift_the_throttle() {
        let limits = Limits {
            interval_ms: 1000,
            ..DEFAULTS
        };
        assert_eq!(pass(BLOCK, 0, limits), (0, 1000));
        assert_eq!(pass(BLOCK, 20, limits), (9_500, 10_000));
    }

    #[test]
    fn tiny_files_are_no_burst() {
        let (took_ms, _) = pass(
            Step {
                files: 1,
                bytes: 100,
            },
            10_000,
            DEFAULTS,
        );
        assert!(took_ms > 75_000, "{took_ms}");
    }

    #[test]
    fn a_new_rate_applies_to_the_current_pause() {
        let mut schedule = Schedule::new(Tick(0));
        schedule.on_pass_started(Tick(0));
        // Idle time does not allow a later burst.
        schedule.on_step(BLOCK, Tick(60_000));
        let due = |bytes_per_second| {
            schedule.due(Limits {
                bytes_per_second,
                ..DEFAULTS
            })
        };
        assert_eq!(due(8 << 20), Some(Tick(60_500)));
        assert_eq!(due(1 << 20), Some(Tick(64_000)));
        assert_eq!(due(0), None);
    }
}
