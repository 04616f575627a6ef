//! Measures this node's stored state, and applies its limits to the memory budget. `metadata/controller/brokers/stored_state.rs` decides them.
//!
//! Nodes in one process share the budget, so the limits of all of them are combined.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;

use dohle_base::fairness::{Follower, share_for};
use dohle_base::memory::{Purpose, budget};
use dohle_base::types::{NodeId, Zxid};
use dohle_controller::MetadataImage;
use dohle_controller::brokers::capacity::{Capacity, REPLICA_BYTES};
use dohle_controller::brokers::stored_state::{Limits, Neighbors, StoredState};
use dohle_node::Node;

/// Kinds of state that grow at once can exceed their common limit by the growth of a few intervals.
const INTERVAL: Duration = Duration::from_millis(250);

/// The limits of the nodes in this process, by their `Registration`.
static NODES: Mutex<BTreeMap<u64, Limits>> = Mutex::new(BTreeMap::new());

struct Registration(u64);

impl Registration {
    fn new() -> Self {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        Self(NEXT.fetch_add(1, Ordering::Relaxed))
    }

    fn apply(&self, limits: Limits) {
        let mut nodes = NODES.lock();
        nodes.insert(self.0, limits);
        let Some(all) = nodes.values().copied().reduce(combine) else {
            return;
        };
        for (purpose, bytes) in [
            (Purpose::ProducerState, share_for(all.producers)),
            (Purpose::Coordinators, share_for(all.coordinators)),
            (Purpose::Partitions, share_for(all.logs)),
            (Purpose::StoredSchemas, all.schemas as usize),
        ] {
            budget().set_share(purpose, bytes);
        }
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        NODES.lock().remove(&self.0);
    }
}

fn combine(a: Limits, b: Limits) -> Limits {
    let all_coordinators = a.all_coordinators.min(b.all_coordinators);
    Limits {
        producers: a.producers.min(b.producers),
        follower_producers: None,
        coordinators: (a.coordinators + b.coordinators).min(all_coordinators),
        all_coordinators,
        schemas: a.schemas.min(b.schemas),
        logs: a.logs.min(b.logs),
    }
}

/// Applies the limits of the node's previous process, so that recovery leaves room for the state that loads later.
pub(crate) fn apply_before_recovery(image: &MetadataImage, me: NodeId, capacity: &Capacity) {
    if let Some(limits) = Neighbors::of(image, me, capacity).limits(image, capacity) {
        Registration::new().apply(limits);
    }
}

fn measure(node: &Node, image: &MetadataImage) -> StoredState {
    let nodes = NODES.lock().len().max(1);
    let used = |purpose| (budget().usage(purpose).used_bytes / nodes) as u64;
    // An observer's copies are not in its load, but the capacity counts them.
    let replicas = match node.config().observer_topics {
        Some(_) => image.partition_count() as u64,
        None => u64::from(image.load(node.id).replicas),
    };
    StoredState {
        budget: budget().limit_bytes() as u64,
        producers: node.partitions.producer_holders().held_bytes() as u64,
        coordinators: used(Purpose::Coordinators),
        schemas: used(Purpose::StoredSchemas),
        segments: used(Purpose::Partitions).saturating_sub(replicas * REPLICA_BYTES),
        ..StoredState::default()
    }
}

/// Runs until it is dropped. Updates `report` whenever the other nodes need a new one.
pub(crate) async fn enforce(node: &Node, report: &watch::Sender<Capacity>) {
    let registration = Registration::new();
    let mut cached: Option<(Zxid, Neighbors)> = None;
    loop {
        let image = node.metadata();
        let mut capacity = Capacity::configured(&node.config(), budget().limit_bytes());
        let neighbors = match cached.take() {
            Some((applied, neighbors)) if applied == image.applied() => neighbors,
            _ => Neighbors::of(&image, node.id, &capacity),
        };
        let reported = report.borrow().state.unwrap_or_default();
        capacity.state = Some(neighbors.next_report(reported, measure(node, &image)));
        if let Some(limits) = neighbors.limits(&image, &capacity) {
            registration.apply(limits);
            let follower = limits.follower_producers.map(|(limit, more)| Follower {
                share_bytes: share_for(limit),
                additional_bytes: more as isize,
            });
            node.partitions.producer_holders().set_follower(follower);
        }
        if capacity.state != Some(reported) {
            report.send_replace(capacity);
        }
        cached = Some((image.applied(), neighbors));
        drop(image);
        tokio::time::sleep(INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_in_one_process_add_their_coordinator_limits_up_to_one_budget() {
        let node = |coordinators| Limits {
            producers: 1,
            follower_producers: None,
            coordinators,
            all_coordinators: 75,
            schemas: 1,
            logs: 1,
        };
        assert_eq!(combine(node(50), node(9)).coordinators, 59);
        assert_eq!(combine(node(50), node(50)).coordinators, 75);
    }
}
