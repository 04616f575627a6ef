//! The handles that every API needs, and the few queries that span several of them.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::Duration;

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::clients::client_activity::ClientActivities;
use crate::clients::client_metrics::ClientMetrics;
use crate::clients::client_quotas::ClientQuotas;
use crate::clients::denials::Denials;
use crate::clock::wall_clock;
use crate::coordinators::group_coordinator::GroupCoordinators;
use crate::coordinators::group_lag::GroupLag;
use crate::coordinators::producer_id_manager::ProducerIdManager;
use crate::coordinators::share_coordinator::ShareCoordinators;
use crate::coordinators::share_partitions::SharePartitions;
use crate::coordinators::txn_coordinator::TxnCoordinators;
use crate::ensemble::zab_peer::{AddVoter, MetadataHandle, Quorum, RemoveVoter, SubmitError};
use crate::links::Links;
use crate::monitoring::rates::Rates;
use crate::peers::broker_connection::OwnKeys;
use crate::peers::broker_pool::BrokerPool;
use crate::quorum_wait::QuorumWait;
use crate::replicas::isolation::IsolatedPartitions;
use crate::replicas::partition::Partition;
use crate::replicas::partitions::Partitions;
use crate::replicas::replication_quotas::ReplicationQuotas;
use crate::storage::cold_reads::ColdReads;
use crate::topic_lists::TopicLists;
use dohle_base::config::broker::refused_change;
use dohle_base::config::{AuthorizerClass, BrokerConfig, ConfigOverrides, InvalidConfig};
use dohle_base::error::ErrorCode;
use dohle_base::logging::LogLevels;
use dohle_base::metrics::Metrics;
use dohle_base::rate_windows::Windows;
use dohle_base::types::{NodeId, PartitionId, ProducerId, TimestampMs, TopicId};
use dohle_controller::command::{ApiError, Command, CreatableTopic, Reply};
use dohle_controller::handover;
use dohle_controller::image::MetadataImage;
use dohle_explain::diagnostics::Health;
use dohle_replication::fetch_session::SessionCache;
use dohle_security::Authorizer;
use dohle_zab::Status;

/// The longest that a request for an unknown resource waits for this node to sync its metadata.
const SYNC_WITHIN: Duration = Duration::from_millis(500);

pub struct NodeParts {
    pub id: NodeId,
    pub config: Arc<ArcSwap<BrokerConfig>>,
    pub metadata: MetadataHandle,
    pub partitions: Arc<Partitions>,
    pub groups: Arc<GroupCoordinators>,
    pub transactions: Arc<TxnCoordinators>,
    pub share_coordinators: Arc<ShareCoordinators>,
    pub shares: Arc<SharePartitions>,
    pub replication_quotas: Arc<ReplicationQuotas>,
    pub metrics: Arc<Metrics>,
    pub log_levels: Arc<LogLevels>,
    pub check_listeners: CheckListeners,
    pub own_keys: OwnKeys,
    pub links: Links,
}

/// Checks that the listeners of a changed config can replace the current ones. This reads their keys.
pub struct CheckListeners(Box<CheckWanted>);

type CheckWanted = dyn Fn(&BrokerConfig) -> Result<(), String> + Send + Sync;

impl CheckListeners {
    pub fn new(
        check: impl Fn(&BrokerConfig) -> Result<(), String> + Send + Sync + 'static,
    ) -> Self {
        Self(Box::new(check))
    }
}

impl std::fmt::Debug for CheckListeners {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("CheckListeners")
    }
}

