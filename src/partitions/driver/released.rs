//! Methods of release 0.1 that the broker does not call.
//!
//! They belong in the facade of the `dohle` crate, but Rust allows inherent methods only in the crate of their type.

use std::collections::HashMap;
use std::sync::Arc;

use dohle_base::types::{LeaderEpoch, NodeId, Offset, TimestampMs, Zxid};
use dohle_controller::MetadataImage;
use dohle_log::Loss;
use dohle_partition_logic::fetcher::{FollowedPartition, Position};
use dohle_partition_logic::quota::Throttled;
use dohle_partition_logic::released::Doubt;
use dohle_partition_logic::replicas::FollowerFetch;

use crate::partition::Partition;
use crate::partition::following::{FollowError, FromLeader, OnDisk};
use crate::partition::leading::WantedIsr;
use crate::partitions::Partitions;
use crate::storage::checkpoints::Beginning;

impl Partitions {
    /// `ended_cleanly` is the broker epoch of the process that closed the logs.
    pub fn compare_stops(&self, image: &MetadataImage, ended_cleanly: Option<Zxid>) {
        let last = image.broker(self.me).map(|broker| broker.epoch);
        if ended_cleanly.is_some() && ended_cleanly < last {
            for store in self.logs().stores() {
                // The next checkpoint retries the write.
                let _ = store.losses().record([(None, Loss::Certain(Offset::ZERO))]);
            }
        }
    }

    pub fn start_again(&self, logs: Vec<Beginning>) -> Vec<(FollowedPartition, Option<Position>)> {
        self.restart_logs(logs, &HashMap::new())
    }
}

impl Partition {
    pub fn ask_for_isr(&self, may_join: impl Fn(NodeId) -> bool) -> Option<WantedIsr> {
        self.propose_isr(may_join)
    }

    pub fn go_on_without(self: &Arc<Self>) {
        self.review();
    }

    pub fn doubt(&self, confidence: Doubt) {
        self.set_confidence(confidence.into(), None);
    }

    pub fn append_from_leader(
        self: &Arc<Self>,
        sent: FromLeader<'_>,
        now: TimestampMs,
    ) -> Result<(Position, Option<OnDisk>), FollowError> {
        self.append_fetched(sent, None, now)
    }

    pub fn on_follower_fetch(self: &Arc<Self>, fetch: FollowerFetch) -> (Throttled, bool) {
        self.on_pipelined_fetch(fetch, None)
    }

    pub fn seal(self: &Arc<Self>, last_epoch: LeaderEpoch, now: TimestampMs) -> Option<Offset> {
        self.seal_at(last_epoch, None, now)
    }
}
