//! A single node on an in-memory disk, for tests.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::indexing_slicing,
    clippy::panic,
    reason = "test code"
)]

use crate::hooks::Hooks;
use crate::{CheckListeners, Node, NodeParts};
use arc_swap::ArcSwap;
use dohle_base::config::BrokerConfig;
use dohle_base::disk::memory::MemStorage;
use dohle_base::disk::storage::Storage;
use dohle_base::logging::LogLevels;
use dohle_base::metrics::Metrics;
use dohle_base::types::NodeId;
use dohle_controller::schema::OptionsTables;
use dohle_controller::testing::registration;
use dohle_controller::{Command, MetadataDelta, MetadataImage, Reply, Settings};
use dohle_coordinator_driver::group_coordinator::GroupCoordinators;
use dohle_coordinator_driver::share_coordinator::ShareCoordinators;
use dohle_coordinator_driver::share_partitions::SharePartitions;
use dohle_coordinator_driver::txn_coordinator::TxnCoordinators;
use dohle_coordinator_driver::txn_markers;
use dohle_log::LogManager;
use dohle_metadata_driver::peers::broker_connection::OwnKeys;
use dohle_metadata_driver::zab_peer::{self, OpenLimits, ZabPeerOptions};
use dohle_partition_driver::partitions::Partitions;
use dohle_partition_driver::replication_quotas::ReplicationQuotas;
use dohle_zab::{self as zab, Voters};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Like `node_with`, without per-API metrics.
pub async fn node(config: BrokerConfig) -> Arc<Node> {
    node_with(config, Metrics::new([]).unwrap()).await
}

/// Starts and registers node 1. Its partitions follow its metadata.
pub async fn node_with(config: BrokerConfig, metrics: Metrics) -> Arc<Node> {
    start(config, metrics, None).await
}

pub async fn node_with_hooks(config: BrokerConfig, hooks: Hooks) -> Arc<Node> {
    start(config, Metrics::new([]).unwrap(), Some(hooks)).await
}

async fn start(config: BrokerConfig, metrics: Metrics, hooks: Option<Hooks>) -> Arc<Node> {
    let me = NodeId(1);
    let storage: Arc<dyn Storage> = Arc::new(MemStorage::default());
    let dir = PathBuf::from("/data");
    let logs = LogManager::open(storage.clone(), vec![dir.clone()]).unwrap();
    let config = Arc::new(ArcSwap::from_pointee(config));
    let metadata = zab_peer::start(options(me, storage, &dir)).await.unwrap();
    metadata.joined().await.unwrap();
    let partitions = Arc::new(Partitions::new(me, Arc::new(logs), Vec::new(), 0));
    let groups = GroupCoordinators::new(me, config.clone(), partitions.clone());
    let transactions = TxnCoordinators::new(me, config.clone(), partitions.clone());
    let share_coordinators = ShareCoordinators::new(me, config.clone(), partitions.clone());
    let shares = SharePartitions::new(me);
    let listener = {
        let (partitions, config) = (partitions.clone(), config.clone());
        let (groups, transactions) = (groups.clone(), transactions.clone());
        let (share_coordinators, shares) = (share_coordinators.clone(), shares.clone());
        move |image: &Arc<MetadataImage>, delta: &MetadataDelta| {
            partitions.apply(
                image,
                delta,
                &config.load(),
                dohle_base::types::TimestampMs(0),
            );
            groups.apply(image, delta);
            transactions.apply(image, delta);
            share_coordinators.apply(image, delta);
            shares.apply(image, delta);
        }
    };
    metadata.attach(listener).await.unwrap();
    let mut broker = registration(me.0, None);
    broker.incarnation = metadata.incarnation();
    broker.cluster_id = metadata.image().cluster_id().to_owned();
    let reply = metadata.submit(Command::RegisterBroker(broker)).await;
    assert_eq!(reply, Ok(Reply::RegisterBroker(Ok(()))));
    let replication_quotas = Arc::new(ReplicationQuotas::new(config.clone()));
    let mut node = Node::without_hooks(NodeParts {
        id: me,
        replication_quotas,
        config,
        metadata,
        partitions,
        groups,
        transactions,
        share_coordinators,
        shares,
        metrics: Arc::new(metrics),
        log_levels: Arc::new(LogLevels::detached("info").unwrap()),
        check_listeners: CheckListeners::new(|_| Ok(())),
        own_keys: OwnKeys::default(),
    });
    node.hooks = Arc::new(hooks.unwrap_or_else(|| {
        let mut hooks = Hooks::default();
        crate::monitoring::diagnostics::register_handlers(&mut hooks);
        hooks
    }));
    let node = Arc::new(node);
    // This node serves no connections.
    drop(node.cluster.brokers.take_backlog());
    let (stop, stopping) = tokio::sync::watch::channel(false);
    let marked = node.txn_context.clone();
    tokio::spawn(async move {
        txn_markers::run(marked, stopping).await;
        drop(stop);
    });
    node
}

fn options(me: NodeId, storage: Arc<dyn Storage>, dir: &Path) -> ZabPeerOptions {
    ZabPeerOptions {
        node: me,
        voters: Voters::of([me]),
        directory: None,
        cluster_id: None,
        wanted_cluster: None,
        zab: zab::Settings::default(),
        links: None,
        dir: dir.join(dohle_log::ZAB_DIR),
        storage,
        schema: Arc::new(OptionsTables),
        settings: Settings {
            num_partitions: 1,
            default_replication_factor: Some(1),
            unclean_leader_election: false,
            durable_acks: true,
            min_insync_replicas: 1,
            is_min_insync_replicas_set: true,
            node: me,
        },
        open: OpenLimits::default(),
        mutation_windows: Default::default(),
        snapshot_after_bytes: 8 << 20,
        metrics: Arc::new(Metrics::new([]).unwrap()),
    }
}
