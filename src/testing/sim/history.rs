//! Records the observations of a run and checks the safety properties.
//!
//! A history receives observations in order, and rejects the first that violates a property. It knows nothing of the protocol, only the
//! broadcasts, deliveries, leaders and client responses. The property names follow Junqueira, Reed and Serafini (DSN 2011, section II), except
//! those about recovery and clients.
//!
//! Here, a process is one run of a node, from its start with the snapshot on its disk until it exits.

use std::collections::BTreeMap;
use std::fmt;

use crate::chance::{digest, mix};
use dohle_base::types::{NodeId, Zxid};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Property {
    /// Every delivered proposal was broadcast, and no zxid identifies two proposals.
    Integrity,
    /// If one process delivers A before B, every process that delivers B delivers A first.
    TotalOrder,
    /// Of any two processes, one has delivered a prefix of the other's sequence.
    Agreement,
    /// One primary's broadcasts are delivered in order and without gaps.
    LocalPrimaryOrder,
    /// Broadcasts of different epochs are delivered in epoch order.
    GlobalPrimaryOrder,
    /// Before it broadcasts, a primary delivers every proposal of earlier epochs that is ever delivered.
    PrimaryIntegrity,
    /// At most one leader is established per epoch, and only that leader broadcasts.
    OneLeaderPerEpoch,
    /// No node bootstraps a cluster while another has a history, so clients never see a second cluster.
    OneCluster,
    /// No proposal that was delivered or acknowledged to a client is lost.
    NothingCommittedLost,
    /// A proposal that an epoch's initial history omits is never delivered.
    NothingDroppedReappears,
    /// A read after SYNC sees everything that any process had delivered when the read was sent.
    CurrentReads,
    /// A request is applied once, however often it is sent.
    AppliedOnce,
    /// Every request gets one response, and needs no timeout for that while a leader exists.
    AnsweredOnce,
    /// A broker's lease has ended when another node applies its fencing.
    LeaseExcludesFencing,
    /// A leader accepts a change of the voters only while it is connected to a majority of the new voters, each with the disk that the change names.
    ChangeKeepsQuorum,
    /// Once the faults end, a leader is elected, all nodes converge, and requests get responses.
    Progress,
    /// No node stops because of a violated invariant, or rejects its own disk.
    Sanity,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Violation {
    pub(crate) property: Property,
    pub(crate) why: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}: {}", self.property, self.why)
    }
}

pub(crate) fn violated<T>(property: Property, reason: impl Into<String>) -> Result<T, Violation> {
    let reason = reason.into();
    Err(Violation {
        property,
        why: reason,
    })
}

/// Identifies a client request across retries.
pub(crate) type RequestId = u64;

/// A digest of all deliveries up to some point.
pub(crate) type StateDigest = u64;

/// The parts of a proposal that the checks compare.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Content {
    pub(crate) digest: u64,
    pub(crate) request: Option<RequestId>,
}

impl Content {
    pub(crate) fn new(payload: &[u8], request: Option<RequestId>) -> Self {
        let digest = digest(0, payload);
        Self { digest, request }
    }
}

