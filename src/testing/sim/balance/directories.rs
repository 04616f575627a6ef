//! Simulates one broker whose logs grow at different rates on disks of different sizes.

use super::world::{DAY, GIB, HOUR, MINUTE};
use crate::chance::Chance;
use crate::runner::check_seeds;
use dohle_base::config::BrokerConfig;
use dohle_base::state_machine::Tick;
use dohle_controller::balance::directories::{DirectoryBalancer, LocalLog};
use dohle_controller::balance::reports::FileSystem;

const DISKS: [u64; 3] = [100 << 30, 200 << 30, 400 << 30];

struct Broker {
    machine: DirectoryBalancer,
    config: BrokerConfig,
    logs: Vec<LocalLog>,
    now: Tick,
}

impl Broker {
    fn new(seed: u64, is_manual: bool) -> Self {
        let mut chance = Chance::new(seed);
        let logs = (0..90).map(|index| LocalLog {
            file_system: index % 3,
            bytes: chance.between(1, 60).pow(2) << 20,
            is_manual,
            is_movable: true,
        });
        Self {
            machine: DirectoryBalancer::new(Tick(0)),
            config: BrokerConfig::default(),
            logs: logs.collect(),
            now: Tick(0),
        }
    }

    fn used(&self, disk: usize) -> u64 {
        self.logs
            .iter()
            .filter(|log| log.file_system == disk)
            .map(|log| log.bytes)
            .sum()
    }

    /// Each disk's bytes and its share.
    fn shares(&self) -> [(f64, f64); 3] {
        let fill = (0..3).map(|disk| self.used(disk) as f64).sum::<f64>() / (700.0 * GIB);
        [0, 1, 2].map(|disk| (self.used(disk) as f64, fill * DISKS[disk] as f64))
    }

    /// Returns the bytes that moved.
    fn run_for(&mut self, ms: u64) -> u64 {
        let mut moved = 0;
        for _ in 0..ms / (5 * MINUTE) {
            self.now.0 += 5 * MINUTE;
            let file_systems = [0, 1, 2].map(|disk| FileSystem {
                total_bytes: DISKS[disk],
                free_bytes: DISKS[disk]
                    .checked_sub(self.used(disk))
                    .expect("the disk is full"),
                ..FileSystem::default()
            });
            if self.machine.is_due(&self.config, &file_systems, self.now)
                && let Some(moves) =
                    self.machine
                        .plan(&self.config, &file_systems, &self.logs, self.now)
            {
                for planned in moves {
                    self.logs[planned.log].file_system = planned.to;
                    moved += self.logs[planned.log].bytes;
                }
                self.machine.on_finished(&self.config, self.now);
            }
        }
        moved
    }
}

#[test]
fn disks_of_different_sizes_become_equally_full_and_daily_peaks_move_nothing() {
    check_seeds(0..8, |seed| {
        let mut broker = Broker::new(seed, false);
        let necessary: f64 = broker
            .shares()
            .iter()
            .map(|(used, share)| (share - used).max(0.0))
            .sum();
        assert!(broker.run_for(DAY) as f64 <= 1.3 * necessary);
        assert!(
            broker
                .shares()
                .iter()
                .all(|(used, share)| (used / share - 1.0).abs() <= 0.1)
        );
        for _ in 0..2 {
            broker.logs[0].bytes += 30 << 30;
            assert_eq!(broker.run_for(12 * HOUR), 0);
            broker.logs[0].bytes -= 30 << 30;
            assert_eq!(broker.run_for(12 * HOUR), 0);
        }
    });
}

#[test]
fn manually_placed_logs_move_only_to_relieve_a_disk() {
    let mut broker = Broker::new(1, true);
    assert_eq!(broker.run_for(DAY), 0);
    while broker.shares()[0].1 < 85.0 * GIB {
        broker
            .logs
            .iter_mut()
            .for_each(|log| log.bytes += log.bytes / 50);
        broker.run_for(5 * MINUTE);
    }
}
