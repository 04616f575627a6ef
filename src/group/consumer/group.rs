//! A consumer group as rebuilt from its records. Cloning is cheap because the maps share structure.
//!
//! Only [`ConsumerGroup::replay`] changes it. A reverse index maps each partition to the epoch of its owner.

use std::collections::BTreeSet;
use std::sync::Arc;

use imbl::OrdMap;

use super::records::{
    AssignedPartitions, ConsumerRecord, CurrentAssignment, MemberMetadata, MemberState,
    ResolvedRegex, TargetMetadata, TopicPartitions,
};
use dohle_base::types::{TimestampMs, TopicId};

/// The member has left.
pub const LEAVE_EPOCH: i32 = -1;
/// A static member has left for a while.
pub const LEAVE_STATIC_EPOCH: i32 = -2;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Member {
    pub member_id: Arc<str>,
    pub metadata: Arc<MemberMetadata>,
    pub current: Arc<CurrentAssignment>,
}

impl Member {
    pub fn new(member_id: Arc<str>) -> Self {
        Self {
            member_id,
            // Kafka keeps the empty expression for none.
            metadata: Arc::new(MemberMetadata {
                subscribed_topic_regex: Some("".into()),
                rebalance_timeout_ms: -1,
                ..MemberMetadata::default()
            }),
            current: Arc::default(),
        }
    }

    pub fn is_reconciled_to(&self, epoch: i32) -> bool {
        self.current.state == MemberState::Stable && self.current.epoch == epoch
    }

    /// The regular expression it is subscribed by, if any.
    pub fn regex(&self) -> Option<&Arc<str>> {
        let regex = self.metadata.subscribed_topic_regex.as_ref();
        regex.filter(|regex| !regex.is_empty())
    }

    pub fn uses_classic_protocol(&self) -> bool {
        self.metadata.classic.is_some()
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConsumerGroup {
    pub epoch: i32,
    pub metadata_hash: i64,
    pub target_metadata: TargetMetadata,
    members: OrdMap<Arc<str>, Arc<Member>>,
    static_members: OrdMap<Arc<str>, Arc<str>>,
    target: OrdMap<Arc<str>, Arc<TopicPartitions>>,
    owners: OrdMap<(TopicId, i32), i32>,
    regexes: OrdMap<Arc<str>, Arc<ResolvedRegex>>,
    /// A broker before 4.1 has written what is a hash now.
    pub has_partition_metadata: bool,
}

impl Default for ConsumerGroup {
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
            static_members: OrdMap::new(),
            target: OrdMap::new(),
            owners: OrdMap::new(),
            regexes: OrdMap::new(),
            has_partition_metadata: false,
        }
    }
}

impl ConsumerGroup {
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

    pub fn static_member(&self, instance_id: &str) -> Option<&Arc<Member>> {
        self.member(self.static_members.get(instance_id)?)
    }

    pub fn target(&self, member_id: &str) -> Arc<TopicPartitions> {
        self.target.get(member_id).cloned().unwrap_or_default()
    }

    pub fn has_target(&self, member_id: &str) -> bool {
        self.target.contains_key(member_id)
    }

    /// Somebody holds the partition, or is to give it back.
    pub fn is_owned(&self, topic: TopicId, partition: i32) -> bool {
        self.owners.contains_key(&(topic, partition))
    }

    pub fn regexes(&self) -> impl Iterator<Item = (&Arc<str>, &Arc<ResolvedRegex>)> {
        self.regexes.iter()
    }

    pub fn regex(&self, regex: &str) -> Option<&Arc<ResolvedRegex>> {
        self.regexes.get(regex)
    }

    pub fn subscribed_regexes(&self) -> BTreeSet<Arc<str>> {
        self.members()
            .filter_map(|member| member.regex().cloned())
            .collect()
    }

    /// Every topic that a member is subscribed to, by its name or by a regular expression, there or not.
    pub fn subscribed_topics(&self) -> BTreeSet<Arc<str>> {
        let mut topics = BTreeSet::new();
        let mut last: Option<&BTreeSet<Arc<str>>> = None;
        for member in self.members() {
            // Nearly always everybody names the same ones.
            let names = &member.metadata.subscribed_topic_names;
            if last != Some(names) {
                topics.extend(names.iter().cloned());
                last = Some(names);
            }
        }
        for regex in self.regexes.values() {
            topics.extend(regex.topics.iter().cloned());
        }
        topics
    }

    pub fn is_subscribed_to_topic(&self, topic: &str) -> bool {
        let by_name = |member: &Arc<Member>| member.metadata.subscribed_topic_names.contains(topic);
        self.members().any(by_name)
            || self
                .regexes
                .values()
                .any(|regex| regex.topics.contains(topic))
    }

