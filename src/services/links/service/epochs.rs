//! Compares positions by leader epoch. After an unclean election or a restore, a log can have other records at the same offsets.

use std::collections::{BTreeMap, BTreeSet};

use super::offset_lookup;
use dohle_base::small_map::SmallMap;
use dohle_base::types::TopicPartition;
use dohle_client::{Client, ClientError, Refusal, To};
use dohle_node::Node;
use dohle_protocol::messages::offset_for_leader_epoch_request::{
    OffsetForLeaderPartition, OffsetForLeaderTopic,
};
use dohle_protocol::messages::{BrokerId, OffsetForLeaderEpochRequest, StrBytes, TopicName};

const CONSUMER: BrokerId = BrokerId(-1);

/// An offset, and the leader epoch of the record before it.
#[derive(Debug, Clone, Copy)]
pub(super) struct EpochEnd {
    pub(super) epoch: i32,
    pub(super) offset: i64,
}

pub(super) type EpochEnds = BTreeMap<TopicPartition, EpochEnd>;

/// The end of each partition's last epoch that is not above the given one. Omits partitions without a leader or without epochs.
pub(super) async fn ends(client: &Client, positions: &EpochEnds) -> Result<EpochEnds, ClientError> {
    let leaders = client.leaders_of(positions.keys()).await?;
    let mut requests: SmallMap<i32, Vec<OffsetForLeaderTopic>> = SmallMap::new();
    for (key, position) in positions {
        let Some(leader) = leaders.get(key).filter(|leader| **leader >= 0) else {
            continue;
        };
        let partition = OffsetForLeaderPartition::default()
            .with_partition(key.partition.0)
            .with_leader_epoch(position.epoch);
        let topics = requests.entry(*leader).or_default();
        match topics.last_mut() {
            Some(last) if last.topic.as_str() == &*key.topic => last.partitions.push(partition),
            _ => topics.push(
                OffsetForLeaderTopic::default()
                    .with_topic(TopicName(StrBytes::from_string(key.topic.to_string())))
                    .with_partitions(vec![partition]),
            ),
        }
    }
    let mut found = EpochEnds::new();
    for (leader, topics) in requests {
        let request = OffsetForLeaderEpochRequest::default()
            .with_replica_id(CONSUMER)
            .with_topics(topics);
        for topic in client.call(To::Broker(leader), &request).await?.topics {
            for end in topic.partitions {
                let key = TopicPartition::new(topic.topic.as_str(), end.partition);
                if let Some(refusal) = Refusal::of(end.error_code, None) {
                    return Err(refusal.about(key));
                }
                if end.end_offset >= 0 {
                    found.insert(
                        key,
                        EpochEnd {
                            epoch: end.leader_epoch,
                            offset: end.end_offset,
                        },
                    );
                }
            }
        }
    }
    Ok(found)
}

/// The mirror partitions of these topics whose last records the source has replaced, with the offset at which their epoch ends there.
pub(super) async fn lost_by_source(
    node: &Node,
    source: &Client,
    topics: BTreeSet<&str>,
) -> Result<EpochEnds, ClientError> {
    let (image, mut current) = (node.metadata(), EpochEnds::new());
    for key in offset_lookup::partitions_of(node, topics) {
        let state = image.partition(&key.topic, key.partition);
        if let Some(state) = state.filter(|state| state.is_mirrored()) {
            current.insert(
                key,
                EpochEnd {
                    epoch: state.leader_epoch.0,
                    offset: 0,
                },
            );
        }
    }
    let copied = ends(&offset_lookup::own_client(node)?, &current).await?;
    let mut lost = match ends(source, &copied).await {
        Err(error) if error.is_unsupported() => EpochEnds::new(),
        found => found?,
    };
    lost.retain(|key, end| {
        copied
            .get(key)
            .is_some_and(|copied| end.offset < copied.offset)
    });
    Ok(lost)
}
