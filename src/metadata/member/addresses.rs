//! Decides whom a node dials, and keeps the voters' addresses current.
//!
//! A node dials the voters in its log, and each node that has a leader *refers* it to that leader. After a timeout without a leader, it also tries the
//! other nodes in `ensemble.voters`. One running node in either list is therefore enough to join.
//!
//! Those other nodes may be former voters, whose addresses and disks now serve another purpose. So a *probe*, which changes nothing, must first find
//! a member of this cluster there. If that member turns out to have been made standalone, this node closes the connection instead of obeying it.
//!
//! A voter's address in the log changes when the voter listens at the address in its own `ensemble.voters`, and another node's option agrees.
//! One mistyped file therefore changes nothing.

use std::collections::{BTreeMap, BTreeSet};

use minicbor::{Decode, Encode};

use crate::interface::{Host, Output};
use crate::member::Member;
use dohle_base::small_map::SmallMap;
use dohle_base::state_machine::Tick;
use dohle_base::types::NodeId;
use dohle_zab::founding::Decision;
use dohle_zab::message::Standing;
use dohle_zab::standalone::is_leap;
use dohle_zab::voters::MAX_HOST_BYTES;
use dohle_zab::{Hello, Message, Peer, Voter};

/// The nodes to dial, each with its addresses in the order in which to try them.
pub type Targets = BTreeMap<NodeId, Vec<Voter>>;

/// A node knows a voter's address from its options and from its log.
const MAX_REFERRED_ADDRESSES: usize = 2;
/// After this many timeouts without a leader, a node follows a leader that its own list of voters cannot confirm.
const TIMEOUTS_BEFORE_JOINING: i64 = 2;

