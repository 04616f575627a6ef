//! Computes a partition's new state when its ISR, its replicas or their brokers change: the leader, the ISR, the ELR (KIP-966), and whether
//! a reassignment is complete (KIP-455). Every partition change goes through this module. The rules follow Kafka's `PartitionChangeBuilder`.
//!
//! A replica that leaves an ISR smaller than `min.insync.replicas` stays eligible: nothing is committed in that state, so the replica has
//! every committed record. A restarted broker keeps its ISR or ELR membership only if everything it acknowledged is still on its disk
//! (`durability.rs`). If no replica is eligible, the last known leader may be elected uncleanly.
//!
//! With a quorum set (`quorum.rs`), any member can be elected, but only if a second member is available to confirm it.

use std::cmp::Ordering;

use crate::brokers::disk_health::{self, DiskHealth};
use crate::brokers::vetting::Suspicion;
use crate::cluster::features::ELIGIBLE_LEADER_REPLICAS;
use crate::decide::Settings;
use crate::image::MetadataImage;
use crate::image::node_list::NodeList;
use crate::image::topic_image::{PartitionState, TopicImage};
use crate::partitions::quorum::{MEMBERS_TO_CONFIRM, MIN_MEMBERS};
use crate::partitions::reassignment;
use crate::records::{ConfigResourceType, DirectoryId, PartitionChangeRecord};
use dohle_base::types::{NodeId, PartitionId, TopicId};

/// The settings that apply to the partitions of one topic.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Rules {
    /// Capped at the topic's replication factor.
    pub min_isr: usize,
    /// Whether the ELR is enabled (`eligible.leader.replicas.version`).
    pub elr: bool,
    pub unclean: bool,
}

