//! Reports this node's partition capacity, and keeps a broker from opening more logs than fit into its memory.
//!
//! Such a broker serves admin requests until enough topics are deleted. Until then it is not registered, and does not touch its logs.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;

use crate::listeners::ClientListeners;
use crate::{BrokerError, absent_brokers, declared_access, state_limits, supervisor};
use dohle_base::config::BrokerConfig;
use dohle_base::memory::{budget, system_limit_bytes};
use dohle_base::types::{NodeId, TopicId, TopicPartition};
use dohle_controller::MetadataImage;
use dohle_controller::brokers::capacity::{self, Capacity, REPLICA_BYTES};
use dohle_log::LogManager;
use dohle_metadata_driver::zab_peer::MetadataHandle;
use dohle_node::Node;
use dohle_node::ensemble::balancer;
use dohle_node::monitoring::collectors::NodeCollector;

const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// The measured memory of an idle replica, without and with other replicas. Startup assumes no more, so that a broker that can run does start.
const IDLE_SOLE_REPLICA_BYTES: u64 = 3_328;
const IDLE_REPLICA_BYTES: u64 = 4_864;

#[derive(Debug, thiserror::Error)]
#[error(
    "not enough memory: the partitions need {needed} bytes on this node, and memory.partitions.startup.bytes (by default, the node's memory) \
         allows {limit}; raise that limit"
)]
pub struct NotEnoughMemory {
    needed: u64,
    limit: u64,
}

fn own(config: &BrokerConfig) -> Capacity {
    Capacity::configured(config, budget().limit_bytes())
}

/// Until the node has loaded its state, the last report is the best estimate.
fn last_reported(config: &BrokerConfig, image: &MetadataImage) -> Capacity {
    own(config).with_reported_state(image, NodeId(config.node_id))
}

pub(crate) fn limit_recovery(config: &BrokerConfig, image: &MetadataImage) {
    state_limits::apply_before_recovery(
        image,
        NodeId(config.node_id),
        &last_reported(config, image),
    );
}

/// The effective `memory.partitions.startup.bytes`.
fn startup_limit_bytes(config: &BrokerConfig) -> u64 {
    match config.memory_partitions_startup_bytes {
        0 => own(config)
            .bytes_with_reserve()
            .max(system_limit_bytes() as u64),
        bytes => bytes.unsigned_abs(),
    }
}

/// Fails if the broker could not open all partitions of an import or a restore. `topics` has their names and partition counts.
pub fn check_import<'a>(
    config: &BrokerConfig,
    topics: impl Iterator<Item = (&'a str, usize)>,
) -> Result<(), NotEnoughMemory> {
    let sizes = topics.map(|(name, partitions)| capacity::new_topic_bytes(name, partitions));
    // An idle partition without followers needs about two thirds of the estimate.
    let (needed, limit) = (sizes.sum::<u64>() / 3 * 2, startup_limit_bytes(config));
    if needed <= limit {
        return Ok(());
    }
    Err(NotEnoughMemory { needed, limit })
}

/// Failures are ignored, because `keep_reported` retries.
pub(crate) async fn report(metadata: &MetadataHandle, config: &BrokerConfig) {
    let capacity = last_reported(config, &metadata.image());
    submit(metadata, NodeId(config.node_id), capacity).await;
}

async fn submit(metadata: &MetadataHandle, me: NodeId, capacity: Capacity) {
    if let Some(command) = capacity.report(&metadata.image(), me) {
        let _ = metadata.submit(command).await;
    }
}

/// On the active controller, also removes the capacities of former nodes, which would limit the metadata forever.
pub(crate) async fn keep_reported(node: Arc<Node>, mut shutdown: watch::Receiver<bool>) {
    let (report, mut latest) = watch::channel(last_reported(&node.config(), &node.metadata()));
    let reporting = async {
        loop {
            let _ = tokio::time::timeout(POLL_INTERVAL, latest.changed()).await;
            let capacity = Capacity {
                state: latest.borrow_and_update().state,
                ..own(&node.config())
            };
            submit(&node.metadata, node.id, capacity).await;
            let status = node
                .ensemble_status()
                .filter(|status| status.leader == Some(node.id));
            let removal = status.and_then(|status| {
                capacity::remove_stale(&node.metadata(), |id| {
                    status.voters.contains(id)
                        || status.learners.iter().any(|learner| learner.node == id)
                })
            });
            if let Some(removal) = removal {
                let _ = node.metadata.submit(removal).await;
            }
        }
    };
    tokio::select! {
        () = reporting => {}
        () = state_limits::enforce(&node, &report) => {}
        () = state_limits::expire_early(&node) => {}
        _ = shutdown.wait_for(|stopping| *stopping) => {}
    }
}

