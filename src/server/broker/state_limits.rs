//! Measures this node's stored state, applies the resulting limits, and expires idle state early. `metadata/controller/brokers/stored_state.rs` decides the limits.
//!
//! Nodes in one process share the budget and the pool, so each applies its limits to the state of all.

use std::sync::{Arc, LazyLock};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::sleep;

use dohle_base::fairness::{Level, expire_idle, pool};
use dohle_base::memory::{Purpose, budget};
use dohle_base::types::{NodeId, Zxid};
use dohle_controller::MetadataImage;
use dohle_controller::brokers::capacity::{Capacity, REPLICA_BYTES};
use dohle_controller::brokers::stored_state::{Limits, Neighbors, StoredState};
use dohle_host::task::spawn_blocking;
use dohle_node::Node;

/// Nodes whose state grows at once can exceed their common limit by the growth of a few intervals.
const INTERVAL: Duration = Duration::from_millis(250);
/// The wait after a search for idle state that has found too little.
const EXPIRY_BACKOFF: Duration = Duration::from_secs(5);
/// An application keeps its transactional ids if the idle ones have less than this fraction of the pool. Their producers may still be running.
const MIN_IDLE_IDS_DIVISOR: usize = 1024;

/// Each running node holds a clone.
static NODES: LazyLock<Arc<()>> = LazyLock::new(Arc::default);

fn used(purpose: Purpose) -> usize {
    budget().usage(purpose).used_bytes
}

fn apply(
    state: StoredState,
    Limits {
        own,
        fullest,
        schema_bytes,
    }: Limits,
) {
    let in_process = used(Purpose::ProducerState) + used(Purpose::Coordinators);
    let own = Level {
        used_bytes: own.used_bytes.max(in_process),
        ..own
    };
    let level = if own.is_full() && !fullest.is_full() {
        own
    } else {
        fullest
    };
    pool().set_level(level);
    let standby = state.standby_coordinators as usize;
    let other_than_producers = own.used_bytes.saturating_sub(state.producers as usize);
    for (purpose, bytes) in [
        (
            Purpose::ProducerState,
            own.limit_bytes().saturating_sub(other_than_producers),
        ),
        (
            Purpose::Coordinators,
            level
                .limit_for(state.coordinators as usize + standby)
                .saturating_sub(standby),
        ),
        (Purpose::StoredSchemas, schema_bytes),
        (
            Purpose::Partitions,
            budget().limit_bytes().saturating_sub(own.used_bytes),
        ),
    ] {
        budget().set_share(purpose, bytes);
    }
}

/// Applies the limits of the node's previous process, so that recovery leaves room for the state that loads later.
pub(crate) fn apply_before_recovery(image: &MetadataImage, me: NodeId, capacity: &Capacity) {
    let limits = Neighbors::of(image, me, capacity).limits(image, capacity);
    if let Some((state, limits)) = capacity.state.zip(limits) {
        apply(state, limits);
    }
}

fn measure(node: &Node, image: &MetadataImage) -> StoredState {
    let nodes = Arc::strong_count(&NODES) - 1;
    let used = |purpose| (used(purpose) / nodes) as u64;
    // An observer's copies are not in its load, but the capacity counts them.
    let replicas = match node.config().observer_topics {
        Some(_) => image.partition_count() as u64,
        None => u64::from(image.load(node.id).replicas),
    };
    StoredState {
        budget: budget().limit_bytes() as u64,
        producers: used(Purpose::ProducerState),
        coordinators: used(Purpose::Coordinators),
        schemas: used(Purpose::StoredSchemas),
        segments: used(Purpose::Partitions).saturating_sub(replicas * REPLICA_BYTES),
        ..StoredState::default()
    }
}

/// Runs until it is dropped. Updates `report` whenever the other nodes need a new one.
pub(crate) async fn enforce(node: &Node, report: &watch::Sender<Capacity>) {
    let _registration = Arc::clone(&NODES);
    let mut cached: Option<(Zxid, Neighbors)> = None;
    loop {
        let image = node.metadata();
        let mut capacity = Capacity::configured(&node.config(), budget().limit_bytes());
        let neighbors = match cached.take() {
            Some((applied, neighbors)) if applied == image.applied() => neighbors,
            _ => Neighbors::of(&image, node.id, &capacity),
        };
        let reported = report.borrow().state.unwrap_or_default();
        let state = neighbors.with_standby(reported, measure(node, &image));
        capacity.state = Some(state);
        if let Some(limits) = neighbors.limits(&image, &capacity) {
            apply(state, limits);
        }
        if neighbors.must_report(reported, state) {
            report.send_replace(capacity);
        }
        cached = Some((image.applied(), neighbors));
        drop(image);
        sleep(INTERVAL).await;
    }
}

/// Runs until it is dropped. Producers expire first, because no client notices that.
pub(crate) async fn expire_early(node: &Node) {
    let excess = || pool().level().excess_bytes();
    loop {
        sleep(INTERVAL).await;
        if excess() == 0 {
            continue;
        }
        let (partitions, transactions) =
            (Arc::clone(&node.partitions), Arc::clone(&node.transactions));
        let expired = spawn_blocking(move || {
            let (now, min_bytes) = (
                partitions.deletion_clock().now().deletion,
                pool().level().size_bytes / MIN_IDLE_IDS_DIVISOR,
            );
            expire_idle(excess(), 0, &mut |expires| {
                partitions.visit_idle_producers(now, expires)
            });
            if excess() > 0 {
                expire_idle(excess(), min_bytes, &mut |expires| {
                    transactions.visit_idle_ids(expires)
                });
            }
        });
        if expired.await.is_err() || excess() > 0 {
            sleep(EXPIRY_BACKOFF).await;
        }
    }
}
