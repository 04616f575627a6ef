//! Compatibility between two releases during a rolling upgrade.
//!
//! A node skips unknown fields but cannot read unknown kinds of commands or records. Each node therefore registers the newest kinds that
//! it can read, and a new kind is used only when every node supports it.

use crate::command::{Command, OpType};
use crate::image::MetadataImage;
use crate::links::{LinkCommand, Trouble};
use crate::records::services::ServiceCommand;
use dohle_base::config::service_topic_options::handling;
use dohle_base::types::NodeId;

/// The format that adds replication, elections, reassignments, logins, ACLs and quotas. Earlier releases reported no format.
const REPLICAS: u32 = 2;
/// Cluster links.
const LINKS: u32 = 3;
/// Share groups. Any broker may coordinate one, or lead a partition that one reads.
const SHARE_GROUPS: u32 = 4;
/// Streams groups. An older coordinator would skip their records and treat them as classic groups.
const STREAMS_GROUPS: u32 = 5;
/// A cluster link records which promoted topics were deleted, and where its reverse link skipped records.
pub(crate) const DELETED_OF_LINKS: u32 = 6;
/// The heads of remote tiers.
const TIERED_STORAGE: u32 = 7;
/// The topic options of the schema registry.
pub const SCHEMA_REGISTRY: u32 = 7;
/// Rule sets and validation settings in the schema registry. An older leader of `_schemas` would drop them.
pub const SCHEMA_RULES: u32 = 8;
/// `replication.transport=bucket`. An older broker cannot resolve pointers to batches. `configs/transport.rs` checks this format.
pub(crate) const BUCKET_TRANSPORT: u32 = 9;
/// The topic options of Iceberg tables. An older broker would write no data files, and its retention would not wait for the table.
pub const TABLES: u32 = 10;
/// Quorum sets. An older controller would elect a member that lacks committed records.
pub const QUORUM_ACKS: u32 = 11;

/// The newest format that this release can read.
pub const NEWEST: u32 = QUORUM_ACKS;

/// A node that prevents quorum sets, because it would exit on reading one, or might.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ReleaseObstacle {
    #[error("node {0} runs an older release")]
    Older(NodeId),
    #[error("node {0} is unreachable and may run an older release")]
    Unknown(NodeId),
}

impl ReleaseObstacle {
    pub fn is_certain(&self) -> bool {
        matches!(self, Self::Older(_))
    }
}

impl Command {
    /// The format that a node must support to read this command and act on its records.
    fn kind(&self) -> u32 {
        if matches!(ServiceCommand::of(self), Some(ServiceCommand::Tier(_))) {
            return TIERED_STORAGE;
        }
        match self {
            Self::FormatCluster(_)
            | Self::RegisterBroker(_)
            | Self::ChangeBroker(_)
            | Self::UnregisterBroker(_)
            | Self::DeleteTopics(_)
            | Self::CreatePartitions(_)
            | Self::ReplaceConfigs(_)
            | Self::IncrementalAlterConfigs(_)
            | Self::AllocateProducerIds(_)
            | Self::AssignReplicasToDirs(_)
            | Self::UpdateFeatures(_) => 1,
            // An older node would not replicate a topic that has several replicas.
            Self::CreateTopics(create) => {
                let several = create.topics.iter().any(|topic| {
                    let mut assigned = topic.assignments.iter();
                    topic.replication_factor > 1
                        || assigned.any(|assignment| assignment.brokers.len() > 1)
                });
                if several { REPLICAS } else { 1 }
            }
            Self::AlterPartition(_)
            | Self::ElectLeaders(_)
            | Self::RebalanceLeaders(_)
            | Self::AlterReassignments(_)
            | Self::MarkBrokers(_)
            | Self::Security(_)
            | Self::Paid(_) => REPLICAS,
            Self::Link(LinkCommand::Report(report))
                if report.trouble.trouble == Trouble::Passed =>
            {
                DELETED_OF_LINKS
            }
            Self::Link(_) => LINKS,
        }
    }
}

