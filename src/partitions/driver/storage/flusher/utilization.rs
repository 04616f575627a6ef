//! Decides when the disk lacks the bandwidth to write records twice. Pure: `write_once` drives it, and `testing/sim/utilization.rs` simulates it.
//!
//! The journal's own groups show the disk's speed: a larger group takes longer by the time of its additional bytes. When the journal and the segments
//! together would need nearly all of that speed, logs flush their own files instead, before a queue forms. That costs an operation per log, so it continues
//! only while the disk keeps up with the rate that it had with the journal. A lower rate can also mean less load, so the attempt has failed only if
//! the rate rises again with the journal.

use std::time::Duration;

use dohle_base::state_machine::Tick;

const PERIOD_MS: u64 = 250;
/// The utilization from which logs write once, in percent.
const FULL_PERCENT: u64 = 90;
/// A rate keeps up with another if it has this percentage of it.
const KEEPS_UP_PERCENT: u64 = 85;
/// Writing once ends if no period has kept up for this long. Single periods vary too much, and producers pause.
const PATIENCE_MS: i64 = 1_000;
/// Groups are compared in classes of this width.
const CLASS_BYTES: u64 = 128 << 10;
const CLASSES: usize = 32;
/// The fastest of fewer groups has probably shared the disk.
const MIN_GROUPS: u32 = 3;
/// The disk's speed is the highest of this many periods.
const SPEED_PERIODS: usize = 4;
/// After this time, the journal is used again, because only its groups can show that the disk has become faster.
const MAX_ONCE_MS: i64 = 60_000;
/// The wait after a failed attempt. It quadruples with each failure in a row.
const FIRST_WAIT_MS: i64 = 4_000;
const MAX_WAIT_MS: i64 = 120_000;

#[derive(Debug, Clone, Copy, Default)]
struct Class {
    groups: u32,
    /// The bytes and the microseconds of the fastest group.
    fastest: (u64, u64),
}

#[derive(Debug, Default)]
struct Period {
    started: Option<Tick>,
    journaled_bytes: u64,
    file_bytes: u64,
    classes: [Class; CLASSES],
}

impl Period {
    /// In bytes per millisecond. Noise makes it too high rather than too low, which keeps the journal in use.
    fn disk_speed(&self) -> Option<u64> {
        let mut measured = self
            .classes
            .iter()
            .filter(|class| class.groups >= MIN_GROUPS)
            .map(|class| class.fastest);
        let (base_bytes, base_us) = measured.next()?;
        let larger = measured.filter(|(bytes, _)| *bytes >= base_bytes + CLASS_BYTES / 2);
        larger
            .map(|(bytes, us)| (bytes - base_bytes) * 1000 / us.saturating_sub(base_us).max(1))
            .max()
    }
}

/// Rates are in bytes per millisecond.
#[derive(Debug, Clone, Copy, Default)]
enum Mode {
    #[default]
    Journal,
    Once {
        journal_rate: u64,
        since: Tick,
        until: Tick,
    },
    /// The first period after writing once.
    Returned { once_rate: u64 },
}

#[derive(Debug, Default)]
pub struct Utilization {
    period: Period,
    /// Newest first, or 0.
    speeds: [u64; SPEED_PERIODS],
    mode: Mode,
    wait_ms: i64,
    next_attempt: Option<Tick>,
}

fn keeps_up(rate: u64, other: u64) -> bool {
    rate * 100 >= other * KEEPS_UP_PERCENT
}

impl Utilization {
    pub fn must_write_once(&self, now: Tick) -> bool {
        matches!(self.mode, Mode::Once { until, .. } if now < until.plus_ms(PERIOD_MS as i64))
    }

    pub fn on_group(&mut self, bytes: u64, elapsed: Duration, now: Tick) {
        self.end_period(elapsed, now);
        self.period.journaled_bytes += bytes;
        if let Some(class) = self.period.classes.get_mut((bytes / CLASS_BYTES) as usize) {
            let us = elapsed.as_micros() as u64;
            if class.groups == 0 || us < class.fastest.1 {
                class.fastest = (bytes, us);
            }
            class.groups += 1;
        }
    }

    pub fn on_file_flushes(&mut self, bytes: u64, elapsed: Duration, now: Tick) {
        self.end_period(elapsed, now);
        self.period.file_bytes += bytes;
    }

