//! Short forms of methods, for tests.

use std::sync::Arc;

use dohle_base::types::{LeaderEpoch, Offset, TimestampMs};
use dohle_partition_logic::quota::Throttled;
use dohle_partition_logic::replicas::FollowerFetch;

use crate::partition::Partition;

impl Partition {
    pub fn on_follower_fetch(self: &Arc<Self>, fetch: FollowerFetch) -> (Throttled, bool) {
        self.on_pipelined_fetch(fetch, None)
    }

    pub fn seal(self: &Arc<Self>, last_epoch: LeaderEpoch, now: TimestampMs) -> Option<Offset> {
        self.seal_at(last_epoch, None, now)
    }
}
