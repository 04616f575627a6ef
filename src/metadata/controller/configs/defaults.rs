//! Topic defaults: the values that dohle gives a topic, as opposed to the configs that a user declares. Removing a config restores its topic
//! default, and DescribeConfigs does not attribute a default to the topic.
//!
//! The defaults are a service record per topic. `MetadataImage::configs` has the effective values, including the defaults.
//! For a topic without the record, `TopicDefaults::of` derives it.

use std::collections::{BTreeMap, BTreeSet};

use minicbor::{Decode, Encode};

use super::{Change, MIN_INSYNC_REPLICAS};
use crate::command::{AlterConfigOp, ApiError, Command, OpType};
use crate::image::MetadataImage;
use crate::image::topic_image::TopicImage;
use crate::records::ConfigResourceType::{Group, Topic};
use crate::records::Record;
use crate::records::services::ServiceRecord;
use crate::recovery::restore::follows_restore;
use dohle_base::config::schema_options::WRITABLE;
use dohle_base::config::topic_defaults::is_unknown_to_kafka;
use dohle_base::config::{self, BrokerConfig, ConfigOverrides, ConfigText};
use dohle_base::error::ErrorCode;
use dohle_base::internal_topics::{self, InternalTopic, Owner};
use dohle_base::types::TopicId;

/// The value of a DELETE operation that may discard the default.
const DISCARD: &str = "topic default";
const POLICY: &str = "cleanup.policy";
const IS_QUEUE: &str = "errors.deadletterqueue.group.enable";
const QUEUE_NAME: &str = "errors.deadletterqueue.topic.name";
/// For these options, a higher value keeps or accepts more records. A negative value means unlimited.
const LIMITS: [&str; 7] = [
    "delete.retention.ms",
    "max.compaction.lag.ms",
    "max.message.bytes",
    "min.compaction.lag.ms",
    MIN_INSYNC_REPLICAS,
    "retention.bytes",
    "retention.ms",
];

#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
pub struct TopicDefaults {
    #[n(0)]
    pub values: BTreeMap<String, String>,
    /// The keys of `values` that a user has set, possibly to the same value.
    #[n(1)]
    pub overridden: BTreeSet<String>,
    /// Values that the topic may have inherited, or would have inherited without its own config. When that config is removed, the candidate
    /// becomes a default unless the broker's default keeps more records.
    #[n(2)]
    pub candidates: BTreeMap<String, String>,
    /// Set if the default `min.insync.replicas` depends on the number of replicas (`topics/replication.rs`).
    #[n(3)]
    pub(crate) follows_replicas: Option<bool>,
}

impl ServiceRecord for TopicDefaults {
    const NAME: &'static str = "topic.defaults";
    type Key = TopicId;
}

impl TopicDefaults {
    /// Empty if the topic does not exist.
    pub fn of(image: &MetadataImage, topic: &str) -> Self {
        let configs = image.configs(Topic, topic);
        let Some(topic) = image.topic(topic) else {
            return Self::default();
        };
        let mut defaults = stored(image, topic.id).unwrap_or_else(|| Self::derive(image, topic));
        // A stored record may name a config that has been removed since.
        defaults.values.retain(|key, _| configs.contains_key(key));
        defaults.overridden.retain(|key| configs.contains_key(key));
        defaults
            .follows_replicas
            .take_if(|_| !configs.contains_key(MIN_INSYNC_REPLICAS));
        defaults
    }

    fn derive(image: &MetadataImage, topic: &TopicImage) -> Self {
        let configs = image.configs(Topic, &topic.name);
        let mut defaults =
            Self::from_configs(&topic.name, configs, may_have_inherited(image, topic));
        let is_its_queue = |group: &ConfigOverrides| has(group, QUEUE_NAME, &topic.name);
        if has(configs, IS_QUEUE, "true") && image.configs_of_kind(Group).any(is_its_queue) {
            defaults
                .candidates
                .insert(IS_QUEUE.to_owned(), "true".to_owned());
        }
        defaults
    }

