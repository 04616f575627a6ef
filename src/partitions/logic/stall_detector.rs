//! Decides from flush times whether one log directory is slow, stalled or recovering.
//!
//! Pure; `partitions/driver/storage/disk_monitor.rs` owns one for each directory. The measure is a probe, a small write and flush that is the same on every broker, so that
//! brokers with different loads can be compared. The flusher's own work counts half, because one step of it may take several flushes.
//!
//! All limits are multiples of `log.flush.timeout.ms`. A disk is reported as slow well before it can count as stalled, so the controller already knows
//! of equally slow peers by then (`metadata/controller/brokers/disk_health.rs`).

use dohle_base::state_machine::Tick;
use dohle_controller::disk_health::Speed;

/// The number of consecutive slow probes before the disk counts as slow, and before it can count as stalled.
const PROBES_FOR_SLOW: u32 = 2;
const PROBES_FOR_STALLED: u32 = 3;
/// Each repeated stall doubles the recovery time, at most this many times.
const MAX_RELAPSES: u32 = 4;
/// The count of repeated stalls is reset after this many timeout periods without a stall.
const FORGET_AFTER_TIMEOUTS: u64 = 120;

/// The operations in progress, each identified by a counter that changes when the disk makes progress.
#[derive(Debug, Clone, Copy, Default)]
pub struct InProgress {
    pub probe: Option<u64>,
    pub flush: Option<u64>,
}

#[derive(Debug, Default)]
struct Wait {
    operation: Option<u64>,
    ms: u64,
}

impl Wait {
    fn advance(&mut self, operation: Option<u64>, elapsed_ms: u64) -> u64 {
        let is_same = operation.is_some() && operation == self.operation;
        self.ms = if is_same { self.ms + elapsed_ms } else { 0 };
        self.operation = operation;
        self.ms
    }
}

#[derive(Debug, Default)]
pub struct StallDetector {
    timeout_ms: u64,
    last_tick: Tick,
    probe: Wait,
    flush: Wait,
    last_probe_ms: u64,
    /// Consecutive probes of at least a twentieth of the timeout.
    slow_probes: u32,
    /// Consecutive probes of at least a tenth of the timeout, and when the first one ended.
    very_slow_probes: Option<(u32, Tick)>,
    last_slow: Tick,
    last_stalled: Option<Tick>,
    relapses: u32,
    speed: Speed,
    level: u8,
    level_confirmed: Tick,
}

impl StallDetector {
    pub fn new(timeout_ms: u64) -> Self {
        Self {
            timeout_ms,
            ..Self::default()
        }
    }

    /// How often `on_tick` is to be called.
    pub fn tick_ms(timeout_ms: u64) -> u64 {
        (timeout_ms / 25).clamp(1, 200)
    }

    /// The pause between two probes.
    pub fn probe_interval_ms(timeout_ms: u64) -> u64 {
        (timeout_ms / 5).max(1)
    }

    pub fn on_probe(&mut self, took_ms: u64, now: Tick) {
        self.last_probe_ms = took_ms;
        self.slow_probes = match took_ms >= self.timeout_ms / 20 {
            true => self.slow_probes.saturating_add(1),
            false => 0,
        };
        let (count, since) = self.very_slow_probes.unwrap_or((0, now));
        self.very_slow_probes =
            (took_ms >= self.timeout_ms / 10).then_some((count.saturating_add(1), since));
    }

    /// Returns the speed and its level (see `DiskHealth`).
    pub fn on_tick(&mut self, in_progress: InProgress, now: Tick) -> (Speed, u8) {
        // Cap the elapsed time, so that time in which the process was paused or starved of CPU is not attributed to the disk.
        let elapsed_ms = since(self.last_tick, now).min(2 * Self::tick_ms(self.timeout_ms));
        self.last_tick = now;
        let probe_ms = self.probe.advance(in_progress.probe, elapsed_ms);
        let waiting_ms = probe_ms.max(self.flush.advance(in_progress.flush, elapsed_ms) / 2);
        let is_slow = waiting_ms >= self.timeout_ms / 4 || self.slow_probes >= PROBES_FOR_SLOW;
        let stays_slow = self.very_slow_probes.is_some_and(|(count, first)| {
            count >= PROBES_FOR_STALLED && since(first, now) >= self.timeout_ms
        });
        if is_slow {
            self.last_slow = now;
        }
        if waiting_ms >= self.timeout_ms || stays_slow {
            self.on_stalled(now);
        } else {
            self.speed = self.next_speed(is_slow, now);
        }
        if self.speed == Speed::Normal {
            self.level = 0;
        } else if is_slow {
            self.adjust_level(waiting_ms.max(self.last_probe_ms), now);
        }
        (self.speed, self.level)
    }

    /// The latency level rises immediately, but falls by only one step per timeout period. Otherwise, after all disks have hung, the first to resume
    /// would look far faster than the others. Small improvements are ignored, because every change is a metadata write.
    fn adjust_level(&mut self, latency_ms: u64, now: Tick) {
        let measured = u8::try_from(latency_ms.max(1).ilog2()).unwrap_or(u8::MAX);
        if measured + 1 >= self.level {
            (self.level, self.level_confirmed) = (self.level.max(measured), now);
        } else if since(self.level_confirmed, now) >= self.timeout_ms {
            (self.level, self.level_confirmed) = (self.level - 1, now);
        }
    }

