//! Collects the options and the state of a share group's dead-letter topic.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::BoxFuture;

use super::gaps::recorded;
use super::{options, partitions, soon, topic_configs};
use crate::configs::BROKER;
use crate::{Client, To};
use dohle_base::error::ErrorCode;
use dohle_explain::dead_letters::{
    AUTO_CREATE, COPY_RECORD, DeadLetterFacts, GROUP_ENABLE, NAME_PREFIX, TOPIC_NAME, TopicState,
};
use dohle_explain::group::GroupFacts;

/// The resource type in DescribeConfigs.
const GROUP: i8 = 32;

type Options = BTreeMap<String, String>;

/// `None` if the group has no dead-letter topic, or if the user may not describe the group's options or that topic.
pub fn dead_letters<'a>(
    client: &'a Client,
    group: &'a GroupFacts,
) -> BoxFuture<'a, Option<DeadLetterFacts>> {
    Box::pin(async move {
        let of_group = soon(options(client, To::Any, GROUP, &group.group)).await;
        let of_group = recorded("the group's options", of_group)?;
        let topic = of_group.get(TOPIC_NAME).filter(|name| !name.is_empty())?;
        let of_broker = broker_options(client).await.unwrap_or_default();
        Some(DeadLetterFacts {
            group: group.group.clone(),
            topic: topic.clone(),
            copies_records: flag(&of_group, COPY_RECORD) == Some(true),
            prefix: of_broker.get(NAME_PREFIX).cloned(),
            auto_creates: flag(&of_broker, AUTO_CREATE),
            state: topic_state(client, topic, group).await?,
        })
    })
}

fn flag(options: &Options, name: &str) -> Option<bool> {
    Some(options.get(name)?.trim().eq_ignore_ascii_case("true"))
}

async fn broker_options(client: &Client) -> Option<Options> {
    let id = recorded("the metadata", client.live_brokers().await)?
        .first()?
        .node_id
        .0;
    let name = id.to_string();
    let response = soon(options(client, To::Broker(id), BROKER, &name)).await;
    recorded("the options of a broker", response)
}

async fn topic_state(client: &Client, topic: &str, group: &GroupFacts) -> Option<TopicState> {
    if let Err(error) = client.topic(topic, false).await {
        return match error.code() {
            Some(ErrorCode::UnknownTopicOrPartition) => Some(TopicState::Missing),
            Some(ErrorCode::InvalidTopicException) => Some(TopicState::InvalidName),
            _ => recorded("the dead-letter topic", Err(error)),
        };
    }
    let of_topic =
        recorded("the options of a topic", topic_configs(client, topic).await).unwrap_or_default();
    let mut partitions = recorded("the dead-letter topic", partitions(client, topic).await)?;
    // The dead-letter partition is the source partition number modulo the dead-letter topic's partition count.
    let count = i32::try_from(partitions.len()).ok()?.max(1);
    let sources = group.partitions.iter();
    let used: BTreeSet<i32> = sources
        .map(|source| source.partition.partition.0 % count)
        .collect();
    partitions.retain(|partition| used.contains(&partition.partition.partition.0));
    let policy = of_topic.get("cleanup.policy");
    Some(TopicState::Exists {
        is_enabled: flag(&of_topic, GROUP_ENABLE),
        is_compacted: policy.is_some_and(|policy| policy.contains("compact")),
        partitions,
    })
}
