//! Types and methods of release 0.1 that the broker does not call.
//!
//! They belong in the facade of the `dohle` crate, but Rust allows inherent methods only in the crate of their type.

use dohle_base::state_machine::Tick;
use dohle_base::types::{NodeId, Offset, TimestampMs};

use crate::fetch_session::{
    Begun, FetchKey, FetchSession, FetchedState, SessionCache, SessionRequest,
};
use crate::fetcher::{Fetcher, FollowedPartition, Position};
use crate::replicas::{FollowerFetch, Replicas};
use crate::trust::{Elected, LogConfidence, Trust};

/// `LogConfidence` as release 0.1 has it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Doubt {
    #[default]
    None,
    Unproven,
    Short(Offset),
}

impl From<Doubt> for LogConfidence {
    fn from(doubt: Doubt) -> Self {
        match doubt {
            Doubt::None => Self::Trusted,
            Doubt::Unproven => Self::Unproven,
            Doubt::Short(end) => Self::Short(end),
        }
    }
}

impl Trust {
    pub fn on_reign(&mut self, elected: Option<Elected>) {
        self.on_term(elected);
        if elected == Some(Elected::ByItsMemory) && self.confidence().is_loss() {
            self.settle_loss();
        }
    }
}

impl Replicas {
    pub fn asked(&mut self, isr: &[(NodeId, i64)]) {
        self.on_isr_requested(isr);
    }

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

impl FetchSession {
    pub fn tell(&mut self, key: &FetchKey, state: FetchedState) -> bool {
        self.update_partition(key, state)
    }
}

impl Fetcher {
    pub fn asked(&self, partition: FollowedPartition) -> Option<Position> {
        self.requested_position(partition)
    }
}
