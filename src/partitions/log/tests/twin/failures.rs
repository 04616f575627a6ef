//! Operations during which a file call fails or the machine stops, and operations on a damaged log.

use rand::RngExt;
use rand::seq::IndexedRandom;

use super::calls::replica_of;
use super::kinds::Kind;
use super::node::Node;
use super::operations::Run;
use crate::CheckpointKind;
use crate::integrity::DamagedRange;
use crate::integrity::verify::now;
use crate::segment::log_segment::LogSegment;
use dohle_base::disk::crash::CrashStorage;
use dohle_base::disk::fault::{EIO, FailurePoint, Op};
use dohle_base::disk::storage::Storage;
use dohle_base::types::Offset;

impl Run {
    /// Continues after the error as the partition driver does. Returns false if the operation has fewer calls.
    pub fn perform_failing(&mut self, kind: Kind, point: FailurePoint) -> bool {
        let plan = self.plan(kind).unwrap();
        self.replica
            .get_or_insert_with(|| replica_of(&self.node.log, &self.config));
        let durable = self.node.log.durable_offset();
        self.node.faults.fail_at(point);
        let result = self.apply(kind, &plan);
        self.check_closed();
        // After a persistent error, the first recovery may fail too.
        let recovery = self.node.recover();
        let failed = self.node.faults.take_failed();
        self.node.faults.heal();
        let Some(first) = failed.first() else {
            return false;
        };
        self.trace.push(format!(
            "{point:?} fails {first:?}: {result:?}, then {recovery:?}"
        ));
        self.node.recover().unwrap();
        self.node.settle();
        let end = self.node.log.log_end_offset();
        // An unreadable range is damage. Recovery discards it if it is unflushed, and a truncation removes its whole block.
        if point.errno == EIO && failed.iter().any(|(op, _)| *op == Op::Read) {
            let history = &mut self.history;
            (history.thinned_below, history.forgotten_below) = (history.end, Offset::ZERO);
            history.may_lack_offsets = true;
            history.expired_below = history.expired_below.max(history.start);
            assert!(end >= durable || !matches!(kind, Kind::Recover | Kind::Repair));
            if matches!(kind, Kind::Recover | Kind::Repair | Kind::Truncate)
                && end < self.history.end
            {
                self.history.end_at(end);
            }
        }
        if kind == Kind::Repair && first.0 == Op::SyncDir {
            // Until the directory is synced, a power failure restores the damaged segment, which is then repaired again.
            self.node.disk.sync_dir(self.node.log.directory()).unwrap();
        }
        let must_complete = matches!(
            kind,
            Kind::Reset | Kind::Download | Kind::Repair | Kind::Expire
        );
        match result {
            Ok(()) if kind != Kind::Expire => {}
            _ if must_complete => self.apply(kind, &plan).unwrap(),
            _ => {
                self.accept_partial(kind, &plan);
                self.check();
                return true;
            }
        }
        self.finish(kind, &plan);
        self.check();
        true
    }

    /// Whether the operation has an effect, and makes a file call.
    pub fn uses_files(mut self, kind: Kind) -> bool {
        self.plan(kind).is_some_and(|plan| {
            self.node.faults.take_calls();
            self.apply(kind, &plan).unwrap();
            !self.node.faults.take_calls().is_empty()
        })
    }

    /// A log that needs recovery serves no reader and changes no file.
    fn check_closed(&mut self) {
        let Node { log, faults, .. } = &mut self.node;
        if log.needs_recovery() {
            faults.take_calls();
            let (start, end) = (log.log_start_offset(), log.log_end_offset());
            assert!(log.read(start, 500, end, true).is_err());
            assert!(
                log.roll().is_err() && log.begin_flush().is_err() && log.close_clean().is_err()
            );
            assert_eq!(faults.take_calls(), []);
        }
    }

    /// Stops the machine during the operation, and perhaps again during the recovery. Returns whether the operation was interrupted.
    pub fn perform_interrupted(&mut self, kind: Kind) -> bool {
        let Some(plan) = self.plan(kind) else {
            return false;
        };
        self.replica
            .get_or_insert_with(|| replica_of(&self.node.log, &self.config));
        if kind == Kind::Repair {
            // Above the recovery point, damage at the log end looks like an unfinished write.
            self.node.checkpoint(&[CheckpointKind::RecoveryPoint]);
        }
        let (disk, durable) = (self.node.disk.clone(), self.node.log.durable_offset());
        // The metadata has the destination of a move.
        let at = self.node.at ^ usize::from(kind == Kind::Move);
        let last_step = self.stop_soon(&disk);
        let result = self.apply(kind, &plan);
        if disk.steps() < last_step {
            disk.fail_after(None);
            result.unwrap();
            self.finish(kind, &plan);
            return false;
        }
        let mut disk = self.after_stop(&disk);
        while self.random.random_ratio(1, 3) {
            self.stop_soon(&disk);
            let _ = Node::try_start(disk.clone(), at, &self.config);
            disk = self.after_stop(&disk);
        }
        self.node = Node::start(disk, at, &self.config);
        let (log, history) = (&mut self.node.log, &mut self.history);
        history.forgotten_below = Offset::ZERO;
        history.epoch += 1;
        if kind == Kind::Repair {
            history.on_power_failure_with_damage();
        }
        if matches!(kind, Kind::Reset | Kind::Download) {
            // A log that starts at the new offset must also have the new state.
            if [log.log_start_offset(), log.log_end_offset()] == [plan.offset; 2] {
                log.set_tiered(kind == Kind::Download);
            } else {
                self.apply(kind, &plan).unwrap();
            }
            self.finish(kind, &plan);
            return true;
        }
        history.apply_tier(log);
        let end = log.log_end_offset();
        log.on_high_watermark_updated(history.high_watermark.min(end));
        log.scrub_now().unwrap();
        let lowest = match kind {
            Kind::Truncate => self.batch_start(plan.offset).min(durable),
            _ => durable,
        };
        assert!(end >= lowest, "the log has lost offsets {end} to {lowest}");
        self.history.end_at(end);
        self.accept_partial(kind, &plan);
        true
    }

