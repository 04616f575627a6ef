//! Decides which writes skip the journal, from the measured costs of the disk. Pure: the flusher drives it.
//!
//! The journal saves a log's own flush, but writes the bytes twice. While the disk has time to spare, the journal takes every write that it can. On a busy
//! disk, it takes those below the *break-even size*: the bytes that the disk could write in the time that one more flush takes. That size is small on a
//! volume that limits bytes, and large on one that limits operations.

use std::time::Duration;

use dohle_base::state_machine::Tick;

use super::JOURNAL_PART_BYTES;

const MIN_BREAK_EVEN_BYTES: u64 = 32 << 10;
/// Applies without a recent measurement.
const DEFAULT_BREAK_EVEN_BYTES: u32 = 64 << 10;
const MEASUREMENT_LIFETIME_MS: i64 = 10_000;
/// A group of this size shows that writes are queuing, and its duration depends mostly on its bytes.
const LARGE_GROUP_BYTES: u64 = 1 << 20;
/// The disk counts as busy for this long after a large group or a queued flush.
const BUSY_MS: i64 = 100;
/// The number of large groups from which the journal's speed is known.
const SAMPLE_GROUPS: u64 = 32;
/// The number of file flushes per measurement.
const SAMPLE_FLUSHES: u64 = 128;

/// The disk's work during a period in which file flushes were always waiting.
#[derive(Debug)]
struct Sample {
    started: Tick,
    flushes: u64,
    bytes: u64,
}

#[derive(Debug, Default)]
pub(super) struct WriteOnce {
    /// The journal's speed while no file flushes compete with it, and the number of groups measured.
    bytes_per_ms: u64,
    groups: u64,
    /// The size, and when it expires.
    break_even: Option<(u32, Tick)>,
    busy_until: Option<Tick>,
    sample: Option<Sample>,
}

impl WriteOnce {
    /// The size of the largest write that should use the journal.
    pub fn journal_bytes(&self, now: Tick) -> u32 {
        match self.busy_until > Some(now) {
            true => self.break_even_bytes(now),
            false => JOURNAL_PART_BYTES,
        }
    }

    fn break_even_bytes(&self, now: Tick) -> u32 {
        let measured = self.break_even.filter(|(_, expiry)| now < *expiry);
        measured.map_or(DEFAULT_BREAK_EVEN_BYTES, |(bytes, _)| bytes)
    }

    pub fn on_group(&mut self, bytes: u64, elapsed: Duration, now: Tick) {
        if bytes >= LARGE_GROUP_BYTES {
            self.busy_until = Some(now.plus_ms(BUSY_MS));
        }
        if let Some(sample) = &mut self.sample {
            // The segment writer adds as many bytes.
            sample.bytes += 2 * bytes;
        } else if bytes >= LARGE_GROUP_BYTES {
            self.groups += 1;
            let speed = bytes * 1000 / (elapsed.as_micros() as u64).max(1);
            // A slow group has probably shared the disk, so it counts less.
            let weight = if speed > self.bytes_per_ms { 2 } else { 32 };
            self.bytes_per_ms = (self.bytes_per_ms * (weight - 1) + speed) / weight;
        }
    }

    /// Reports flushes of logs' own files, and whether more of them are pending.
    pub fn on_file_flushes(&mut self, flushes: u64, bytes: u64, is_backlogged: bool, now: Tick) {
        let sample = self.sample.take();
        if !is_backlogged {
            return;
        }
        self.busy_until = Some(now.plus_ms(BUSY_MS));
        let Some(mut sample) = sample else {
            self.sample = Some(Sample {
                started: now,
                flushes: 0,
                bytes: 0,
            });
            return;
        };
        (sample.flushes, sample.bytes) = (sample.flushes + flushes, sample.bytes + bytes);
        if sample.flushes < SAMPLE_FLUSHES {
            self.sample = Some(sample);
            return;
        }
        let possible = self.bytes_per_ms * now.0.saturating_sub(sample.started.0);
        // The disk has been faster than its measured speed, which is therefore wrong.
        if sample.bytes > possible + possible / 4 {
            self.groups = 0;
        }
        // With large writes, the error in the speed would exceed the cost of a flush.
        if self.groups >= SAMPLE_GROUPS
            && sample.bytes / sample.flushes <= 2 * u64::from(JOURNAL_PART_BYTES)
        {
            let measured = possible.saturating_sub(sample.bytes) / sample.flushes;
            let measured = measured.clamp(MIN_BREAK_EVEN_BYTES, JOURNAL_PART_BYTES.into()) as u32;
            let average = (3 * self.break_even_bytes(now) + measured) / 4;
            self.break_even = Some((average, now.plus_ms(MEASUREMENT_LIFETIME_MS)));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Saturates a disk with this speed and this time per flush.
    fn saturate(
        policy: &mut WriteOnce,
        now_us: &mut u64,
        bytes_per_us: u64,
        flush_us: u64,
    ) -> Tick {
        policy.on_file_flushes(1, 0, false, Tick(*now_us / 1000));
        for _ in 0..200 {
            let elapsed_us = (4 << 20) / bytes_per_us + flush_us;
            *now_us += elapsed_us;
            policy.on_group(
                4 << 20,
                Duration::from_micros(elapsed_us),
                Tick(*now_us / 1000),
            );
        }
        for _ in 0..30 * SAMPLE_FLUSHES {
            *now_us += 100_000 / bytes_per_us + flush_us;
            policy.on_file_flushes(1, 100_000, true, Tick(*now_us / 1000));
        }
        Tick(*now_us / 1000)
    }

    #[test]
    fn the_break_even_size_follows_the_limits_of_the_volume() {
        let (mut policy, mut now_us) = (WriteOnce::default(), 0);
        for (bytes_per_us, flush_us, expected) in [
            (125, 10, 32 << 10),
            (500, 1000, 128 << 10),
            (400, 200, 80_000),
        ] {
            let now = saturate(&mut policy, &mut now_us, bytes_per_us, flush_us);
            let bytes = policy.journal_bytes(now);
            assert!(
                bytes.abs_diff(expected) < expected / 10,
                "{bytes} for {expected}"
            );
        }
    }

    #[test]
    fn groups_that_shared_the_disk_do_not_lower_the_break_even_size() {
        let mut policy = WriteOnce::default();
        for now in (0..2000).map(Tick) {
            policy.on_group(LARGE_GROUP_BYTES, Duration::from_millis(20), now);
            policy.on_file_flushes(32, 32 * 50_000, now > Tick(100), now);
            assert_eq!(policy.journal_bytes(now), DEFAULT_BREAK_EVEN_BYTES);
        }
    }

    #[test]
    fn a_disk_with_time_to_spare_uses_the_journal_and_its_measurement_expires() {
        let mut policy = WriteOnce::default();
        let now = saturate(&mut policy, &mut 0, 125, 10).plus_ms(MEASUREMENT_LIFETIME_MS);
        policy.on_group(100_000, Duration::from_millis(1), now);
        policy.on_file_flushes(1, 1 << 20, false, now);
        assert_eq!(policy.journal_bytes(now), JOURNAL_PART_BYTES);
        policy.on_group(LARGE_GROUP_BYTES, Duration::from_millis(8), now);
        assert_eq!(policy.journal_bytes(now), DEFAULT_BREAK_EVEN_BYTES);
    }
}
