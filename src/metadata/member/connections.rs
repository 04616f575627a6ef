//! The member's view of its peer connections: how it identifies itself, which connections it keeps, and what their end means for sessions and leases.

use uuid::Uuid;

use crate::interface::{Event, Host, Identity, Now, Output};
use crate::member::Member;
use dohle_base::cluster_format::ClusterFormat;
use dohle_base::small_map::SmallMap;
use dohle_base::state_machine::Tick;
use dohle_base::types::NodeId;
use dohle_controller::command::ApiError;
use dohle_controller::configs::previous_release::{UNSUPPORTED, is_unsupported};
use dohle_controller::releases;
use dohle_zab::admission::{LocalMembership, disconnect_reason};
use dohle_zab::{Hello, Input, Message, previous_release};

const OUTDATED: &str = "the cluster's upgrade is finished, and the peer has not been upgraded; start it with this release";

struct Connection {
    hello: Hello,
    /// This node has closed the connection, and waits for `on_disconnected`.
    is_closing: bool,
    /// See `Member::is_unvouched`.
    is_unvouched: bool,
}

#[derive(Default)]
pub(crate) struct Connections {
    connected: SmallMap<NodeId, Connection>,
    /// The last known reason why each node is not connected.
    pub refusals: SmallMap<NodeId, String>,
    /// Whether the connections have been checked since this node learned its cluster id.
    are_checked: bool,
    /// The last `Output::Identify`.
    identity: Option<Identity>,
    /// The identity or the nodes to dial may have changed.
    pub is_stale: bool,
    /// When this node last heard from a leader that it was following.
    leader_heard: Option<Tick>,
}

impl Connections {
    pub(crate) fn is_open(&self, node: NodeId) -> bool {
        self.connected.get(&node).is_some_and(|it| !it.is_closing)
    }

    pub(crate) fn incarnation_of(&self, node: NodeId) -> Option<Uuid> {
        self.connected.get(&node).map(|it| it.hello.incarnation)
    }

    pub(crate) fn leader_silence_ms(&self, now: Tick) -> i64 {
        let silence = self.leader_heard.map_or(0, |at| now.0 - at.0);
        i64::try_from(silence).unwrap_or(i64::MAX)
    }
}

