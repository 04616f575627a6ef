//! Queries the offsets of a link's topics and groups on both clusters, for promotion and for status output.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::{StreamExt as _, stream};

use super::source::Source;
use dohle_base::cold::CollectMap;
use dohle_base::config::topic::DELIVERY_DELAY;
use dohle_base::error::ErrorCode;
use dohle_base::types::{PartitionId, TopicPartition};
use dohle_client::{Client, ClientError, Committed, FoundOffsets, ListedGroup, Refusal, To, When};
use dohle_controller::records::ConfigResourceType;
use dohle_controller::topics::CONSUMER_OFFSETS;
use dohle_links_logic::cutover::SourceEnd;
use dohle_links_logic::mirrored_commits;
use dohle_links_logic::reverse_link::Promotion;
use dohle_node::Node;
use dohle_protocol::messages::DescribeClusterRequest;

/// The number of groups that are queried concurrently.
const MAX_CONCURRENT_LOOKUPS: usize = 8;
/// The name prefix of the groups that record the progress of a reverse link.
pub(super) const NOTES: &str = "dohle-link-";

/// A group's committed offsets. `None` while a transaction may still change an offset.
pub(super) type Positions = BTreeMap<TopicPartition, Option<Committed>>;

/// The end offsets that are known, in partition order.
#[derive(Debug, Default)]
pub(super) struct EndOffsets<T>(BTreeMap<TopicPartition, T>);

impl<T: Copy> EndOffsets<T> {
    pub(super) fn get(&self, partition: &TopicPartition) -> Option<T> {
        self.0.get(partition).copied()
    }

    /// Returns the ends of all partitions of a topic, if all are known.
    pub(super) fn of(&self, topic: &str, partitions: usize) -> Option<Vec<T>> {
        let keys = (0..).take(partitions);
        keys.map(|index| self.get(&TopicPartition::new(topic, index)))
            .collect()
    }
}

/// The ends of those topics that exist on the source cluster.
pub(super) async fn at_source(
    client: &Client,
    source: &Source,
    topics: &[&str],
) -> Result<EndOffsets<SourceEnd>, ClientError> {
    let mut leaders = BTreeMap::new();
    for topic in topics {
        let name: Arc<str> = (*topic).into();
        for (index, (leader, _)) in (0..).zip(source.leaders(topic)) {
            leaders.insert(TopicPartition::new(Arc::clone(&name), index), *leader);
        }
    }
    ends_of(client, &leaders).await
}

/// Queries each partition's leader. Uses the log end offset, because a record that only the leader has acknowledged is hidden from consumers
/// while a replica lags.
pub(super) async fn ends_of(
    client: &Client,
    leaders: &BTreeMap<TopicPartition, i32>,
) -> Result<EndOffsets<SourceEnd>, ClientError> {
    // Query the log end offset first and the last stable offset second, so that an open transaction never appears to be complete. The second query also
    // confirms the leadership, because only the current leader returns a last stable offset.
    let ends = client.log_ends(leaders).await?;
    let stable = client.offsets(leaders, When::End, true).await?;
    let known = |offsets: &FoundOffsets, key: &TopicPartition| {
        let found = offsets.get(key)?.as_ref().ok()?;
        Some(found.offset)
    };
    let ends = leaders.keys().filter_map(|key| {
        let end = known(&ends, key)?;
        let stable = known(&stable, key)?.min(end);
        Some((key.clone(), SourceEnd { end, stable }))
    });
    Ok(EndOffsets(ends.collect_map()))
}

/// The committed end offsets in this cluster, from each partition's leader.
pub(super) async fn here(
    node: &Node,
    partitions: impl IntoIterator<Item = TopicPartition>,
) -> Result<EndOffsets<i64>, ClientError> {
    let image = node.metadata();
    let mut ends = BTreeMap::new();
    let mut elsewhere = BTreeMap::new();
    for key in partitions {
        let Some(state) = image.partition(&key.topic, key.partition) else {
            continue;
        };
        let held = node.partitions.by_name(&key.topic, key.partition).ok();
        match held.filter(|_| state.leader == node.id) {
            Some(held) => {
                ends.insert(key, held.offsets().high_watermark.0);
            }
            None => {
                elsewhere.insert(key, state.leader.0);
            }
        }
    }
    if !elsewhere.is_empty() {
        let client = own_client(node)?;
        let mut found = client.offsets(&elsewhere, When::End, false).await?;
        // A reverse link must not finish before it has copied the pending records (`delivery.delay.ms`), which only the log end includes.
        elsewhere.retain(|key, _| {
            let configs = image.configs(ConfigResourceType::Topic, &key.topic);
            configs.contains_key(DELIVERY_DELAY)
                && Promotion::of(&image, &key.topic, key.partition).is_some()
                && found.get(key).is_some_and(Result::is_ok)
        });
        found.extend(client.log_ends(&elsewhere).await?);
        let found = found.into_iter();
        ends.extend(found.filter_map(|(key, end)| Some((key, end.ok()?.offset))));
    }
    Ok(EndOffsets(ends))
}

