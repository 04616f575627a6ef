//! The handle that this crate's tasks and threads receive, and through which the node submits commands and looks up partitions.

use std::sync::Arc;

use crate::isolation::IsolatedPartitions;
use crate::partition::Partition;
use crate::partitions::Partitions;
use crate::storage::repairs::Repairs;
use dohle_base::error::ErrorCode;
use dohle_base::types::{LeaderEpoch, PartitionId, TopicId};
use dohle_controller::command::{ApiError, Command, Reply};
use dohle_controller::handover;
use dohle_metadata_driver::Cluster;
use dohle_metadata_driver::zab_peer::SubmitError;
use dohle_tiered_logic::{TierChange, TierCommand, TierKey};

/// This node's partitions as members of a cluster.
///
/// Commands are submitted here instead of to [`Cluster`], because the local replicas may have to drain first, and a full disk refuses new topics.
#[derive(Debug)]
pub struct Replicas {
    pub cluster: Arc<Cluster>,
    pub partitions: Arc<Partitions>,
    pub isolated: IsolatedPartitions,
    pub repairs: Repairs,
}

impl Replicas {
    pub fn new(cluster: Arc<Cluster>, partitions: Arc<Partitions>) -> Self {
        Self {
            cluster,
            repairs: Repairs::new(Arc::clone(partitions.repair_signals())),
            partitions,
            isolated: IsolatedPartitions::default(),
        }
    }

    /// Submits a command to the controller. Resolves once this node has applied the commit.
    pub async fn submit(&self, command: Command) -> Result<Reply, SubmitError> {
        if let Some(refused) = self.reject_if_low_on_space(&command) {
            return Ok(refused);
        }
        if handover::is_planned(&command) {
            return self.submit_with_handover(command).await;
        }
        self.cluster.metadata.submit(command).await
    }

    /// Like `submit`, for a side effect of another request. Fails quickly if there is no quorum.
    pub async fn submit_soon(&self, command: Command) -> Result<Reply, SubmitError> {
        let decided = self.submit(command);
        self.cluster.wait_briefly(decided).await
    }

    /// Like `submit`, for a request without a timeout. Waits as long as there is an active controller.
    pub async fn submit_while_led(&self, command: Command) -> Result<Reply, SubmitError> {
        let decided = self.submit(command);
        self.cluster.wait_while_led(decided).await
    }

    /// Rejects new topics and partitions when the disk has room for little more than their logs and metadata records.
    fn reject_if_low_on_space(&self, command: &Command) -> Option<Reply> {
        let count = match command {
            Command::CreateTopics(command) => command.topics.len(),
            Command::CreatePartitions(command) => command.topics.len(),
            _ => return None,
        };
        let dirs = self.partitions.log_dirs();
        let error = (dirs.refuse_creation())
            .or_else(|| dirs.refuse_replicas(self.new_local_replicas(command)))?;
        Some(match command {
            Command::CreateTopics(_) => Reply::CreateTopics(vec![Err(error); count]),
            _ => Reply::CreatePartitions(vec![Err(error); count]),
        })
    }

    /// This broker's share of the replicas that a command creates, if they are spread evenly. Defaults count as 1.
    fn new_local_replicas(&self, command: &Command) -> u64 {
        let (image, mut replicas) = (self.cluster.metadata(), 0_u64);
        let count = |count: i64| u64::try_from(count).unwrap_or(1);
        match command {
            Command::CreateTopics(command) => {
                let topics = command.topics.iter();
                for topic in topics.filter(|topic| image.topic(&topic.name).is_none()) {
                    replicas +=
                        count(topic.num_partitions.into()) * count(topic.replication_factor.into());
                }
            }
            Command::CreatePartitions(command) => {
                for topic in &command.topics {
                    let existing = image
                        .topic(&topic.name)
                        .map(|known| known.partition_count());
                    replicas += existing.map_or(0, |existing| {
                        count(i64::from(topic.count) - existing as i64)
                    });
                }
            }
            _ => {}
        }
        // The controller rejects such a request for its size, with Kafka's error.
        let is_plausible = replicas <= 100_000;
        u64::from(is_plausible) * replicas / image.brokers().count().max(1) as u64
    }

    /// Sends a change of a head to the controller. When it succeeds, this node has applied the change.
    pub async fn change_tier(
        &self,
        key: TierKey,
        leader_epoch: LeaderEpoch,
        change: TierChange,
    ) -> Result<(), ApiError> {
        let command = TierCommand {
            key,
            leader_epoch,
            change,
        };
        match self.submit_while_led(command.to_command()).await? {
            Reply::Done(result) => result,
            _ => Err(ErrorCode::UnknownServerError.into()),
        }
    }

    /// Looks up a local partition. Fails with `NOT_LEADER_OR_FOLLOWER` if only other brokers have it, and with `KAFKA_STORAGE_ERROR` if its log
    /// directory is offline.
    pub fn partition_by_name(
        &self,
        topic: &str,
        index: PartitionId,
    ) -> Result<Arc<Partition>, ErrorCode> {
        self.partitions.by_name(topic, index).map_err(|code| {
            match self.cluster.metadata().partition(topic, index) {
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
            let image = self.cluster.metadata();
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
