//! Tracks the partitions that still need the marker of a decided transaction, and hands the markers out for delivery.
//!
//! A marker is handed out once, and again if the partition's leader could not write it. If a partition has already seen a newer producer
//! epoch, the transaction counts as complete on that partition.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::TransactionKey;
use crate::command::{Marker, WrittenMarker};
use crate::metadata::TransactionMetadata;
use dohle_base::error::ErrorCode;
use dohle_base::types::TopicPartition;
use dohle_group::coordinator::ReplyToken;

/// A transaction that is decided but not yet complete.
#[derive(Debug, Clone)]
struct Unmarked {
    marker: Marker,
    /// The partitions whose leader has not yet confirmed the marker.
    left: BTreeSet<TopicPartition>,
    /// The subset of `left` that must be retried.
    again: BTreeSet<TopicPartition>,
}

/// The progress of a transaction's markers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Progress {
    /// Some markers are still in flight.
    Waiting,
    /// Some markers must be retried.
    Again,
    /// Every partition has its marker.
    All,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Markers {
    unmarked: BTreeMap<Arc<str>, Unmarked>,
    ready: Vec<Marker>,
    /// The request that is waiting for the next markers.
    pub(crate) waiting_request: Option<ReplyToken>,
}

impl Markers {
    /// Queues the markers of a transaction whose decision is committed.
    pub(crate) fn begin(
        &mut self,
        transaction: TransactionKey,
        known: &TransactionMetadata,
        coordinator_epoch: i32,
    ) {
        let marker = Marker {
            committed: known.state.decision().unwrap_or(false),
            coordinator_epoch,
            transaction_version: known.client_version,
            partitions: known.partitions.clone(),
            transaction,
        };
        let id = marker.transaction.transactional_id.clone();
        self.ready.push(marker.clone());
        let unmarked = Unmarked {
            left: marker.partitions.clone(),
            again: BTreeSet::new(),
            marker,
        };
        self.unmarked.insert(id, unmarked);
    }

    /// Takes the markers that are ready to be written.
    pub(crate) fn take(&mut self) -> Vec<Marker> {
        std::mem::take(&mut self.ready)
    }

    pub(crate) fn written(&mut self, written: &WrittenMarker) -> Progress {
        let Some(unmarked) = self.of(written) else {
            return Progress::Waiting;
        };
        for (partition, error) in &written.partitions {
            match error {
                ErrorCode::None | ErrorCode::InvalidProducerEpoch => {
                    unmarked.left.remove(partition);
                }
                _ => {
                    unmarked.again.insert(partition.clone());
                }
            }
        }
        if unmarked.left.is_empty() {
            self.unmarked.remove(&written.transaction.transactional_id);
            Progress::All
        } else if unmarked.again.is_empty() {
            Progress::Waiting
        } else {
            Progress::Again
        }
    }

    fn of(&mut self, written: &WrittenMarker) -> Option<&mut Unmarked> {
        let id = &written.transaction.transactional_id;
        self.unmarked.get_mut(id).filter(|unmarked| {
            let marker = &unmarked.marker;
            marker.transaction == written.transaction
                && marker.coordinator_epoch == written.coordinator_epoch
        })
    }

    /// Requeues the markers that failed. Returns false if the transaction is unknown.
    pub(crate) fn again(&mut self, transactional_id: &str) -> bool {
        let Some(unmarked) = self.unmarked.get_mut(transactional_id) else {
            return false;
        };
        let partitions = std::mem::take(&mut unmarked.again);
        if !partitions.is_empty() {
            let marker = unmarked.marker.clone();
            self.ready.push(Marker {
                partitions,
                ..marker
            });
        }
        true
    }

    /// The number of partitions that are waiting for a marker.
    pub(crate) fn waiting(&self) -> usize {
        self.unmarked
            .values()
            .map(|transaction| transaction.left.len())
            .sum()
    }
}
