//! Builds usable metadata from a history with gaps and from the partition directories on a disk, for `dohle standalone` and `dohle log adopt`.
//!
//! A missing metadata record must never cause a deletion or grant access. An adopted topic therefore keeps all of its records. A remote tier is
//! neither retired nor purged without the metadata record that requested it. A resource does not become public because its ACLs are lost.

use std::collections::{BTreeMap, BTreeSet};

use uuid::Uuid;

use crate::cluster::features;
use crate::command::ConfigEntry;
use crate::configs::defaults::TopicDefaults;
use crate::image::MetadataImage;
use crate::image::delta::MetadataDelta;
use crate::image::node_list::NodeList;
use crate::records::services::ServiceRecord as _;
use crate::records::*;
use crate::security::security_image::SecurityRecord;
use crate::{tiers, topics};
use dohle_base::config::tiered_topic;
use dohle_base::types::{LeaderEpoch, NodeId, PartitionId, TopicId, Zxid};
use dohle_security::acl::{Acl, PatternType, Permission};
use dohle_security::{Operation, ResourceType};

/// The principal of the ACLs that `close_unprotected_resources` adds.
pub const PLACEHOLDER_PRINCIPAL: &str = "User:dohle-lost-acls";
/// A directory with a higher partition number is not a partition of a real topic.
const MAX_PARTITIONS: i32 = 1_000_000;

/// Which strays to adopt.
#[derive(Debug, Default)]
pub struct Selection {
    pub topic: Option<String>,
    pub topic_id: Option<TopicId>,
    pub new_name: Option<String>,
}

impl Selection {
    pub fn includes(&self, topic: &str, id: TopicId) -> bool {
        self.topic.iter().all(|name| name == topic) && self.topic_id.is_none_or(|own| own == id)
    }
}

/// The partition directories of one topic.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TopicOnDisk {
    pub name: String,
    pub id: TopicId,
    /// The last leader epoch of each partition that has a directory.
    pub epochs: BTreeMap<PartitionId, LeaderEpoch>,
    /// Partitions without a directory are created empty.
    pub partitions: i32,
    /// The defaults of a new topic, unless the history has a value.
    pub configs: Vec<ConfigEntry>,
}

/// Metadata under construction.
#[derive(Debug, Clone, Default)]
pub struct Draft {
    pub image: MetadataImage,
    /// The records that were added to the history.
    pub added: Vec<Record>,
    /// The topics whose deletion is in the history.
    deleted: BTreeSet<TopicId>,
}

impl Draft {
    pub fn new(image: MetadataImage) -> Self {
        Self {
            image,
            ..Self::default()
        }
    }

    /// Replays a proposal of the history. Returns false if a record had to be skipped, because it depends on a missing one.
    pub fn replay(&mut self, zxid: Zxid, records: &[Record]) -> bool {
        self.image.applied = zxid;
        let mut is_whole = true;
        for record in records {
            if let Record::Topic(topic) = record
                && let Some(topic_id) = self.image.topic_id(&topic.name)
            {
                // The name was reused, so the earlier topic was deleted.
                for record in self.removal(topic_id) {
                    self.apply(&record);
                }
                is_whole = false;
            }
            is_whole &= self.apply(record);
        }
        is_whole
    }

    fn apply(&mut self, record: &Record) -> bool {
        if let Record::RemoveTopic(removal) = record {
            self.deleted.insert(removal.topic_id);
        }
        let (zxid, mut delta) = (self.image.applied, MetadataDelta::default());
        self.image.replay(zxid, record, &mut delta).is_ok()
    }

    pub fn add(&mut self, records: impl IntoIterator<Item = Record>) {
        for record in records {
            if self.apply(&record) {
                self.added.push(record);
            }
        }
    }

    /// The records for a deletion that is missing from the history.
    pub fn removal(&self, topic_id: TopicId) -> Vec<Record> {
        let mut records = topics::used_ids::on_deletion(&self.image, [topic_id]);
        records.push(Record::RemoveTopic(RemoveTopicRecord { topic_id }));
        records
    }

    pub fn was_deleted(&self, topic: TopicId) -> bool {
        self.deleted.contains(&topic)
    }

    pub fn has_tier(&self, topic: TopicId) -> bool {
        self.image.tiers().any(|((id, _), _)| id == topic)
    }

    /// Why `topic` cannot be adopted under its name.
    pub fn obstacle(&self, topic: &TopicOnDisk) -> Option<String> {
        let name = &topic.name;
        let known = self.image.topic_by_id(topic.id);
        if topic.partitions > MAX_PARTITIONS {
            return Some(format!("it has more than {MAX_PARTITIONS} partitions"));
        }
        match (known, self.image.topic_id(name)) {
            (Some(known), _) if *known.name != **name => {
                Some(format!("its topic id belongs to topic {}", known.name))
            }
            (Some(_), _) => None,
            (None, Some(_)) => Some(format!("another topic is named {name}")),
            (None, None) => {
                let checked = topics::validate_name(name)
                    .and_then(|()| topics::check_collision(&self.image, name));
                checked.err().map(|error| error.to_string())
            }
        }
    }

