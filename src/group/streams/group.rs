//! A streams group as rebuilt from its records. Cloning is cheap because the maps share structure.

use std::sync::Arc;

use imbl::{OrdMap, OrdSet};

use super::records::{
    CurrentAssignment, GroupValue, MemberMetadata, MemberState, NOT_VALIDATED, StreamsRecord,
};
use super::task::{Duties, Role, Task};
use super::topology::Topology;
use crate::consumer::records::TargetMetadata;
use dohle_base::types::TimestampMs;

/// The member has left.
const LEAVE_EPOCH: i32 = -1;
/// A static member has left, and will be back.
pub(super) const LEAVE_STATIC_EPOCH: i32 = -2;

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

    /// All it has, also what it is to give back.
    fn holdings(&self) -> impl Iterator<Item = Holding> {
        let current = &self.current;
        let duties = current.assigned.keys();
        let duties = duties.chain(current.pending_revocation.keys());
        duties.map(|(role, task)| (task.clone(), *role, self.member_id.clone()))
    }
}

/// A task, a role, and the member that has the one in the other.
type Holding = (Task, Role, Arc<str>);

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StreamsGroup {
    pub value: Arc<GroupValue>,
    pub target_metadata: TargetMetadata,
    pub topology: Option<Arc<Topology>>,
    members: OrdMap<Arc<str>, Arc<Member>>,
    target: OrdMap<Arc<str>, Arc<Duties>>,
    /// What the members have, by task. In a compacted log two may have a task for a moment, so none takes another's place.
    holdings: OrdSet<Holding>,
}

impl Default for StreamsGroup {
    /// Kafka's groups begin with epoch 1, and one assignment behind them that nobody computed.
    fn default() -> Self {
        Self {
            value: Arc::new(GroupValue {
                epoch: 1,
                metadata_hash: 0,
                validated_topology_epoch: NOT_VALIDATED,
                assignment_configs: Vec::new(),
            }),
            target_metadata: TargetMetadata {
                epoch: 1,
                timestamp: TimestampMs(0),
            },
            topology: None,
            members: OrdMap::new(),
            target: OrdMap::new(),
            holdings: OrdSet::new(),
        }
    }
}

impl StreamsGroup {
    pub fn epoch(&self) -> i32 {
        self.value.epoch
    }

    pub fn member(&self, member_id: &str) -> Option<&Arc<Member>> {
        self.members.get(member_id)
    }

    /// The member with this instance id; most often it is `likely`.
    pub fn static_member(&self, instance_id: &str, likely: &str) -> Option<&Arc<Member>> {
        let mut members = self.member(likely).into_iter().chain(self.members());
        members.find(|member| member.metadata.instance_id.as_deref() == Some(instance_id))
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
        let assigned = self.target_metadata.epoch;
        let is_there = |member: &Arc<Member>| {
            member.current.state == MemberState::Stable && member.current.epoch == assigned
        };
        let topology_epoch = self.topology.as_ref().map(|topology| topology.epoch);
        if self.is_empty() {
            "Empty"
        } else if topology_epoch != Some(self.value.validated_topology_epoch) {
            "NotReady"
        } else if self.epoch() > assigned {
            "Assigning"
        } else if self.members().all(is_there) {
            "Stable"
        } else {
            "Reconciling"
        }
    }

    pub fn target(&self, member_id: &str) -> Arc<Duties> {
        self.target.get(member_id).cloned().unwrap_or_default()
    }

    pub fn has_target(&self, member_id: &str) -> bool {
        self.target.contains_key(member_id)
    }

    /// Who has the task now, and in which role.
    pub fn holders<'a>(&'a self, task: &'a Task) -> impl Iterator<Item = (Role, &'a Arc<Member>)> {
        let first: Holding = (task.clone(), Role::Active, Arc::default());
        let holdings = self.holdings.range(first..);
        let holdings = holdings.take_while(move |(held, ..)| held == task);
        holdings.filter_map(|(_, role, member_id)| Some((*role, self.member(member_id)?)))
    }

    /// Whether its members read the topic: their offsets there are neither deleted nor let expire.
    pub fn is_subscribed_to_topic(&self, topic: &str) -> bool {
        let mut topology = self.topology.iter();
        !self.is_empty() && topology.any(|topology| topology.reader_of(topic).is_some())
    }

    pub fn replay(&mut self, record: &StreamsRecord) {
        match record {
            StreamsRecord::Group(Some(value)) => self.value = value.clone(),
            // The state that holds the group lets it go.
            StreamsRecord::Group(None) => {}
            StreamsRecord::Topology(topology) => self.topology = topology.clone(),
            StreamsRecord::Member(member_id, Some(metadata)) => {
                let mut member = self.known_or_new(member_id);
                member.metadata = metadata.clone();
                self.members.insert(member_id.clone(), Arc::new(member));
            }
            StreamsRecord::Member(member_id, None) => {
                self.release(member_id);
                self.members.remove(member_id);
            }
            StreamsRecord::TargetMetadata(value) => {
                self.target_metadata = value.unwrap_or(TargetMetadata {
                    epoch: -1,
                    timestamp: TimestampMs(0),
                });
            }
            StreamsRecord::Target(member_id, Some(target)) => {
                self.target.insert(member_id.clone(), target.clone());
            }
            StreamsRecord::Target(member_id, None) => {
                self.target.remove(member_id);
            }
            StreamsRecord::Current(member_id, Some(current)) => {
                self.set_current(member_id, current.clone());
            }
            StreamsRecord::Current(member_id, None) => {
                if self.members.contains_key(member_id) {
                    let left = CurrentAssignment {
                        epoch: LEAVE_EPOCH,
                        previous_epoch: LEAVE_EPOCH,
                        ..CurrentAssignment::default()
                    };
                    self.set_current(member_id, Arc::new(left));
                }
            }
        }
    }

    fn known_or_new(&self, member_id: &Arc<str>) -> Member {
        match self.members.get(member_id) {
            Some(member) => (**member).clone(),
            None => Member::new(member_id.clone()),
        }
    }

    fn release(&mut self, member_id: &str) {
        let member = self.members.get(member_id);
        for holding in member.into_iter().flat_map(|member| member.holdings()) {
            self.holdings.remove(&holding);
        }
    }

    fn set_current(&mut self, member_id: &Arc<str>, current: Arc<CurrentAssignment>) {
        self.release(member_id);
        let mut member = self.known_or_new(member_id);
        member.current = current;
        self.holdings.extend(member.holdings());
        self.members.insert(member_id.clone(), Arc::new(member));
    }

    /// The invariants.
    #[cfg(any(test, feature = "test-hooks"))]
    pub fn check(&self) {
        let holdings = self.members().flat_map(|member| member.holdings());
        assert_eq!(holdings.collect::<OrdSet<Holding>>(), self.holdings);
        for (task, ..) in &self.holdings {
            let active = self.holders(task).filter(|(role, _)| *role == Role::Active);
            assert!(active.count() <= 1, "{task:?} is active twice");
            let mut processes = std::collections::BTreeSet::new();
            for (_, member) in self.holders(task) {
                let process = &member.metadata.process_id;
                assert!(processes.insert(process), "{process} has {task:?} twice");
            }
        }
    }
}
