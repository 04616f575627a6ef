//! The life cycle of a simulated node's group coordinator or share coordinator.

use std::sync::Arc;

use dohle_base::types::LeaderEpoch;
use dohle_coordinator_driver::coordinator::ShardMachine;
use dohle_coordinator_driver::coordinator::shard::{CoordinatorLog, RunningShard};
use dohle_partition_driver::partition::Partition;

/// One broker's uninterrupted leadership of one partition.
#[derive(Debug)]
pub(crate) struct LeadershipTerm<S> {
    pub(crate) since: LeaderEpoch,
    /// `None` while it loads.
    pub(crate) shard: Option<S>,
}

impl<M: ShardMachine, L: CoordinatorLog> LeadershipTerm<RunningShard<M, L>> {
    /// Follows the partition's leadership, and runs the shard's background work. Returns the term if its shard has yet to load.
    pub(crate) fn step(
        term: &mut Option<Self>,
        partition: Option<Arc<Partition>>,
    ) -> Option<(&mut Self, Arc<Partition>)> {
        let since = partition.as_ref().and_then(|one| one.reign().ok());
        if term.as_ref().map(|term| term.since) != since {
            if let Some(shard) = term.take().and_then(|before| before.shard) {
                shard.unload();
            }
            *term = since.map(|since| Self { since, shard: None });
        }
        if let Some(shard) = &term.as_ref()?.shard {
            shard.turn();
            return None;
        }
        term.as_mut().zip(partition)
    }
}
