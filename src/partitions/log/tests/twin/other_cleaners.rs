//! Repairs a compacted log from replicas whose cleaners have run at other times, and that may be damaged or down.

use std::io::IoSlice;

use rand::RngExt;
use rand::seq::IndexedRandom;

use super::calls::compact;
use super::kinds::Kind;
use super::node::Node;
use super::observations::{check_last_stable_offset, fetch_all};
use super::operations::Run;
use crate::integrity::tests::Others;
use crate::integrity::verify::{TEST_CLOCK, now};
use crate::producers::producer_recovery::ProducerSnapshots;
use crate::segment::log_segment::LogSegment;
use crate::{CheckpointKind, PartitionLog};
use dohle_base::disk::storage::{OpenMode, Storage};
use dohle_base::types::{Offset, TimestampMs};

const RETRY_MS: i64 = 5_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Outcome {
    is_replaced: bool,
    has_waited: bool,
}

fn advance_clock(ms: i64) {
    TEST_CLOCK.set(Some(TimestampMs(now().0 + ms)));
}

/// Overwrites the first batch from `offset` on: only its last byte, or all of it.
fn damage(node: &Node, offset: Offset, is_whole: bool) {
    let read = node.log.read(offset, 0, node.log.log_end_offset(), true);
    let slice = read.unwrap().unwrap();
    let mut segments = node.log.segments.iter();
    let segment = segments.rfind(|segment| segment.base_offset() <= slice.first_offset);
    let path = segment.unwrap().path(".log");
    let garbage = vec![0xa5; if is_whole { slice.len as usize } else { 1 }];
    let position = slice.position + u64::from(slice.len) - garbage.len() as u64;
    let file = node.disk.open(&path, OpenMode::Write).unwrap();
    file.write_at(&mut [IoSlice::new(&garbage)], position)
        .unwrap();
    file.sync_data().unwrap();
}

fn scrub(log: &PartitionLog) {
    log.distrust_files();
    log.scrub_now().unwrap();
}

impl Run {
    /// Tombstones and markers expire between the cleanings. The log ends with an empty segment.
    pub fn write_and_compact(&mut self) {
        use Kind::*;
        let kinds = [
            Append, Append, Replicate, Replicate, Commit, Abort, Roll, Roll, NewEpoch,
        ];
        for _ in 0..self.random.random_range(1..4) {
            for _ in 0..self.random.random_range(2..8) {
                let kind = *kinds.choose(&mut self.random).unwrap();
                self.perform(kind);
            }
            if self.random.random_bool(0.7) {
                self.perform(Clock);
                self.perform(Compact);
            }
        }
        for kind in [Append, Roll, Flush, HighWatermark, Checkpoint] {
            self.perform(kind);
        }
    }

    /// An intact replica that has received every batch, and whose cleaner is behind the log's or ahead of it.
    fn other_replica(&mut self) -> Node {
        let mut node = Node::empty(&self.config);
        let (log, history) = (&mut node.log, &mut self.history);
        for batch in &history.batches {
            log.append_copied(&batch.bytes, now()).unwrap();
        }
        log.roll().unwrap();
        log.flush_now().unwrap();
        log.on_high_watermark_updated(history.high_watermark);
        for _ in 0..[0, 1, 3][self.random.random_range(0..3)] {
            advance_clock(self.config.compaction.delete_retention_ms + 1);
            log.set_cleaner_checkpoint(None);
            compact(log, history.high_watermark).unwrap();
            let cleaned = log.cleaner_checkpoint().unwrap_or_default();
            history.compacted_below = history.compacted_below.max(cleaned);
        }
        node
    }

    fn random_offset(&mut self) -> Offset {
        Offset(self.random.random_range(0..self.history.end.0))
    }

