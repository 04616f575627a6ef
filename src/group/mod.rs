//! The group coordinator of one partition of `__consumer_offsets`, pure.
//!
//! Four kinds of groups live here: `classic`, whose members assign, `consumer` (KIP-848), which is assigned to, `share` (KIP-932), whose members
//! share records instead of partitions, and `streams` (KIP-1071), which is assigned the tasks of a topology.
//!
//! Hard state ([`GroupCoordinatorState`]) is what the records say: groups as last stored, and offsets. Soft
//! state ([`GroupCoordinatorShard`]) is the classic groups as they live: who waits, who has to be heard of by
//! when. A live group runs ahead of its record: a new generation is stored only when its assignment is
//! known, and whoever loads the partition before that starts from the generation before.
//!
//! Invariants: a classic group with a record has a live group; at most one leader in a group; a generation never goes
//! back while the shard lives; every token handed in comes back exactly once; replies that promise
//! something stored leave when it is committed.

pub mod assignor;
pub mod classic;
pub mod command;
pub mod consumer;
pub(crate) mod consumer_protocol;
mod deletion;
mod heartbeats;
mod offsets;
mod partition;
pub mod record_bytes;
pub mod records;
mod shard;
pub mod share;
mod state;
pub mod streams;
#[cfg(test)]
mod tests;

use std::sync::Arc;

pub use partition::partition_for;
pub use shard::{GroupCoordinator, GroupCoordinatorShard};
pub use state::{GroupCoordinatorState, OffsetAndMetadata, Offsets};

use crate::state_machine::{Decision, Now, Timers};
use classic::{AwaitedAssignment, ClassicGroup, StaticRejoin};
use consumer::{ConsumerGroupConfig, MemberTimer};
use share::ShareGroupConfig;
use streams::StreamsGroupConfig;

/// The options a shard decides by.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupConfig {
    /// `group.initial.rebalance.delay.ms`
    pub initial_rebalance_delay_ms: i32,
    /// `group.max.size`
    pub max_size: usize,
    /// `offset.metadata.max.bytes`
    pub offset_metadata_max_bytes: usize,
    /// `offsets.retention.minutes`, in milliseconds
    pub offsets_retention_ms: i64,
    /// `offsets.retention.check.interval.ms`
    pub offsets_retention_check_interval_ms: i64,
    pub consumer: ConsumerGroupConfig,
    pub share: ShareGroupConfig,
    pub streams: StreamsGroupConfig,
}

pub type GroupDecision = Decision<records::Record, command::Reply, Pending>;

/// What a decision left open until its append has ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Pending {
    /// This group is new: without its record it is forgotten again.
    NewGroup(Arc<str>),
    /// This consumer group is a classic one now: without its records it is not.
    Downgraded(Arc<str>),
    /// These groups are deleted: without their tombstones they are back.
    Removed(Vec<ClassicGroup>),
    Assignment(AwaitedAssignment),
    StaticRejoin(Box<StaticRejoin>),
}

/// What a deadline is for.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum TimerKey {
    /// The session of a member (group, member), or its first join.
    Session(Arc<str>, Arc<str>),
    /// The wait for a group's members to join.
    Join(Arc<str>),
    /// The wait for a group's members to ask for their assignment.
    Sync(Arc<str>),
    /// What a member (group, member) of a consumer group has to do by then.
    Consumer(MemberTimer, Arc<str>, Arc<str>),
    /// A member (group, member) of a share group has to be heard of.
    Share(Arc<str>, Arc<str>),
    /// What a member (group, member) of a streams group has to do by then.
    Streams(streams::MemberTimer, Arc<str>, Arc<str>),
    /// The next look for expired offsets.
    Expiration,
}

impl TimerKey {
    fn session(group: &ClassicGroup, member_id: &Arc<str>) -> Self {
        TimerKey::Session(group.group_id.clone(), member_id.clone())
    }
}

/// What a decision in the making needs besides the group it is about.
struct Turn<'a> {
    now: Now,
    config: &'a GroupConfig,
    timers: &'a mut Timers<TimerKey>,
    out: &'a mut GroupDecision,
}

impl Turn<'_> {
    fn schedule(&mut self, name: TimerKey, delay_ms: i64) {
        self.timers.schedule_to_hear(name, self.now.tick, delay_ms);
    }
}
