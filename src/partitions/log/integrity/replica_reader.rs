//! Reads another replica's log in order, and verifies each batch. The offsets of successive calls must not decrease.

use std::collections::VecDeque;

use bytes::Bytes;

use super::repair_source::{ReplicaAnswer, ReplicaSource};
use crate::partition::leader_epoch_cache::LeaderEpochCache;
use dohle_base::types::{NodeId, Offset};
use dohle_protocol::record_batch::{BatchHeader, Batches, verify_crc};

#[derive(Debug, Clone)]
pub(super) enum ReadOutcome {
    /// The first batch that ends after the offset.
    Batch(BatchHeader, Bytes),
    /// The replica has damage, or has deleted its records, up to this offset.
    Unknown(Offset),
    /// The replica's log ends, cannot be read further, or diverges from the local log.
    End,
    Unreachable,
}

pub(super) struct ReplicaReader<'a> {
    source: &'a dyn ReplicaSource,
    replica: NodeId,
    epochs: &'a LeaderEpochCache,
    batches: VecDeque<(BatchHeader, Bytes)>,
    /// The result of the last read, if it was not a batch.
    obstacle: Option<ReadOutcome>,
}

impl<'a> ReplicaReader<'a> {
    pub fn new(
        source: &'a dyn ReplicaSource,
        replica: NodeId,
        epochs: &'a LeaderEpochCache,
    ) -> Self {
        Self {
            source,
            replica,
            epochs,
            batches: VecDeque::new(),
            obstacle: None,
        }
    }

    pub fn seek(&mut self, offset: Offset) -> ReadOutcome {
        let is_passed = |(header, _): &mut (BatchHeader, Bytes)| header.next_offset() <= offset;
        while self.batches.pop_front_if(is_passed).is_some() {}
        self.obstacle
            .take_if(|found| matches!(found, ReadOutcome::Unknown(until) if *until <= offset));
        if self.batches.is_empty() && self.obstacle.is_none() {
            self.obstacle = self.fetch(offset);
        }
        match self.batches.front() {
            Some((header, bytes)) => ReadOutcome::Batch(*header, bytes.clone()),
            None => self.obstacle.clone().unwrap_or(ReadOutcome::End),
        }
    }

    /// Returns `None` if a batch is available, and otherwise the reason why there is none.
    fn fetch(&mut self, offset: Offset) -> Option<ReadOutcome> {
        if self.source.is_cancelled() {
            return Some(ReadOutcome::Unreachable);
        }
        let records = match self.source.read(self.replica, offset) {
            ReplicaAnswer::Records(records) => records,
            ReplicaAnswer::Damaged { until }
            | ReplicaAnswer::SuspectsGap { until }
            | ReplicaAnswer::Deleted { log_start: until }
                if until > offset =>
            {
                return Some(ReadOutcome::Unknown(until));
            }
            ReplicaAnswer::Unreachable => return Some(ReadOutcome::Unreachable),
            _ => return Some(ReadOutcome::End),
        };
        for (header, bytes) in Batches::new(&records).map_while(Result::ok) {
            let recorded = self.epochs.epoch_of(header.last_offset());
            if !verify_crc(bytes) || recorded.is_some_and(|epoch| epoch != header.leader_epoch) {
                break;
            }
            if header.next_offset() > offset {
                self.batches.push_back((header, records.slice_ref(bytes)));
            }
        }
        self.batches.is_empty().then_some(ReadOutcome::End)
    }
}