    /// Kafka's name of the group's state.
    pub fn state(&self) -> &'static str {
        let target = self.target_metadata.epoch;
        if self.is_empty() {
            "Empty"
        } else if self.epoch > target {
            "Assigning"
        } else if self.members().all(|member| member.is_reconciled_to(target)) {
            "Stable"
        } else {
            "Reconciling"
        }
    }

    pub fn replay(&mut self, record: &ConsumerRecord) {
        match record {
            ConsumerRecord::Group(Some(value)) => {
                self.epoch = value.epoch;
                self.metadata_hash = value.metadata_hash;
            }
            // The state that holds the group lets it go.
            ConsumerRecord::Group(None) => {}
            ConsumerRecord::PartitionMetadata(exists) => self.has_partition_metadata = *exists,
            ConsumerRecord::Member(member_id, Some(metadata)) => {
                let mut member = self.member_or_new(member_id);
                member.metadata = metadata.clone();
                if let Some(instance_id) = &metadata.instance_id {
                    self.static_members
                        .insert(instance_id.clone(), member_id.clone());
                }
                self.members.insert(member_id.clone(), Arc::new(member));
            }
            ConsumerRecord::Member(member_id, None) => self.remove(member_id),
            ConsumerRecord::TargetMetadata(value) => {
                self.target_metadata = value.unwrap_or(TargetMetadata {
                    epoch: -1,
                    timestamp: TimestampMs(0),
                });
            }
            ConsumerRecord::Target(member_id, Some(target)) => {
                self.target.insert(member_id.clone(), target.clone());
            }
            ConsumerRecord::Target(member_id, None) => {
                self.target.remove(member_id);
            }
            ConsumerRecord::Current(member_id, Some(current)) => {
                self.set_current(member_id, current.clone());
            }
            ConsumerRecord::Current(member_id, None) => {
                if self.members.contains_key(member_id) {
                    self.set_current(member_id, Arc::new(left()));
                }
            }
            ConsumerRecord::Regex(regex, Some(resolved)) => {
                self.regexes.insert(regex.clone(), resolved.clone());
            }
            ConsumerRecord::Regex(regex, None) => {
                self.regexes.remove(regex);
            }
        }
    }

    fn member_or_new(&self, member_id: &Arc<str>) -> Member {
        match self.members.get(member_id) {
            Some(member) => (**member).clone(),
            None => Member::new(member_id.clone()),
        }
    }

    fn set_current(&mut self, member_id: &Arc<str>, current: Arc<CurrentAssignment>) {
        let mut member = self.member_or_new(member_id);
        self.disown(&member.current);
        for (topic, partition) in held(&current) {
            self.owners.insert((topic, partition), current.epoch);
        }
        member.current = current;
        self.members.insert(member_id.clone(), Arc::new(member));
    }

    fn disown(&mut self, current: &CurrentAssignment) {
        for place in held(current) {
            // Who came after a static member may have taken it over already.
            if self.owners.get(&place) == Some(&current.epoch) {
                self.owners.remove(&place);
            }
        }
    }

    fn remove(&mut self, member_id: &str) {
        let Some(member) = self.members.remove(member_id) else {
            return;
        };
        self.disown(&member.current);
        if let Some(instance_id) = &member.metadata.instance_id
            && self
                .static_members
                .get(instance_id)
                .is_some_and(|known| **known == *member_id)
        {
            self.static_members.remove(instance_id);
        }
    }

    /// Panics where the group contradicts itself.
    #[cfg(any(test, feature = "test-hooks"))]
    pub fn check(&self) {
        let mut owners = std::collections::BTreeMap::new();
        for member in self.members() {
            for place in held(&member.current) {
                let before = owners.insert(place, member.current.epoch);
                assert_eq!(before, None, "{place:?} has two owners");
            }
            assert!(member.current.epoch <= self.epoch);
        }
        assert!(
            owners.iter().eq(self.owners.iter()),
            "the owner index does not match the members' assignments"
        );
        for (instance_id, member_id) in &self.static_members {
            let member = &self.members[member_id];
            assert_eq!(member.metadata.instance_id.as_ref(), Some(instance_id));
        }
        for member_id in self.target.keys() {
            assert!(
                self.members.contains_key(member_id),
                "target assignment for an unknown member"
            );
        }
        let regexes: BTreeSet<_> = self.regexes.keys().cloned().collect();
        assert!(regexes.is_subset(&self.subscribed_regexes()));
    }
}

/// What is left between the tombstones of a member.
fn left() -> CurrentAssignment {
    CurrentAssignment {
        epoch: LEAVE_EPOCH,
        previous_epoch: LEAVE_EPOCH,
        ..CurrentAssignment::default()
    }
}

/// Every partition that the member still answers for.
fn held(current: &CurrentAssignment) -> impl Iterator<Item = (TopicId, i32)> {
    let places = |partitions: &AssignedPartitions| {
        let places = partitions.iter().flat_map(|(topic, partitions)| {
            partitions.keys().map(|partition| (*topic, *partition))
        });
        places.collect::<Vec<_>>()
    };
    let assigned = places(&current.assigned);
    assigned
        .into_iter()
        .chain(places(&current.pending_revocation))
}
