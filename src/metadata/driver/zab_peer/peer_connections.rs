//! The driver's handling of peer connections: which nodes to dial, how this node identifies itself, and how it reacts to connects, messages
//! and disconnects.

use std::collections::BTreeMap;
use std::sync::Arc;

use tokio::sync::mpsc;

use super::driver::Driver;
use super::{Message, MetadataHandle, ZabPeerError};
use crate::zab_link::duplicates::Duplicates;
use crate::zab_link::{Address, Identity, LinkError, LinkEvent, ZabLink};
use dohle_base::state_machine::Tick;
use dohle_base::types::NodeId;
use dohle_host::monotonic_clock;
use dohle_zab::admission::{LocalMembership, disconnect_reason};
use dohle_zab::founding::Decision;
use dohle_zab::{Hello, Input, Voter};

impl From<LinkEvent> for Message {
    fn from(event: LinkEvent) -> Self {
        Message::Link(event)
    }
}

impl MetadataHandle {
    /// `None` if this node has no peer connections, so that no other node can join it.
    pub fn duplicates(&self) -> Option<&Duplicates> {
        self.status.duplicates.get().map(Arc::as_ref)
    }
}

impl Driver {
    /// Starts the peer connections, if they are configured.
    pub(super) async fn link(&mut self, events: mpsc::Sender<Message>) -> Result<(), LinkError> {
        if let Some(options) = self.options.links.clone() {
            let metrics = Arc::clone(&self.options.metrics);
            let image = Arc::clone(&self.published);
            let links = ZabLink::start(options, self.identity(), image, events, metrics).await?;
            links.supervisor.report_to(&self.supervisor);
            let duplicates = &self.status.duplicates;
            duplicates.get_or_init(|| Arc::clone(&links.duplicates));
            self.links = Some(links);
        }
        Ok(())
    }

    pub(super) async fn unlink(&mut self) {
        if let Some(links) = self.links.take() {
            links.close().await;
        }
    }

    pub(super) fn on_link(&mut self, event: LinkEvent) -> Result<(), ZabPeerError> {
        let now = self.now();
        match event {
            LinkEvent::Connected { hello, outbound } => {
                // Process the ZAB peer's pending output first, so that messages meant for the previous connection are dropped instead of being sent
                // on the new one.
                self.take_ready()?;
                if let Some(cause) = self.disconnect_reason(&hello) {
                    outbound.close(cause);
                    return Ok(());
                }
                let node = hello.node;
                self.peer.meet(&hello);
                self.refusals.remove(&node);
                self.outbound.insert(node, outbound);
                self.lost.find(node);
                self.sessions.on_connected(node, hello.incarnation);
                self.hellos.insert(node, hello);
                self.peer.step(Input::Connected(node), now);
                self.identify();
                self.dial();
            }
            // Ignore events of a connection that this node has closed.
            LinkEvent::Disconnected { node, .. } if !self.hellos.contains_key(&node) => {}
            LinkEvent::Message { from, .. } if !self.outbound.contains_key(&from) => {}
            LinkEvent::Disconnected { node, by_other } => {
                self.outbound.remove(&node);
                self.lost.lose(node, monotonic_clock());
                self.hellos.remove(&node);
                if by_other {
                    self.sessions.on_closed(node, now);
                } else {
                    // The node may still be alive, and acting on its last metadata.
                    self.sessions.on_lost(node, now.plus_ms(self.patience_ms()));
                }
                self.peer.step(Input::Disconnected(node), now);
                // Give up the lease if the leader may consider this node dead. That is possible even if the peer appears to have closed the
                // connection, because a firewall can reset both ends.
                if !by_other || self.peer.is_cut_off() {
                    self.lease.give_up();
                    self.held.set(Tick(0));
                }
            }
            LinkEvent::Message {
                from,
                message,
                room,
            } => {
                self.sessions.on_message(from, now);
                self.peer.step(Input::Message { from, message }, now);
                self.formats.on_message(from, self.peer.format_of(from));
                drop(room);
            }
            // The connection's task has already logged this.
            LinkEvent::Refused {
                node: Some(node),
                cluster,
                is_duplicate: false,
                reason,
                ..
            } => {
                self.refusals.insert(node, reason);
                self.peer.miss(node, cluster);
                self.dial();
            }
            LinkEvent::Refused { .. } => {}
            // While this node waits for its cluster, tools should try another node.
            LinkEvent::Tool(_) if self.listener.is_none() => {}
            LinkEvent::Tool(stream) => drop(self.tools.try_send(stream)),
        }
        Ok(())
    }

    /// The identity that is sent to peers, and the criteria for admitting them.
    fn identity(&self) -> Identity {
        let mut hello = self.peer.hello(self.incarnation);
        hello.founding = self.committed.founding().or(self.founding);
        Identity {
            hello,
            voters: self.peer.voters().clone(),
            is_current: self.has_joined(),
        }
    }

    pub(super) fn identify(&self) {
        if let Some(links) = &self.links {
            links.set_identity(self.identity());
        }
    }

    /// Dials every voter, at its address in `ensemble.voters` or else at its address in the log. An observer finds the leader among the voters.
    ///
    /// If there is only one voter, or a voter has no address because it started alone, all other nodes in `ensemble.voters` are dialed too. While this node
    /// waits for bootstrap responses, it dials only the nodes in `ensemble.voters`.
    pub(super) fn dial(&self) {
        let Some(links) = &self.links else { return };
        let status = self.peer.status();
        let has_address = |(_, voter): &(NodeId, &Voter)| !voter.host.is_empty();
        let all_placed = status.voters.iter().all(|voter| has_address(&voter));
        let is_discovering =
            matches!(self.peer.decision(), Decision::Wait(_)) && self.peer.rival().is_none();
        let may_grow =
            is_discovering || self.peer.is_damaged() || status.voters.len() == 1 || !all_placed;
        let named = self.options.voters.iter();
        let named = named.filter(|(node, _)| may_grow || status.voters.contains(*node));
        let voters = status.voters.iter().filter(|_| !is_discovering);
        let mut servers: BTreeMap<NodeId, Vec<Address>> = BTreeMap::new();
        for (node, voter) in named.chain(voters).filter(has_address) {
            let (host, port) = (voter.host.clone(), voter.port);
            let address = Address { host, port };
            let known = servers.entry(node).or_default();
            if node != status.node && !known.contains(&address) {
                known.push(address);
            }
        }
        links.dial(servers);
    }

    fn disconnect_reason(&self, peer_hello: &Hello) -> Option<&'static str> {
        let applied = Some(self.committed.cluster_id()).filter(|id| !id.is_empty());
        let own = LocalMembership {
            cluster_id: applied.or(self.options.cluster_id.as_deref()),
            founding: self.committed.founding().or(self.founding),
            leads: self.peer.is_elected(),
            voters: self.peer.voters(),
        };
        disconnect_reason(peer_hello, own)
    }

    /// Closes the peer connections that are no longer acceptable. Call it before sending anything. It checks on every call until this node has learned its
    /// cluster id, and once more after that.
    pub(super) fn recheck_connections(&mut self) {
        if std::mem::replace(&mut self.are_links_checked, self.cluster_known) {
            return;
        }
        let hellos = self.hellos.values();
        let ended = hellos.filter_map(|hello| Some((hello.node, self.disconnect_reason(hello)?)));
        for (node, reason) in ended.collect::<Vec<_>>() {
            if let Some(outbound) = self.outbound.remove(&node) {
                outbound.close(reason);
            }
        }
    }
}