impl Command {
    /// The format that a node must support for the topic options in this command. An older node would ignore them: it would accept records without a schema, or
    /// let a topic enable tiered storage too early.
    fn kind_of_options(&self) -> u32 {
        let kind_of = |name: &str, value: Option<&str>| {
            let is_true = value.is_some_and(|value| value.trim().eq_ignore_ascii_case("true"));
            match name {
                "remote.storage.enable" if is_true => TIERED_STORAGE,
                _ => handling(name).map_or(1, |service| service.metadata_format),
            }
        };
        let newest = match self {
            Self::CreateTopics(create) => {
                let entries = create.topics.iter().flat_map(|topic| &topic.configs);
                entries
                    .map(|entry| kind_of(&entry.name, entry.value.as_deref()))
                    .max()
            }
            Self::ReplaceConfigs(replace) => {
                let entries = replace
                    .resources
                    .iter()
                    .flat_map(|resource| &resource.configs);
                entries
                    .map(|entry| kind_of(&entry.name, entry.value.as_deref()))
                    .max()
            }
            Self::IncrementalAlterConfigs(alter) => {
                let ops = alter.resources.iter().flat_map(|resource| &resource.ops);
                let sets = ops.filter(|op| op.op != OpType::Delete);
                sets.map(|op| kind_of(&op.name, op.value.as_deref())).max()
            }
            _ => None,
        };
        newest.unwrap_or(1)
    }
}

impl MetadataImage {
    /// Returns a node that cannot read the command or its records.
    pub fn too_old_for(&self, command: &Command) -> Option<NodeId> {
        let kind = command.kind().max(command.kind_of_options());
        let mut old = self.brokers().filter(|broker| broker.reads < kind);
        old.next().map(|broker| broker.id)
    }

    /// Returns a node that cannot read quorum sets.
    pub fn too_old_for_quorum_acks(&self) -> Option<NodeId> {
        let old = self.brokers().find(|broker| broker.reads < QUORUM_ACKS);
        old.map(|broker| broker.id)
    }

    /// Whether every node supports share groups.
    pub fn serves_share_groups(&self) -> bool {
        self.brokers().all(|broker| broker.reads >= SHARE_GROUPS)
    }

    /// Whether every node supports streams groups.
    pub fn serves_streams_groups(&self) -> bool {
        self.brokers().all(|broker| broker.reads >= STREAMS_GROUPS)
    }

    /// Whether every node can read the heads of remote tiers.
    pub fn supports_tiered_storage(&self) -> bool {
        self.brokers().all(|broker| broker.reads >= TIERED_STORAGE)
    }

    /// Whether every node can read `LinkRecord::Deleted`.
    pub(crate) fn notes_deleted_of_links(&self) -> bool {
        self.brokers()
            .all(|broker| broker.reads >= DELETED_OF_LINKS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::RegisterBroker;
    use crate::testing::{cluster_of, registration, run, topic};

    #[test]
    fn enabling_tiered_storage_names_the_older_node() {
        let mut image = cluster_of(&[(1, None), (2, None)]);
        let create = |value: &str| {
            let mut tiered = topic("t", 1, 1);
            tiered.configs.push(crate::command::ConfigEntry {
                name: "remote.storage.enable".into(),
                value: Some(value.into()),
            });
            Command::create_topics(vec![tiered])
        };
        assert_eq!(image.too_old_for(&create("true")), None);
        let older = RegisterBroker {
            reads: Some(DELETED_OF_LINKS),
            incarnation: uuid::Uuid::from_u128(4),
            ..registration(2, None)
        };
        run(&mut image, Command::RegisterBroker(older));
        assert_eq!(image.too_old_for(&create("true")), Some(NodeId(2)));
        assert_eq!(image.too_old_for(&create("false")), None);
    }

    #[test]
    fn new_kinds_wait_for_the_last_server_that_is_older() {
        let mut image = cluster_of(&[(1, None), (2, None)]);
        let create = |factor| Command::create_topics(vec![topic("t", 1, factor)]);
        let rebalance = Command::RebalanceLeaders(1);
        assert_eq!(image.too_old_for(&rebalance), None);
        assert!(image.serves_streams_groups());
        let older = RegisterBroker {
            reads: None,
            incarnation: uuid::Uuid::from_u128(4),
            ..registration(2, None)
        };
        run(&mut image, Command::RegisterBroker(older));
        let decoded = MetadataImage::from_snapshot(&image.to_snapshot(), image.applied()).unwrap();
        for image in [image, decoded] {
            assert_eq!(image.too_old_for(&rebalance), Some(NodeId(2)));
            assert_eq!(image.too_old_for(&create(2)), Some(NodeId(2)));
            assert_eq!(image.too_old_for(&create(1)), None);
            assert!(!image.serves_streams_groups());
        }
    }
}
