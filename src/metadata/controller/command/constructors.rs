//! Constructors for the common forms of commands.

use super::{
    AlterConfigOp, AlterReassignments, AlterResourceConfigs, ChangeBroker, Command, CreatableTopic,
    CreatePartitions, CreatePartitionsTopic, CreateTopics, IncrementalAlterConfigs, OpType,
    Reassignment,
};
use crate::image::delta::ConfigResource;
use dohle_base::config::ConfigText;
use dohle_base::types::{NodeId, PartitionId, Zxid};

impl Command {
    pub fn create_topics(topics: Vec<CreatableTopic>) -> Self {
        Self::CreateTopics(CreateTopics {
            topics,
            validate_only: false,
        })
    }

    /// `count` is the topic's new partition count. The controller places the replicas.
    pub fn create_partitions(topic: impl Into<String>, count: i32) -> Self {
        Self::CreatePartitions(CreatePartitions {
            topics: vec![CreatePartitionsTopic {
                name: topic.into(),
                count,
                assignments: None,
            }],
            validate_only: false,
        })
    }

    /// Keeps the configs that `ops` does not name.
    pub fn alter_configs(resource: ConfigResource, ops: Vec<AlterConfigOp>) -> Self {
        Self::IncrementalAlterConfigs(IncrementalAlterConfigs {
            resources: vec![AlterResourceConfigs { resource, ops }],
            validate_only: false,
        })
    }

    /// An unthrottled reassignment that may change the replication factor. `None` cancels a running reassignment.
    pub fn reassign(
        topic: impl Into<String>,
        partition: PartitionId,
        replicas: Option<Vec<NodeId>>,
    ) -> Self {
        Self::AlterReassignments(AlterReassignments {
            partitions: vec![Reassignment {
                topic: topic.into(),
                partition,
                replicas,
            }],
            allow_replication_factor_change: true,
            throttled: None,
        })
    }
}

impl AlterConfigOp {
    pub fn set(name: impl Into<ConfigText>, value: impl Into<ConfigText>) -> Self {
        Self {
            name: name.into(),
            op: OpType::Set,
            value: Some(value.into()),
        }
    }
}

impl ChangeBroker {
    /// Changes nothing until a field is set.
    pub fn new(id: NodeId, epoch: Zxid) -> Self {
        Self {
            id,
            epoch,
            fenced: None,
            in_controlled_shutdown: None,
            offline_directories: None,
            cordoned_directories: None,
            gone_with: None,
            disk_health: None,
        }
    }

    pub fn set_fenced(id: NodeId, epoch: Zxid, fenced: bool) -> Self {
        Self {
            fenced: Some(fenced),
            ..Self::new(id, epoch)
        }
    }
}