    /// Creates the topic or its missing partitions, with `node` as their only replica. Raises each partition's leader epoch to at least the last
    /// epoch in its log.
    pub fn adopt(&mut self, node: NodeId, topic: &TopicOnDisk) {
        let (topic_id, name) = (topic.id, &topic.name);
        if self.image.topic_by_id(topic_id).is_none() {
            let own = self.image.configs(ConfigResourceType::Topic, name);
            let missing = topic
                .configs
                .iter()
                .filter(|entry| !own.contains_key(&entry.name));
            let known = self.image.service_record::<TopicDefaults>(&topic_id);
            let mut defaults = known.ok().flatten().unwrap_or_default();
            for entry in missing.clone() {
                defaults.inherit(&entry.name, entry.value.as_deref().unwrap_or_default());
            }
            let configs: Vec<Record> = missing
                .map(|entry| topic_option(name, &entry.name, entry.value.as_deref()))
                .collect();
            self.add([Record::Topic(TopicRecord {
                name: name.clone(),
                id: topic_id,
            })]);
            self.add(configs);
            if dohle_base::internal_topics::find(name).is_none() {
                self.add([TopicDefaults::to_record(&topic_id, Some(&defaults))]);
            }
        }
        for partition in (0..topic.partitions).map(PartitionId) {
            let last = topic
                .epochs
                .get(&partition)
                .copied()
                .unwrap_or(LeaderEpoch::UNKNOWN);
            let leader_epoch = LeaderEpoch(last.0.saturating_add(1).max(0));
            let record = match self.image.partition(name, partition) {
                Some(state) if state.leader_epoch >= last || state.is_mirrored() => continue,
                Some(state) => {
                    let mut change = PartitionChangeRecord::new(topic_id, partition);
                    change.begin_epoch(state.leader);
                    change.epoch_at_least = Some(leader_epoch);
                    Record::PartitionChange(change)
                }
                None => sole_replica(topic_id, partition, node, leader_epoch),
            };
            self.add([record]);
        }
    }

    /// Registers `node` with these log directories, unless the metadata already has one of them. Otherwise the controller would assume that the
    /// node's replicas have lost their data.
    pub fn register(&mut self, node: NodeId, directories: Vec<DirectoryId>) {
        let known = self.image.broker(node);
        if known.is_some_and(|broker| {
            broker
                .directories
                .iter()
                .any(|dir| directories.contains(dir))
        }) {
            return;
        }
        self.add([Record::RegisterBroker(RegisterBrokerRecord {
            id: node,
            incarnation: Uuid::nil(),
            epoch: Some(Zxid::ZERO),
            endpoints: Vec::new(),
            rack: None,
            fenced: false,
            in_controlled_shutdown: false,
            features: features::supported(),
            directories,
            cordoned_directories: None,
            draining: None,
            unsettled: None,
            observes: None,
            reads: None,
            durable_acks: None,
            process_key: None,
            ensemble_certificate: None,
            lease_ms: None,
            disk_health: None,
        })]);
    }

    /// Resolves references to topics and options whose records are missing. Call it after metadata was lost, once the topics have been adopted.
    pub fn resolve_dangling_references(&mut self) {
        let (image, mut records) = (&self.image, Vec::new());
        let mut tiered = BTreeSet::new();
        for (key, head) in image.tiers() {
            match image.topic_by_id(key.0) {
                Some(topic) if !head.is_retired => drop(tiered.insert(&topic.name)),
                // Remove the tier head of an unknown topic, because it would trigger a purge of the topic's objects.
                None if !self.was_deleted(key.0) => records.push(tiers::record(key, None)),
                _ => {}
            }
        }
        // Without `remote.storage.enable`, the leader would delete the remote tier.
        tiered.retain(|name| {
            !tiered_topic::is_enabled(image.configs(ConfigResourceType::Topic, name))
        });
        records.extend(
            tiered
                .iter()
                .map(|name| topic_option(name, "remote.storage.enable", Some("true"))),
        );
        for resource in image.configured_resources() {
            if resource.kind == ConfigResourceType::Topic && image.topic(&resource.name).is_none() {
                let keys = image.configs(resource.kind, &resource.name).keys();
                records.extend(keys.map(|key| topic_option(&resource.name, key, None)));
            }
        }
        self.add(records);
    }

    /// Gives every resource an ACL that grants nothing, which suspends `allow.everyone.if.no.acl.found`.
    pub fn close_unprotected_resources(&mut self) {
        use ResourceType::*;
        let acls = [
            Topic,
            Group,
            Cluster,
            TransactionalId,
            DelegationToken,
            User,
        ]
        .map(|resource| Acl {
            resource,
            pattern: PatternType::Literal,
            name: match resource {
                Cluster => dohle_security::authorizer::CLUSTER.to_owned(),
                _ => "*".to_owned(),
            },
            principal: PLACEHOLDER_PRINCIPAL.to_owned(),
            host: "*".to_owned(),
            operation: Operation::All,
            permission: Permission::Deny,
        });
        self.add(acls.map(|acl| Record::Security(SecurityRecord::Acl(acl))));
    }
}

fn topic_option(topic: &str, key: &str, value: Option<&str>) -> Record {
    Record::Config(ConfigRecord {
        resource_type: ConfigResourceType::Topic,
        resource_name: topic.to_owned(),
        key: key.into(),
        value: value.map(Into::into),
    })
}

fn sole_replica(
    topic_id: TopicId,
    partition: PartitionId,
    node: NodeId,
    leader_epoch: LeaderEpoch,
) -> Record {
    Record::Partition(PartitionRecord {
        leader: node,
        leader_epoch,
        ..PartitionRecord::new(
            topic_id,
            partition,
            NodeList::from([node.0]),
            NodeList::from([node.0]),
        )
    })
}

#[cfg(test)]
mod tests;