    /// The write that has just finished took `elapsed`.
    fn end_period(&mut self, elapsed: Duration, now: Tick) {
        let ms = now
            .0
            .saturating_sub(self.period.started.get_or_insert(now).0);
        if ms < PERIOD_MS {
            return;
        }
        let period = std::mem::take(&mut self.period);
        self.period.started = Some(now);
        let is_once = matches!(self.mode, Mode::Once { .. });
        // While logs write once, the remaining groups queue behind their flushes.
        if let Some(speed) = period.disk_speed().filter(|_| !is_once) {
            self.speeds.rotate_right(1);
            self.speeds[0] = speed;
        }
        let full = self.speeds.into_iter().max().unwrap_or(0) * FULL_PERCENT / 100;
        let (journaled, direct) = (period.journaled_bytes / ms, period.file_bytes / ms);
        let rate = journaled + direct;
        if let Mode::Returned { once_rate } = self.mode {
            self.wait_ms = match keeps_up(once_rate, rate) {
                true => 0,
                false => (4 * self.wait_ms).clamp(FIRST_WAIT_MS, MAX_WAIT_MS),
            };
            self.next_attempt = Some(now.plus_ms(self.wait_ms));
        }
        let is_full = full > 0 && journaled > direct / 2 && rate + journaled > full;
        let idle_ms = ms.saturating_sub(elapsed.as_millis() as u64);
        let once = |journal_rate, since| Mode::Once {
            journal_rate,
            since,
            until: now.plus_ms(PATIENCE_MS),
        };
        self.mode = match self.mode {
            Mode::Once { since, .. } if now >= since.plus_ms(MAX_ONCE_MS) => {
                (self.speeds, self.wait_ms) = ([0; SPEED_PERIODS], 0);
                Mode::Journal
            }
            Mode::Once {
                journal_rate,
                since,
                ..
            } if 2 * rate > full && keeps_up(rate, journal_rate) => once(journal_rate, since),
            // Producers have paused, so the rate says nothing about the disk.
            Mode::Once { .. } if idle_ms + PERIOD_MS >= PATIENCE_MS as u64 => Mode::Journal,
            Mode::Once { until, .. } if now >= until => Mode::Returned { once_rate: rate },
            Mode::Once { .. } => self.mode,
            _ if is_full && self.next_attempt <= Some(now) => once(rate, now),
            _ => Mode::Journal,
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Offers `rate` bytes per ms to a disk of 125 MB/s, whose file flushes reach `file_rate`. Returns the milliseconds in which logs wrote once.
    fn run(policy: &mut Utilization, ms: std::ops::Range<u64>, rate: u64, file_rate: u64) -> usize {
        let (mut pending, mut once_ms) = (0, 0);
        for now in ms.map(Tick) {
            if policy.must_write_once(now) {
                policy.on_file_flushes(rate.min(file_rate), Duration::ZERO, now);
                once_ms += 1;
                continue;
            }
            pending += rate;
            if [0, 2].contains(&(now.0 % 10)) {
                let bytes = std::mem::take(&mut pending);
                policy.on_group(bytes, Duration::from_micros(1000 + bytes / 125), now);
            }
        }
        once_ms
    }

    #[test]
    fn logs_write_once_only_while_writing_twice_would_fill_the_disk() {
        let mut policy = Utilization::default();
        assert_eq!(run(&mut policy, 0..5_000, 50_000, u64::MAX), 0);
        assert!(run(&mut policy, 5_000..10_000, 60_000, u64::MAX) > 4_400);
        assert!(run(&mut policy, 10_000..15_000, 50_000, u64::MAX) <= 1_250);
        assert!(run(&mut policy, 15_000..20_000, 60_000, u64::MAX) > 4_400);
        assert!(!policy.must_write_once(Tick(21_500)));
    }

    #[test]
    fn a_pause_of_the_producers_is_no_failure() {
        for pause_ms in (50..3_000).step_by(50) {
            let mut policy = Utilization::default();
            run(&mut policy, 0..1_000, 60_000, u64::MAX);
            let resumed = 1_000 + pause_ms;
            let once_ms = run(&mut policy, resumed..resumed + 3_000, 60_000, u64::MAX);
            let expected = if pause_ms < 500 { 3_000 } else { 2_400 };
            assert!(once_ms >= expected, "{once_ms} after a pause of {pause_ms}");
        }
    }

    #[test]
    fn a_stalled_flush_is_a_failure() {
        let (mut policy, mut now, mut stalls) = (Utilization::default(), 1, 0);
        while now < 100_000 {
            if policy.must_write_once(Tick(now)) {
                (now, stalls) = (now + 1_500, stalls + 1);
                policy.on_file_flushes(60_000, Duration::from_millis(1_500), Tick(now));
            } else {
                run(&mut policy, now..now + 10, 60_000, 0);
                now += 10;
            }
        }
        assert!((1..=4).contains(&stalls), "{stalls}");
    }

    #[test]
    fn the_speed_is_measured_again_every_minute() {
        let mut policy = Utilization::default();
        run(&mut policy, 0..30_000, 60_000, u64::MAX);
        assert!((59_000..60_000).contains(&run(&mut policy, 30_000..90_000, 60_000, u64::MAX)));
    }

    #[test]
    fn attempts_become_rare_if_the_disk_lacks_the_operations() {
        let mut policy = Utilization::default();
        assert!(run(&mut policy, 0..200_000, 60_000, 20_000) > 0);
        assert!(run(&mut policy, 200_000..400_000, 60_000, 20_000) <= 2_100);
    }
}