#[derive(Debug)]
pub struct Node {
    pub id: NodeId,
    pub partitions: Arc<Partitions>,
    pub groups: Arc<GroupCoordinators>,
    pub transactions: Arc<TxnCoordinators>,
    pub share_coordinators: Arc<ShareCoordinators>,
    pub shares: Arc<SharePartitions>,
    pub replication_quotas: Arc<ReplicationQuotas>,
    pub metrics: Arc<Metrics>,
    pub log_levels: Arc<LogLevels>,
    pub authorizer: Authorizer,
    pub denials: Denials,
    pub quotas: ClientQuotas,
    pub clients: ClientActivities,
    pub client_metrics: ClientMetrics,
    pub fetch_sessions: Mutex<SessionCache>,
    pub cold_reads: ColdReads,
    pub topic_lists: TopicLists,
    pub group_lag: GroupLag,
    pub rates: Rates,
    /// The balancer's planned work; 0 unless this node is the active controller.
    pub(crate) replicas_to_copy: AtomicUsize,
    pub brokers: BrokerPool,
    pub isolated: IsolatedPartitions,
    pub(crate) share_questions: crate::coordinators::share_state::StateRequests,
    pub links: Links,
    pub own_keys: OwnKeys,
    /// Empty until the startup code assigns the hooks that the HTTP server already uses.
    pub hooks: Arc<crate::hooks::Hooks>,
    config: Arc<ArcSwap<BrokerConfig>>,
    pub metadata: MetadataHandle,
    producer_ids: ProducerIdManager,
    side_effects: QuorumWait,
    changes: QuorumWait,
    check_listeners: CheckListeners,
    stopping: watch::Sender<bool>,
}

impl Node {
    pub fn new(parts: NodeParts) -> Self {
        let NodeParts {
            id,
            config,
            metadata,
            partitions,
            groups,
            transactions,
            share_coordinators,
            shares,
            replication_quotas,
            metrics,
            log_levels,
            check_listeners,
            own_keys,
            links,
        } = parts;
        let options = config.load_full();
        let slots = options.max_incremental_fetch_session_cache_slots;
        let windows = Windows::of(options.quota_window_num, options.quota_window_size_seconds);
        let authorizer = authorizer(&options);
        let cold_reads = ColdReads::new(Arc::clone(&config), Arc::clone(&metrics));
        Self {
            id,
            partitions,
            groups,
            transactions,
            share_coordinators,
            shares,
            replication_quotas,
            cold_reads,
            topic_lists: TopicLists::default(),
            group_lag: GroupLag::default(),
            rates: Rates::default(),
            replicas_to_copy: AtomicUsize::new(0),
            brokers: BrokerPool::default(),
            isolated: IsolatedPartitions::default(),
            share_questions: Default::default(),
            hooks: Arc::default(),
            links,
            own_keys,
            metrics,
            log_levels,
            authorizer,
            denials: Denials::default(),
            quotas: ClientQuotas::new(windows),
            clients: ClientActivities::default(),
            client_metrics: ClientMetrics::default(),
            fetch_sessions: Mutex::new(SessionCache::new(usize::try_from(slots).unwrap_or(0))),
            config,
            metadata,
            producer_ids: ProducerIdManager::default(),
            side_effects: QuorumWait::for_a_side_effect(),
            changes: QuorumWait::for_a_change(),
            check_listeners,
            stopping: watch::Sender::new(false),
        }
    }

    /// Ends all long polls, on shutdown.
    pub fn give_up_waits(&self) {
        self.stopping.send_replace(true);
    }

    /// Resolves once `give_up_waits` has been called.
    pub async fn waits_given_up(&self) {
        // The sender lives as long as the node.
        let _ = self
            .stopping
            .subscribe()
            .wait_for(|stopping| *stopping)
            .await;
    }

    /// The current config, including dynamic overrides.
    pub fn config(&self) -> Arc<BrokerConfig> {
        self.config.load_full()
    }

    /// Checks that this broker could use the listeners that result from `overrides`.
    pub fn check_listeners(&self, overrides: &ConfigOverrides) -> Result<(), InvalidConfig> {
        let config = self.config();
        let changed = config.with_node(overrides);
        if !config.differs_in_listeners(&changed) {
            return Ok(());
        }
        (self.check_listeners.0)(&changed).map_err(refused_change)
    }