    /// The defaults of a topic that has no record.
    pub fn from_configs(topic: &str, configs: &ConfigOverrides, may_have_inherited: bool) -> Self {
        let mut defaults = Self::default();
        for (key, value) in configs.iter().filter(|_| may_have_inherited) {
            defaults.add_candidate(key, value);
        }
        // The other configs of an internal topic's layout count as its own, as they do in Kafka.
        let owner = internal_topics::find(topic).map(|topic| topic.owner);
        if matches!(owner, Some(Owner::Registry | Owner::AuditLog)) {
            for key in ["durable.acks", WRITABLE] {
                if has(configs, key, "true") {
                    defaults.inherit(key, "true");
                }
            }
        }
        defaults
    }

    /// The caller must also store the value as a config.
    pub fn inherit(&mut self, key: &str, value: &str) {
        self.overridden.remove(key);
        self.candidates.remove(key);
        self.values.insert(key.to_owned(), value.to_owned());
    }

    /// Ignores an option whose value cannot cause a loss.
    pub fn add_candidate(&mut self, key: &str, value: &str) {
        if LIMITS.contains(&key) || [POLICY, "message.timestamp.type"].contains(&key) {
            self.candidates
                .entry(key.to_owned())
                .or_insert_with(|| value.to_owned());
        }
    }

    pub(crate) fn forget(&mut self, key: &str) {
        self.follows_replicas
            .take_if(|_| key == MIN_INSYNC_REPLICAS);
        self.values.remove(key);
        self.overridden.remove(key);
        self.candidates.remove(key);
    }

    /// Whether the topic has its value of `key` only by default. `configs` has the effective values.
    pub fn is_inherited(&self, key: &str, configs: &ConfigOverrides) -> bool {
        let values = self.values.get(key).zip(configs.get(key));
        values.is_some_and(|(default, value)| value == default.as_str())
            && !self.overridden.contains(key)
    }
}

fn stored(image: &MetadataImage, topic: TopicId) -> Option<TopicDefaults> {
    image.service_record(&topic).ok().flatten()
}

/// Whether a cluster link, a restore or a recovery from partition directories may have set configs of this topic.
fn may_have_inherited(image: &MetadataImage, topic: &TopicImage) -> bool {
    let first = topic.partitions().next();
    let is_restored = first.is_some_and(|(_, state)| follows_restore(state.leader_epoch));
    let configs = image.configs(Topic, &topic.name);
    // An adopted partition continues with the epoch after its last one.
    let has_later_epoch = || {
        topic
            .partitions()
            .any(|(_, state)| state.leader_epoch.0 > 0)
    };
    image.links().copied_topic(&topic.name).is_some()
        || is_restored && image.links().taken_ids.contains(&topic.id)
        || looks_adopted(configs) && has_later_epoch()
}

fn has(configs: &ConfigOverrides, key: &str, value: &str) -> bool {
    configs.get(key).is_some_and(|own| own == value)
}

/// Whether the topic has the configs that `dohle standalone` and `dohle log adopt` give a topic.
fn looks_adopted(configs: &ConfigOverrides) -> bool {
    has(configs, "retention.bytes", "-1")
        && match has(configs, POLICY, "compact") {
            true => has(configs, "max.compaction.lag.ms", &i64::MAX.to_string()),
            false => has(configs, POLICY, "delete") && has(configs, "retention.ms", "-1"),
        }
}

/// The empty record for a topic whose user has chosen configs that `derive` would otherwise take for defaults.
pub(crate) fn mark_as_chosen(
    image: &MetadataImage,
    topic: TopicId,
    configs: &ConfigOverrides,
) -> Option<Record> {
    let is_ambiguous = looks_adopted(configs) || has(configs, IS_QUEUE, "true");
    (is_ambiguous && stored(image, topic).is_none())
        .then(|| TopicDefaults::to_record(&topic, Some(&TopicDefaults::default())))
}