    /// Damages a batch, and continues as a follower for some operations before the repair.
    pub fn repair_late(&mut self) {
        if self.plan(Kind::Repair).is_none() {
            return;
        }
        self.node.checkpoint(&[CheckpointKind::RecoveryPoint]);
        let flushed = self.history.end;
        self.defers_repair = true;
        for _ in 0..self.random.random_range(1..12) {
            let kind = *Kind::WHILE_DAMAGED.choose(&mut self.random).unwrap();
            let segments = self.node.log.segments.iter();
            let damaged = segments.flat_map(LogSegment::damaged_ranges);
            let damaged: Vec<_> = damaged.filter(DamagedRange::has_records).collect();
            let offsets = damaged.iter().map(|range| range.first.0..range.end.0);
            self.trace
                .push(format!("  damaged: {:?}", offsets.collect::<Vec<_>>()));
            let Some(mut plan) = self.plan(kind) else {
                continue;
            };
            // A truncation removes a damaged range entirely.
            let around = |range: &&DamagedRange| (range.first..range.end).contains(&plan.offset);
            if let Some(range) = damaged
                .iter()
                .find(around)
                .filter(|_| kind == Kind::Truncate)
            {
                if range.first < self.history.high_watermark {
                    continue;
                }
                plan.offset = range.first;
            }
            let end_before = self.history.end;
            self.apply(kind, &plan).unwrap();
            self.finish(kind, &plan);
            self.node.log.scrub_now().unwrap();
            if kind == Kind::Replicate {
                self.update_source(end_before);
            }
            let history = &mut self.history;
            if kind == Kind::PowerFailure {
                history.on_power_failure_with_damage();
            }
            // No repair restores a batch below the log start.
            if let Some(lost) = damaged.iter().rfind(|range| range.first < history.start) {
                history.expired_below = history.expired_below.max(lost.end.min(history.end));
                history.may_lack_markers = true;
            }
        }
        self.trace.push("  the repair begins".to_owned());
        self.defers_repair = false;
        self.catch_up();
        // A power failure can lose a batch next to the damage, and its leader epoch. The leader's batch then does not fit, and a follower truncates.
        let ranges = self
            .node
            .log
            .damage()
            .into_iter()
            .flat_map(|segment| segment.ranges);
        if let Some(first) = ranges
            .filter(|range| range.first >= flushed && range.has_records())
            .map(|range| range.first)
            .min()
        {
            self.trace
                .push(format!("  truncating at the damage at offset {first}"));
            self.node.cut = self.node.log.cut_to(first).unwrap();
            self.history.end_at(first);
            self.replica = Some(Node::empty(&self.config));
            self.catch_up();
        }
        // Damage below the log start stays until retention deletes it.
        let deleted = self
            .node
            .log
            .delete_segments(self.history.start, now(), false);
        drop(deleted.unwrap());
    }

    /// Gives the source of repairs the batches from `from` on. A power failure can extend the damage to them.
    fn update_source(&mut self, from: Offset) {
        let source = &mut self.replica.as_mut().unwrap().log;
        source.truncate_to(from).unwrap();
        for batch in &self.history.batches {
            if batch.header.base_offset >= source.log_end_offset() {
                source.append_copied(&batch.bytes, now()).unwrap();
            }
        }
    }

    /// Returns the number of steps after which the disk stops.
    fn stop_soon(&mut self, disk: &CrashStorage) -> usize {
        let limit = 2 << self.random.random_range(0..6);
        let more = self.random.random_range(0..limit);
        disk.fail_after(Some(more));
        self.trace
            .push(format!("  the disk stops after {more} steps"));
        disk.steps() + more
    }

    fn after_stop(&mut self, disk: &CrashStorage) -> CrashStorage {
        let survival = [0.0, 0.5, 0.5, 1.0][self.random.random_range(0..4)];
        self.trace
            .push(format!("  power failure, with survival rate {survival}"));
        disk.after_power_failure(&mut || self.random.random_bool(survival))
    }
}
