//! Methods of release 0.1 that the broker does not call.
//!
//! They belong in the facade of the `dohle` crate, but Rust allows inherent methods only in the crate of their type.

use std::sync::Arc;

use dohle_base::types::{LeaderEpoch, Offset, TimestampMs};
use dohle_replication::quota::Throttled;
use dohle_replication::replicas::FollowerFetch;

use crate::partition::Partition;

impl Partition {
    pub fn on_follower_fetch(self: &Arc<Self>, fetch: FollowerFetch) -> (Throttled, bool) {
        self.on_pipelined_fetch(fetch, None)
    }

    pub fn seal(self: &Arc<Self>, last_epoch: LeaderEpoch, now: TimestampMs) -> Option<Offset> {
        self.seal_at(last_epoch, None, now)
    }
}
