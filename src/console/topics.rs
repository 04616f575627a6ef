//! The data behind the topic pages: this node's metadata, plus start and end offsets from the partition leaders.

use std::collections::BTreeMap;

use serde::Serialize;

use dohle_base::types::{NodeId, TopicPartition};
use dohle_client::{Client, ClientError, FoundOffsets, When};
use dohle_controller::topic_image::TopicImage;
use dohle_explain::tiers::Usage;

#[derive(Debug, Serialize, PartialEq, Eq)]
pub(crate) struct Partition {
    pub(crate) partition: i32,
    /// `None`: nobody leads it.
    pub(crate) leader: Option<i32>,
    pub(crate) replicas: Vec<i32>,
    pub(crate) in_sync: Vec<i32>,
    /// The first offset and that behind the last one; `None` where the leader does not answer.
    pub(crate) start: Option<i64>,
    pub(crate) end: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) tiers: Option<Usage>,
}

#[derive(Debug, Serialize, PartialEq, Eq)]
pub(crate) struct Topic {
    pub(crate) topic: String,
    pub(crate) id: String,
    pub(crate) partitions: Vec<Partition>,
}

pub(crate) async fn describe(client: &Client, topic: &TopicImage) -> Result<Topic, ClientError> {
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
            tiers: None,
        }
    });
    Ok(Topic {
        topic: topic.name.to_string(),
        id: topic.id.to_string(),
        partitions: partitions.collect(),
    })
}