pub(crate) fn can_open_logs(config: &BrokerConfig, image: &MetadataImage) -> bool {
    let (capacity, me) = (own(config), NodeId(config.node_id));
    let has_logs = image.load(me).replicas > 0 || config.observer_topics.is_some();
    let states = image.topics.values().flat_map(|topic| topic.partitions());
    let held = states.filter(|(_, state)| state.replicas.contains(&me));
    let unused = held.map(|(_, state)| match state.replicas.len() {
        1 => REPLICA_BYTES - IDLE_SOLE_REPLICA_BYTES,
        _ => REPLICA_BYTES - IDLE_REPLICA_BYTES,
    });
    let idle_bytes = capacity
        .needed_bytes(image, me)
        .saturating_sub(unused.sum());
    !has_logs || idle_bytes <= startup_limit_bytes(config)
}

/// Serves clients with `node`, which has no partitions, until the broker is within its capacity. Returns the topics that were deleted meanwhile.
pub(crate) async fn wait_for_deletions(
    node: Arc<Node>,
    listeners: &ClientListeners,
) -> Result<BTreeSet<TopicId>, BrokerError> {
    let config = node.config();
    let capacity = own(&config);
    let target_bytes = capacity.bytes.min(startup_limit_bytes(&config));
    let mut needed_bytes = capacity.needed_bytes(&node.metadata(), node.id);
    dohle_base::error!(
        needed_bytes,
        limit_bytes = startup_limit_bytes(&config),
        target_bytes,
        "partitions exceed memory.partitions.startup.bytes; serving only admin requests. Delete topics, or restart the broker with more memory"
    );
    supervisor::started("waiting: over partition capacity");
    let mut topics: BTreeSet<TopicId> = node.metadata().topics.keys().copied().collect();
    node.metrics.register_collector(Arc::new(NodeCollector {
        node: Arc::downgrade(&node),
    }));
    let (stop, stopping) = watch::channel(false);
    let session_timeout =
        Duration::from_millis(config.broker_session_timeout_ms.unsigned_abs().into());
    report_admin_only(&node).await;
    absent_brokers::wait(&node.metadata, session_timeout).await;
    declared_access::start(&node, stopping.clone()).await;
    let serving = listeners
        .serve_temporarily(&node, stopping.clone())
        .map_err(BrokerError::Thread)?;
    // This node may be the active controller of brokers that are running.
    let balancing = balancer::run(Arc::clone(&node), stopping);
    tokio::spawn(node.supervisor().until_done("balancer", balancing));
    loop {
        report_admin_only(&node).await;
        if let Ok(error) = tokio::time::timeout(POLL_INTERVAL, node.metadata.stopped()).await {
            let reason = error.map_or("the metadata service has stopped".to_owned(), |error| {
                error.to_string()
            });
            return Err(BrokerError::Registration(reason));
        }
        let before = needed_bytes;
        needed_bytes = capacity.needed_bytes(&node.metadata(), node.id);
        // Continuing closes all connections, so let a series of deletions finish.
        if (before..=target_bytes).contains(&needed_bytes) {
            dohle_base::info!("partitions fit into memory again; continuing startup");
            break;
        }
    }
    node.give_up_waits();
    stop.send_replace(true);
    serving.await;
    let image = node.metadata();
    topics.retain(|id| image.topic_by_id(*id).is_none());
    Ok(topics)
}

async fn report_admin_only(node: &Node) {
    let image = node.metadata();
    let capacity = Capacity {
        admin_only_epoch: image.broker(node.id).map(|broker| broker.epoch),
        ..last_reported(&node.config(), &image)
    };
    submit(&node.metadata, node.id, capacity).await;
}

/// Startup opens every log on disk, even if its partition has been deleted or moved. Removes such logs first if there are too many logs.
pub(crate) async fn remove_unassigned_logs(
    config: &BrokerConfig,
    logs: &LogManager,
    metadata: &MetadataHandle,
    deleted: &BTreeSet<TopicId>,
) {
    let online = logs.dirs().iter().filter(|dir| dir.is_online());
    let entries: usize = online
        .map(|dir| std::fs::read_dir(dir.path()).map_or(0, Iterator::count))
        .sum();
    let all_fit = entries as u64 * REPLICA_BYTES <= own(config).bytes;
    if all_fit && deleted.is_empty() || metadata.sync().await.is_err() {
        return;
    }
    let (image, me) = (metadata.image(), NodeId(config.node_id));
    // A log that is kept must be opened, because the journal may have its last records. Without the memory for that, it gives way to live logs.
    let can_keep = entries as u64 * IDLE_REPLICA_BYTES <= startup_limit_bytes(config);
    let kept = image.service_records::<dohle_controller::deletions::TopicDeletion>();
    let kept = kept.filter(|_| can_keep);
    let kept = BTreeSet::from_iter(kept.map(|(_, topic)| topic.what.definition.name));
    let is_assigned = |log: &TopicPartition| {
        let observed = config.observer_topics.as_ref();
        kept.contains(&*log.topic)
            || image
                .partition(&log.topic, log.partition)
                .is_some_and(|state| {
                    state.replicas.contains(&me)
                        || observed.is_some_and(|topics| topics.matches(&log.topic))
                })
    };
    if let Err(error) = logs.remove_unassigned(&is_assigned, &|id| deleted.contains(&id)) {
        dohle_base::warn!(%error, "cannot remove unassigned logs; opening them instead");
    }
}