impl<H: Host> Member<H> {
    /// A handshake has succeeded. An error is the reason to close the connection at once, without `on_disconnected`.
    ///
    /// Call `flush` first, so that no message for the previous connection is sent on this one.
    pub fn on_connected(&mut self, hello: Hello, now: Now) -> Result<(), &'static str> {
        let node = hello.node;
        assert_ne!(node, self.options.node, "a node is connected to itself");
        assert!(self.outputs.is_empty(), "the outputs were not flushed");
        if let Some(reason) = self.disconnect_reason(&hello) {
            return Err(reason);
        }
        if is_unsupported(&self.image, node, hello.incarnation) {
            self.on_refused(node, None, UNSUPPORTED.to_owned());
            self.report(Event::UnsupportedPeer(node, UNSUPPORTED));
            return Err(UNSUPPORTED);
        }
        self.peer.meet(&hello);
        let patience_ms = match mutated!(self, RestartKeepsSession) {
            true => i64::MAX,
            false => self.patience_ms(),
        };
        (self.sessions).on_connected(node, hello.incarnation, now.tick.plus_ms(patience_ms));
        let connection = Connection {
            hello,
            is_closing: false,
            is_unvouched: self.is_unvouched(node),
        };
        let connections = &mut self.connections;
        connections.refusals.remove(&node);
        (connections.connected).insert(node, connection);
        connections.is_stale = true;
        self.step(Input::Connected(node), now);
        Ok(())
    }

    /// `by_other` means that the peer has closed the connection, as happens when its process exits. Returns false for a connection that
    /// `on_connected` has rejected.
    pub fn on_disconnected(&mut self, node: NodeId, by_other: bool, now: Now) -> bool {
        if self.connections.connected.remove(&node).is_none() {
            return false;
        }
        if by_other || mutated!(self, SilenceMeansExit) {
            self.sessions.on_closed(node, now.tick);
        } else {
            // The node may still be running, and acting on its last metadata.
            (self.sessions).on_lost(node, now.tick.plus_ms(self.patience_ms()));
        }
        self.dialing.forget_referral_of(node);
        self.step(Input::Disconnected(node), now);
        // Give up the lease if the leader may consider this node dead. That is possible even if the peer appears to have closed the
        // connection, because a firewall can reset both ends.
        if !by_other || self.peer.is_cut_off() {
            self.give_up_lease();
        }
        true
    }

    pub fn on_message(&mut self, from: NodeId, message: Message, now: Now) {
        let Some(connection) = self.connections.connected.get(&from) else {
            return;
        };
        if connection.is_closing {
            return;
        }
        if let Message::Greeting { format, .. } = message
            && self.is_outdated(format)
        {
            self.report(Event::UnsupportedPeer(from, OUTDATED));
            return self.close(from, OUTDATED);
        }
        if connection.is_unvouched && self.detect_standalone(from, &message) {
            return self.close(
                from,
                "the peer is no voter in this node's log, and was made standalone",
            );
        }
        self.sessions.on_message(from, now.tick);
        if self.peer.leader() == Some(from) && !matches!(message, Message::Notification(_)) {
            self.connections.leader_heard = Some(now.tick);
        }
        self.exchange_addresses(from, &message);
        self.step(Input::Message { from, message }, now);
    }

    /// A connection attempt has failed. `cluster` is the peer's cluster id, if it belongs to another cluster.
    pub fn on_refused(&mut self, node: NodeId, cluster: Option<String>, reason: String) {
        self.connections.refusals.insert(node, reason);
        // The address of such a node may belong to any cluster by now.
        let cluster = cluster.filter(|_| !self.is_unvouched(node));
        self.peer.miss(node, cluster);
    }

    pub fn identity(&self) -> Identity {
        let mut hello = self.peer.hello(self.options.incarnation);
        hello.founding = self.founding();
        hello.version = previous_release::version(self.image.format());
        Identity {
            hello,
            voters: self.peer.voters().clone(),
            is_current: self.has_joined(),
        }
    }

    fn founding(&self) -> Option<u64> {
        let founding = self.image.founding().or(self.cluster.founding);
        founding.filter(|_| !mutated!(self, FoundingUnmarked))
    }

    /// Tells the driver of a new identity and of new nodes to dial. Without a leader, any input can change them.
    pub(crate) fn update_connections(&mut self) {
        self.cluster.has_ever_joined |= self.has_joined();
        if !std::mem::take(&mut self.connections.is_stale) && self.peer.is_current() {
            return;
        }
        let identity = self.identity();
        if self.connections.identity.as_ref() != Some(&identity) {
            self.connections.identity = Some(identity.clone());
            self.outputs.push_back(Output::Identify(identity));
        }
        self.update_targets();
    }

    fn disconnect_reason(&self, peer_hello: &Hello) -> Option<&'static str> {
        let applied = Some(self.image.cluster_id()).filter(|id| !id.is_empty());
        let own = LocalMembership {
            cluster_id: applied.or(self.options.cluster_id.as_deref()),
            founding: self.founding(),
            leads: self.peer.is_elected(),
            voters: self.peer.voters(),
        };
        disconnect_reason(peer_hello, own).filter(|_| !mutated!(self, LinksJudgedOnce))
    }

    /// Closes the connections that are no longer acceptable. Call it before sending anything. It checks on every call until this node has learned its
    /// cluster id, and once more after that.
    pub(crate) fn recheck_connections(&mut self) {
        if std::mem::replace(&mut self.connections.are_checked, self.cluster.is_known) {
            return;
        }
        let open = (self.connections.connected.values()).filter(|it| !it.is_closing);
        let ended = open.filter_map(|it| Some((it.hello.node, self.disconnect_reason(&it.hello)?)));
        for (node, reason) in Vec::from_iter(ended) {
            self.close(node, reason);
        }
    }

    /// The metadata may reveal a peer's release only after the peer has connected.
    pub(crate) fn close_unsupported_peers(&mut self) {
        let open = (self.connections.connected.values()).filter(|it| !it.is_closing);
        let unsupported = open.filter_map(|it| {
            let (node, format) = (it.hello.node, self.peer.format_of(it.hello.node));
            let is_unsupported = is_unsupported(&self.image, node, it.hello.incarnation);
            let is_outdated = format.is_some_and(|format| self.is_outdated(format));
            let reason = is_unsupported.then_some(UNSUPPORTED);
            Some((node, reason.or(is_outdated.then_some(OUTDATED))?))
        });
        for (node, reason) in Vec::from_iter(unsupported) {
            self.report(Event::UnsupportedPeer(node, reason));
            self.close(node, reason);
        }
    }

    /// Whether a peer that announces this format cannot read the cluster's records.
    fn is_outdated(&self, format: u32) -> bool {
        self.image.format() == ClusterFormat::Current && format < releases::NEWEST
    }

    /// Fails unless every voter and every connected node reads the newest format. Unlike a broker, a dedicated controller has no registration.
    pub(crate) fn check_peers_upgraded(&self) -> Result<(), ApiError> {
        let connected = self.connections.connected.values().map(|it| it.hello.node);
        for node in self.peer.voters().nodes().chain(connected) {
            match self.peer.format_of(node) {
                Some(format) if format >= releases::NEWEST => {}
                None if !self.peer.voters().contains(node) => {}
                format => return Err(releases::not_upgraded(node, format.is_none())),
            }
        }
        Ok(())
    }

    fn close(&mut self, node: NodeId, reason: &'static str) {
        if let Some(connection) = self.connections.connected.get_mut(&node) {
            connection.is_closing = true;
        }
        self.outputs.push_back(Output::Close(node, reason));
    }
}
