//! The replication of a topic for which nobody has chosen it.
//!
//! Without `default.replication.factor`, a new topic gets three replicas. In a smaller cluster, it gets one per broker, and the others when
//! brokers join. Without `min.insync.replicas`, a topic with three or more replicas needs two in sync, and a topic with fewer needs one.
//!
//! The minimum is a topic default (`configs/defaults.rs`), so the controller and all leaders learn it from the same config record.

use minicbor::{Decode, Encode};

use crate::balance::coordinators::missing_copies;
use crate::command::Command;
use crate::configs::MIN_INSYNC_REPLICAS;
use crate::configs::defaults::TopicDefaults;
use crate::decide::Settings;
use crate::image::MetadataImage;
use crate::image::topic_image::{PartitionState, TopicImage};
use crate::links;
use crate::partitions::elections;
use crate::records::services::ServiceRecord;
use crate::records::{ConfigRecord, ConfigResourceType, Record};
use dohle_base::config::quorum_options::QUORUM_ACKS;

const REPLICAS: usize = 3;
const IN_SYNC: usize = 2;
/// Limits the size of one proposal.
const MAX_TOPICS_PER_COMMAND: usize = 1_000;

/// The replication factor of a new topic that names none. `configured` is this node's `default.replication.factor`.
pub fn default_factor(image: &MetadataImage, configured: Option<i16>) -> i16 {
    let chosen = chosen_factor(image, configured);
    chosen.unwrap_or_else(|| usable_brokers(image).clamp(1, REPLICAS) as i16)
}

/// The brokers' files count too, because those of dedicated controllers often have no topic options.
fn chosen_factor(image: &MetadataImage, configured: Option<i16>) -> Option<i16> {
    configured.or_else(|| image.named_by_all_brokers("default.replication.factor"))
}

/// A fenced broker counts, so that a topic that is created during a restart has no fewer replicas.
fn usable_brokers(image: &MetadataImage) -> usize {
    let brokers = image.brokers();
    brokers.filter(|broker| broker.takes_replicas()).count()
}

/// The record that lets a new topic with the default replication factor gain replicas.
pub(crate) fn mark_as_growing(
    image: &MetadataImage,
    name: &str,
    factor: i16,
    settings: &Settings,
) -> Option<Record> {
    let wanted = REPLICAS as i16;
    let grows =
        chosen_factor(image, settings.default_replication_factor).is_none() && factor < wanted;
    grows.then(|| links::copies(name, Some(wanted)))
}

/// The next replicas for the topics that were created, imported or restored with fewer brokers than they need.
pub fn add_replicas(image: &MetadataImage, max_moves: usize) -> Option<Command> {
    let brokers = i16::try_from(usable_brokers(image)).unwrap_or(i16::MAX);
    if brokers < 2 {
        return None;
    }
    let wanted = image.links().wanted_copies();
    let wanted = Vec::from_iter(wanted.map(|(name, count)| (name, count.min(brokers))));
    missing_copies(image, &wanted, max_moves)
}

/// The topics that have a partition on only one disk, and that will gain no replica, although another broker could hold one.
pub fn unreplicated(image: &MetadataImage) -> impl Iterator<Item = &str> {
    let has_room = usable_brokers(image) > 1;
    let topics = image.topics().take_while(move |_| has_room);
    let alone = topics.filter(|topic| {
        topic
            .partitions()
            .any(|(_, state)| state.replicas.len() == 1)
            && !crate::topics::is_internal(&topic.name)
            && image.links().wanted_replicas(&topic.name).is_none()
    });
    alone.map(|topic| &*topic.name)
}

/// Exists while an operator has set `min.insync.replicas` as a broker config. As in Kafka, the cluster stores a value in any case.
#[derive(Debug, Clone, Encode, Decode)]
struct ChosenMinimum {}

impl ServiceRecord for ChosenMinimum {
    const NAME: &'static str = "chosen.min.insync.replicas";
    type Key = ();
}

/// The record that accompanies a client's change of the broker config `min.insync.replicas`.
pub(crate) fn on_minimum_changed(is_set: bool) -> Record {
    ChosenMinimum::to_record(&(), is_set.then_some(&ChosenMinimum {}))
}

/// Whether the cluster's minimum is the operator's choice. It is not if the cluster has stored 1 and the files name a higher value.
fn is_minimum_chosen(image: &MetadataImage, settings: &Settings) -> bool {
    let named = (settings.is_min_insync_replicas_set)
        .then_some(settings.min_insync_replicas)
        .or_else(|| image.named_by_all_brokers(MIN_INSYNC_REPLICAS));
    let stored = image.configs(ConfigResourceType::Broker, "");
    let stored = stored.get(MIN_INSYNC_REPLICAS);
    let stored = stored.and_then(|value| value.trim().parse().ok());
    image.has_service_record::<ChosenMinimum>(&())
        || named == Some(1)
        || stored.or(named).is_some_and(|minimum| minimum > 1)
}