/// Rejects a new value under which retention or compaction would delete the state in an internal topic.
pub(crate) fn check_essentials(
    topic: &str,
    before: &ConfigOverrides,
    after: &ConfigOverrides,
) -> Result<(), ApiError> {
    let Some(internal) = internal_topics::find(topic).filter(|topic| topic.is_managed(after))
    else {
        return Ok(());
    };
    for &(key, essential) in internal.essential_configs {
        // An unchanged value is accepted, because AlterConfigs repeats all configs.
        let is_new = before.get(key) != after.get(key) || !internal.is_managed(before);
        let value = after.get(key).map_or(essential, ConfigText::as_str);
        let mut items = value.split(',').map(str::trim);
        if is_new && items.any(|item| !item.is_empty() && item != essential) {
            let problem = format!(
                "{key}={value} would delete records of the internal topic {topic} that the cluster still needs. Use {key}={essential}."
            );
            return Err(ApiError::new(ErrorCode::InvalidConfig, problem));
        }
    }
    Ok(())
}

/// The operation that removes a config. If the topic only inherits its value, the operation discards the default.
pub fn discard(key: &str) -> AlterConfigOp {
    AlterConfigOp {
        name: key.into(),
        op: OpType::Delete,
        value: Some(DISCARD.into()),
    }
}

/// The command that turns the current values of these configs into defaults. See `MetadataImage::replace_service_record` for the reply.
pub fn convert(image: &MetadataImage, topic: &str, keys: &[&str]) -> Option<Command> {
    let mut defaults = TopicDefaults::of(image, topic);
    for key in keys {
        defaults.inherit(key, image.configs(Topic, topic).get(key)?);
    }
    Some(image.replace_service_record(&image.topic_id(topic)?, Some(&defaults)))
}

/// The records of the topics whose defaults are derived from metadata that a backup omits.
pub fn derived_records(image: &MetadataImage) -> impl Iterator<Item = Record> {
    image.topics().filter_map(|topic| {
        let derived = TopicDefaults::derive(image, topic);
        let is_needed = derived != TopicDefaults::default() && stored(image, topic.id).is_none();
        is_needed.then(|| TopicDefaults::to_record(&topic.id, Some(&derived)))
    })
}

pub(crate) fn on_deletion(image: &MetadataImage, topic: TopicId) -> Option<Record> {
    stored(image, topic).map(|_| TopicDefaults::to_record(&topic, None))
}

/// The records that add the essential configs that an internal topic lacks.
pub(crate) fn missing_essentials(image: &MetadataImage, topic: &str) -> Vec<Record> {
    let Some((internal, id)) = internal_topics::find(topic).zip(image.topic_id(topic)) else {
        return Vec::new();
    };
    let configs = image.configs(Topic, topic);
    // A tiered topic cannot be compacted.
    if config::tiered_topic::is_enabled(configs) {
        return Vec::new();
    }
    let (mut defaults, mut records) = (TopicDefaults::of(image, topic), Vec::new());
    for &(key, value) in internal.essential_configs {
        if !configs.contains_key(key) {
            defaults.inherit(key, value);
            records.push(Record::topic_config(topic, key, value));
        }
    }
    if !records.is_empty() {
        records.push(TopicDefaults::to_record(&id, Some(&defaults)));
    }
    records
}

/// Completes the internal topics that lack their defaults, such as imported ones.
pub(crate) fn repair_internal_topics(image: &MetadataImage) -> Vec<Record> {
    let topics = internal_topics::ALL.iter();
    let managed = topics.filter(|topic| topic.is_managed(image.configs(Topic, topic.name)));
    managed
        .flat_map(|topic| missing_essentials(image, topic.name))
        .collect()
}