    /// Committed metadata, as of this node's last applied commit.
    pub fn metadata(&self) -> Arc<MetadataImage> {
        self.metadata.image()
    }

    /// This node's input to `dohle explain`.
    pub fn health(&self) -> Health {
        let waiting = self.metadata.waiting();
        let waiting = waiting.filter(|waiting| waiting.is_cut_off());
        Health {
            broker: self.id.0,
            cut_off: waiting.map(|waiting| waiting.missing_in_words().collect()),
            offline: self.partitions.offline_count(),
            produce: crate::monitoring::rates::recent_produces(self),
        }
    }

    /// Whether a node has just disconnected, which the metadata may not reflect yet.
    pub fn has_lost(&self, node: NodeId) -> bool {
        self.metadata.has_lost(node)
    }

    /// The voters that this node cannot reach, once it has lost the quorum. Its clients see their partitions as leaderless.
    pub fn unreachable(&self) -> Vec<NodeId> {
        let waiting = self.metadata.waiting();
        let waiting = waiting.filter(|waiting| waiting.is_cut_off());
        waiting.map_or_else(Vec::new, |waiting| waiting.missing().collect())
    }

    pub fn lost_servers(&self) -> Vec<NodeId> {
        self.metadata.lost_servers()
    }

    /// Returns metadata that satisfies `is_found`, or else is no older than this call, and so includes everything that any node has reported to
    /// a client. Falls back to the local image if no leader responds soon.
    pub async fn metadata_with(
        &self,
        is_found: impl Fn(&MetadataImage) -> bool,
    ) -> Arc<MetadataImage> {
        if self.metadata.leader().is_none() {
            return self.metadata();
        }
        let current = self.current_metadata_with(is_found, SYNC_WITHIN).await;
        current.unwrap_or_else(|| self.metadata())
    }

    /// Like `metadata_with`, for callers that must not see stale state. Returns `None` if no leader responds in time.
    pub async fn current_metadata_with(
        &self,
        is_found: impl Fn(&MetadataImage) -> bool,
        within: Duration,
    ) -> Option<Arc<MetadataImage>> {
        let image = self.metadata();
        if is_found(&image) {
            return Some(image);
        }
        let synced = tokio::time::timeout(within, self.metadata.sync()).await;
        matches!(synced, Ok(Ok(()))).then(|| self.metadata())
    }

    /// Submits a command to the controller. Resolves once this node has applied the commit.
    pub async fn submit(&self, command: Command) -> Result<Reply, SubmitError> {
        if let Some(refused) = self.refuse_for_want_of_room(&command) {
            return Ok(refused);
        }
        if handover::is_planned(&command) {
            return Box::pin(self.submit_with_handover(command)).await;
        }
        self.metadata.submit(command).await
    }

    /// Like `submit`, for a side effect of another request. Fails quickly if there is no quorum.
    pub async fn submit_soon(&self, command: Command) -> Result<Reply, SubmitError> {
        let decided = self.submit(command);
        self.side_effects.wait(|| self.has_leader(), decided).await
    }

    /// Like `submit`, for a request without a timeout. Waits as long as there is an active controller.
    pub async fn submit_while_led(&self, command: Command) -> Result<Reply, SubmitError> {
        let decided = self.submit(command);
        self.changes.wait(|| self.has_leader(), decided).await
    }

    fn has_leader(&self) -> bool {
        self.metadata.leader().is_some()
    }

    /// Rejects new topics and partitions when the disk has room for little more than their logs and metadata records.
    fn refuse_for_want_of_room(&self, command: &Command) -> Option<Reply> {
        let count = match command {
            Command::CreateTopics(command) => command.topics.len(),
            Command::CreatePartitions(command) => command.topics.len(),
            _ => return None,
        };
        let error = self.partitions.log_dirs().refuse_creation()?;
        Some(match command {
            Command::CreateTopics(_) => Reply::CreateTopics(vec![Err(error); count]),
            _ => Reply::CreatePartitions(vec![Err(error); count]),
        })
    }

