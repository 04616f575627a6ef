//! A topic and its partitions in the metadata image.
//!
//! Partitions are numbered consecutively from 0 and stored in shared chunks. Changing one partition of 10,000 copies one chunk, and an
//! unshared chunk is changed in place.

use std::sync::Arc;

use crate::image::node_list::NodeList;
use crate::partitions::quorum::QuorumSet;
use crate::partitions::quorum::mutation::QuorumMutation;
use crate::records::{DirectoryId, PartitionChangeRecord, PartitionRecord};
use dohle_base::types::{LeaderEpoch, NodeId, PartitionId, TopicId};

const CHUNK: usize = 64;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TopicImage {
    pub name: Arc<str>,
    pub id: TopicId,
    partitions: Partitions,
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
struct Partitions {
    chunks: Vec<Arc<Vec<PartitionState>>>,
    len: usize,
}

/// A partition's replicas, leader and epochs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PartitionState {
    pub replicas: NodeList,
    pub isr: NodeList,
    /// `NodeId::NONE` if the partition has no leader.
    pub leader: NodeId,
    pub leader_epoch: LeaderEpoch,
    pub partition_epoch: i32,
    /// Elected uncleanly and not yet recovered.
    pub recovering: bool,
    /// Whether acknowledged records may exist only in memory, although `durable.acks` has since been enabled (`durability.rs`).
    pub volatile: bool,
    /// The number of earlier epochs in the current leadership term.
    past_epochs: u16,
    /// Fields that few partitions use.
    rare: Option<Box<RareFields>>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct RareFields {
    elr: NodeList,
    last_known_elr: NodeList,
    adding_replicas: NodeList,
    removing_replicas: NodeList,
    directories: Vec<DirectoryId>,
    emptied: NodeList,
    /// Copying is limited to `auto.rebalance.throttled.rate`.
    throttled: bool,
    mirrored: bool,
    quorum: Option<QuorumSet>,
}

static NO_RARE: RareFields = RareFields {
    elr: NodeList::EMPTY,
    last_known_elr: NodeList::EMPTY,
    adding_replicas: NodeList::EMPTY,
    removing_replicas: NodeList::EMPTY,
    directories: Vec::new(),
    emptied: NodeList::EMPTY,
    throttled: false,
    mirrored: false,
    quorum: None,
};

impl TopicImage {
    pub fn new(name: Arc<str>, id: TopicId) -> Self {
        Self {
            name,
            id,
            partitions: Partitions::default(),
        }
    }

    pub fn partition_count(&self) -> usize {
        self.partitions.len
    }

    pub fn partition(&self, partition: PartitionId) -> Option<&PartitionState> {
        let index = usize::try_from(partition.0).ok()?;
        self.partitions
            .chunks
            .get(index / CHUNK)?
            .get(index % CHUNK)
    }

    /// In index order.
    pub fn partitions(&self) -> impl Iterator<Item = (PartitionId, &PartitionState)> {
        let states = self.partitions.chunks.iter().flat_map(|chunk| chunk.iter());
        (0..).map(PartitionId).zip(states)
    }

    /// The number of replicas of partition 0: what Kafka calls the topic's replication factor.
    pub fn replication_factor(&self) -> usize {
        self.partition(PartitionId(0))
            .map_or(0, |partition| partition.replicas.len())
    }

    /// Whether any partition mirrors another cluster.
    pub fn is_mirrored(&self) -> bool {
        self.partitions().any(|(_, state)| state.is_mirrored())
    }

    pub(crate) fn partition_mut(&mut self, partition: PartitionId) -> Option<&mut PartitionState> {
        let index = usize::try_from(partition.0).ok()?;
        let chunk = self.partitions.chunks.get_mut(index / CHUNK)?;
        Arc::make_mut(chunk).get_mut(index % CHUNK)
    }

    pub fn push(&mut self, state: PartitionState) {
        let partitions = &mut self.partitions;
        match partitions.chunks.last_mut() {
            Some(chunk) if chunk.len() < CHUNK => Arc::make_mut(chunk).push(state),
            _ => partitions.chunks.push(Arc::new(vec![state])),
        }
        partitions.len += 1;
    }
}

impl PartitionState {
    /// The state of a new partition.
    pub fn new(
        replicas: NodeList,
        isr: NodeList,
        leader: NodeId,
        leader_epoch: LeaderEpoch,
    ) -> Self {
        Self {
            replicas,
            isr,
            leader,
            leader_epoch,
            partition_epoch: 0,
            recovering: false,
            volatile: false,
            past_epochs: 0,
            rare: None,
        }
    }

    /// A partition whose only replica is its leader.
    pub fn alone(leader: NodeId, leader_epoch: LeaderEpoch) -> Self {
        let alone = NodeList::from([leader.0]);
        Self::new(alone.clone(), alone, leader, leader_epoch)
    }

    /// The leadership term: the period in which one process leads without interruption, identified by its first epoch. The leader epoch also
    /// changes when a replica is removed, so code that waits for this leader, or keeps state for as long as it leads, uses the term.
    pub fn reign(&self) -> LeaderEpoch {
        LeaderEpoch(self.leader_epoch.0 - i32::from(self.past_epochs))
    }

    /// The state as if every epoch began a new leadership term.
    #[cfg(any(test, feature = "test-hooks"))]
    pub fn without_past_epochs(&self) -> Self {
        let mut state = self.clone();
        state.past_epochs = 0;
        state
    }

    fn rare(&self) -> &RareFields {
        self.rare.as_deref().unwrap_or(&NO_RARE)
    }

    /// Eligible leader replicas (KIP-966).
    pub fn elr(&self) -> &NodeList {
        &self.rare().elr
    }

    pub fn last_known_elr(&self) -> &NodeList {
        &self.rare().last_known_elr
    }

    pub fn adding_replicas(&self) -> &NodeList {
        &self.rare().adding_replicas
    }

    pub fn removing_replicas(&self) -> &NodeList {
        &self.rare().removing_replicas
    }

    /// One entry per replica, or empty if no directory is known.
    pub fn directories(&self) -> &[DirectoryId] {
        &self.rare().directories
    }

    /// Replicas whose broker restarted without their data, and that have not been in sync since.
    pub fn emptied(&self) -> &NodeList {
        &self.rare().emptied
    }

    /// The directory that a broker reported for its replica.
    pub fn directory(&self, id: NodeId) -> DirectoryId {
        let at = self.replicas.iter().position(|node| *node == id);
        let known = at.and_then(|at| self.directories().get(at));
        known.copied().unwrap_or(DirectoryId::UNASSIGNED)
    }

    /// As in Kafka, the replicas that a reassignment is adding do not count.
    pub fn replication_factor(&self) -> usize {
        self.replicas
            .len()
            .saturating_sub(self.adding_replicas().len())
    }

    pub fn is_preferred_leader(&self) -> bool {
        self.replicas.first() == Some(&self.leader)
    }

    /// Whether a reassignment is in progress.
    pub fn is_reassigned(&self) -> bool {
        !self.adding_replicas().is_empty() || !self.removing_replicas().is_empty()
    }

    /// Whether the reassignment is limited to `auto.rebalance.throttled.rate`.
    pub fn is_throttled(&self) -> bool {
        self.rare().throttled
    }

    /// Whether the partition mirrors another cluster. It is then read-only until it is promoted (`links.rs`).
    pub fn is_mirrored(&self) -> bool {
        self.rare().mirrored
    }

    /// The replicas of which at most one lacks a committed record (`partitions/quorum.rs`).
    pub fn quorum_set(&self) -> Option<&NodeList> {
        self.quorum().map(|set| &set.members)
    }

    /// Whether the leader was elected from the quorum set, and has yet to compare its log with another member's.
    pub fn is_unconfirmed(&self) -> bool {
        self.quorum().is_some_and(|set| set.term != self.reign())
            && self.leader != NodeId::NONE
            && !QuorumMutation::ServeUnconfirmed.is_enabled()
    }

    pub fn is_quorum_member(&self, node: NodeId) -> bool {
        self.quorum_set().is_some_and(|set| set.contains(&node))
    }

    /// Whether a clean election can choose this replica.
    pub fn is_electable(&self, node: NodeId) -> bool {
        self.isr.contains(&node) || self.elr().contains(&node) || self.is_quorum_member(node)
    }

    pub(crate) fn quorum(&self) -> Option<&QuorumSet> {
        self.rare().quorum.as_ref()
    }

    pub(crate) fn set_quorum(&mut self, quorum: Option<QuorumSet>) {
        self.set_rare(RareFields {
            quorum,
            ..self.rare().clone()
        });
    }

    fn set_rare(&mut self, rare: RareFields) {
        self.rare = (rare != NO_RARE).then(|| Box::new(rare));
    }

    pub(crate) fn from_record(record: &PartitionRecord) -> Self {
        let list = |list: &Option<NodeList>| list.clone().unwrap_or(NodeList::EMPTY);
        let past_epochs = record.reign.map(|reign| record.leader_epoch.0 - reign.0);
        let mut state = Self {
            replicas: record.replicas.clone(),
            isr: record.isr.clone(),
            leader: record.leader,
            leader_epoch: record.leader_epoch,
            partition_epoch: record.partition_epoch,
            recovering: record.recovering.unwrap_or(false),
            volatile: record.volatile.unwrap_or(false),
            past_epochs: past_epochs.map_or(0, |past| u16::try_from(past).unwrap_or(0)),
            rare: None,
        };
        state.set_rare(RareFields {
            elr: list(&record.elr),
            last_known_elr: list(&record.last_known_elr),
            adding_replicas: list(&record.adding_replicas),
            removing_replicas: list(&record.removing_replicas),
            directories: record.directories.clone().unwrap_or_default(),
            emptied: list(&record.emptied),
            throttled: record.throttled.unwrap_or(false),
            mirrored: record.mirrored.unwrap_or(false),
            quorum: None,
        });
        state
    }

    pub(crate) fn to_record(&self, topic_id: TopicId, partition: PartitionId) -> PartitionRecord {
        let list = |list: &NodeList| (!list.is_empty()).then(|| list.clone());
        let directories = self.directories();
        PartitionRecord {
            topic_id,
            partition,
            replicas: self.replicas.clone(),
            isr: self.isr.clone(),
            leader: self.leader,
            leader_epoch: self.leader_epoch,
            partition_epoch: self.partition_epoch,
            elr: list(self.elr()),
            last_known_elr: list(self.last_known_elr()),
            adding_replicas: list(self.adding_replicas()),
            removing_replicas: list(self.removing_replicas()),
            directories: (!directories.is_empty()).then(|| directories.to_vec()),
            recovering: self.recovering.then_some(true),
            throttled: self.is_throttled().then_some(true),
            emptied: list(self.emptied()),
            reign: (self.past_epochs > 0).then(|| self.reign()),
            volatile: self.volatile.then_some(true),
            mirrored: self.is_mirrored().then_some(true),
        }
    }

    pub fn apply(&mut self, change: &PartitionChangeRecord) {
        // Destructured so that a field added to the record cannot be forgotten here.
        let PartitionChangeRecord {
            topic_id: _,
            partition: _,
            replicas,
            isr,
            leader,
            elr,
            last_known_elr,
            adding_replicas,
            removing_replicas,
            directories,
            recovering,
            throttled,
            emptied,
            reign_goes_on,
            volatile,
            mirrored,
            epoch_at_least,
        } = change;
        let mut rare = self.rare().clone();
        let set = |field: &mut NodeList, value: &Option<NodeList>| {
            if let Some(value) = value {
                *field = value.clone();
            }
        };
        set(&mut self.replicas, replicas);
        set(&mut self.isr, isr);
        set(&mut rare.elr, elr);
        set(&mut rare.last_known_elr, last_known_elr);
        set(&mut rare.adding_replicas, adding_replicas);
        set(&mut rare.removing_replicas, removing_replicas);
        set(&mut rare.emptied, emptied);
        if let Some(directories) = directories {
            rare.directories.clone_from(directories);
        }
        // A stored record may end a reassignment without clearing `throttled`.
        let is_reassigned = !rare.adding_replicas.is_empty() || !rare.removing_replicas.is_empty();
        rare.mirrored = mirrored.unwrap_or(rare.mirrored);
        rare.throttled = is_reassigned && throttled.unwrap_or(rare.throttled);
        if let Some(leader) = leader {
            let continues = *reign_goes_on == Some(true) && self.leader == *leader;
            let next = LeaderEpoch(self.leader_epoch.0 + 1).max(epoch_at_least.unwrap_or_default());
            // If the count overflows, a new leadership term begins.
            let past_epochs = u16::try_from(next.0 - self.reign().0).ok();
            self.past_epochs = past_epochs.filter(|_| continues).unwrap_or(0);
            self.leader = *leader;
            self.leader_epoch = next;
        }
        self.volatile = volatile.unwrap_or(self.volatile);
        if let Some(recovering) = recovering {
            self.recovering = *recovering;
        }
        // An unclean election clears the quorum set, and a member leaves the set together with its records.
        rare.quorum.take_if(|_| *recovering == Some(true));
        if let Some(set) = &mut rare.quorum {
            let keeps_emptied = QuorumMutation::EmptiedStaysMember.is_enabled();
            let stays = |node: &NodeId| {
                self.replicas.contains(node) && (!rare.emptied.contains(node) || keeps_emptied)
            };
            set.members = set.members.iter().copied().filter(stays).collect();
        }
        self.partition_epoch += 1;
        self.set_rare(rare);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn state(leader: i32) -> PartitionState {
        PartitionState {
            replicas: NodeList::from([leader]),
            isr: NodeList::from([leader]),
            leader: NodeId(leader),
            leader_epoch: LeaderEpoch(0),
            partition_epoch: 0,
            recovering: false,
            volatile: false,
            past_epochs: 0,
            rare: None,
        }
    }

    #[test]
    fn partitions_keep_their_numbers_over_chunks() {
        let mut topic = TopicImage::new("t".into(), TopicId::ZERO);
        for index in 0..200 {
            topic.push(state(index));
        }
        assert_eq!(topic.partition_count(), 200);
        for (partition, state) in topic.partitions() {
            assert_eq!(state.leader.0, partition.0);
            assert_eq!(topic.partition(partition), Some(state));
        }
        assert_eq!(topic.partitions().count(), 200);
        assert_eq!(topic.partition(PartitionId(200)), None);
        assert_eq!(topic.partition(PartitionId(-1)), None);
    }

    #[test]
    fn a_changed_copy_shares_the_other_chunks() {
        let mut topic = TopicImage::new("t".into(), TopicId::ZERO);
        for index in 0..200 {
            topic.push(state(index));
        }
        let before = topic.clone();
        topic.partition_mut(PartitionId(70)).unwrap().leader = NodeId(1);
        assert_eq!(before.partition(PartitionId(70)).unwrap().leader.0, 70);
        let shared = topic
            .partitions
            .chunks
            .iter()
            .zip(&before.partitions.chunks);
        let shared: Vec<bool> = shared.map(|(a, b)| Arc::ptr_eq(a, b)).collect();
        assert_eq!(shared, [true, false, true, true]);
    }

    #[test]
    fn a_change_moves_the_epochs() {
        let mut changed = state(1);
        let mut change = PartitionChangeRecord::new(TopicId::ZERO, PartitionId(0));
        change.isr = Some(NodeList::from([1, 2]));
        changed.apply(&change);
        assert_eq!((changed.leader_epoch.0, changed.partition_epoch), (0, 1));
        change.leader = Some(NodeId(2));
        change.elr = Some(NodeList::from([3]));
        changed.apply(&change);
        assert_eq!((changed.leader_epoch.0, changed.partition_epoch), (1, 2));
        assert_eq!(
            (changed.leader, &**changed.elr()),
            (NodeId(2), &[NodeId(3)][..])
        );
        change.elr = Some(NodeList::EMPTY);
        changed.apply(&change);
        assert!(changed.rare.is_none());
        assert_eq!(size_of::<PartitionState>(), 56);
    }

    #[test]
    fn a_reign_outlasts_epochs_and_ends_with_its_leader() {
        let mut led = state(1);
        // Columns: leader, whether its term continues, expected epoch, expected term.
        for (leader, continues, epoch, reign) in [
            (1, Some(true), 1, 0),
            (1, Some(true), 2, 0),
            // The broker has restarted, or the controller does not set the flag.
            (1, None, 3, 3),
            (1, Some(true), 4, 3),
            (2, Some(true), 5, 5),
            (-1, None, 6, 6),
            (1, None, 7, 7),
        ] {
            let mut change = PartitionChangeRecord::new(TopicId::ZERO, PartitionId(0));
            change.leader = Some(NodeId(leader));
            change.reign_goes_on = continues;
            led.apply(&change);
            assert_eq!((led.leader_epoch.0, led.reign().0), (epoch, reign));
            let record = led.to_record(TopicId::ZERO, PartitionId(0));
            assert_eq!(PartitionState::from_record(&record), led);
        }
        led.past_epochs = u16::MAX;
        led.leader_epoch = LeaderEpoch(100_000);
        let mut change = PartitionChangeRecord::new(TopicId::ZERO, PartitionId(0));
        change.begin_epoch(NodeId(1));
        led.apply(&change);
        assert_eq!(led.reign(), LeaderEpoch(100_001));
    }
}
