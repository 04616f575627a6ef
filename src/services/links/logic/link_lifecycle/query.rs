//! The actions that `LifeCycle` requests from its driver, and their responses.

use std::collections::BTreeMap;

use crate::cutover::SourceEnd;
use crate::reverse_link::Written;
use crate::reverse_resume::{LocalEntry, SourceRecord};
use dohle_base::types::{TopicId, TopicPartition};
use dohle_controller::links::{LinkCommand, Note};

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    Query(Query),
    Submit(Vec<LinkCommand>),
    /// Call `LifeCycle::next` again after a short pause.
    Wait,
}

impl Action {
    pub(super) fn submit(commands: Vec<LinkCommand>) -> Self {
        match commands.is_empty() {
            true => Self::Wait,
            false => Self::Submit(commands),
        }
    }
}

/// Each query has the `Response` of the same name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Query {
    /// Copy the configs of these topics, and the link's ACLs and quotas.
    CopySettings(Vec<String>),
    /// Read the end offsets of these topics, first on the source and then on this cluster.
    Ends(Vec<String>),
    /// Read the source's groups that have offsets in the link's topics, and the same groups on this cluster.
    Groups,
    /// Read the reverse link's checkpoints for these topics, and then the end offsets on both clusters.
    ReverseProgress(Vec<String>),
    /// Read the first committed records after these positions on both clusters.
    NextRecords(Vec<(TopicPartition, Written)>),
    /// Copy group offsets back to the source.
    ReturnGroups {
        /// The reverse link has just started, so the results of earlier passes are stale.
        is_first: bool,
        /// The groups must have no members on this cluster.
        is_last: bool,
    },
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Response {
    CopySettings,
    Ends(BTreeMap<String, TopicEnds>),
    Groups(BTreeMap<String, GroupOffsets>),
    ReverseProgress(BTreeMap<TopicPartition, ReverseProgress>),
    NextRecords(BTreeMap<TopicPartition, NextRecords>),
    /// One note for each group that was not copied.
    ReturnGroups(Vec<Note>),
    /// The errors of the commands that failed.
    Submitted(Vec<String>),
    Failed {
        error: String,
        is_retriable: bool,
    },
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TopicEnds {
    /// `None` if the source's metadata does not list the topic.
    pub source_id: Option<TopicId>,
    /// `None` if a partition has no leader.
    pub source: Option<Vec<SourceEnd>>,
    /// The high watermarks. `None` if a partition has no leader.
    pub here: Option<Vec<i64>>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct GroupOffsets {
    /// The group has members on the source.
    pub has_members: bool,
    /// `None` while an open transaction may change the offset.
    pub source: BTreeMap<TopicPartition, Option<i64>>,
    pub here: BTreeMap<TopicPartition, i64>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReverseProgress {
    pub checkpoint: Option<Written>,
    /// `None` if the partition has no leader.
    pub here: Option<SourceEnd>,
    pub source: SourceLog,
}

/// A promoted partition on the source cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SourceLog {
    /// The partition does not exist there, or is no longer a copy of the local log.
    Missing,
    Leaderless,
    EndsAt(i64),
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NextRecords {
    pub source: Vec<SourceRecord>,
    pub here: Vec<LocalEntry>,
    pub is_compacted: bool,
}
