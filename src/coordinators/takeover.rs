//! Sizes the coordinators' share of the memory budget, so that a broker can take over every coordinator partition that it replicates.
//!
//! A broker that leads a third of those partitions gets a third of the budget. The shares of all replicas thus add up to one budget, and a failover
//! raises the new leader's share together with its state.

use dohle_base::memory::{Purpose, budget};
use dohle_base::types::NodeId;
use dohle_controller::topics::{CONSUMER_OFFSETS, SHARE_GROUP_STATE, TRANSACTION_STATE};
use dohle_controller::{MetadataDelta, MetadataImage};

/// Applies a metadata commit, before the coordinators do.
pub fn apply(image: &MetadataImage, delta: &MetadataDelta, me: NodeId) {
    let topics =
        [CONSUMER_OFFSETS, TRANSACTION_STATE, SHARE_GROUP_STATE].map(|name| image.topic(name));
    if !topics
        .iter()
        .flatten()
        .any(|topic| delta.topics.contains_key(&topic.id))
    {
        return;
    }
    let (mut led, mut held, mut is_replicated) = (0, 0, false);
    for (_, state) in topics.iter().flatten().flat_map(|topic| topic.partitions()) {
        led += usize::from(state.leader == me);
        held += usize::from(state.replicas.contains(&me));
        is_replicated |= state.replicas.len() > 1;
    }
    if is_replicated {
        budget().set_share(
            Purpose::Coordinators,
            share_bytes(budget().limit_bytes(), led, held),
        );
    }
}

/// The minimum leaves room for a large group on a broker that leads few partitions.
fn share_bytes(budget_bytes: usize, led: usize, held: usize) -> usize {
    (budget_bytes / held.max(1) * led).max(budget_bytes / 8)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_replica_has_room_for_the_shares_of_all() {
        let shares = [17, 17, 16].map(|led| share_bytes(1000, led, 50));
        assert_eq!(shares.iter().sum::<usize>(), share_bytes(1000, 50, 50));
        assert_eq!(share_bytes(1000, 0, 0), 125);
    }
}
