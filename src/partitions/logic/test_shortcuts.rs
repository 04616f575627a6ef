//! Short forms of methods, for tests.

use dohle_base::state_machine::Tick;
use dohle_base::types::{Offset, TimestampMs};

use crate::fetch_session::{Begun, SessionCache, SessionRequest};
use crate::replicas::{FollowerFetch, Replicas};

impl Replicas {
    pub fn on_fetch(&mut self, fetch: FollowerFetch, leader_end: Offset, now: Tick) -> bool {
        self.on_pipelined_fetch(fetch, None, leader_end, now)
    }
}

impl SessionCache {
    /// Like `begin_fetch`, and sorts the session into the order in which its partitions are to be read.
    pub fn begin(&mut self, request: SessionRequest, now: TimestampMs) -> Begun {
        let mut begun = self.begin_fetch(request, now);
        if let Begun::Incremental(session) = &mut begun {
            session.rotate_partitions();
        }
        begun
    }
}