/// All partitions of those topics that exist in this cluster.
pub(super) fn partitions_of<'a>(
    node: &Node,
    topics: impl IntoIterator<Item = &'a str>,
) -> Vec<TopicPartition> {
    let image = node.metadata();
    let mut all = Vec::new();
    for topic in topics.into_iter().filter_map(|name| image.topic(name)) {
        let count = i32::try_from(topic.partition_count()).unwrap_or(i32::MAX);
        all.extend((0..count).map(|index| TopicPartition {
            topic: Arc::clone(&topic.name),
            partition: PartitionId(index),
        }));
    }
    all
}

/// A client of this cluster.
pub(super) fn own_client(node: &Node) -> Result<Client, ClientError> {
    let client = node.client();
    client.map_err(|error| ClientError::Other(error.to_string()))
}

/// Share groups store their progress differently.
pub(super) fn is_share_group(group: &ListedGroup) -> bool {
    group.protocol_type == "share" || group.kind.eq_ignore_ascii_case("share")
}

/// A cluster's groups, of all protocol types.
pub(super) async fn groups(client: &Client) -> Result<Vec<ListedGroup>, ClientError> {
    let mut groups = client.groups().await?;
    groups.retain(|group| !group.group.starts_with(NOTES));
    Ok(groups)
}

/// Fails if a coordinator is down, because its groups would be missing from the list.
pub(super) async fn check_coordinators(client: &Client) -> Result<(), ClientError> {
    let kept = client.metadata(Some(&[CONSUMER_OFFSETS]), false).await?;
    let mut states = kept.topics.iter().flat_map(|topic| &topic.partitions);
    if states.all(|partition| partition.leader_id.0 >= 0) {
        return Ok(());
    }
    let refusal = Refusal {
        code: ErrorCode::CoordinatorNotAvailable,
        told: None,
    };
    Err(refusal.about("cannot list all groups"))
}

/// The group's coordinator in this cluster, if it has one.
pub(super) fn coordinator_here(node: &Node, group: &str) -> Option<i32> {
    let image = node.metadata();
    let state = image.partition(CONSUMER_OFFSETS, node.groups.partition_of(group))?;
    Some(state.leader.0).filter(|leader| *leader >= 0)
}

/// Fetches one group's offsets from its coordinator. If a cluster cannot report share group offsets, its share groups have none to copy.
pub(super) async fn position(
    client: &Client,
    group: &ListedGroup,
    stable: bool,
) -> Result<Positions, ClientError> {
    let (name, coordinator) = (&group.group, group.coordinator);
    if !is_share_group(group) {
        return client.offsets_of_group(name, coordinator, stable).await;
    }
    let offsets = match client.share_offsets(name, coordinator).await {
        Err(error) if error.is_unsupported() => BTreeMap::new(),
        offsets => offsets?,
    };
    let at = |offset| Committed {
        offset,
        leader_epoch: -1,
        metadata: String::new(),
    };
    let offsets = offsets.into_iter();
    Ok(offsets
        .map(|(key, start)| (key, Some(at(start))))
        .collect_map())
}

/// Whether `groups` returns every group, and not just those that the client's user may describe. True if the cluster does not report it.
pub(super) async fn may_list_all_groups(client: &Client) -> Result<bool, ClientError> {
    let request =
        DescribeClusterRequest::default().with_include_cluster_authorized_operations(true);
    let operations = match client.call(To::Any, &request).await {
        Err(error) if error.is_unsupported() => return Ok(true),
        response => response?.cluster_authorized_operations,
    };
    Ok(mirrored_commits::may_list_all_groups(operations))
}

/// Whether the link leaves out a group that fails with this error.
pub(super) fn is_omitted(error: &ClientError) -> bool {
    error.code().is_some_and(mirrored_commits::is_omitted)
}

/// Offsets are read for this many groups at a time, because the responses for all of them may not fit into memory.
pub(super) const GROUPS_PER_STEP: usize = 200;

/// Like `all_positions`, without the groups that the client's user may not describe. `groups::Groups` reports those.
pub(super) async fn positions(
    client: &Client,
    groups: Vec<ListedGroup>,
    stable: bool,
) -> Vec<(ListedGroup, Result<Positions, ClientError>)> {
    let mut found = all_positions(client, groups, stable).await;
    found.retain(|(_, positions)| !positions.as_ref().is_err_and(is_omitted));
    found
}

/// The offsets of several groups, in order.
pub(super) async fn all_positions(
    client: &Client,
    groups: Vec<ListedGroup>,
    stable: bool,
) -> Vec<(ListedGroup, Result<Positions, ClientError>)> {
    let mut lookups = Vec::new();
    for group in groups {
        lookups.push(async move {
            let found = position(client, &group, stable).await;
            (group, found)
        });
    }
    stream::iter(lookups)
        .buffered(MAX_CONCURRENT_LOOKUPS)
        .collect()
        .await
}

/// Like `groups`, but fails if a coordinator is down before or after the listing.
pub(super) async fn all_groups(client: &Client) -> Result<Vec<ListedGroup>, ClientError> {
    check_coordinators(client).await?;
    let groups = groups(client).await?;
    check_coordinators(client).await.map(|()| groups)
}