/// Sent as a driver message. It follows the encoding rules of `controller::records`.
#[derive(Debug, Encode, Decode)]
enum AddressMessage {
    /// To a node without a leader: the sender's leader, and its addresses.
    #[n(0)]
    Referral(#[n(0)] NodeId, #[n(1)] Vec<(String, u16)>),
    /// To the leader: the sender's options have this address for itself or for the leader, and the log has another.
    #[n(1)]
    Moved(#[n(0)] NodeId, #[n(1)] String, #[n(2)] u16),
}

#[derive(Default)]
pub(crate) struct Dialing {
    /// The last `Output::Dial`.
    targets: Targets,
    /// Each connected node's referral.
    referrals: SmallMap<NodeId, (NodeId, Vec<Voter>)>,
    /// Since when this node has had no leader.
    leaderless_since: Option<Tick>,
    /// When this node last followed an unconfirmed leader.
    last_join: Tick,
    last_probe: Tick,
    /// The nodes of `ensemble.voters` that a probe has found, although the log lacks them.
    found: BTreeSet<NodeId>,
    /// The nodes that were found or referred to, and had been made standalone.
    standalone: BTreeSet<NodeId>,
}

impl Dialing {
    pub(crate) fn on_leader(&mut self, has_leader: bool, now: Tick) {
        if has_leader {
            self.referrals.clear();
            self.found.clear();
        }
        self.leaderless_since = (!has_leader).then(|| self.leaderless_since.unwrap_or(now));
    }

    pub(crate) fn forget_referral_of(&mut self, node: NodeId) {
        self.referrals.remove(&node);
    }

    /// A leader that other nodes follow, and to which this node is not connected.
    pub(crate) fn unreachable_leader(&self, peer: &Peer) -> Option<(NodeId, Option<&Voter>)> {
        let mut referrals = self.referrals.values();
        let (leader, addresses) = referrals.find(|(leader, _)| !peer.links.contains(leader))?;
        Some((*leader, addresses.first()))
    }
}

fn has_address(voter: &Voter) -> bool {
    !voter.host.is_empty()
}

fn address(voter: &Voter) -> Voter {
    Voter::at(voter.host.clone(), voter.port)
}

impl<H: Host> Member<H> {
    pub(crate) fn update_targets(&mut self) {
        self.probe();
        let (voters, me) = (self.peer.voters(), self.options.node);
        let named = (self.options.voters.iter())
            .filter(|(node, _)| self.dialing.found.contains(node) || !self.is_former_voter(*node));
        let logged = voters.iter().filter(|_| !self.is_discovering());
        let referred = (self.dialing.referrals.values())
            .flat_map(|(leader, addresses)| addresses.iter().map(|at| (*leader, at)));
        let mut targets = Targets::new();
        for (node, voter) in named.chain(logged).chain(referred) {
            if node != me && has_address(voter) {
                let (known, address) = (targets.entry(node).or_default(), address(voter));
                if !known.contains(&address) {
                    known.push(address);
                }
            }
        }
        if targets != self.dialing.targets {
            self.dialing.targets = targets.clone();
            self.outputs.push_back(Output::Dial(targets));
        }
    }

    /// An ordinary start or election probes nobody.
    fn probe(&mut self) {
        let (since, last) = (self.dialing.leaderless_since, self.dialing.last_probe);
        if since.is_none_or(|since| self.now.tick < since.max(last).plus_ms(self.timeout_ms()))
            || mutated!(self, OptionsNotDialed)
        {
            return;
        }
        self.dialing.last_probe = self.now.tick;
        let Dialing {
            found, standalone, ..
        } = &self.dialing;
        let due = self.options.voters.iter().filter(|(node, voter)| {
            let is_known =
                found.contains(node) || standalone.contains(node) || *node == self.options.node;
            !is_known && has_address(voter) && self.is_former_voter(*node)
        });
        let probes = Vec::from_iter(due.map(|(_, voter)| Output::Probe(address(voter))));
        self.outputs.extend(probes);
    }

    /// The node at the address of an `Output::Probe` has introduced itself.
    pub fn on_probed(&mut self, hello: &Hello) {
        let is_member = !hello.is_new
            && hello.cluster_id.is_some()
            && (self.peer.cluster_id()).is_none_or(|own| Some(own) == hello.cluster_id.as_deref());
        if is_member && self.leader.is_none() && !self.dialing.standalone.contains(&hello.node) {
            let node = Some(hello.node).filter(|node| self.options.voters.contains(*node));
            self.dialing.found.extend(node);
        }
    }

    /// Whether this node dials `node` without the word of any voter in its log.
    pub(crate) fn is_unvouched(&self, node: NodeId) -> bool {
        let voters = self.peer.voters();
        let referrals = self.dialing.referrals.iter();
        let mut referrers = referrals
            .filter(|(_, (leader, _))| *leader == node)
            .peekable();
        let is_dialed = self.dialing.found.contains(&node) || referrers.peek().is_some();
        is_dialed && !voters.contains(node) && !referrers.any(|(by, _)| voters.contains(*by))
    }

    /// Call this with each message of an unvouched node. Returns true if the sender has a history that `dohle standalone` has split off.
    pub(crate) fn detect_standalone(&mut self, from: NodeId, message: &Message) -> bool {
        let epoch = match message {
            Message::LeaderInfo { epoch, .. } => *epoch,
            Message::Notification(notification) => match notification.standing {
                Standing::Leading { epoch } => epoch,
                Standing::Looking(Some(vote)) => vote.current_epoch,
                Standing::Looking(None) | Standing::Following { .. } => return false,
            },
            _ => return false,
        };
        let own = self.peer.current_epoch().max(self.peer.last_zxid().epoch());
        let is_standalone = !self.peer.is_new() && is_leap(own, epoch);
        if is_standalone {
            self.dialing.found.remove(&from);
            self.dialing.standalone.insert(from);
            (self.dialing.referrals).retain(|_, (leader, _)| *leader != from);
        }
        is_standalone
    }

    /// This node waits for the reports of the nodes in `ensemble.voters`, because its log may be of another cluster.
    fn is_discovering(&self) -> bool {
        matches!(self.peer.decision(), Decision::Wait(_)) && self.peer.rival().is_none()
    }

    /// Whether `ensemble.voters` lists a node that the log no longer needs. A log with one voter, or with a voter that has started alone, may still
    /// grow to that list.
    fn is_former_voter(&self, node: NodeId) -> bool {
        let voters = self.peer.voters();
        let is_final = !self.is_discovering()
            && !self.peer.is_damaged()
            && voters.len() > 1
            && voters.iter().all(|(_, voter)| has_address(voter));
        is_final && self.options.voters.contains(node) && !voters.contains(node)
    }

    /// A node that was down while the voters changed may find no quorum of the voters in its log. A leader without a quorum would have stepped
    /// down by now.
    pub(crate) fn join_unconfirmed_leader(&mut self) {
        let wait_ms = self.timeout_ms().saturating_mul(TIMEOUTS_BEFORE_JOINING);
        if let Some(since) = self.dialing.leaderless_since
            && since.max(self.dialing.last_join).plus_ms(wait_ms) <= self.now.tick
            && !mutated!(self, JoinsOnlyWithQuorum)
            && dohle_zab::follow_established_leader(&mut self.peer)
        {
            self.dialing.last_join = self.now.tick;
        }
    }

    /// Call this with every message, before the ZAB peer gets it.
    pub(crate) fn exchange_addresses(&mut self, from: NodeId, message: &Message) {
        if let Message::Notification(notification) = message
            && matches!(notification.standing, Standing::Looking(_))
        {
            self.dialing.forget_referral_of(from);
            self.refer(from);
        }
        let Message::Driver(payload) = message else {
            return;
        };
        match minicbor::decode(payload) {
            Ok(AddressMessage::Referral(leader, addresses)) if !self.peer.is_current() => {
                let valid = addresses.into_iter().take(MAX_REFERRED_ADDRESSES);
                let valid = valid.filter(|(host, _)| host.len() <= MAX_HOST_BYTES);
                let addresses = valid.map(|(host, port)| Voter::at(host, port)).collect();
                if self.peer.voters().contains(from) || !self.dialing.standalone.contains(&leader) {
                    self.dialing.referrals.insert(from, (leader, addresses));
                }
            }
            Ok(AddressMessage::Moved(node, host, port)) => {
                let is_proved =
                    node == from || node == self.options.node && self.options.listens_as_named;
                if is_proved
                    && self.new_address_of(node) == Some(Voter::at(host, port))
                    && let Some(leadership) = &mut self.leadership
                {
                    leadership.moved.insert(node);
                }
            }
            _ => {}
        }
    }

    fn refer(&mut self, to: NodeId) {
        let leader = self.peer.leader().filter(|_| self.peer.is_current());
        let Some(leader) = leader.filter(|leader| ![to, self.options.node].contains(leader)) else {
            return;
        };
        let known = [&self.options.voters, self.peer.voters()].map(|voters| voters.get(leader));
        let known = known.into_iter().flatten().filter(|it| has_address(it));
        let addresses = known.map(|it| (it.host.clone(), it.port)).collect();
        if !mutated!(self, NoReferrals) {
            self.send_address(to, &AddressMessage::Referral(leader, addresses));
        }
    }

    pub(crate) fn report_moves_to(&mut self, leader: NodeId) {
        let me = self.options.listens_as_named.then_some(self.options.node);
        for node in me.into_iter().chain([leader]) {
            if let Some(Voter { host, port, .. }) = self.new_address_of(node) {
                self.send_address(leader, &AddressMessage::Moved(node, host, port));
            }
        }
    }

    /// A voter's address in `ensemble.voters`, if the log has another. An ensemble that is still growing gets its addresses from `zab::reconfig`.
    pub(crate) fn new_address_of(&self, node: NodeId) -> Option<Voter> {
        let voters = self.peer.voters();
        let (named, logged) = (self.options.voters.get(node)?, voters.get(node)?);
        let is_new = has_address(named) && address(named) != address(logged);
        (is_new && voters.iter().all(|(_, voter)| has_address(voter))).then(|| address(named))
    }

    fn send_address(&mut self, to: NodeId, message: &AddressMessage) {
        let payload = minicbor::to_vec(message).unwrap_or_default();
        self.peer.send_to_driver(to, payload.into());
    }
}

#[cfg(test)]
mod tests;
