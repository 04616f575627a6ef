//! A share group as rebuilt from its records. Cloning is cheap because the maps share structure.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::records::{CurrentAssignment, MemberMetadata, ShareRecord, StateTopics};
use super::{Seen, ShareSettings};
use crate::TimerKey;
use crate::consumer::TopicPartitions;
use crate::consumer::records::TargetMetadata;
use crate::heap_size::HeapSize;
use crate::server_assigned::{self, DELETED_TARGET, INITIAL_TARGET, Membership, impl_group};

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
        let names = self
            .members()
            .map(|member| &member.metadata.subscribed_topic_names);
        names.flatten().cloned().collect()
    }

    pub fn replay(&mut self, record: &ShareRecord) {
        match record {
            ShareRecord::Group(Some(value)) => {
                self.epoch = value.epoch;
                self.metadata_hash = value.metadata_hash;
            }
            // The caller removes the group itself.
            ShareRecord::Group(None) => {}
            ShareRecord::Member(id, metadata) => self.membership.set_metadata(id, metadata.clone()),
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
