//! A complete in-memory node for the API tests.

use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use arc_swap::ArcSwap;
use bytes::BytesMut;
use kafka_protocol::protocol::Encodable;

use super::{APIS, BrokerHosts, RefusedBatches, RequestContext, Unsettled};
use crate::config::BrokerConfig;
use crate::controller::command::{CreatableTopic, CreateTopics};
use crate::controller::schema::OptionsTables;
use crate::controller::testing::registration;
use crate::controller::{Command, MetadataDelta, MetadataImage, Reply, Settings};
use crate::disk::memory::MemStorage;
use crate::log::{LogManager, storage::Storage};
use crate::logging::LogLevels;
use crate::metrics::Metrics;
use crate::runtime::broker_connection::OwnKeys;
use crate::runtime::client_activity::Activity;
use crate::runtime::group_coordinator::GroupCoordinators;
use crate::runtime::links::Links;
use crate::runtime::partitions::Partitions;
use crate::runtime::replication_quotas::ReplicationQuotas;
use crate::runtime::share_coordinator::ShareCoordinators;
use crate::runtime::share_partitions::{ShareConnection, SharePartitions};
use crate::runtime::txn_coordinator::TxnCoordinators;
use crate::runtime::zab_peer::{self, OpenLimits, ZabPeerOptions};
use crate::runtime::{CheckListeners, Node, NodeParts, txn_markers};
use crate::security::Principal;
use crate::types::NodeId;
use crate::zab::{self, Voters};

pub(super) const LISTENER: &str = "PLAINTEXT";

/// Node 1, registered, with its partitions following its metadata.
pub(crate) async fn node(config: BrokerConfig) -> Arc<Node> {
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
            partitions.apply(image, delta, &config.load(), crate::types::TimestampMs(0));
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
    let node = Arc::new(Node::new(NodeParts {
        id: me,
        replication_quotas,
        config,
        metadata,
        partitions,
        groups,
        transactions,
        share_coordinators,
        shares,
        metrics: Arc::new(Metrics::new(APIS.iter().map(|api| (api.key, api.name))).unwrap()),
        log_levels: Arc::new(LogLevels::detached("info").unwrap()),
        check_listeners: CheckListeners::new(|_| Ok(())),
        own_keys: OwnKeys::default(),
        links: Links::new(Arc::new(|_| Err("there is no other cluster".to_owned()))),
    }));
    let (stop, stopping) = tokio::sync::watch::channel(false);
    let marked = node.clone();
    tokio::spawn(async move {
        txn_markers::run(marked, stopping).await;
        drop(stop);
    });
    node
}

/// One partition, with the broker's options.
pub(super) async fn make_topic(node: &Arc<Node>, name: &str) {
    let made = Command::CreateTopics(CreateTopics {
        topics: vec![CreatableTopic::with_defaults(name)],
        validate_only: false,
    });
    let reply = node.submit(made).await.unwrap();
    assert!(
        matches!(&reply, Reply::CreateTopics(made) if made[0].is_ok()),
        "{reply:?}"
    );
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
        dir: dir.join(crate::log::ZAB_DIR),
        storage,
        schema: Arc::new(OptionsTables),
        settings: Settings {
            num_partitions: 1,
            default_replication_factor: 1,
            unclean_leader_election: false,
            durable_acks: true,
            min_insync_replicas: 1,
            node: me,
        },
        open: OpenLimits::default(),
        mutation_windows: Default::default(),
        snapshot_after_bytes: 8 << 20,
        metrics: Arc::new(Metrics::new([]).unwrap()),
    }
}

pub(super) fn context(node: &Arc<Node>, version: i16) -> RequestContext {
    RequestContext {
        node: node.clone(),
        version,
        correlation_id: 1,
        client_id: None,
        client: (Ipv4Addr::LOCALHOST, 50_000).into(),
        principal: Principal::anonymous(),
        may_have_tokens: true,
        listener: LISTENER.into(),
        broker_hosts: BrokerHosts::default(),
        unsettled: Unsettled::default(),
        refused: RefusedBatches::default(),
        shares: ShareConnection::default(),
        pace: Arc::default(),
        activity: Activity::of((Ipv4Addr::LOCALHOST, 50_000).into()),
    }
}

/// A reply that its version cannot carry is a bug that only a client would find.
pub(super) fn check_encodes(response: &impl Encodable, version: i16) {
    let mut bytes = BytesMut::new();
    response.encode(&mut bytes, version).unwrap();
}
