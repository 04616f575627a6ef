//! Calculates the lag of consumer, share and streams groups, for the command line and the console.
//!
//! A group's partitions are all partitions of the topics in which it has an offset or an assignment. A lag that cannot be determined is
//! `None`, never 0. A broker that does not respond affects only its own groups and partitions.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures_util::future::BoxFuture;

pub use dohle_explain::lag::{Lag, partition_lag, skipped_records};

use crate::facts::soon;
use crate::{Client, ClientError, Group, ListedGroup, Reads, Refusal, To, When};
use dohle_base::cold::{CollectMap, join_all};
use dohle_base::error::ErrorCode;
use dohle_base::small_map::SmallMap;
use dohle_base::types::TopicPartition;
use dohle_protocol::messages::describe_share_group_offsets_request::DescribeShareGroupOffsetsRequestGroup;
use dohle_protocol::messages::{DescribeShareGroupOffsetsRequest, GroupId, StrBytes};

/// The number of groups that are read from one coordinator at a time.
const CONCURRENT_GROUPS: usize = 8;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct PartitionLag {
    /// The committed offset, or the start offset of a share group.
    pub offset: Option<i64>,
    /// `None` if the partition has no leader, or its leader did not respond.
    pub end: Option<i64>,
    pub lag: Option<u64>,
    /// The records between the committed offset and the log start offset, which `lag` omits.
    pub skipped: u64,
}

pub type PartitionLags = BTreeMap<TopicPartition, PartitionLag>;

/// The lag of a whole group.
pub fn total(partitions: &PartitionLags) -> Lag {
    partitions.values().map(|partition| partition.lag).collect()
}

/// The lag of a group that `Client::any_group` has described.
pub fn of_group<'a>(
    client: &'a Client,
    group: &'a Group,
    reads: Reads,
) -> BoxFuture<'a, PartitionLags> {
    Box::pin(async move {
        let mut partitions = PartitionLags::new();
        match reads {
            Reads::Partitions => {
                for (partition, offset) in &group.committed {
                    partitions.entry(partition.clone()).or_default().offset = Some(*offset);
                }
            }
            Reads::Records => {
                let found = soon(share_offsets(client, &group.group, group.coordinator)).await;
                partitions = found.unwrap_or_default();
                for partition in group.committed.keys() {
                    partitions.entry(partition.clone()).or_default();
                }
            }
        }
        add_assignments(&mut partitions, group);
        LogBounds::fetch(client, &[&partitions])
            .await
            .complete(reads, partitions)
    })
}

/// The lag of groups that `Client::groups` has listed, by group id. A group is missing if its coordinator did not report its offsets.
pub fn of_groups<'a>(
    client: &'a Client,
    groups: &'a [ListedGroup],
) -> BoxFuture<'a, BTreeMap<String, PartitionLags>> {
    summaries(client, groups, |partitions| partitions)
}

/// Like `of_groups`, but keeps only a summary of each group. A group has a lag in every partition of its topics, even if it has one offset.
pub fn summaries<'a, T>(
    client: &'a Client,
    groups: &'a [ListedGroup],
    summarize: impl Fn(PartitionLags) -> T + Send + 'a,
) -> BoxFuture<'a, BTreeMap<String, T>> {
    Box::pin(async move {
        let mut by_coordinator: SmallMap<i32, Vec<ListedGroup>> = SmallMap::new();
        for group in groups {
            let same = by_coordinator.entry(group.coordinator).or_default();
            same.push(group.clone());
        }
        let mut requests = Vec::new();
        for groups in by_coordinator.into_values() {
            requests.push(read_coordinator(client, groups));
        }
        let found: Vec<_> = join_all(requests).await.into_iter().flatten().collect();
        let offsets: Vec<_> = found.iter().map(|(_, _, partitions)| partitions).collect();
        let bounds = LogBounds::fetch(client, &offsets).await;
        found
            .into_iter()
            .map(|(name, reads, partitions)| (name, summarize(bounds.complete(reads, partitions))))
            .collect_map()
    })
}

