//! Updates the affected partitions when a broker joins or leaves, or when an option that governs elections changes.
//! The rules for each partition are in `partition_change`.

use crate::decide::Settings;
use crate::image::MetadataImage;
use crate::image::node_list::NodeList;
use crate::image::topic_image::{PartitionState, TopicImage};
use crate::partitions::durability::{self, PreviousIncarnation};
use crate::partitions::elect_leaders;
use crate::partitions::partition_change::{PartitionChange, Rules};
use crate::partitions::quorum::MEMBERS_TO_CONFIRM;
use crate::partitions::replay_on_scratch;
use crate::records::{ConfigRecord, DirectoryId, PartitionChangeRecord, Record};
use dohle_base::types::{NodeId, PartitionId};

const MIN_INSYNC_REPLICAS: &str = "min.insync.replicas";
const UNCLEAN: &str = "unclean.leader.election.enable";

/// What happened to a broker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Event<'a> {
    /// The broker is fenced, shutting down or unregistered. The listed brokers are considered to have failed at the same time.
    Left(NodeId, &'a [NodeId]),
    /// Like `Left`, but only for the replicas in these directories.
    DirectoriesFailed(NodeId, &'a [DirectoryId]),
    /// A new process of the broker is serving. The previous one may have lost its latest writes.
    Restarted(NodeId, PreviousIncarnation),
    /// Like `Restarted`, but with none of the previous directories. Its disks are new, are not mounted, or have returned.
    Emptied(NodeId, PreviousIncarnation),
    /// The broker is serving again, with all its data.
    Returned(NodeId),
}

/// Returns the changes to all partitions that the event affects. `image` must already have the broker's new state.
pub(crate) fn on_event(
    image: &MetadataImage,
    event: Event<'_>,
    settings: &Settings,
) -> Vec<Record> {
    let mut records = Vec::new();
    for topic in image.topics() {
        let mut of_topic = None;
        for (index, state) in topic.partitions() {
            if !concerns(event, state) {
                continue;
            }
            let of_topic =
                *of_topic.get_or_insert_with(|| TopicContext::new(image, event, settings, topic));
            let change = decide(image, topic, index, state, event, of_topic);
            records.extend(change.map(Record::PartitionChange));
        }
    }
    records
}

/// Inputs that all partitions of a topic share.
#[derive(Debug, Clone, Copy)]
struct TopicContext {
    rules: Rules,
    /// Whether everything that the broker's previous process acknowledged is on disk.
    has_acknowledged_records: bool,
}

impl TopicContext {
    fn new(
        image: &MetadataImage,
        event: Event<'_>,
        settings: &Settings,
        topic: &TopicImage,
    ) -> Self {
        Self {
            rules: Rules::of(image, settings, topic),
            has_acknowledged_records: match event {
                Event::Restarted(broker, past) | Event::Emptied(broker, past) => {
                    past.has_acknowledged_records(image, settings, topic, broker)
                }
                _ => false,
            },
        }
    }
}

fn concerns(event: Event<'_>, state: &PartitionState) -> bool {
    let is_needed = |broker| state.isr.contains(&broker) || state.is_quorum_member(broker);
    match event {
        Event::Left(broker, _) => is_needed(broker),
        Event::DirectoriesFailed(broker, failed) => {
            is_needed(broker) && failed.contains(&state.directory(broker))
        }
        Event::Emptied(broker, _) => state.replicas.contains(&broker),
        Event::Restarted(broker, _) => {
            state.leader == NodeId::NONE && state.replicas.contains(&broker)
                || state.is_electable(broker)
        }
        Event::Returned(broker) => state.leader == NodeId::NONE && state.replicas.contains(&broker),
    }
}

/// Like `on_event`, for one partition.
pub(crate) fn on_partition(
    image: &MetadataImage,
    topic: &TopicImage,
    index: PartitionId,
    state: &PartitionState,
    event: Event<'_>,
    settings: &Settings,
) -> Option<PartitionChangeRecord> {
    let of_topic = concerns(event, state).then(|| TopicContext::new(image, event, settings, topic));
    decide(image, topic, index, state, event, of_topic?)
}

/// Returns the partition changes that follow from these config changes.
pub(crate) fn on_configs(
    image: &MetadataImage,
    changes: &[Record],
    settings: &Settings,
) -> Vec<Record> {
    let is_changed = |is_concerned: &dyn Fn(&ConfigRecord) -> bool| {
        let is_concerned =
            |record: &Record| matches!(record, Record::Config(config) if is_concerned(config));
        changes.iter().any(is_concerned)
    };
    let is_least = is_changed(&|config| config.key.as_str() == MIN_INSYNC_REPLICAS);
    let is_promise = is_changed(&durability::is_concerned);
    let is_unclean = is_changed(&|config| config.key.as_str() == UNCLEAN);
    if !is_least && !is_promise && !is_unclean {
        return Vec::new();
    }
    let mut after = image.clone();
    replay_on_scratch(&mut after, changes);
    let mut records = Vec::new();
    let mut add = |after: &mut MetadataImage, new: Vec<Record>| {
        replay_on_scratch(after, &new);
        records.extend(new);
    };
    if is_least {
        let new = without_eligible(&after, settings);
        add(&mut after, new);
    }
    if is_promise {
        let new = durability::on_configs(image, &after, settings);
        add(&mut after, new);
    }
    if is_unclean {
        let new = elect_leaders::elect_uncleanly(&after, settings);
        add(&mut after, new);
    }
    records
}

/// Clears the ELR of partitions whose ISR is now large enough, because their leaders commit without the ELR members.
fn without_eligible(after: &MetadataImage, settings: &Settings) -> Vec<Record> {
    let mut records = Vec::new();
    for topic in after.topics() {
        let mut rules = None;
        for (index, state) in topic.partitions() {
            if state.elr().is_empty() {
                continue;
            }
            let rules = rules.get_or_insert_with(|| Rules::of(after, settings, topic));
            if state.isr.len() >= rules.min_isr {
                let mut change = PartitionChangeRecord::new(topic.id, index);
                change.elr = Some(NodeList::EMPTY);
                records.push(Record::PartitionChange(change));
            }
        }
    }
    records
}

/// Whether no clean election is possible without this replica. If its directory is missing, the partition waits for it, or for an unclean election.
pub(crate) fn is_last_copy(state: &PartitionState, broker: NodeId) -> bool {
    if let Some(members) = state.quorum_set() {
        let has_other_leader = state.leader != NodeId::NONE && state.leader != broker;
        return members.contains(&broker)
            && members.len() <= MEMBERS_TO_CONFIRM
            && !has_other_leader;
    }
    let mut complete = state.isr.iter().chain(state.elr().iter());
    *state.replicas == [broker]
        || state.is_electable(broker) && complete.all(|node| *node == broker)
}

/// Whether the replica counts as lost after its broker has restarted.
///
/// It is lost if the broker lacks a directory that may have held it, and another ISR or ELR member has all records. If only this replica has all records, the
/// partition waits for it.
fn is_lost(
    image: &MetadataImage,
    state: &PartitionState,
    broker: NodeId,
    past: PreviousIncarnation,
) -> bool {
    let may_be_gone = past.lost_directory && state.directory(broker).is_reserved();
    if let Some(members) = state.quorum_set() {
        // A new, empty log must never count as a member. The partition waits for the directories of the last two members.
        let is_needed = members.contains(&broker) && members.len() <= MEMBERS_TO_CONFIRM;
        return may_be_gone || !image.is_in_online_dir(state, broker) && !is_needed;
    }
    let mut have_everything = state.isr.iter().chain(state.elr().iter());
    (may_be_gone || !image.is_in_online_dir(state, broker))
        && have_everything.any(|node| *node != broker)
}

fn decide(
    image: &MetadataImage,
    topic: &TopicImage,
    partition: PartitionId,
    state: &PartitionState,
    event: Event<'_>,
    of_topic: TopicContext,
) -> Option<PartitionChangeRecord> {
    let mut change = PartitionChange::new(state, of_topic.rules).with_preferences(image);
    let is_gone = |node: NodeId| match event {
        Event::Left(broker, others) => node == broker || others.contains(&node),
        Event::DirectoriesFailed(broker, _) => node == broker,
        _ => false,
    };
    let leaves = match event {
        // The whole ISR fails at once, so remove all members together. Each has all committed records, because no leader has committed without it.
        Event::Left(..) if state.isr.iter().all(|node| is_gone(*node)) => {
            change.isr.clear();
            None
        }
        Event::Left(broker, _) | Event::DirectoriesFailed(broker, _) => Some(broker),
        Event::Restarted(broker, past) => {
            change.restarted = Some(broker);
            let is_lost = is_lost(image, state, broker, past);
            change.emptied = is_lost.then_some(broker);
            let is_whole =
                past.ended_cleanly || of_topic.has_acknowledged_records && !state.volatile;
            change.lossy = (!is_whole).then_some(broker);
            // A replica that has all its records stays in the ISR. The other members may be down too, as after a cluster-wide power failure.
            (is_lost || !is_whole).then_some(broker)
        }
        Event::Emptied(broker, _) => {
            change.restarted = Some(broker);
            let has_location = !state.directory(broker).is_reserved();
            let may_exist = match has_location {
                true => image.is_in_online_dir(state, broker) || is_last_copy(state, broker),
                // The broker had no registration, as after `dohle standalone`.
                false => state.replicas.len() == 1,
            };
            change.emptied = (!may_exist).then_some(broker);
            let is_whole = of_topic.has_acknowledged_records && !state.volatile;
            change.lossy = (has_location && may_exist && !is_whole).then_some(broker);
            Some(broker)
        }
        Event::Returned(_) => None,
    };
    change.isr.retain(|node| leaves != Some(*node));
    let serves = |node| !is_gone(node) && image.may_lead(state, node);
    change.decide(topic.id, partition, &serves)
}

#[cfg(test)]
mod tests;
