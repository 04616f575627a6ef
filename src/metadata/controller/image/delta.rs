//! The difference between two metadata images, for components that maintain derived state: the broker's partition table, its logs
//! and its view of the configs.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::image::MetadataImage;
use crate::image::topic_image::{PartitionState, TopicImage};
use crate::records::ConfigResourceType;
use crate::records::services::{ServiceKey, ServiceRecords};
use crate::tiers::TierKey;
use dohle_base::cold::CollectMap;
use dohle_base::types::{NodeId, PartitionId, TopicId};

/// A resource that has configs: a topic, a broker by its id, all brokers (the empty name), a group, or a client metrics subscription.
#[derive(
    Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, minicbor::Encode, minicbor::Decode,
)]
pub struct ConfigResource {
    #[n(0)]
    pub kind: ConfigResourceType,
    #[n(1)]
    pub name: String,
}

impl ConfigResource {
    pub fn new(kind: ConfigResourceType, name: impl Into<String>) -> Self {
        Self {
            kind,
            name: name.into(),
        }
    }
}

/// Lists what changed. The new state is in the image.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct MetadataDelta {
    pub topics: BTreeMap<TopicId, TopicDelta>,
    pub configs: BTreeSet<ConfigResource>,
    pub services: BTreeSet<ServiceKey>,
    pub tiers: BTreeSet<TierKey>,
    pub brokers: BTreeSet<NodeId>,
    /// A finalized feature or the format changed.
    pub features: bool,
    /// Partitions that got a leader which may lack records.
    pub unclean: BTreeSet<(TopicId, PartitionId)>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TopicDelta {
    /// The topic and all its partitions are new.
    Created,
    /// These partitions are new or changed.
    Changed(BTreeSet<PartitionId>),
    /// Holds the topic's last state.
    Deleted(Arc<TopicImage>),
}

/// An election leaves no trace once its leader has recovered. The new leader cannot have missed it by then.
fn shows_unclean_election(before: &PartitionState, after: &PartitionState) -> bool {
    let is_newcomer = |node| !before.isr.contains(node) && !before.elr().contains(node);
    after.recovering && (!before.recovering || after.isr.iter().any(is_newcomer))
}

impl MetadataDelta {
    /// The delta from an empty image to this one, which a node applies at startup.
    pub fn whole(image: &MetadataImage) -> Self {
        let none = ServiceRecords::default();
        Self {
            topics: image
                .topics()
                .map(|topic| (topic.id, TopicDelta::Created))
                .collect_map(),
            configs: image.configured_resources().collect_set(),
            services: image.services.changes_since(&none).collect_set(),
            tiers: BTreeSet::new(),
            brokers: image.brokers().map(|broker| broker.id).collect(),
            features: image.features().next().is_some(),
            unclean: BTreeSet::new(),
        }
    }

    /// Computes the delta by comparing two images, for when a snapshot has replaced the changes between them.
    pub fn between(before: &MetadataImage, after: &MetadataImage) -> Self {
        let mut delta = Self {
            features: !before.features().eq(after.features()) || before.format != after.format,
            ..Self::default()
        };
        for topic in before.topics() {
            if after.topic_by_id(topic.id).is_none() {
                delta.on_topic_deleted(topic.clone());
            }
        }
        for topic in after.topics() {
            match before.topic_by_id(topic.id) {
                None => delta.on_topic_created(topic.id),
                Some(old) if Arc::ptr_eq(old, topic) => {}
                Some(old) => {
                    for (index, state) in topic.partitions() {
                        if old.partition(index) != Some(state) {
                            delta.on_partition(topic.id, index);
                        }
                        if old
                            .partition(index)
                            .is_some_and(|old| shows_unclean_election(old, state))
                        {
                            delta.unclean.insert((topic.id, index));
                        }
                    }
                }
            }
        }
        let resources = before
            .configured_resources()
            .chain(after.configured_resources());
        let overrides_differ = |ConfigResource { kind, name }: &ConfigResource| {
            before.configs(*kind, name) != after.configs(*kind, name)
        };
        delta.configs = resources.filter(overrides_differ).collect();
        delta.services = after.services.changes_since(&before.services).collect_set();
        for (key, _) in before.tiers().chain(after.tiers()) {
            if before.tier(key) != after.tier(key) {
                delta.tiers.insert(key);
            }
        }
        if before.has_acls() != after.has_acls() {
            delta.on_first_or_last_acl();
        }
        let brokers = before.brokers().chain(after.brokers());
        delta.brokers = brokers
            .map(|broker| broker.id)
            .filter(|id| before.broker(*id) != after.broker(*id))
            .collect();
        delta
    }

    /// ACLs turn the authorizer on, which changes the brokers' options.
    pub(crate) fn on_first_or_last_acl(&mut self) {
        let all_brokers = ConfigResource::new(ConfigResourceType::Broker, "");
        self.configs.insert(all_brokers);
    }

    pub fn is_empty(&self) -> bool {
        let Self {
            topics,
            configs,
            services,
            tiers,
            brokers,
            features,
            // Ignore `unclean`, because its partitions are also in `topics`.
            unclean: _,
        } = self;
        topics.is_empty()
            && configs.is_empty()
            && services.is_empty()
            && tiers.is_empty()
            && brokers.is_empty()
            && !features
    }

    pub(crate) fn on_topic_created(&mut self, id: TopicId) {
        self.topics.insert(id, TopicDelta::Created);
    }

    pub(crate) fn on_partition(&mut self, id: TopicId, partition: PartitionId) {
        let changed = || TopicDelta::Changed(BTreeSet::new());
        if let TopicDelta::Changed(partitions) = self.topics.entry(id).or_insert_with(changed) {
            partitions.insert(partition);
        }
    }

    /// A topic that is created and deleted within one delta does not appear in it.
    pub(crate) fn on_topic_deleted(&mut self, before: Arc<TopicImage>) {
        let id = before.id;
        if self.topics.get(&id) == Some(&TopicDelta::Created) {
            self.topics.remove(&id);
        } else {
            self.topics.insert(id, TopicDelta::Deleted(before));
        }
    }
}