fn add_assignments(partitions: &mut PartitionLags, group: &Group) {
    for partition in group.members.iter().flat_map(|member| &member.owns) {
        partitions.entry(partition.clone()).or_default();
    }
}

async fn read_coordinator(
    client: &Client,
    groups: Vec<ListedGroup>,
) -> Vec<(String, Reads, PartitionLags)> {
    let mut found = Vec::new();
    for chunk in groups.chunks(CONCURRENT_GROUPS) {
        let mut requests = Vec::new();
        for group in chunk {
            requests.push(soon(read_group(client, group)));
        }
        let responses = join_all(requests).await;
        // Stop if the coordinator is unreachable, because each remaining chunk would wait for the same timeout.
        let is_unreachable = responses.iter().all(is_unanswered);
        for (group, response) in chunk.iter().zip(responses) {
            if let Ok((reads, partitions)) = response {
                found.push((group.group.clone(), reads, partitions));
            }
        }
        if is_unreachable {
            break;
        }
    }
    found
}

fn is_unanswered<T>(response: &Result<T, ClientError>) -> bool {
    !matches!(response, Ok(_) | Err(ClientError::Refused { .. }))
}

async fn read_group(
    client: &Client,
    group: &ListedGroup,
) -> Result<(Reads, PartitionLags), ClientError> {
    let (name, coordinator) = (group.group.as_str(), group.coordinator);
    let kind = group.kind.to_ascii_lowercase();
    if kind == "share" {
        let partitions = share_offsets(client, name, coordinator).await?;
        return Ok((Reads::Records, partitions));
    }
    let mut partitions = PartitionLags::new();
    for (partition, committed) in client.committed(name, coordinator).await? {
        partitions.entry(partition).or_default().offset = Some(committed.offset);
    }
    let described = match kind.as_str() {
        _ if group.state == "Empty" => None,
        "consumer" => client.consumer_group(name, coordinator).await?,
        "streams" => client.streams_group(name, coordinator).await?,
        _ => Some(client.classic_group(name, coordinator).await?),
    };
    if let Some(described) = described {
        add_assignments(&mut partitions, &described);
    }
    Ok((Reads::Partitions, partitions))
}

/// Unlike `Client::share_positions`, this keeps the partitions for which the coordinator returns an error.
async fn share_offsets(
    client: &Client,
    name: &str,
    coordinator: i32,
) -> Result<PartitionLags, ClientError> {
    let group = DescribeShareGroupOffsetsRequestGroup {
        group_id: GroupId(StrBytes::from_string(name.to_owned())),
        topics: None,
        ..Default::default()
    };
    let request = DescribeShareGroupOffsetsRequest {
        groups: vec![group],
        ..Default::default()
    };
    let response = client.call(To::Broker(coordinator), &request).await?;
    let mut partitions = PartitionLags::new();
    for group in response.groups {
        if let Some(refusal) = Refusal::of(group.error_code, group.error_message.as_deref()) {
            return Err(refusal.about(format!("group {name}")));
        }
        for topic in group.topics {
            let topic_name: Arc<str> = topic.topic_name.as_str().into();
            for one in topic.partitions {
                let has_offset = one.error_code == 0 && one.start_offset >= 0;
                let state = PartitionLag {
                    offset: has_offset.then_some(one.start_offset),
                    end: None,
                    lag: u64::try_from(one.lag).ok().filter(|_| has_offset),
                    skipped: 0,
                };
                let partition = TopicPartition::new(topic_name.clone(), one.partition_index);
                partitions.insert(partition, state);
            }
        }
    }
    Ok(partitions)
}

/// The leaders of the partitions of some topics.
#[derive(Debug, Default)]
pub(crate) struct Leaders {
    pub(crate) by_topic: BTreeMap<Arc<str>, BTreeMap<i32, i32>>,
    /// The deleted topics. A group may still have committed offsets for them.
    deleted: BTreeSet<Arc<str>>,
}

