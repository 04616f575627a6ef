//! Reads and writes a group's committed offsets for a cluster link, in requests that a coordinator can store.

use std::collections::BTreeMap;
use std::sync::Arc;

use dohle_base::error::ErrorCode;
use dohle_base::types::{LeaderEpoch, Offset, TopicId, TopicPartition};
use dohle_client::{Client, ClientError, Committed};
use dohle_group::command::{
    OffsetCommit, OffsetCommitPartition, OffsetCommitTopic, OffsetFetch, Reply, Request,
};
use dohle_links_logic::mirrored_commits::{Commit, CommitSize, commit_bytes};
use dohle_node::Node;

pub(super) type Commits = BTreeMap<TopicPartition, Commit>;

pub(super) fn from_client(committed: &Committed) -> Commit {
    Commit {
        offset: committed.offset,
        leader_epoch: committed.leader_epoch,
        metadata: committed.metadata.as_str().into(),
    }
}

type CommitList = [(TopicPartition, Commit)];

fn next_request<'a>(
    size: &CommitSize,
    group: &str,
    remaining: &'a CommitList,
) -> (&'a CommitList, &'a CommitList) {
    let sizes = remaining.iter();
    let sizes = sizes.map(|(key, commit)| commit_bytes(group, &key.topic, &commit.metadata));
    remaining.split_at(size.count(sizes))
}

/// Commits on the source cluster. After an error, some of the offsets may be committed.
pub(super) async fn write_to_source(
    source: &Client,
    group: &str,
    commits: &[(TopicPartition, Commit)],
) -> Result<(), ClientError> {
    let (mut size, mut remaining) = (CommitSize::default(), commits);
    while !remaining.is_empty() {
        let (request, rest) = next_request(&size, group, remaining);
        let mut offsets = BTreeMap::new();
        for (partition, commit) in request {
            let committed = Committed {
                offset: commit.offset,
                leader_epoch: commit.leader_epoch,
                metadata: commit.metadata.to_string(),
            };
            offsets.insert(partition.clone(), committed);
        }
        match source.commit_all(group, &offsets).await {
            Ok(()) => remaining = rest,
            Err(error)
                if error
                    .code()
                    .is_some_and(|code| size.shrink(request.len(), code)) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// Commits at this node's coordinator. Returns the result of each offset, in order.
pub(super) async fn commit_locally(
    node: &Node,
    group: &Arc<str>,
    commits: &[(TopicPartition, Commit)],
) -> Vec<ErrorCode> {
    let (mut size, mut remaining) = (CommitSize::default(), commits);
    let mut results = Vec::with_capacity(commits.len());
    while !remaining.is_empty() {
        let (request, rest) = next_request(&size, group, remaining);
        let errors = write_request(node, group, request).await;
        if !errors
            .iter()
            .any(|error| size.shrink(request.len(), *error))
        {
            results.extend(errors);
            remaining = rest;
        }
    }
    results
}

async fn write_request(
    node: &Node,
    group: &Arc<str>,
    commits: &[(TopicPartition, Commit)],
) -> Vec<ErrorCode> {
    let image = node.metadata();
    let mut topics: Vec<OffsetCommitTopic> = Vec::new();
    for (TopicPartition { topic, partition }, commit) in commits {
        let commit = OffsetCommitPartition {
            partition: partition.0,
            offset: Offset(commit.offset),
            leader_epoch: LeaderEpoch(commit.leader_epoch),
            metadata: Arc::clone(&commit.metadata),
        };
        match topics.last_mut() {
            Some(last) if last.name == *topic => last.partitions.push(commit),
            _ => topics.push(OffsetCommitTopic {
                topic_id: image.topic_id(topic).unwrap_or(TopicId::ZERO),
                name: Arc::clone(topic),
                partitions: vec![commit],
            }),
        }
    }
    if topics.iter().any(|topic| topic.topic_id.is_zero()) {
        return vec![ErrorCode::UnknownTopicOrPartition; commits.len()];
    }
    let request = Request::OffsetCommit(OffsetCommit {
        supports_group_id_not_found: false,
        ..OffsetCommit::without_member(Arc::clone(group), topics)
    });
    let Reply::OffsetCommit(topics) = node.groups.request(group, request).await else {
        return vec![ErrorCode::CoordinatorNotAvailable; commits.len()];
    };
    let results = topics.iter().flat_map(|topic| &topic.partitions);
    results.map(|(_, error)| *error).collect()
}

/// A group's offsets at this node's coordinator. `None` while the coordinator is unavailable.
pub(super) async fn read_here(node: &Node, group: &str) -> Option<Commits> {
    let request = Request::OffsetFetch(OffsetFetch {
        group_id: group.into(),
        member: None,
        topics: None,
        require_stable: false,
    });
    let Reply::OffsetFetch(reply) = node.groups.request(group, request).await else {
        return None;
    };
    if reply.error != ErrorCode::None {
        return None;
    }
    let mut commits = Commits::new();
    for topic in reply.topics {
        for fetched in topic.partitions.into_iter().filter(|at| at.offset.0 >= 0) {
            let commit = Commit {
                offset: fetched.offset.0,
                leader_epoch: fetched.leader_epoch.0,
                metadata: fetched.metadata,
            };
            let partition = TopicPartition::new(Arc::clone(&topic.name), fetched.partition);
            commits.insert(partition, commit);
        }
    }
    Some(commits)
}