    /// The duration of the last probe, or of the running one if that is longer.
    pub fn probe_ms(&self) -> u64 {
        self.probe.ms.max(self.last_probe_ms)
    }

    /// Whether an operation in progress has missed its deadline.
    pub fn is_hanging(&self) -> bool {
        self.speed == Speed::Stalled && self.probe.ms.max(self.flush.ms / 2) >= self.timeout_ms
    }

    /// Whether the disk is too slow to be of any use, however slow its peers are.
    pub fn is_unresponsive(&self) -> bool {
        let latency_ms = self.probe_ms().max(self.flush.ms / 2);
        self.speed == Speed::Stalled && latency_ms >= self.timeout_ms.saturating_mul(3)
    }

    fn on_stalled(&mut self, now: Tick) {
        if self.speed != Speed::Stalled {
            let memory_ms = self.timeout_ms.saturating_mul(FORGET_AFTER_TIMEOUTS);
            let is_relapse = self
                .last_stalled
                .is_some_and(|at| since(at, now) < memory_ms);
            self.relapses = match is_relapse {
                true => (self.relapses + 1).min(MAX_RELAPSES),
                false => 0,
            };
        }
        self.speed = Speed::Stalled;
        self.last_stalled = Some(now);
    }

    fn next_speed(&mut self, is_slow: bool, now: Tick) -> Speed {
        let quiet_ms = since(self.last_slow, now);
        match self.speed {
            Speed::Normal if is_slow => Speed::Slow,
            Speed::Slow if quiet_ms >= self.timeout_ms.saturating_mul(2) => Speed::Normal,
            Speed::Stalled if !is_slow && self.slow_probes == 0 => {
                self.last_slow = now;
                Speed::Recovering
            }
            Speed::Recovering if quiet_ms >> self.relapses >= self.timeout_ms => Speed::Normal,
            unchanged => unchanged,
        }
    }
}

fn since(earlier: Tick, now: Tick) -> u64 {
    now.0.saturating_sub(earlier.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT_MS: u64 = 5_000;

    /// Probes a disk whose latency depends on the time. Returns each change of speed with its second.
    fn changes(seconds: u64, latency_ms: impl Fn(u64) -> u64) -> Vec<(u64, Speed)> {
        let mut detector = StallDetector::new(TIMEOUT_MS);
        let (mut started, mut changes) = (0, vec![(0, Speed::Normal)]);
        for now in (0..seconds * 1_000).step_by(50) {
            if now >= started + latency_ms(now) {
                detector.on_probe(now - started, Tick(now));
                started = now + StallDetector::probe_interval_ms(TIMEOUT_MS);
            }
            let probe = (now >= started).then_some(started);
            let (speed, _) = detector.on_tick(InProgress { probe, flush: None }, Tick(now));
            if changes.last().unwrap().1 != speed {
                changes.push((now / 1_000, speed));
            }
        }
        changes.split_off(1)
    }

    fn hangs(during: &[std::ops::Range<u64>]) -> impl Fn(u64) -> u64 {
        |now| match during.iter().any(|period| period.contains(&(now / 1_000))) {
            true => 1_000_000,
            false => 0,
        }
    }

    #[test]
    fn a_hang_is_reported_and_each_relapse_takes_longer_to_recover_from() {
        use Speed::*;
        let expected = [
            (11, Slow),
            (15, Stalled),
            (21, Recovering),
            (26, Normal),
            (41, Slow),
            (45, Stalled),
            (51, Recovering),
            (61, Normal),
        ];
        assert_eq!(changes(90, hangs(&[10..20, 40..50])), expected);
    }

    #[test]
    fn short_hangs_are_no_stall() {
        let seen = changes(60, hangs(&[10..13, 40..43]));
        assert!(seen.iter().all(|(_, speed)| *speed <= Speed::Slow));
        assert_eq!(seen.last().unwrap().1, Speed::Normal);
    }

    #[test]
    fn a_steadily_slow_disk_is_slow_long_before_it_is_stalled() {
        assert_eq!(changes(60, |_| 100), []);
        assert_eq!(changes(60, |_| 300), [(1, Speed::Slow)]);
        assert_eq!(
            changes(60, |_| 600),
            [(2, Speed::Slow), (5, Speed::Stalled)]
        );
    }

    #[test]
    fn a_paused_process_does_not_blame_its_disk() {
        let mut detector = StallDetector::new(TIMEOUT_MS);
        let (probe, flush) = (Some(1), Some(1));
        detector.on_tick(InProgress { probe, flush }, Tick(100));
        let resumed = detector.on_tick(InProgress { probe, flush }, Tick(60_000));
        assert_eq!(resumed, (Speed::Normal, 0));
        detector.on_probe(60_000, Tick(60_001));
        let next = detector.on_tick(InProgress::default(), Tick(60_200));
        assert_eq!(next, (Speed::Normal, 0));
    }

    #[test]
    fn a_stuck_flush_stalls_a_disk_whose_probes_succeed() {
        let mut detector = StallDetector::new(TIMEOUT_MS);
        let stuck = InProgress {
            probe: None,
            flush: Some(7),
        };
        let stalled = (0..200).map(|tick| tick * 200).find(|now| {
            detector.on_probe(1, Tick(*now));
            detector.on_tick(stuck, Tick(*now)).0 == Speed::Stalled
        });
        assert_eq!(stalled, Some(2 * TIMEOUT_MS));
    }
}