pub(crate) async fn leaders(
    client: &Client,
    topics: &BTreeSet<Arc<str>>,
) -> Result<Leaders, ClientError> {
    let mut leaders = Leaders::default();
    let mut names: Vec<&str> = Vec::new();
    for topic in topics {
        names.push(topic);
    }
    if names.is_empty() {
        return Ok(leaders);
    }
    let response = client.metadata(Some(&names), false).await?;
    for topic in response.topics {
        let name: Arc<str> = topic.name.as_ref().map_or("", |name| name.as_str()).into();
        if topic.error_code == ErrorCode::UnknownTopicOrPartition.code() {
            leaders.deleted.insert(name);
            continue;
        }
        let partitions = topic.partitions.iter();
        let partitions =
            partitions.map(|partition| (partition.partition_index, partition.leader_id.0));
        leaders.by_topic.insert(name, partitions.collect_map());
    }
    Ok(leaders)
}

/// Each leader's partitions, keyed by broker id. The inner values repeat that id.
type ByLeader = SmallMap<i32, BTreeMap<TopicPartition, i32>>;

/// The start and end offsets that the lag of some groups depends on.
struct LogBounds {
    leaders: Leaders,
    starts: BTreeMap<TopicPartition, i64>,
    ends: BTreeMap<TopicPartition, i64>,
}

impl LogBounds {
    async fn fetch(client: &Client, groups: &[&PartitionLags]) -> Self {
        let mut topics = BTreeSet::new();
        for partitions in groups {
            topics.extend(topics_of(partitions));
        }
        let leaders = soon(leaders(client, &topics)).await.unwrap_or_default();
        let mut all = ByLeader::new();
        for partitions in groups {
            for topic in topics_of(partitions) {
                for (index, leader) in leaders.by_topic.get(&topic).into_iter().flatten() {
                    let partition = TopicPartition::new(Arc::clone(&topic), *index);
                    all.entry(*leader).or_default().insert(partition, *leader);
                }
            }
        }
        let (starts, ends) = futures_util::future::join(
            offsets(client, &all, When::Start),
            offsets(client, &all, When::End),
        )
        .await;
        Self {
            leaders,
            starts,
            ends,
        }
    }

    /// Adds the remaining partitions of a group's topics, the end offsets and the lag.
    fn complete(&self, reads: Reads, mut partitions: PartitionLags) -> PartitionLags {
        partitions.retain(|partition, _| !self.leaders.deleted.contains(&partition.topic));
        for topic in topics_of(&partitions) {
            for (index, _) in self.leaders.by_topic.get(&topic).into_iter().flatten() {
                partitions
                    .entry(TopicPartition::new(Arc::clone(&topic), *index))
                    .or_default();
            }
        }
        for (partition, state) in &mut partitions {
            state.end = self.ends.get(partition).copied();
            // A share group completes records out of order, so only the broker can calculate its lag.
            if reads == Reads::Partitions || state.offset.is_none() {
                let start = self.starts.get(partition).copied();
                state.lag = partition_lag(state.offset, start, state.end);
                state.skipped = skipped_records(state.offset, start);
            }
        }
        partitions
    }
}

fn topics_of(partitions: &PartitionLags) -> BTreeSet<Arc<str>> {
    let topics = partitions
        .keys()
        .map(|partition| Arc::clone(&partition.topic));
    topics.collect_set()
}

/// Omits the partitions whose leader does not respond in time.
async fn offsets(
    client: &Client,
    by_leader: &ByLeader,
    when: When,
) -> BTreeMap<TopicPartition, i64> {
    let mut requests = Vec::new();
    for partitions in by_leader.values() {
        requests.push(soon(client.offsets(partitions, when, false)));
    }
    let mut offsets = BTreeMap::new();
    for response in join_all(requests).await {
        for (partition, found) in response.unwrap_or_default() {
            if let Some(found) = found.ok().filter(|found| found.offset >= 0) {
                offsets.insert(partition, found.offset);
            }
        }
    }
    offsets
}
