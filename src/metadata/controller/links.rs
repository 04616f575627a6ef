//! Cluster links (`dohle link`): the links, their mirror topics, and the state of each.
//!
//! A mirrored partition is a replica whose leader is in the source cluster. Its `PartitionState` marks it as mirrored, so only the link
//! writes to it. The local leader copies batches unchanged, including their leader epochs. The epoch of a mirrored partition is therefore
//! never lower than that of its source, and a promotion starts a higher one.
//!
//! A mirror topic moves from mirrored to promoting to promoted. A condition that would lose records is recorded as a `Trouble` and stops
//! the topic until an operator decides how to proceed.

pub mod access;
pub mod compaction;
mod image;
pub mod options;
mod promotion;
pub mod restored_source;
pub mod source;

use std::sync::Arc;

use minicbor::{Decode, Encode};

pub use self::image::{
    Copies, Deleted, Link, LinkRecord, LinkedGroup, LinkedTopic, LinksImage, MirrorState, Note,
    Notes, PartitionTrouble, Returns, Trouble,
};
pub use self::promotion::{GroupNews, OwnFrom, Promote, Promoted, obstacle as promotion_obstacle};
use crate::cluster::producer_ids;
use crate::command::{ApiError, ConfigEntry, CreatableTopic, CreatePartitionsTopic};
use crate::decide::{Environment, Mutations};
use crate::image::MetadataImage;
use crate::image::topic_image::TopicImage;
use crate::records::{PartitionChangeRecord, PartitionRecord, Record};
use crate::{partitions, restore, topics};
use dohle_base::config::TopicPattern;
use dohle_base::error::ErrorCode;
use dohle_base::types::{LeaderEpoch, NodeId, PartitionId, ProducerId, TopicId};

const MAX_NAME_LENGTH: usize = 100;