/// Replaces each removal in `changes` with the topic's default, if it has one. Returns the record that updates the defaults.
pub(super) fn apply(
    image: &MetadataImage,
    topic: &TopicImage,
    changes: &mut [Change],
    ops: &[AlterConfigOp],
    broker: &BrokerConfig,
) -> Option<Record> {
    let configs = image.configs(Topic, &topic.name);
    let internal = internal_topics::find(&topic.name);
    let before = TopicDefaults::of(image, &topic.name);
    let mut defaults = before.clone();
    for (key, new) in changes {
        let key = key.as_str();
        if new.is_some() && defaults.values.contains_key(key) {
            defaults.overridden.insert(key.to_owned());
        }
        let Some(current) = configs.get(key).filter(|_| new.is_none()) else {
            continue;
        };
        let candidate = defaults.candidates.get(key);
        // Without a record, the config itself may be the inherited value. The registry discards its ownership in one step.
        let may_discard = before.is_inherited(key, configs)
            || internal.is_some()
            || stored(image, topic.id).is_none();
        let discards = may_discard && ops.contains(&discard(key));
        let default = internal
            .and_then(|internal| layout_value(internal, topic, configs, key, broker))
            .or_else(|| defaults.values.get(key).cloned())
            .or_else(|| {
                candidate
                    .filter(|value| is_safer(key, value, current, broker))
                    .cloned()
            })
            .filter(|value| current != value.as_str() || !discards);
        let mut essentials = internal
            .into_iter()
            .flat_map(|topic| topic.essential_configs);
        let essential = essentials
            .find(|(name, _)| *name == key)
            .map(|(_, value)| *value);
        *new = essential.or(default.as_deref()).map(ConfigText::from);
        match new {
            Some(value) => defaults.inherit(key, value),
            None => defaults.forget(key),
        }
    }
    // Store derived defaults before the configs change, because a user's new values must not be taken for inherited ones.
    let is_derived =
        (internal.is_some() || !before.candidates.is_empty() || may_have_inherited(image, topic))
            && stored(image, topic.id).is_none();
    (is_derived || defaults != before).then(|| TopicDefaults::to_record(&topic.id, Some(&defaults)))
}

/// The value that dohle gives a config of an internal topic.
fn layout_value(
    internal: &InternalTopic,
    topic: &TopicImage,
    configs: &ConfigOverrides,
    key: &str,
    broker: &BrokerConfig,
) -> Option<String> {
    // The audit topic's retention comes from an option that this node may lack.
    if matches!(
        (internal.owner, key),
        (Owner::Registry, WRITABLE) | (Owner::AuditLog, "retention.ms")
    ) {
        return configs.get(key).map(ToString::to_string);
    }
    let replicas = topic
        .partitions()
        .map(|(_, state)| state.replicas.len())
        .min()?;
    let layout = crate::topics::creatable_internal(internal, broker, replicas).configs;
    let value = layout
        .into_iter()
        .find(|entry| entry.name.as_str() == key)?
        .value?;
    internal.is_managed(configs).then(|| value.to_string())
}

/// Whether `candidate` keeps at least the records that the broker's default keeps.
fn is_safer(key: &str, candidate: &str, current: &str, broker: &BrokerConfig) -> bool {
    if !LIMITS.contains(&key) {
        return candidate
            .split(',')
            .all(|item| current.contains(item.trim()));
    }
    let limit = |text: &str| {
        let number: i64 = text.trim().parse().ok()?;
        Some(if number < 0 { i64::MAX } else { number })
    };
    let default = config::topic::resolve(broker, &ConfigOverrides::new()).get(key);
    limit(candidate) >= default.as_deref().and_then(limit)
}

/// Whether another cluster's copy of the topic needs this default too. Without it, the copy of `_schemas` would not be compacted.
pub fn is_for_copies(topic: &str, key: &str) -> bool {
    topic == internal_topics::SCHEMAS && !is_unknown_to_kafka(key)
}

#[cfg(test)]
mod tests;
