//! Methods of release 0.1 that the broker does not call.
//!
//! They belong in the facade of the `dohle` crate, but Rust allows inherent methods only in the crate of their type.

use std::collections::HashMap;
use std::sync::Arc;

use dohle_base::types::{LeaderEpoch, NodeId, Offset, TimestampMs};
use dohle_partition_logic::fetcher::{FollowedPartition, Position};
use dohle_partition_logic::quota::Throttled;
use dohle_partition_logic::replicas::FollowerFetch;
use dohle_partition_logic::trust::LogConfidence;

use crate::partition::Partition;
use crate::partition::following::{FollowError, FromLeader, OnDisk};
use crate::partition::leading::WantedIsr;
use crate::partitions::Partitions;
use crate::storage::checkpoints::Beginning;

impl Partitions {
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

    pub fn doubt(&self, confidence: LogConfidence) {
        self.set_confidence(confidence);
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