/// The state after one more delivery.
pub(crate) fn state_after(state: StateDigest, zxid: Zxid, content: Content) -> StateDigest {
    mix(state.rotate_left(17) ^ mix(zxid.0) ^ content.digest)
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Observation {
    /// A process starts with the state of its snapshot, and a log that ends at `last`.
    Started {
        node: NodeId,
        zxid: Zxid,
        state: StateDigest,
        last: Zxid,
    },
    /// A process installs a snapshot.
    Restored {
        node: NodeId,
        zxid: Zxid,
        state: StateDigest,
    },
    Broadcast {
        node: NodeId,
        zxid: Zxid,
        content: Content,
    },
    Delivered {
        node: NodeId,
        zxid: Zxid,
        content: Content,
    },
    /// A process is the leader, and has delivered the initial history of its epoch.
    Established { node: NodeId, epoch: u32 },
    /// A client's request was acknowledged.
    Acknowledged { request: RequestId },
    /// A read after SYNC returned the state that its node had delivered at that time.
    Read { node: NodeId, floor: Floor },
}

/// The length of the longest delivered sequence at some point in time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Floor(usize);

#[derive(Debug, Clone, Copy)]
struct Delivery {
    zxid: Zxid,
    state: StateDigest,
    request: Option<RequestId>,
}

#[derive(Debug, Clone, Copy)]
struct Broadcast {
    node: NodeId,
    content: Content,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct History {
    broadcasts: BTreeMap<Zxid, Broadcast>,
    /// The longest sequence that any process has delivered.
    order: Vec<Delivery>,
    /// The length of the prefix of `order` that each process has delivered.
    delivered: BTreeMap<NodeId, usize>,
    /// Like `delivered`, but across all of a node's restarts.
    delivered_ever: BTreeMap<NodeId, usize>,
    established: BTreeMap<u32, NodeId>,
    /// The zxid of each delivered request.
    requests: BTreeMap<RequestId, Zxid>,
    acknowledged: u64,
}

impl History {
    pub(crate) fn observe(&mut self, observation: Observation) -> Result<(), Violation> {
        match observation {
            Observation::Started {
                node,
                zxid,
                state,
                last,
            } => {
                self.has_what_it_delivered(node, last)?;
                self.on_state(node, zxid, state)
            }
            Observation::Restored { node, zxid, state } => {
                let before = self.delivered_by(node);
                self.on_state(node, zxid, state)?;
                if self.delivered_by(node) < before {
                    let reason = format!("{node} goes back to {zxid:#x}");
                    return violated(Property::TotalOrder, reason);
                }
                Ok(())
            }
            Observation::Broadcast {
                node,
                zxid,
                content,
            } => self.on_broadcast(node, zxid, content),
            Observation::Delivered {
                node,
                zxid,
                content,
            } => self.on_delivered(node, zxid, content),
            Observation::Established { node, epoch } => self.on_established(node, epoch),
            Observation::Acknowledged { request } => {
                self.acknowledged += 1;
                if self.requests.contains_key(&request) {
                    return Ok(());
                }
                let reason = format!("request {request} was acknowledged and never delivered");
                violated(Property::NothingCommittedLost, reason)
            }
            Observation::Read { node, floor } => {
                let (seen, floor) = (self.delivered_by(node), floor.0);
                if seen >= floor {
                    return Ok(());
                }
                let reason =
                    format!("{node} read {seen} changes where {floor} had been seen before");
                violated(Property::CurrentReads, reason)
            }
        }
    }

    /// The current length of the longest delivered sequence.
    pub(crate) fn floor(&self) -> Floor {
        Floor(self.order.len())
    }

    /// The deliveries from index `first` onward.
    #[cfg(test)]
    pub(crate) fn requests_from(&self, first: usize) -> Vec<(Zxid, Option<RequestId>)> {
        let delivered = self.order[first..].iter();
        delivered.map(|at| (at.zxid, at.request)).collect()
    }

    pub(crate) fn commits(&self) -> u64 {
        self.order.len() as u64
    }

    pub(crate) fn acknowledged(&self) -> u64 {
        self.acknowledged
    }

    pub(crate) fn last(&self) -> Zxid {
        self.order.last().map_or(Zxid::ZERO, |last| last.zxid)
    }

    pub(crate) fn has_all(&self, node: NodeId) -> bool {
        self.delivered_by(node) == self.order.len()
    }

    fn delivered_by(&self, node: NodeId) -> usize {
        self.delivered.get(&node).copied().unwrap_or(0)
    }

    fn position(&self, zxid: Zxid) -> Result<usize, usize> {
        self.order.binary_search_by_key(&zxid, |at| at.zxid)
    }

    /// Checks that a restarted node still has everything that it delivered before.
    fn has_what_it_delivered(&self, node: NodeId, last: Zxid) -> Result<(), Violation> {
        let before = self.delivered_ever.get(&node).copied().unwrap_or(0);
        match before.checked_sub(1).and_then(|at| self.order.get(at)) {
            Some(delivered) if delivered.zxid > last => {
                let reason = format!(
                    "{node} had delivered {:#x}, and has {last:#x}",
                    delivered.zxid
                );
                violated(Property::NothingCommittedLost, reason)
            }
            _ => Ok(()),
        }
    }

    /// Forgets a node's deliveries after its disk was replaced.
    pub(crate) fn forget(&mut self, node: NodeId) {
        self.delivered_ever.remove(&node);
    }

    /// Whether nothing has been delivered, and only this node has led.
    pub(crate) fn is_false_start_of(&self, node: NodeId) -> bool {
        let mut leaders = self.established.values();
        self.order.is_empty()
            && !self.established.is_empty()
            && leaders.all(|leader| *leader == node)
    }

    fn set_delivered(&mut self, node: NodeId, delivered: usize) {
        self.delivered.insert(node, delivered);
        let ever = self.delivered_ever.entry(node).or_default();
        *ever = delivered.max(*ever);
    }

    fn on_state(&mut self, node: NodeId, zxid: Zxid, state: StateDigest) -> Result<(), Violation> {
        if zxid == Zxid::ZERO {
            self.delivered.insert(node, 0);
            return Ok(());
        }
        let Ok(at) = self.position(zxid) else {
            let reason = format!("{node} has the state at {zxid:#x}, which nobody delivered");
            return violated(Property::Integrity, reason);
        };
        if self.order[at].state != state {
            let reason = format!("{node} has another state at {zxid:#x} than was delivered");
            return violated(Property::Agreement, reason);
        }
        self.set_delivered(node, at + 1);
        Ok(())
    }

    fn on_broadcast(
        &mut self,
        node: NodeId,
        zxid: Zxid,
        content: Content,
    ) -> Result<(), Violation> {
        let epoch = Zxid::new(zxid.epoch(), 0)..=Zxid::new(zxid.epoch(), u32::MAX);
        let mut in_epoch = self.broadcasts.range(epoch);
        if let Some((_, other)) = in_epoch.next().filter(|(_, other)| other.node != node) {
            let reason = format!("{node} broadcasts {zxid:#x} in the epoch of {}", other.node);
            return violated(Property::OneLeaderPerEpoch, reason);
        }
        if let Some(before) = self.broadcasts.get(&zxid) {
            if before.content == content {
                return Ok(());
            }
            let reason = format!("{node} broadcasts two things as {zxid:#x}");
            return violated(Property::Integrity, reason);
        }
        let earlier = self
            .order
            .partition_point(|at| at.zxid.epoch() < zxid.epoch());
        if self.delivered_by(node) < earlier {
            let missing = self.order[self.delivered_by(node)].zxid;
            let reason = format!("{node} broadcasts {zxid:#x} and has not delivered {missing:#x}");
            return violated(Property::PrimaryIntegrity, reason);
        }
        self.broadcasts.insert(zxid, Broadcast { node, content });
        Ok(())
    }

    fn on_established(&mut self, node: NodeId, epoch: u32) -> Result<(), Violation> {
        let first = self.order.first().map(|first| first.zxid.epoch());
        if self.delivered_by(node) == 0 && first.is_some_and(|first| first <= epoch) {
            let reason = format!("{node} founds a cluster in epoch {epoch}, and there is one");
            return violated(Property::OneCluster, reason);
        }
        let leader = *self.established.entry(epoch).or_insert(node);
        if leader != node {
            let reason = format!("{leader} and {node} are both established in epoch {epoch}");
            return violated(Property::OneLeaderPerEpoch, reason);
        }
        let earlier = self.order.partition_point(|at| at.zxid.epoch() < epoch);
        if self.delivered_by(node) < earlier {
            let missing = self.order[self.delivered_by(node)].zxid;
            let reason = format!("epoch {epoch} of {node} begins without {missing:#x}");
            return violated(Property::NothingCommittedLost, reason);
        }
        Ok(())
    }

    fn on_delivered(
        &mut self,
        node: NodeId,
        zxid: Zxid,
        content: Content,
    ) -> Result<(), Violation> {
        match self.broadcasts.get(&zxid) {
            Some(broadcast) if broadcast.content == content => {}
            Some(_) => {
                let reason = format!("{node} delivers as {zxid:#x} what was not broadcast so");
                return violated(Property::Integrity, reason);
            }
            None => {
                let reason = format!("{node} delivers {zxid:#x}, which nobody broadcast");
                return violated(Property::Integrity, reason);
            }
        }
        let at = self.delivered_by(node);
        match self.order.get(at).copied() {
            Some(next) if next.zxid == zxid => {}
            Some(next) => return self.out_of_order(node, at, next.zxid, zxid),
            None => self.extend(node, zxid, content)?,
        }
        self.set_delivered(node, at + 1);
        Ok(())
    }

    /// Reports that this process delivers `zxid` where another process delivered `next`.
    fn out_of_order(
        &self,
        node: NodeId,
        at: usize,
        next: Zxid,
        zxid: Zxid,
    ) -> Result<(), Violation> {
        let last = at.checked_sub(1).map(|last| self.order[last].zxid);
        if last.is_some_and(|last| last.epoch() > zxid.epoch()) {
            let reason = format!("{node} delivers {zxid:#x} behind a later epoch");
            return violated(Property::GlobalPrimaryOrder, reason);
        }
        match self.position(zxid) {
            Ok(found) if found < at => {
                let reason = format!("{node} delivers {zxid:#x} a second time");
                violated(Property::TotalOrder, reason)
            }
            Ok(_) if next.epoch() == zxid.epoch() => {
                let reason = format!("{node} delivers {zxid:#x} without {next:#x}");
                violated(Property::LocalPrimaryOrder, reason)
            }
            Ok(_) => {
                let reason = format!("{node} delivers {zxid:#x} without {next:#x}");
                violated(Property::TotalOrder, reason)
            }
            Err(_) => {
                let reason = format!("{node} delivers {zxid:#x} where others delivered {next:#x}");
                violated(Property::Agreement, reason)
            }
        }
    }

    /// Records a proposal that this process is the first to deliver.
    fn extend(&mut self, node: NodeId, zxid: Zxid, content: Content) -> Result<(), Violation> {
        let last = self.last();
        if let Ok(found) = self.position(zxid) {
            let reason = format!("{node} delivers {zxid:#x} a second time, it was number {found}");
            return violated(Property::TotalOrder, reason);
        }
        if last.epoch() > zxid.epoch() {
            let reason = format!("{node} delivers {zxid:#x} behind {last:#x}");
            return violated(Property::GlobalPrimaryOrder, reason);
        }
        let first_of_epoch = Zxid::new(zxid.epoch(), 0);
        let before = self.broadcasts.range(first_of_epoch..zxid).next_back();
        if before.is_some_and(|(before, _)| *before != last) || last > zxid {
            let reason = format!("{node} delivers {zxid:#x} directly behind {last:#x}");
            return violated(Property::LocalPrimaryOrder, reason);
        }
        let later = Zxid::new(zxid.epoch(), u32::MAX);
        if let Some((later, primary)) = self.broadcasts.range(later..).next() {
            let primary = primary.node;
            let reason = format!("{node} delivers {zxid:#x}; {primary} had not, at {later:#x}");
            return violated(Property::PrimaryIntegrity, reason);
        }
        if let Some((later, leader)) = self.established.range(zxid.epoch() + 1..).next() {
            let reason =
                format!("{node} delivers {zxid:#x}; epoch {later} of {leader} is without it");
            return violated(Property::NothingDroppedReappears, reason);
        }
        if let Some(request) = content.request
            && let Some(before) = self.requests.insert(request, zxid)
        {
            let reason = format!("request {request} is at {before:#x} and at {zxid:#x}");
            return violated(Property::AppliedOnce, reason);
        }
        let state = self.order.last().map_or(0, |last| last.state);
        self.order.push(Delivery {
            zxid,
            state: state_after(state, zxid, content),
            request: content.request,
        });
        Ok(())
    }
}

#[cfg(test)]
mod tests;
