//! A share group as rebuilt from its records. Cloning is cheap because the maps share structure.

use std::collections::BTreeSet;
use std::sync::Arc;

use imbl::OrdMap;

use super::records::{CurrentAssignment, MemberMetadata, ShareRecord, StateTopics};
use crate::consumer::TopicPartitions;
use crate::consumer::records::TargetMetadata;
use dohle_base::types::TimestampMs;

/// The member has left.
const LEAVE_EPOCH: i32 = -1;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Member {
    pub member_id: Arc<str>,
    pub metadata: Arc<MemberMetadata>,
    pub current: Arc<CurrentAssignment>,
}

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
    members: OrdMap<Arc<str>, Arc<Member>>,
    target: OrdMap<Arc<str>, Arc<TopicPartitions>>,
    pub state_topics: Arc<StateTopics>,
}

impl Default for ShareGroup {
    /// Kafka's groups begin with epoch 1, and one assignment behind them that nobody computed.
    fn default() -> Self {
        Self {
            epoch: 1,
            metadata_hash: 0,
            target_metadata: TargetMetadata {
                epoch: 1,
                timestamp: TimestampMs(0),
            },
            members: OrdMap::new(),
            target: OrdMap::new(),
            state_topics: Arc::default(),
        }
    }
}

impl ShareGroup {
    pub fn member(&self, member_id: &str) -> Option<&Arc<Member>> {
        self.members.get(member_id)
    }

    /// By id.
    pub fn members(&self) -> impl Iterator<Item = &Arc<Member>> {
        self.members.values()
    }

    pub fn size(&self) -> usize {
        self.members.len()
    }

    pub fn is_empty(&self) -> bool {
        self.members.is_empty()
    }

    /// Kafka's name of the group's state.
    pub fn state(&self) -> &'static str {
        match self.is_empty() {
            true => "Empty",
            false => "Stable",
        }
    }

    pub fn target(&self, member_id: &str) -> Arc<TopicPartitions> {
        self.target.get(member_id).cloned().unwrap_or_default()
    }

    pub fn has_target(&self, member_id: &str) -> bool {
        self.target.contains_key(member_id)
    }

    /// Every topic that a member is subscribed to, there or not.
    pub fn subscribed_topics(&self) -> BTreeSet<Arc<str>> {
        let names = self
            .members()
            .map(|one| &one.metadata.subscribed_topic_names);
        names.flatten().cloned().collect()
    }

    pub fn replay(&mut self, record: &ShareRecord) {
        match record {
            ShareRecord::Group(Some(value)) => {
                self.epoch = value.epoch;
                self.metadata_hash = value.metadata_hash;
            }
            // The state that holds the group lets it go.
            ShareRecord::Group(None) => {}
            ShareRecord::Member(member_id, Some(metadata)) => {
                let metadata = metadata.clone();
                self.update(member_id, |member| member.metadata = metadata);
            }
            ShareRecord::Member(member_id, None) => {
                self.members.remove(member_id);
            }
            ShareRecord::TargetMetadata(value) => {
                self.target_metadata = value.unwrap_or(TargetMetadata {
                    epoch: -1,
                    timestamp: TimestampMs(0),
                });
            }
            ShareRecord::Target(member_id, Some(target)) => {
                self.target.insert(member_id.clone(), target.clone());
            }
            ShareRecord::Target(member_id, None) => {
                self.target.remove(member_id);
            }
            ShareRecord::Current(member_id, Some(current)) => {
                let current = current.clone();
                self.update(member_id, |member| member.current = current);
            }
            ShareRecord::Current(member_id, None) => {
                if self.members.contains_key(member_id) {
                    let left = CurrentAssignment {
                        epoch: LEAVE_EPOCH,
                        previous_epoch: LEAVE_EPOCH,
                        ..CurrentAssignment::default()
                    };
                    self.update(member_id, |member| member.current = Arc::new(left));
                }
            }
            ShareRecord::State(state) => self.state_topics = state.clone().unwrap_or_default(),
        }
    }

    fn update(&mut self, member_id: &Arc<str>, change: impl FnOnce(&mut Member)) {
        let mut member = match self.members.get(member_id) {
            Some(member) => (**member).clone(),
            None => Member::new(member_id.clone()),
        };
        change(&mut member);
        self.members.insert(member_id.clone(), Arc::new(member));
    }
}
