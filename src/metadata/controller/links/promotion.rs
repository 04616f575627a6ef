//! Promotion of a cluster link's topics and groups: an operator requests it, and a node completes it once everything has been copied.

use std::collections::BTreeSet;

use minicbor::{Decode, Encode};

use super::{LinkRecord, LinkedGroup, LinkedTopic, MirrorState, known, mirrored, refuse};
use crate::command::ApiError;
use crate::image::MetadataImage;
use crate::records::{PartitionChangeRecord, Record};
use dohle_base::types::PartitionId;

/// If no topic and no group is named, everything is promoted.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
pub struct Promote {
    #[n(0)]
    pub link: String,
    #[n(1)]
    pub topics: Vec<String>,
    /// Promote without waiting for the remaining records, because the source is permanently unavailable.
    #[n(2)]
    pub as_it_is: bool,
    #[n(3)]
    pub groups: Vec<String>,
    /// Cancels the promotion. Anything not yet promoted stays with the source.
    #[n(4)]
    pub cancels: bool,
}

impl Promote {
    pub fn is_of_everything(&self) -> bool {
        self.topics.is_empty() && self.groups.is_empty()
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Promoted {
    #[n(0)]
    pub topic: String,
    /// The end offset of each partition.
    #[n(1)]
    pub ends: Vec<i64>,
    /// The time since the last new record arrived.
    #[n(2)]
    pub closed_ms: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct GroupNews {
    #[n(0)]
    pub link: String,
    #[n(1)]
    pub group: String,
}

/// The offsets of the first records written in this cluster, as reported by the partitions' leader.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct OwnFrom {
    #[n(0)]
    pub topic: String,
    #[n(1)]
    pub offsets: Vec<(PartitionId, i64)>,
}

/// Explains why only a forced promotion of the topic is possible.
pub fn obstacle(image: &MetadataImage, linked: &LinkedTopic) -> Option<String> {
    linked
        .why_stopped()
        .or_else(|| super::compaction::missed_tombstones(image, &linked.name))
}

pub(super) fn begin(image: &MetadataImage, promote: &Promote) -> Result<Vec<Record>, ApiError> {
    known(image, &promote.link)?;
    let named: BTreeSet<&str> = promote.topics.iter().map(String::as_str).collect();
    let of_link = || image.links().topics_of(&promote.link);
    let copied: BTreeSet<&str> = of_link().map(|topic| topic.name.as_str()).collect();
    if let Some(unknown) = named.difference(&copied).next() {
        return refuse(format!(
            "Cluster link {} does not mirror topic {unknown}",
            promote.link
        ));
    }
    let state = match (promote.cancels, promote.as_it_is) {
        (true, _) => MirrorState::Mirrored,
        (false, true) => MirrorState::Own,
        (false, false) => MirrorState::Promoting,
    };
    let wanted = of_link().filter(|topic| {
        let is_named = promote.is_of_everything() || named.contains(topic.name.as_str());
        is_named && topic.state != MirrorState::Own
    });
    let mut records = Vec::new();
    for linked in wanted {
        match (state, obstacle(image, linked)) {
            (MirrorState::Own, _) => records.extend(promote_topic(image, linked, None)),
            (MirrorState::Promoting, Some(reason)) => return refuse(reason),
            _ if linked.state == state => {}
            _ => records.push(Record::Link(LinkRecord::Topic(LinkedTopic {
                state,
                ..(**linked).clone()
            }))),
        }
    }
    let mut groups: BTreeSet<&str> = promote.groups.iter().map(String::as_str).collect();
    if promote.is_of_everything() {
        let all = image.links().groups_of(&promote.link);
        let waiting = all.filter(|group| group.state == MirrorState::Promoting);
        groups.extend(waiting.map(|group| group.name.as_str()));
    }
    for name in groups {
        let before = group(image, &promote.link, name);
        if before.state != MirrorState::Own && before.state != state {
            let after = LinkedGroup { state, ..before };
            records.push(Record::Link(LinkRecord::Group(after)));
        }
    }
    Ok(records)
}

/// The group's link state. A group without one still consumes from the source cluster.
fn group(image: &MetadataImage, link: &str, name: &str) -> LinkedGroup {
    match image.links().group(link, name) {
        Some(group) => (**group).clone(),
        None => LinkedGroup {
            link: link.to_owned(),
            name: name.to_owned(),
            state: MirrorState::Mirrored,
            is_read: false,
        },
    }
}

pub(super) fn group_is_read(
    image: &MetadataImage,
    change: &GroupNews,
) -> Result<Vec<Record>, ApiError> {
    known(image, &change.link)?;
    let mut group = group(image, &change.link, &change.group);
    match std::mem::replace(&mut group.is_read, true) {
        true => Ok(Vec::new()),
        false => Ok(vec![Record::Link(LinkRecord::Group(group))]),
    }
}

pub(super) fn end_of_group(
    image: &MetadataImage,
    change: &GroupNews,
) -> Result<Vec<Record>, ApiError> {
    let mut group = group(image, &change.link, &change.group);
    if group.state != MirrorState::Promoting {
        return refuse(format!("Group {} is not being promoted", change.group));
    }
    group.state = MirrorState::Own;
    Ok(vec![Record::Link(LinkRecord::Group(group))])
}

pub(super) fn end(image: &MetadataImage, promoted: &Promoted) -> Result<Vec<Record>, ApiError> {
    let (linked, topic) = mirrored(image, &promoted.topic)?;
    if linked.state != MirrorState::Promoting || promoted.ends.len() != topic.partition_count() {
        return refuse(format!("Topic {} is not being promoted", promoted.topic));
    }
    match obstacle(image, linked) {
        Some(reason) => refuse(reason),
        None => Ok(promote_topic(image, linked, Some(promoted))),
    }
}

/// Promotes all partitions at once, so producers never see a partially writable topic.
fn promote_topic(
    image: &MetadataImage,
    linked: &LinkedTopic,
    seen: Option<&Promoted>,
) -> Vec<Record> {
    let Some(topic) = image.topic(&linked.name) else {
        return Vec::new();
    };
    let states = topic.partitions().filter(|(_, state)| state.is_mirrored());
    let states = states.map(|(index, state)| {
        let mut change = PartitionChangeRecord::new(topic.id, index);
        change.mirrored = Some(false);
        // A new epoch separates local writes from mirrored records.
        change.begin_epoch(state.leader);
        Record::PartitionChange(change)
    });
    let unknown = || vec![-1; topic.partition_count()];
    let epochs = topic.partitions().map(|(_, state)| state.leader_epoch);
    let own = LinkedTopic {
        state: MirrorState::Own,
        own_from: seen.map_or_else(unknown, |seen| seen.ends.clone()),
        closed_ms: seen.map(|seen| seen.closed_ms),
        last_epochs: epochs.collect(),
        ..linked.clone()
    };
    let own = Record::Link(LinkRecord::Topic(own));
    states.chain([own]).collect()
}

/// Offsets that are already known are not overwritten.
pub(super) fn own_from(image: &MetadataImage, found: &OwnFrom) -> Option<Record> {
    let before = image.links().copied_topic(&found.topic)?;
    let mut topic = (**before).clone();
    for (partition, offset) in &found.offsets {
        let known = topic.own_from.get_mut(usize::try_from(partition.0).ok()?);
        if let Some(unknown) = known.filter(|known| **known < 0) {
            *unknown = *offset;
        }
    }
    (topic != **before).then_some(Record::Link(LinkRecord::Topic(topic)))
}
