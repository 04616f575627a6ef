//! A share group as rebuilt from its records. Cloning is cheap because the maps share structure.

use std::collections::BTreeSet;
use std::sync::Arc;

use imbl::OrdMap;

use super::records::{CurrentAssignment, MemberMetadata, ShareRecord, StateTopics};
use super::{Seen, ShareSettings};
use crate::TimerKey;
use crate::consumer::TopicPartitions;
use crate::consumer::records::TargetMetadata;
use crate::heap_size::HeapSize;
use crate::server_assigned::{self, DELETED_TARGET, INITIAL_TARGET, Membership, impl_group};

/// A share partition on its leader, without in-flight records. The group is charged for it while it has a subscriber, so that a leader can load it at any
/// time, also after a restart or a failover.
pub const LOADED_PARTITION_BYTES: usize = 1536;

pub type Member = server_assigned::Member<MemberMetadata, CurrentAssignment>;

impl Member {
    pub fn new(member_id: Arc<str>) -> Self {
        let current = CurrentAssignment {
            previous_epoch: -1,
            ..CurrentAssignment::default()
        };
        Self {
            member_id,
            metadata: Arc::default(),
            current: Arc::new(current),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ShareGroup {
    pub epoch: i32,
    pub metadata_hash: i64,
    pub target_metadata: TargetMetadata,
    membership: Membership<Self>,
    pub state_topics: Arc<StateTopics>,
    state_topics_bytes: usize,
    /// The number of members that subscribe to each topic.
    subscribers: OrdMap<Arc<str>, usize>,
}

impl Default for ShareGroup {
    fn default() -> Self {
        Self {
            epoch: 1,
            metadata_hash: 0,
            target_metadata: INITIAL_TARGET,
            membership: Membership::default(),
            state_topics: Arc::default(),
            state_topics_bytes: 0,
            subscribers: OrdMap::new(),
        }
    }
}

impl_group!(ShareGroup, Record::Share(ShareRecord), TopicPartitions, {
    const TYPE: &'static str = "share";
    const TITLE: &'static str = "Share";
    const SESSION_TIMER: () = ();

    type Seen = Seen;
    type Settings = ShareSettings;
    type Timer = ();

    fn epoch(&self) -> i32 {
        self.epoch
    }

    fn other_bytes(&self) -> usize {
        self.state_topics_bytes
            + server_assigned::map_bytes(self.subscribers.len())
            + self.loaded_bytes(|name| self.is_subscribed(name))
    }

    fn timer_key((): (), group_id: Arc<str>, member_id: Arc<str>) -> TimerKey {
        TimerKey::Share(group_id, member_id)
    }
});

impl ShareGroup {
    /// Kafka's name of the group's state.
    pub fn state(&self) -> &'static str {
        match self.is_empty() {
            true => "Empty",
            false => "Stable",
        }
    }

    /// Every topic to which a member subscribes, whether or not it exists.
    pub fn subscribed_topics(&self) -> BTreeSet<Arc<str>> {
        self.subscribers.keys().cloned().collect()
    }

    pub(crate) fn is_subscribed(&self, topic: &Arc<str>) -> bool {
        self.subscribers.contains_key(topic)
    }

    /// The memory that the share partitions of these topics need on their leaders.
    pub(crate) fn loaded_bytes(&self, is_included: impl Fn(&Arc<str>) -> bool) -> usize {
        let topics = self
            .state_topics
            .initialized
            .values()
            .filter(|topic| is_included(&topic.name));
        topics
            .map(|topic| topic.partitions.len() * LOADED_PARTITION_BYTES)
            .sum()
    }

    fn count_subscriptions(&mut self, member_id: &str, change: isize) {
        let member = self.membership.member(member_id);
        for name in member
            .iter()
            .flat_map(|member| &member.metadata.subscribed_topic_names)
        {
            match self
                .subscribers
                .get(name)
                .copied()
                .unwrap_or(0)
                .saturating_add_signed(change)
            {
                0 => self.subscribers.remove(name),
                count => self.subscribers.insert(name.clone(), count),
            };
        }
    }

    pub fn replay(&mut self, record: &ShareRecord) {
        match record {
            ShareRecord::Group(Some(value)) => {
                self.epoch = value.epoch;
                self.metadata_hash = value.metadata_hash;
            }
            // The caller removes the group itself.
            ShareRecord::Group(None) => {}
            ShareRecord::Member(id, metadata) => {
                self.count_subscriptions(id, -1);
                self.membership.set_metadata(id, metadata.clone());
                self.count_subscriptions(id, 1);
            }
            ShareRecord::TargetMetadata(value) => {
                self.target_metadata = value.unwrap_or(DELETED_TARGET)
            }
            ShareRecord::Target(id, target) => self.membership.set_target(id, target.clone()),
            ShareRecord::Current(id, current) => self.membership.set_current(id, current.clone()),
            ShareRecord::State(state) => {
                self.state_topics = state.clone().unwrap_or_default();
                self.state_topics_bytes = StateTopics::heap_bytes(&self.state_topics);
            }
        }
    }
}