    /// A unique id for an idempotent producer.
    pub async fn generate_producer_id(&self) -> Result<ProducerId, ErrorCode> {
        self.producer_ids.generate(self).await
    }

    /// The settings for creating a topic automatically. Internal topics and those in `create.topics` have their own.
    pub fn creatable_topic(&self, name: &str) -> CreatableTopic {
        let config = self.config();
        let declared = dohle_base::config::declared_topics::of(&config);
        let declared = declared.iter().find(|topic| topic.name == name);
        dohle_base::internal_topics::of_coordinator(name)
            .map(|topic| self.creatable_internal_topic(topic))
            .or_else(|| declared.map(dohle_controller::declared_topics::creatable))
            .unwrap_or_else(|| CreatableTopic::with_defaults(name))
    }

    /// The node id of the active controller, or -1 if there is none.
    pub fn controller_id(&self) -> NodeId {
        self.metadata.leader().unwrap_or(NodeId::NONE)
    }

    /// This node's most recently published ensemble status.
    pub fn ensemble_status(&self) -> Option<Arc<Status>> {
        self.metadata.last_status()
    }

    /// Whether `node` has been a voter since this node started, or is listed in `ensemble.voters`.
    pub fn knows_as_voter(&self, node: NodeId) -> bool {
        let config = self.config();
        let mut named = config.ensemble_voters.iter();
        self.metadata.has_seen_vote(node) || named.any(|voter| voter.node == node.0)
    }

    /// The ensemble, as its leader sees it. Fails quickly without a leader, because the caller may be diagnosing exactly that.
    pub async fn describe_quorum(&self) -> Result<Quorum, ApiError> {
        let told = self.metadata.describe_quorum();
        Ok(self.side_effects.wait(|| self.has_leader(), told).await?)
    }

    pub async fn add_voter(&self, voter: AddVoter) -> Result<(), ApiError> {
        self.metadata.add_voter(voter).await
    }

    pub async fn remove_voter(&self, voter: RemoveVoter) -> Result<(), ApiError> {
        self.metadata.remove_voter(voter).await
    }

    pub fn now(&self) -> TimestampMs {
        wall_clock()
    }

    pub fn has_just_died(&self, broker: NodeId) -> bool {
        self.partitions.isr_changes().has_just_died(broker)
    }

    /// Looks up a local partition. Fails with `NOT_LEADER_OR_FOLLOWER` if only other brokers have it, and with `KAFKA_STORAGE_ERROR` if its log
    /// directory is offline.
    pub fn partition_by_name(
        &self,
        topic: &str,
        index: PartitionId,
    ) -> Result<Arc<Partition>, ErrorCode> {
        self.partitions.by_name(topic, index).map_err(|code| {
            match self.metadata().partition(topic, index) {
                Some(_) if code != ErrorCode::KafkaStorageError => ErrorCode::NotLeaderOrFollower,
                _ => code,
            }
        })
    }

    pub fn partition_by_id(
        &self,
        topic: TopicId,
        index: PartitionId,
    ) -> Result<Arc<Partition>, ErrorCode> {
        self.partitions.by_id(topic, index).map_err(|code| {
            let image = self.metadata();
            match image.topic_by_id(topic).map(|t| t.partition(index)) {
                Some(Some(_)) if code != ErrorCode::KafkaStorageError => {
                    ErrorCode::NotLeaderOrFollower
                }
                Some(Some(_)) => code,
                Some(None) => ErrorCode::UnknownTopicOrPartition,
                None => code,
            }
        })
    }
}

/// The configured authorizer.
pub fn authorizer(config: &BrokerConfig) -> Authorizer {
    match config.authorizer_class_name {
        AuthorizerClass::None => Authorizer::AllowAll,
        AuthorizerClass::Standard => {
            Authorizer::standard(&config.super_users, config.allow_everyone_if_no_acl_found)
        }
    }
}