impl Rules {
    pub fn of(image: &MetadataImage, settings: &Settings, topic: &TopicImage) -> Self {
        let value = |topic_key: &str, broker_key: &str| {
            let of_topic = image.configs(ConfigResourceType::Topic, &topic.name);
            let of_broker = image.configs(ConfigResourceType::Broker, &settings.node.to_string());
            let of_all = image.configs(ConfigResourceType::Broker, "");
            let own = of_topic.get(topic_key);
            let set = own.or_else(|| of_broker.get(broker_key).or_else(|| of_all.get(broker_key)));
            set.map(|value| value.as_str())
        };
        let min_isr = value("min.insync.replicas", "min.insync.replicas");
        let min_isr = min_isr.and_then(|value| value.trim().parse().ok());
        let min_isr = usize::try_from(min_isr.unwrap_or(settings.min_insync_replicas));
        let unclean = "unclean.leader.election.enable";
        Self {
            min_isr: min_isr.unwrap_or(1).min(topic.replication_factor()),
            elr: image.feature(ELIGIBLE_LEADER_REPLICAS) > 0,
            unclean: match value(unclean, unclean) {
                Some(value) => value.trim().eq_ignore_ascii_case("true"),
                None => settings.unclean_leader_election && image.cluster_option(unclean) == "true",
            },
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Election {
    /// Elects only if the current leader cannot continue, and only among replicas that have all committed records.
    Online,
    /// Elects the first replica if it may lead. Otherwise like `Online`.
    Preferred,
    /// Like `Online`, but prefers a leader that lacks records to no leader. Unlike in Kafka, a possibly empty replica is chosen last.
    Unclean,
    /// Like `Unclean`, and does not wait for a second member of the quorum set, even if one is available.
    Forced,
}

/// A builder for a partition change. Each field starts with the partition's current value.
#[derive(Debug, Clone)]
pub(crate) struct PartitionChange<'a> {
    state: &'a PartitionState,
    rules: Rules,
    pub election: Election,
    pub isr: Vec<NodeId>,
    pub replicas: Vec<NodeId>,
    pub adding: Vec<NodeId>,
    pub removing: Vec<NodeId>,
    pub throttled: bool,
    pub recovering: bool,
    /// A broker that has restarted. If it was the leader, its leadership term ends, although it may be elected again.
    pub restarted: Option<NodeId>,
    /// The restarted broker, if it may have lost its latest acknowledged records.
    pub lossy: Option<NodeId>,
    /// The restarted broker, if its disk no longer has the replica.
    pub emptied: Option<NodeId>,
    pub elr: Vec<NodeId>,
    pub volatile: bool,
    /// The member of the quorum set that should lead, if it can.
    pub successor: Option<NodeId>,
    /// The quorum set.
    pub members: Option<Vec<NodeId>>,
    is_unconfirmed: bool,
    /// The replicas whose disks are not healthy.
    disks: Vec<(NodeId, DiskHealth)>,
    /// The replicas whose brokers are suspect or unreachable.
    suspects: Vec<(NodeId, Suspicion)>,
}

/// The elected leader, if any, and whether it may lack committed records.
struct Elected {
    leader: NodeId,
    unclean: bool,
}

impl<'a> PartitionChange<'a> {
    pub fn new(state: &'a PartitionState, rules: Rules) -> Self {
        Self {
            state,
            rules,
            election: if rules.unclean {
                Election::Unclean
            } else {
                Election::Online
            },
            isr: state.isr.to_vec(),
            replicas: state.replicas.to_vec(),
            adding: state.adding_replicas().to_vec(),
            removing: state.removing_replicas().to_vec(),
            throttled: state.is_throttled(),
            recovering: state.recovering,
            restarted: None,
            lossy: None,
            emptied: None,
            elr: state.elr().to_vec(),
            volatile: state.volatile,
            successor: None,
            members: state.quorum_set().map(|set| set.to_vec()),
            is_unconfirmed: state.is_unconfirmed(),
            disks: Vec::new(),
            suspects: Vec::new(),
        }
    }

    /// Lets an election avoid a suspect broker, and then a slow or full disk, if there is a better candidate.
    pub fn with_preferences(mut self, image: &MetadataImage) -> Self {
        self.disks = disk_health::of_replicas(image, self.state);
        let replicas = self.state.replicas.iter();
        let ranked = replicas.map(|node| (*node, image.suspicion(self.state, *node)));
        self.suspects = ranked
            .filter(|(_, suspicion)| *suspicion != Suspicion::None)
            .collect();
        self
    }

    /// For an operator's election. An unreachable broker is still avoided, because it would hand the partition over again.
    pub fn overrule_objections(&mut self) {
        self.suspects
            .retain(|(_, suspicion)| *suspicion == Suspicion::Unreachable);
    }

    fn suspicion(&self, node: NodeId) -> Suspicion {
        let found = self.suspects.iter().find(|(id, _)| *id == node);
        found.map(|(_, suspicion)| *suspicion).unwrap_or_default()
    }

    fn is_worse_than(&self, node: NodeId, other: NodeId) -> bool {
        match self.suspicion(node).cmp(&self.suspicion(other)) {
            Ordering::Equal => self.disk(node).is_worse_than(self.disk(other)),
            order => order == Ordering::Greater,
        }
    }

    /// Makes the new ISR the quorum set, or clears the set.
    pub fn confirm(&mut self, has_set: bool) {
        self.members = has_set.then(|| self.isr.clone());
        self.is_unconfirmed = false;
    }

    fn disk(&self, node: NodeId) -> DiskHealth {
        let found = self.disks.iter().find(|(id, _)| *id == node);
        found.map(|(_, health)| *health).unwrap_or_default()
    }

    /// Returns the record, or `None` if nothing changes. `serves` tells whether a broker is available to lead, regardless of its records.
    pub fn decide(
        mut self,
        topic: TopicId,
        partition: PartitionId,
        serves: &dyn Fn(NodeId) -> bool,
    ) -> Option<PartitionChangeRecord> {
        let mut record = PartitionChangeRecord::new(topic, partition);
        self.complete_reassignment();
        if let Some(members) = &mut self.members {
            // The mark removes a replica from the stored set.
            self.emptied = self
                .emptied
                .or(self.lossy.filter(|node| members.contains(node)));
            members.retain(|node| self.replicas.contains(node) && self.emptied != Some(*node));
        }
        // Without the ELR, the last in-sync replica stays in the ISR, because only it is known to have all records.
        if self.isr.is_empty() && !self.rules.elr && self.members.is_none() {
            self.isr = self.state.isr.to_vec();
            self.isr
                .retain(|node| self.emptied != Some(*node) && self.replicas.contains(node));
        }
        self.find_eligible();
        let unclean = self.elect(&mut record, serves);
        if unclean {
            self.members = None;
        }
        if self.members.is_none() && record.leader.is_some_and(|leader| self.isr == [leader]) {
            // The election may have created this ISR. If it is the whole target, no later change would complete the reassignment.
            self.complete_reassignment();
            self.elr.retain(|node| self.replicas.contains(node));
        }
        let state = self.state;
        let left = |node: &NodeId| !self.replicas.contains(node);
        if record.leader.is_none() && state.replicas.iter().any(left) {
            // A new leader epoch tells the removed replicas to stop.
            record.begin_epoch(state.leader);
        }
        if unclean || !self.rules.elr {
            self.elr.clear();
        }
        record.isr = changed(&self.isr, &state.isr);
        record.elr = changed(&self.elr, state.elr());
        record.last_known_elr = self.last_known_leader(record.leader);
        record.replicas = changed(&self.replicas, &state.replicas);
        record.adding_replicas = changed(&self.adding, state.adding_replicas());
        record.removing_replicas = changed(&self.removing, state.removing_replicas());
        record.emptied = changed(&self.without_records(), state.emptied());
        record.throttled = (self.throttled != state.is_throttled()).then_some(self.throttled);
        record.directories = self.directories();
        // Stay volatile while there is an ELR, because its members may not have flushed their records.
        let volatile = self.volatile || state.volatile && !self.elr.is_empty();
        record.volatile = (volatile != state.volatile).then_some(volatile);
        let recovering = unclean || self.recovering;
        // The record marks every unclean election, including one that replaces a leader that is still recovering.
        record.recovering = (unclean || recovering != state.recovering).then_some(recovering);
        crate::invariants::check_partition_change(state, &record);
        (record != PartitionChangeRecord::new(topic, partition)).then_some(record)
    }

    fn complete_reassignment(&mut self) {
        let done = reassignment::completed(&self.replicas, &self.adding, &self.removing, &self.isr);
        // The leader must first clear a set whose remaining members could have only one copy of a record.
        let done = done.filter(|(_, isr)| self.members.is_none() || isr.len() >= MIN_MEMBERS);
        if let Some((replicas, isr)) = done {
            self.replicas = replicas;
            self.isr = isr;
            self.adding.clear();
            self.removing.clear();
            self.throttled = false;
        }
    }

    fn find_eligible(&mut self) {
        // A replica that leaves the ISR may be the lagging member of a quorum set.
        let has_set = self.members.is_some() || self.state.quorum_set().is_some();
        if !self.rules.elr || self.isr.len() >= self.rules.min_isr || has_set {
            self.elr.clear();
            return;
        }
        self.elr.extend(self.state.isr.iter());
        self.elr.sort_unstable();
        self.elr.dedup();
        let lost = self.emptied.or(self.lossy);
        self.elr.retain(|node| {
            self.replicas.contains(node) && !self.isr.contains(node) && lost != Some(*node)
        });
    }

    /// Returns whether the election was unclean.
    fn elect(
        &mut self,
        record: &mut PartitionChangeRecord,
        serves: &dyn Fn(NodeId) -> bool,
    ) -> bool {
        let elected = self.choose(serves);
        let leader = elected.leader;
        if self.elr.contains(&leader) || elected.unclean {
            self.isr = vec![leader];
            self.elr.retain(|node| *node != leader);
            if self.isr.len() >= self.rules.min_isr {
                // The ISR is large enough to commit new records, so the ELR members will no longer have all of them.
                self.elr.clear();
            }
        }
        if self.members.is_some() && leader != NodeId::NONE && !self.isr.contains(&leader) {
            self.isr.push(leader);
        }
        let led_before_restart = self.restarted == Some(self.state.leader);
        let drops_set = elected.unclean && self.members.is_some();
        if leader != self.state.leader || led_before_restart && leader != NodeId::NONE || drops_set
        {
            record.leader = Some(leader);
        }
        elected.unclean
    }

    /// The members of the quorum set that may lead.
    fn electable(&self, members: &[NodeId], serves: &dyn Fn(NodeId) -> bool) -> Vec<NodeId> {
        let mut available: Vec<NodeId> = members
            .iter()
            .copied()
            .filter(|node| serves(*node))
            .collect();
        if available.len() < MEMBERS_TO_CONFIRM || self.election == Election::Forced {
            let continues = !self.is_unconfirmed && self.restarted != Some(self.state.leader);
            available.retain(|node| continues && *node == self.state.leader);
        } else if let Some(successor) = self.successor.filter(|node| available.contains(node)) {
            available = vec![successor];
        } else if available.iter().any(|node| self.isr.contains(node)) {
            available.retain(|node| self.isr.contains(node));
        }
        available
    }

    fn choose(&self, serves: &dyn Fn(NodeId) -> bool) -> Elected {
        let members = self.members.as_deref();
        let electable = members.map(|members| self.electable(members, serves));
        let is_valid = |node: &NodeId| {
            if let Some(electable) = &electable {
                return electable.contains(node);
            }
            let in_sync = self.isr.contains(node);
            (in_sync || self.isr.is_empty() && self.elr.contains(node)) && serves(*node)
        };
        let clean = |leader: &NodeId| Elected {
            leader: *leader,
            unclean: false,
        };
        let candidates = || self.replicas.iter().filter(|node| is_valid(node));
        let is_fit = |node: &&NodeId| {
            let are_all_alike = self.disks.is_empty() && self.suspects.is_empty();
            is_valid(node)
                && (are_all_alike || !candidates().any(|other| self.is_worse_than(**node, *other)))
        };
        let preferred = self.replicas.first().filter(is_fit);
        let preferred = preferred.filter(|node| self.suspicion(**node) == Suspicion::None);
        if let (Election::Preferred, Some(preferred)) = (self.election, preferred) {
            return clean(preferred);
        }
        let valid = Some(&self.state.leader).filter(|leader| is_valid(leader));
        let next = || candidates().find(is_fit).or_else(|| candidates().next());
        if let Some(leader) = valid.or_else(next) {
            return clean(leader);
        }
        let any = || {
            let allowed = matches!(self.election, Election::Unclean | Election::Forced);
            let served = self
                .replicas
                .iter()
                .filter(|node| allowed && serves(**node));
            // A replica that is being added, or that lost its disk, may still be empty.
            let emptied = self.without_records();
            // A member has the newest records, and an unconfirmed leader would have yielded to a longer log.
            let rank = |node: &&NodeId| {
                (
                    members.map(|members| (!members.contains(node), **node != self.state.leader)),
                    self.adding.contains(node) || emptied.contains(node),
                    self.suspicion(**node),
                )
            };
            served.min_by_key(rank).copied()
        };
        let lacking = self
            .last_resort_leader()
            .filter(|node| serves(*node))
            .or_else(any);
        Elected {
            leader: lacking.unwrap_or(NodeId::NONE),
            unclean: lacking.is_some(),
        }
    }

    /// Replicas that lost their data and have not been in sync since.
    fn without_records(&self) -> Vec<NodeId> {
        let before = self.state.emptied().iter().copied();
        let new = self
            .emptied
            .filter(|new| !self.state.emptied().contains(new));
        let is_still = |node: &NodeId| self.replicas.contains(node) && !self.isr.contains(node);
        before.chain(new).filter(is_still).collect()
    }

    /// The last known leader, if no remaining replica is known to have all records.
    fn last_resort_leader(&self) -> Option<NodeId> {
        if !self.rules.elr || !self.elr.is_empty() || !self.isr.is_empty() || self.members.is_some()
        {
            return None;
        }
        let last = match **self.state.last_known_elr() {
            [] => self.restarted.filter(|node| *node == self.state.leader),
            [last] => Some(last),
            _ => None,
        };
        // A canceled reassignment may have removed the last known leader.
        last.filter(|last| self.emptied != Some(*last) && self.replicas.contains(last))
    }

    fn last_known_leader(&self, leader: Option<NodeId>) -> Option<NodeList> {
        let known = self.state.last_known_elr();
        let is_empty = |node: &NodeId| self.emptied == Some(*node);
        if known.iter().any(is_empty) || is_empty(&self.state.leader) {
            return (!known.is_empty()).then_some(NodeList::EMPTY);
        }
        match leader {
            Some(NodeId::NONE) if self.rules.elr && known.is_empty() => {
                Some([self.state.leader].into_iter().collect())
            }
            Some(leader) if leader != NodeId::NONE && !known.is_empty() => Some(NodeList::EMPTY),
            _ => None,
        }
    }

    /// The directory of each new replica, if the replicas change and any directory is known.
    fn directories(&self) -> Option<Vec<DirectoryId>> {
        let before = self.state.directories();
        if before.is_empty() || *self.replicas == *self.state.replicas {
            return None;
        }
        let after = self.replicas.iter().map(|node| self.state.directory(*node));
        Some(after.collect())
    }
}

fn changed(new: &[NodeId], old: &NodeList) -> Option<NodeList> {
    (*new != **old).then(|| NodeList::from(new))
}

#[cfg(test)]
mod tests;