    /// The offset of each snapshot that lists an open transaction without a batch, and that transaction's first offset.
    fn stale_snapshots(&self) -> Vec<(Offset, Offset)> {
        let (log, mut headers, mut stale) = (&self.node.log, Vec::new(), Vec::new());
        let snapshots = ProducerSnapshots::find(&self.node.disk, log.directory()).unwrap();
        fetch_all(log, log.log_end_offset(), |_, batches| {
            headers.extend(batches.iter().map(|(header, _)| *header));
        });
        let bases = log.segments.iter().map(LogSegment::base_offset);
        for (state, at) in bases.filter_map(|base| snapshots.load(base).unwrap()) {
            for (first, producer) in state.open_transactions() {
                let mut own = headers
                    .iter()
                    .filter(|header| header.producer_id == producer);
                if !own.any(|header| (first..at).contains(&header.base_offset)) {
                    stale.push((at, first));
                }
            }
        }
        stale
    }

    /// Damages the log, and perhaps deletes the snapshots after a stale one. Returns the offset of that snapshot, from which the log has then started.
    fn damage_and_restart(&mut self) -> Option<Offset> {
        self.node.checkpoint(&CheckpointKind::ALL);
        let (mut offset, is_whole) = (self.random_offset(), self.random.random());
        let chosen = self.stale_snapshots().choose(&mut self.random).copied();
        let stale = chosen.map(|(at, first)| {
            let dir = self.node.log.directory();
            let mut snapshots = ProducerSnapshots::find(&self.node.disk, dir).unwrap();
            snapshots.remove_beyond(at).unwrap();
            offset = [first, offset.max(at)][self.random.random_range(0..2)];
            at
        });
        self.trace.push(format!(
            "  damage at {offset}, whole: {is_whole}, snapshot: {stale:?}"
        ));
        damage(&self.node, offset, is_whole);
        if let Some(stale) = stale {
            self.restart(self.node.disk.after_process_crash());
            scrub(&self.node.log);
            // Only damage that the replay has crossed may hold back consumers.
            let damage = self.node.log.damage().into_iter();
            if damage
                .flat_map(|segment| segment.ranges)
                .all(|range| range.end <= stale)
            {
                check_last_stable_offset(&self.node.log, &self.history);
            }
        }
        scrub(&self.node.log);
        stale
    }

    /// One attempt of the driver. Returns whether the log was replaced with that of a source.
    pub(super) fn repair_or_replace(&mut self, sources: &Others<'_>) -> bool {
        let (node, history) = (&mut self.node, &mut self.history);
        let shortfall = node.repair(sources, history.high_watermark).unwrap();
        self.trace.push(format!("  {shortfall:?}"));
        let Some(&leader) = shortfall.intact.first() else {
            return false;
        };
        node.replace(sources, leader).unwrap();
        history.thinned_below = history.thinned_below.max(history.start);
        true
    }

    /// One source may be damaged, and the other is down for a while. The repair may wait only as long as no intact source is up.
    pub fn repair_from_other_cleaners(&mut self) -> Outcome {
        let [near, late] = [(); 2].map(|()| self.other_replica());
        let is_near_damaged = self.random.random_bool(0.6);
        if is_near_damaged {
            damage(&near, self.random_offset(), self.random.random());
            scrub(&near.log);
        }
        let stale = self.damage_and_restart();
        let started = now();
        let returns_at = TimestampMs(started.0 + self.random.random_range(1..4) * RETRY_MS);
        loop {
            let is_up = now() >= returns_at;
            let sources = Others(vec![Some(&near.log), is_up.then_some(&late.log)]);
            let is_replaced = self.repair_or_replace(&sources);
            if self.node.log.damage().is_empty() {
                let mut written = self.stale_snapshots();
                written.retain(|(at, _)| stale.is_some_and(|stale| *at > stale));
                assert_eq!(written, [], "new snapshots list ended transactions");
                return Outcome {
                    is_replaced,
                    has_waited: now() > started,
                };
            }
            assert!(
                is_near_damaged && !is_up,
                "the repair waits although an intact source is up"
            );
            advance_clock(RETRY_MS);
        }
    }
}
