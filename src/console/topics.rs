//! The data behind the topic pages: this node's metadata, plus start and end offsets from the partition leaders.

use std::collections::BTreeMap;

use serde::Serialize;

use crate::client::{Client, ClientError, FoundOffsets, When};
use crate::controller::image::MetadataImage;
use crate::controller::topic_image::{PartitionState, TopicImage};
use crate::controller::topics::is_internal;
use crate::types::{NodeId, TopicPartition};

/// Rows of one page.
const PAGE: usize = 200;

#[derive(Debug, Serialize, PartialEq, Eq)]
pub(super) struct TopicRow {
    pub(super) topic: String,
    pub(super) partitions: usize,
    pub(super) replicas: usize,
    pub(super) under_replicated: usize,
    pub(super) without_leader: usize,
    pub(super) internal: bool,
}

#[derive(Debug, Serialize, PartialEq, Eq)]
pub(super) struct TopicList {
    pub(super) topics: Vec<TopicRow>,
    /// The name that the next page begins with.
    pub(super) next: Option<String>,
}

/// Topics whose names contain a text, from a name on.
pub(super) fn list(
    image: &MetadataImage,
    (find, from): (&str, &str),
    may_see: impl Fn(&str) -> bool,
) -> TopicList {
    let found = image.topics_from(from);
    let found = found.filter(|topic| topic.name.contains(find) && may_see(&topic.name));
    let mut found = found.peekable();
    let rows = found.by_ref().take(PAGE).map(|topic| {
        let count = |is: fn(&MetadataImage, &PartitionState) -> bool| {
            let partitions = topic.partitions();
            partitions.filter(|(_, state)| is(image, state)).count()
        };
        TopicRow {
            topic: topic.name.to_string(),
            partitions: topic.partition_count(),
            replicas: topic.replication_factor(),
            under_replicated: count(|_, state| state.isr.len() < state.replicas.len()),
            without_leader: count(|image, state| !image.is_active(state.leader)),
            internal: is_internal(&topic.name),
        }
    });
    TopicList {
        topics: rows.collect(),
        next: found.next().map(|topic| topic.name.to_string()),
    }
}

#[derive(Debug, Serialize, PartialEq, Eq)]
pub(super) struct Partition {
    pub(super) partition: i32,
    /// `None`: nobody leads it.
    pub(super) leader: Option<i32>,
    pub(super) replicas: Vec<i32>,
    pub(super) in_sync: Vec<i32>,
    /// The first offset and that behind the last one; `None` where the leader does not answer.
    pub(super) start: Option<i64>,
    pub(super) end: Option<i64>,
}

#[derive(Debug, Serialize, PartialEq, Eq)]
pub(super) struct Topic {
    pub(super) topic: String,
    pub(super) id: String,
    pub(super) partitions: Vec<Partition>,
}

pub(super) async fn describe(client: &Client, topic: &TopicImage) -> Result<Topic, ClientError> {
    let name = |index: i32| TopicPartition::new(topic.name.clone(), index);
    let leaders: BTreeMap<TopicPartition, i32> = topic
        .partitions()
        .map(|(index, state)| (name(index.0), state.leader.0))
        .collect();
    let starts = client.offsets(&leaders, When::Start, false).await;
    let ends = client.offsets(&leaders, When::End, false).await;
    // A leader that is gone keeps nobody from seeing who it was.
    let (starts, ends) = (starts.unwrap_or_default(), ends.unwrap_or_default());
    let partitions = topic.partitions().map(|(index, state)| {
        let partition = name(index.0);
        let offset = |found: &FoundOffsets| {
            let found = found.get(&partition)?.as_ref().ok()?;
            Some(found.offset)
        };
        Partition {
            partition: index.0,
            leader: (state.leader != NodeId::NONE).then_some(state.leader.0),
            replicas: state.replicas.iter().map(|node| node.0).collect(),
            in_sync: state.isr.iter().map(|node| node.0).collect(),
            start: offset(&starts),
            end: offset(&ends),
        }
    });
    Ok(Topic {
        topic: topic.name.to_string(),
        id: topic.id.to_string(),
        partitions: partitions.collect(),
    })
}
