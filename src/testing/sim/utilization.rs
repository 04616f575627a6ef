//! Simulates the choice between the journal and writing once, on disks of random speeds whose load changes, and whose writes are sometimes slow.
//!
//! Checks that logs write once while writing twice would exceed the disk's speed, unless the disk lacks the operations for that, and at no other time.

use std::time::Duration;

use dohle_base::state_machine::Tick;
use dohle_partition_driver::storage::flusher::manual::Utilization;

use crate::chance::Chance;
use crate::runner::{Check, Simulation, soak_and_replay};

const PHASE_MS: u64 = 200_000;

struct Disk {
    policy: Utilization,
    chance: Chance,
    now: Tick,
    bytes_per_ms: u64,
    flush_us: u64,
}

impl Disk {
    /// Offers `rate` bytes per ms, of which file flushes can take `file_rate`. Returns the percentage of the time in which logs wrote once.
    fn run(&mut self, rate: u64, file_rate: u64) -> u64 {
        let (end, mut once_ms) = (self.now.0 + PHASE_MS, 0);
        while self.now.0 < end {
            let ms = self.chance.between(1, 12);
            self.now.0 += ms;
            if self.policy.must_write_once(self.now) {
                self.policy.on_file_flushes(
                    ms * rate.min(file_rate),
                    Duration::from_millis(ms),
                    self.now,
                );
                once_ms += ms;
                continue;
            }
            let bytes = ms * rate;
            // Some groups share the disk with the segment writer.
            let slowdown = 1 + u64::from(self.chance.permille(150));
            let us = self.flush_us + slowdown * bytes * 1000 / self.bytes_per_ms;
            self.policy
                .on_group(bytes, Duration::from_micros(us), self.now);
        }
        100 * once_ms / PHASE_MS
    }
}

fn run(seed: u64) -> Check {
    let mut chance = Chance::new(seed);
    let (bytes_per_ms, flush_us) = (chance.between(125_000, 500_000), chance.between(100, 4_000));
    let mut disk = Disk {
        policy: Utilization::default(),
        chance,
        now: Tick(0),
        bytes_per_ms,
        flush_us,
    };
    let mut lacked_operations = false;
    for _ in 0..6 {
        let (low, high) = (disk.chance.between(5, 20), disk.chance.between(55, 70));
        let [low, high] = [low, high].map(|percent| bytes_per_ms * percent / 100);
        let phase = disk.chance.below(3);
        let (percent, expected) = match phase {
            0 => (disk.run(low, u64::MAX), 0..=1),
            // The wait after failed attempts can last two minutes.
            1 if std::mem::take(&mut lacked_operations) => (disk.run(high, u64::MAX), 35..=100),
            1 => (disk.run(high, u64::MAX), 90..=100),
            _ => (disk.run(high, high / 2), 0..=3),
        };
        lacked_operations |= phase == 2;
        assert!(expected.contains(&percent), "phase {phase}: {percent}%");
    }
    Ok(())
}

static SIMULATION: Simulation = Simulation::new(&|seed, ()| run(seed));
soak_and_replay!(SIMULATION);

#[test]
fn logs_write_once_only_while_that_helps() {
    SIMULATION.cover(0..20, &[]);
}
