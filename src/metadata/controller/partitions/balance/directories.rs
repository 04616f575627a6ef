//! Balances the file systems of one broker, so that they fill at the same rate. Each broker runs this machine for itself.
//!
//! It follows the rules for brokers: a filling disk is relieved immediately, and uneven use must last for a cycle. Directories on the same
//! file system count as one, because a move between them gains nothing.

use super::disks::{Disk, DiskLimit};
use super::load::{Goal, Level, divide};
use super::rebalancer::report_interval_ms;
use super::reports::FileSystem;
use super::transfers::TARGET;
use dohle_base::cold::ColdSort;
use dohle_base::config::BrokerConfig;
use dohle_base::state_machine::Tick;

#[derive(Debug, Clone, Copy)]
pub struct LocalLog {
    /// An index into the list of file systems.
    pub file_system: usize,
    pub bytes: u64,
    /// A user chose the directory, so the log moves only to relieve its disk.
    pub is_manual: bool,
    pub is_movable: bool,
}

/// Indexes into the lists of logs and file systems.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LocalMove {
    pub log: usize,
    pub to: usize,
}

#[derive(Debug)]
pub struct DirectoryBalancer {
    started: Tick,
    check_due: Tick,
    /// The files of moved logs are deleted with a delay, so disks look fuller than they are until then.
    relief_due: Tick,
    /// For each file system that is out of balance: whether it has too much, and since when.
    uneven: Vec<Option<(bool, Tick)>>,
}

impl DirectoryBalancer {
    pub fn new(now: Tick) -> Self {
        Self {
            started: now,
            check_due: now,
            relief_due: now,
            uneven: Vec::new(),
        }
    }

    /// Whether to list the logs and call `plan`.
    pub fn is_due(&self, config: &BrokerConfig, file_systems: &[FileSystem], now: Tick) -> bool {
        file_systems.len() > 1
            && now >= self.relief_due
            && (now >= self.check_due || disks(config, file_systems).iter().any(Disk::is_filling))
    }

    /// Called when the moves of a plan have ended, even if it had none.
    pub fn on_finished(&mut self, config: &BrokerConfig, now: Tick) {
        self.relief_due = now
            .plus_ms(config.log_segment_delete_delay_ms)
            .plus_ms(report_interval_ms(config));
    }

    /// `None` if no disk needs attention.
    pub fn plan(
        &mut self,
        config: &BrokerConfig,
        file_systems: &[FileSystem],
        logs: &[LocalLog],
        now: Tick,
    ) -> Option<Vec<LocalMove>> {
        self.check_due = now.plus_ms(config.auto_rebalance_window_ms);
        let mut layout = Layout::new(disks(config, file_systems), logs);
        self.uneven.resize(file_systems.len(), None);
        for (uneven, (_, level)) in self.uneven.iter_mut().zip(&layout.disks) {
            let direction = level.imbalance(Goal::Bytes);
            *uneven = uneven
                .filter(|(is_above, _)| direction == Some(*is_above))
                .or(direction.map(|is_above| (is_above, now)));
        }
        let is_uneven = self.uneven.iter().flatten().any(|(_, since)| {
            let uptime_before_ms = i64::try_from(since.0 - self.started.0).unwrap_or(i64::MAX);
            now >= since.plus_ms(
                uptime_before_ms
                    .min(config.auto_rebalance_cycle_ms)
                    .max(config.auto_rebalance_window_ms),
            )
        });
        let filling: Vec<bool> = layout
            .disks
            .iter()
            .map(|(disk, _)| disk.is_filling())
            .collect();
        if !is_uneven && !filling.contains(&true) {
            return None;
        }
        let needs_relief = |log: &LocalLog, disk: &Disk| {
            filling.get(log.file_system) == Some(&true) && disk.excess() > 0.0
        };
        for may_overshoot in [false, true] {
            layout.sweep(may_overshoot, |log, (source, _), (destination, _)| {
                let bytes = log.bytes as f64;
                needs_relief(log, source)
                    && (may_overshoot || bytes <= source.excess())
                    && destination.can_relieve(bytes, source)
            });
        }
        if is_uneven {
            self.uneven.clear();
            layout.even_out();
        }
        Some(layout.moves)
    }
}

fn disks(config: &BrokerConfig, file_systems: &[FileSystem]) -> Vec<Disk> {
    let each = file_systems.chunks(1).enumerate();
    each.map(|(pool, one)| Disk::new(pool, one, DiskLimit::of(config)))
        .collect()
}

struct Layout {
    disks: Vec<(Disk, Level)>,
    /// The logs that may still move, with their indexes.
    movable: Vec<(usize, LocalLog)>,
    moves: Vec<LocalMove>,
}

impl Layout {
    fn new(disks: Vec<Disk>, logs: &[LocalLog]) -> Self {
        let mut disks: Vec<(Disk, Level)> = disks
            .into_iter()
            .map(|disk| (disk, Level::default()))
            .collect();
        for log in logs {
            if let Some((_, level)) = disks.get_mut(log.file_system) {
                level.load += log.bytes as f64;
            }
        }
        divide(
            disks
                .iter_mut()
                .map(|(disk, level)| (level, disk.size))
                .collect(),
            0.0,
        );
        // Smaller logs together have less than a twentieth of the bytes.
        let min_bytes =
            logs.iter().map(|log| log.bytes).sum::<u64>() / (20 * logs.len().max(1) as u64);
        let movable = logs
            .iter()
            .copied()
            .enumerate()
            .filter(|(_, log)| log.is_movable && log.bytes > min_bytes);
        Self {
            disks,
            movable: movable.collect(),
            moves: Vec::new(),
        }
    }

    fn even_out(&mut self) {
        for may_overshoot in [false, true] {
            self.sweep(may_overshoot, |log, (source, from), (destination, to)| {
                let bytes = log.bytes as f64;
                let limit = match may_overshoot {
                    false => (from.load - from.share).min(to.share - to.load),
                    // The move then at least halves the gap between the two disks, or narrows it without reversing it.
                    true => {
                        1.5 * (from.load * to.share - to.load * from.share)
                            / (from.share + to.share)
                    }
                };
                !log.is_manual
                    && (from.deviation() > TARGET || to.deviation() < -TARGET)
                    && bytes <= limit
                    && destination.has_room(bytes, Some(source))
            });
        }
    }

    /// Moves each log to the emptiest disk that `is_useful` accepts.
    fn sweep(
        &mut self,
        smallest_first: bool,
        is_useful: impl Fn(&LocalLog, &(Disk, Level), &(Disk, Level)) -> bool,
    ) {
        self.movable.cold_sort_by_key(|(_, log)| {
            (
                log.is_manual,
                if smallest_first {
                    log.bytes
                } else {
                    u64::MAX - log.bytes
                },
            )
        });
        self.movable.retain(|(index, log)| {
            let source = self.disks.get(log.file_system);
            let others = self.disks.iter().enumerate().filter(|(at, destination)| {
                *at != log.file_system
                    && source.is_some_and(|source| is_useful(log, source, destination))
            });
            let emptiest = others
                .min_by(|(_, (a, _)), (_, (b, _))| a.used_fraction().total_cmp(&b.used_fraction()));
            let Some((to, _)) = emptiest else {
                return true;
            };
            for (at, bytes) in [
                (log.file_system, -(log.bytes as f64)),
                (to, log.bytes as f64),
            ] {
                if let Some((disk, level)) = self.disks.get_mut(at) {
                    disk.used += bytes;
                    level.load += bytes;
                }
            }
            self.moves.push(LocalMove { log: *index, to });
            false
        });
    }
}