fn has_all_replicas(state: &PartitionState) -> bool {
    state.replication_factor() >= REPLICAS
}

/// The records that give a new topic its minimum. `image` has the topic.
pub(crate) fn on_creation(image: &MetadataImage, name: &str, settings: &Settings) -> Vec<Record> {
    let topic = image.topic(name).filter(|topic| {
        topic.partitions().all(|(_, state)| has_all_replicas(state))
            && !is_minimum_chosen(image, settings)
    });
    topic.map_or_else(Vec::new, |topic| raise_minimum(image, topic))
}

fn raise_minimum(image: &MetadataImage, topic: &TopicImage) -> Vec<Record> {
    let configs = image.configs(ConfigResourceType::Topic, &topic.name);
    if configs.contains_key(MIN_INSYNC_REPLICAS) {
        return Vec::new();
    }
    let (mut defaults, value) = (TopicDefaults::of(image, &topic.name), IN_SYNC.to_string());
    defaults.inherit(MIN_INSYNC_REPLICAS, &value);
    defaults.follows_replicas = Some(true);
    vec![
        Record::topic_config(&*topic.name, MIN_INSYNC_REPLICAS, value),
        TopicDefaults::to_record(&topic.id, Some(&defaults)),
    ]
}

/// Undoes `raise_minimum`, except for a topic that has asked for quorum acknowledgments, which depend on it.
fn withdraw_minimum(image: &MetadataImage, topic: &TopicImage) -> Vec<Record> {
    let configs = image.configs(ConfigResourceType::Topic, &topic.name);
    let uses_quorum = configs
        .get(QUORUM_ACKS)
        .is_some_and(|value| value.trim().eq_ignore_ascii_case("true"));
    if !configs.contains_key(MIN_INSYNC_REPLICAS) || uses_quorum {
        return Vec::new();
    }
    let mut defaults = TopicDefaults::of(image, &topic.name);
    if defaults.follows_replicas.is_none() {
        return Vec::new();
    }
    let removal = Record::Config(ConfigRecord {
        resource_type: ConfigResourceType::Topic,
        resource_name: topic.name.to_string(),
        key: MIN_INSYNC_REPLICAS.into(),
        value: None,
    });
    let removal = defaults
        .is_inherited(MIN_INSYNC_REPLICAS, configs)
        .then_some(removal);
    defaults.forget(MIN_INSYNC_REPLICAS);
    Vec::from_iter(
        removal
            .into_iter()
            .chain([TopicDefaults::to_record(&topic.id, Some(&defaults))]),
    )
}

/// Decides `Command::FollowReplicas`.
#[derive(Debug)]
pub struct FollowReplicas;

impl FollowReplicas {
    /// The command, if it would change anything.
    pub fn due(image: &MetadataImage, settings: &Settings) -> Option<Command> {
        let is_due = changes(image, settings).next().is_some();
        is_due.then_some(Command::FollowReplicas)
    }

    pub(crate) fn decide(image: &MetadataImage, settings: &Settings) -> Vec<Record> {
        let changes = changes(image, settings).take(MAX_TOPICS_PER_COMMAND);
        let mut records = Vec::from_iter(changes.flatten());
        records.extend(elections::on_configs(image, &records, settings));
        records
    }
}

/// The records for each topic that needs any. A mirror topic follows its source instead.
fn changes<'a>(
    image: &'a MetadataImage,
    settings: &Settings,
) -> impl Iterator<Item = Vec<Record>> + 'a {
    let is_chosen = is_minimum_chosen(image, settings);
    let minimums = image.topics().map(move |topic| {
        let states = || topic.partitions().map(|(_, state)| state);
        if topic.is_mirrored() {
            Vec::new()
        } else if is_chosen || !states().all(has_all_replicas) {
            withdraw_minimum(image, topic)
        } else if states().all(|state| state.isr.len() >= IN_SYNC) {
            raise_minimum(image, topic)
        } else {
            // Raising the minimum now would stop the producers.
            Vec::new()
        }
    });
    let grown = image.links().wanted_copies().filter(|(name, count)| {
        let mut states = image
            .topic(name)
            .into_iter()
            .flat_map(|topic| topic.partitions());
        states.all(|(_, state)| {
            !state.is_reassigned() && state.replicas.len() >= usize::from(count.unsigned_abs())
        })
    });
    let grown = grown.map(|(name, _)| vec![links::copies(name, None)]);
    minimums.filter(|records| !records.is_empty()).chain(grown)
}

#[cfg(test)]
mod tests;