/// The encoding rules of `command` apply. Every reply is `Done`.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum LinkCommand {
    #[n(0)]
    Create(#[n(0)] Link),
    /// Stops mirroring. Data that was already copied is kept.
    #[n(1)]
    Delete(#[n(0)] String),
    #[n(2)]
    MirrorTopic(#[n(0)] MirrorTopic),
    /// The source topic has new partitions.
    #[n(3)]
    AddPartitions(#[n(0)] AddMirrored),
    /// The source partition has a higher leader epoch.
    #[n(4)]
    RaiseEpoch(#[n(0)] RaiseEpoch),
    #[n(5)]
    Report(#[n(0)] Report),
    #[n(6)]
    Promote(#[n(0)] Promote),
    /// All records have been copied.
    #[n(7)]
    Promoted(#[n(0)] Promoted),
    /// Imports a topic of a cluster that this cluster replaces. The topic is writable immediately, and has no link.
    #[n(8)]
    ImportTopic(#[n(0)] MirrorTopic),
    /// The imported cluster has allocated all producer ids below this one.
    #[n(9)]
    ImportProducerIds(#[n(0)] ProducerId),
    #[n(10)]
    Reverse(#[n(0)] Reverse),
    /// A client of this cluster has changed the group's offsets.
    #[n(11)]
    GroupIsRead(#[n(0)] GroupNews),
    /// The group no longer consumes from the source cluster, and its offsets have been copied.
    #[n(12)]
    GroupPromoted(#[n(0)] GroupNews),
    #[n(13)]
    OwnFrom(#[n(0)] OwnFrom),
    #[n(14)]
    Tell(#[n(0)] Notes),
    #[n(15)]
    Bring(#[n(0)] access::Bring),
    /// An imported topic has regained its original replication factor.
    #[n(16)]
    HasCopies(#[n(0)] String),
}

/// Controls the reverse link, which copies local writes to the source cluster so that clients can fail back.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Reverse {
    #[n(0)]
    pub link: String,
    #[n(1)]
    pub returns: Returns,
}

/// A source topic to mirror.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct MirrorTopic {
    #[n(0)]
    pub link: String,
    #[n(1)]
    pub name: String,
    #[n(2)]
    pub source_id: TopicId,
    /// The leader epoch of each source partition.
    #[n(3)]
    pub epochs: Vec<LeaderEpoch>,
    #[n(4)]
    pub configs: Vec<ConfigEntry>,
    /// The replication factor in the source cluster.
    #[n(5)]
    pub replicas: i16,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct AddMirrored {
    #[n(0)]
    pub name: String,
    /// The leader epochs of all source partitions.
    #[n(1)]
    pub epochs: Vec<LeaderEpoch>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct RaiseEpoch {
    #[n(0)]
    pub topic_id: TopicId,
    #[n(1)]
    pub partition: PartitionId,
    #[n(2)]
    pub epoch: LeaderEpoch,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Report {
    #[n(0)]
    pub topic: String,
    #[n(1)]
    pub trouble: PartitionTrouble,
}

fn refuse<T>(reason: impl Into<String>) -> Result<T, ApiError> {
    Err(ApiError::new(ErrorCode::InvalidRequest, reason))
}

fn known<'a>(image: &'a MetadataImage, link: &str) -> Result<&'a Arc<Link>, ApiError> {
    match image.links().link(link) {
        Some(link) => Ok(link),
        None => refuse(format!("Cluster link {link} does not exist")),
    }
}

pub fn decide(
    image: &MetadataImage,
    command: &LinkCommand,
    env: &mut Environment<'_>,
) -> Result<Vec<Record>, ApiError> {
    match command {
        LinkCommand::Create(link) => create(image, link, env),
        LinkCommand::Delete(name) => delete(image, name),
        LinkCommand::MirrorTopic(topic) => mirror(image, topic, env),
        LinkCommand::AddPartitions(add) => add_partitions(image, add, env),
        LinkCommand::RaiseEpoch(raise) => Ok(raise_epoch(image, *raise).into_iter().collect()),
        LinkCommand::Report(report) => Ok(take_report(image, report).into_iter().collect()),
        LinkCommand::Promote(promote) => promotion::begin(image, promote),
        LinkCommand::Promoted(promoted) => promotion::end(image, promoted),
        LinkCommand::GroupIsRead(news) => promotion::group_is_read(image, news),
        LinkCommand::GroupPromoted(news) => promotion::end_of_group(image, news),
        LinkCommand::OwnFrom(found) => Ok(promotion::own_from(image, found).into_iter().collect()),
        LinkCommand::Tell(notes) => {
            known(image, &notes.link)?;
            Ok(vec![Record::Link(LinkRecord::Notes(notes.clone()))])
        }
        LinkCommand::Bring(bring) => access::sync_grants(image, bring),
        LinkCommand::HasCopies(topic) => Ok(vec![copies(topic, None)]),
        LinkCommand::Reverse(reverse) => self::reverse(image, reverse),
        LinkCommand::ImportTopic(topic) => import(image, topic, env),
        LinkCommand::ImportProducerIds(next) => {
            Ok(producer_ids::advance_to(image, *next).into_iter().collect())
        }
    }
}

fn create(
    image: &MetadataImage,
    link: &Link,
    env: &mut Environment<'_>,
) -> Result<Vec<Record>, ApiError> {
    let name = link.name.as_str();
    let is_plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-');
    if name.is_empty() || name.len() > MAX_NAME_LENGTH || !name.chars().all(is_plain) {
        return refuse(format!(
            "Invalid cluster link name '{name}': use 1 to {MAX_NAME_LENGTH} letters, digits, '.', '_' or '-'"
        ));
    }
    if image.links().link(name).is_some() {
        return refuse(format!("Cluster link {name} already exists"));
    }
    if let Err(reason) = TopicPattern::new(&link.topics) {
        let advice = match link.topics.contains('*') {
            true => ". To match any characters, use '.*' instead of '*'",
            false => "",
        };
        return refuse(format!("--topics {}: {reason}{advice}", link.topics));
    }
    let mut records = vec![Record::Link(LinkRecord::Link(link.clone()))];
    // Mirrored batches keep their producer ids, which must not collide with this cluster's.
    records.extend(producer_ids::move_to_own_range(image, (env.new_id)()));
    Ok(records)
}

fn delete(image: &MetadataImage, name: &str) -> Result<Vec<Record>, ApiError> {
    let link = known(image, name)?;
    let mut left = image.links().topics_of(name);
    if let Some(topic) = left.find(|topic| topic.state != MirrorState::Own) {
        return refuse(format!(
            "Cluster link {name} is still mirroring topic {}: promote its topics first. \
             To promote without waiting for the source cluster, run dohle link promote {name} --as-it-is",
            topic.name
        ));
    }
    if link.writes_back() {
        return refuse(format!(
            "Cluster link {name} still has an active reverse link: run dohle link reverse with --finish or --stop first"
        ));
    }
    // Keep the link state of the topics, because their future leaders must still abort the transactions that the source left open.
    let kept = image.links().topics_of(name).map(|topic| {
        LinkRecord::Topic(LinkedTopic {
            link: image::DELETED_LINK.to_owned(),
            troubles: Vec::new(),
            ..(**topic).clone()
        })
    });
    let remove = LinkRecord::RemoveLink(name.to_owned());
    Ok(kept.chain([remove]).map(Record::Link).collect())
}

/// The link record that accompanies a topic deletion. A promoted topic belongs to this cluster, so the link must not mirror the source's topic again.
pub(crate) fn deleted(image: &MetadataImage, topic: &str) -> Option<Record> {
    let linked = image.links().topic(topic)?;
    (linked.state == MirrorState::Own).then(|| {
        Record::Link(LinkRecord::Deleted(Deleted {
            link: linked.link.clone(),
            topic: topic.to_owned(),
        }))
    })
}

fn reverse(image: &MetadataImage, reverse: &Reverse) -> Result<Vec<Record>, ApiError> {
    let link = known(image, &reverse.link)?;
    let mut groups = image.links().groups_of(&link.name);
    let has_own = image.links().has_promoted(&link.name)
        || groups.any(|group| group.state == MirrorState::Own || group.is_read);
    if reverse.returns == Returns::Finishing && !link.writes_back() && !has_own {
        return refuse(format!(
            "Cluster link {} has no promoted topics or groups, so there is no failback to finish. \
             Clients can stay on the source cluster",
            link.name
        ));
    }
    let changed = Link {
        returns: Some(reverse.returns),
        ..(**link).clone()
    };
    Ok(vec![Record::Link(LinkRecord::Link(changed))])
}

/// Creates the topic as usual, but with the configs that it has in the other cluster. With `may_keep_id`, it also gets the same id, unless this cluster has used that id.
fn create_mirror_topic(
    image: &MetadataImage,
    wanted: &MirrorTopic,
    may_keep_id: bool,
    replication_factor: i16,
    env: &mut Environment<'_>,
) -> Result<Vec<Record>, ApiError> {
    let has_id = wanted.source_id != TopicId::ZERO;
    let id = match may_keep_id && has_id && !topics::used_ids::is_used(image, wanted.source_id) {
        true => wanted.source_id,
        false => TopicId((env.new_id)()),
    };
    let topic = CreatableTopic {
        num_partitions: i32::try_from(wanted.epochs.len()).unwrap_or(i32::MAX),
        replication_factor,
        configs: wanted.configs.clone(),
        ..CreatableTopic::with_defaults(&wanted.name)
    };
    let mut new_id = || id.0;
    let mut env = Environment {
        new_id: &mut new_id,
        schema: env.schema,
        settings: env.settings,
        mutations: Mutations::new(env.mutations.buckets, env.mutations.now),
    };
    let policy = topics::topic_policy::Policy::unrestricted();
    let (mut records, _) = topics::create_one(image, &topic, &policy, &mut env)?;
    records.extend((id == wanted.source_id).then_some(Record::Link(LinkRecord::IdTaken(id))));
    Ok(records)
}

impl MetadataImage {
    /// Whether a topic got this id from another cluster, and was then deleted.
    pub fn is_imported_topic_deleted(&self, id: TopicId) -> bool {
        self.links().taken_ids.contains(&id) && self.topic_by_id(id).is_none()
    }
}

pub(crate) fn copies(topic: &str, wanted: Option<i16>) -> Record {
    let topic = topic.to_owned();
    Record::Link(LinkRecord::Copies(Copies { topic, wanted }))
}

/// The topic's logs are already on one broker. This cluster appends to them with a higher leader epoch. Further replicas are added as brokers join.
fn import(
    image: &MetadataImage,
    wanted: &MirrorTopic,
    env: &mut Environment<'_>,
) -> Result<Vec<Record>, ApiError> {
    let mut records = create_mirror_topic(image, wanted, true, 1, env)?;
    set_epochs(&mut records, &wanted.epochs, |partition| {
        partition.leader_epoch.0 += 1;
    });
    if wanted.replicas > 1 {
        records.push(copies(&wanted.name, Some(wanted.replicas)));
    }
    Ok(records)
}

fn mirror(
    image: &MetadataImage,
    wanted: &MirrorTopic,
    env: &mut Environment<'_>,
) -> Result<Vec<Record>, ApiError> {
    known(image, &wanted.link)?;
    if image.links().was_deleted(&wanted.link, &wanted.name) {
        return refuse(format!(
            "Topic {} is not mirrored again because it was promoted and then deleted",
            wanted.name
        ));
    }
    topics::check_collision(image, &wanted.name)?;
    // A migration must not lower a topic's replication factor if there are enough brokers.
    let brokers = image.brokers().filter(|broker| broker.takes_replicas());
    let brokers = i16::try_from(brokers.count()).unwrap_or(i16::MAX);
    let factor = wanted.replicas.min(brokers);
    let configured = env.settings.default_replication_factor;
    let factor = factor.max(topics::replication::default_factor(image, configured));
    // A restored topic may be a copy of one that this cluster has forgotten, because its deletion left no fingerprint or this cluster's metadata was restored too.
    let is_restored = wanted.epochs.iter().copied().any(restore::follows_restore);
    let mut records = create_mirror_topic(image, wanted, !is_restored, factor, env)?;
    mark_mirrored(&mut records, &wanted.epochs);
    records.extend(topics::replication::mark_as_growing(
        image,
        &wanted.name,
        factor,
        env.settings,
    ));
    records.push(Record::Link(LinkRecord::Topic(LinkedTopic {
        name: wanted.name.clone(),
        link: wanted.link.clone(),
        source_id: wanted.source_id,
        state: MirrorState::Mirrored,
        troubles: Vec::new(),
        own_from: Vec::new(),
        closed_ms: None,
        last_epochs: Vec::new(),
    })));
    Ok(records)
}

/// Marks new partitions as written by another cluster.
pub(crate) fn mark_mirrored(records: &mut [Record], epochs: &[LeaderEpoch]) {
    set_epochs(records, epochs, |partition| partition.mirrored = Some(true));
}

fn set_epochs(records: &mut [Record], epochs: &[LeaderEpoch], also: impl Fn(&mut PartitionRecord)) {
    for record in records {
        if let Record::Partition(partition) = record {
            let at = usize::try_from(partition.partition.0).unwrap_or(usize::MAX);
            let epoch = epochs.get(at).copied().unwrap_or_default();
            partition.leader_epoch = epoch.max(LeaderEpoch(0));
            also(partition);
        }
    }
}

/// Returns the topic unless it has been promoted.
fn mirrored<'a>(
    image: &'a MetadataImage,
    name: &str,
) -> Result<(&'a Arc<LinkedTopic>, &'a Arc<TopicImage>), ApiError> {
    let linked = image.links().topic(name);
    let linked = linked.filter(|topic| topic.state != MirrorState::Own);
    match linked.zip(image.topic(name)) {
        Some(found) => Ok(found),
        None => refuse(format!("Topic {name} is not a mirror topic")),
    }
}

fn add_partitions(
    image: &MetadataImage,
    add: &AddMirrored,
    env: &mut Environment<'_>,
) -> Result<Vec<Record>, ApiError> {
    let (_, topic) = mirrored(image, &add.name)?;
    if add.epochs.len() <= topic.partition_count() {
        return Ok(Vec::new());
    }
    let wanted = CreatePartitionsTopic {
        name: add.name.clone(),
        count: i32::try_from(add.epochs.len()).unwrap_or(i32::MAX),
        assignments: None,
    };
    let mut records = partitions::add_to_topic(image, &wanted, env)?;
    mark_mirrored(&mut records, &add.epochs);
    Ok(records)
}

/// The leadership term does not change, so the leader continues to mirror.
fn raise_epoch(image: &MetadataImage, raise: RaiseEpoch) -> Option<Record> {
    let state = image
        .topic_by_id(raise.topic_id)?
        .partition(raise.partition)?;
    let is_behind = state.is_mirrored() && state.leader_epoch < raise.epoch;
    (is_behind && state.leader != NodeId::NONE).then(|| {
        let mut change = PartitionChangeRecord::new(raise.topic_id, raise.partition);
        change.begin_epoch(state.leader);
        change.epoch_at_least = Some(raise.epoch);
        Record::PartitionChange(change)
    })
}

fn take_report(image: &MetadataImage, report: &Report) -> Option<Record> {
    let new = report.trouble;
    let known = match new.trouble {
        Trouble::Passed => image.links().topic(&report.topic)?,
        _ => mirrored(image, &report.topic).ok()?.0,
    };
    let mut topic = (**known).clone();
    let kind = (new.partition, new.trouble);
    let mut old = topic.troubles.iter_mut();
    match old.find(|old| (old.partition, old.trouble) == kind) {
        Some(old) if new.trouble.stops() || old.to >= new.to => return None,
        // Keep one entry per partition, spanning the first to the last missing offset.
        Some(old) => old.to = new.to,
        None => topic.troubles.push(new),
    }
    Some(Record::Link(LinkRecord::Topic(topic)))
}

#[cfg(test)]
mod tests;
