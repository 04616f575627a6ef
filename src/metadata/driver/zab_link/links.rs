//! The table of established peer connections, with at most one per pair of nodes.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::watch;
use uuid::Uuid;

use super::handshake::{LinkId, Opening, Refusal};
use super::outbound::{Closed, Limits, Outbound};
use super::pairs::{self, ConnectingPeer, Standing};
use dohle_base::metrics::Metrics;
use dohle_base::small_map::SmallMap;
use dohle_base::types::NodeId;

#[derive(Debug)]
pub(super) struct Links {
    limits: Limits,
    metrics: Arc<Metrics>,
    slots: Mutex<SmallMap<NodeId, Slot>>,
    /// Signaled whenever a connection opens or closes.
    changed: watch::Sender<()>,
}

#[derive(Debug, Default)]
struct Slot {
    up: Option<ActiveConnection>,
    ended: LinkId,
    /// The incarnation id of the peer process whose connection was replaced by the current one. That process has exited, unless two processes use the same node
    /// id.
    replaced: Option<Uuid>,
    /// Held by the connection whose events are being delivered, so that the next connection's events are delivered only afterward.
    turn: Arc<tokio::sync::Mutex<()>>,
}

#[derive(Debug)]
struct ActiveConnection {
    standing: Standing,
    outbound: Outbound,
}

/// Keeps a connection registered as established until this value is dropped.
#[derive(Debug)]
pub(super) struct Claim {
    links: Arc<Links>,
    pub(super) outbound: Outbound,
    pub(super) turn: Arc<tokio::sync::Mutex<()>>,
}

impl Drop for Claim {
    fn drop(&mut self) {
        self.mark_down();
    }
}

impl Claim {
    /// Marks the connection as down, so that dialing resumes.
    pub(super) fn mark_down(&self) {
        let (node, link) = (self.outbound.node(), self.outbound.link());
        let mut slots = self.links.slots.lock();
        let slot = slots.entry(node).or_default();
        if slot.up.take_if(|up| up.standing.link == link).is_some() {
            slot.ended = link;
            // Admit the replaced process again: it may still be running, while the process that replaced it has exited.
            slot.replaced = None;
            drop(slots);
            self.outbound.end(Closed::Stopping);
            self.links.metrics.zab_link_down();
            self.links.changed.send_replace(());
        }
    }
}

impl Slot {
    /// Rejects a process whose connection was replaced. If it reconnects, two processes are running with the same node id.
    fn refuse_replaced(&self, peer: &Opening) -> Result<(), Refusal> {
        if self.replaced == Some(peer.hello.incarnation) {
            return Err(Refusal::Twice(peer.hello.node));
        }
        Ok(())
    }
}

impl Links {
    pub(super) fn new(limits: Limits, metrics: Arc<Metrics>) -> Self {
        Self {
            limits,
            metrics,
            slots: Mutex::default(),
            changed: watch::Sender::new(()),
        }
    }

    /// The last closed connection with a node.
    pub(super) fn ended(&self, node: NodeId) -> LinkId {
        let slots = self.slots.lock();
        slots.get(&node).map(|slot| slot.ended).unwrap_or_default()
    }

    pub(super) fn is_up(&self, node: NodeId) -> bool {
        let slots = self.slots.lock();
        slots.get(&node).is_some_and(|slot| slot.up.is_some())
    }

    pub(super) fn up(&self) -> Vec<Outbound> {
        let slots = self.slots.lock();
        let up = slots.values().filter_map(|slot| slot.up.as_ref());
        up.map(|up| up.outbound.clone()).collect()
    }

    /// Waits until the connection to a node is up or down, as `up` specifies.
    pub(super) async fn wait(&self, node: NodeId, up: bool) {
        let mut changed = self.changed.subscribe();
        // The sender lives as long as `self`.
        while self.is_up(node) != up && changed.changed().await.is_ok() {}
    }

    /// Rejects a replaced process during the handshake, while the peer can still receive the reason. After the handshake, the peer expects only ZAB
    /// messages.
    pub(super) fn admit(&self, peer: &Opening) -> Result<(), Refusal> {
        let slots = self.slots.lock();
        let slot = slots.get(&peer.hello.node);
        slot.map_or(Ok(()), |slot| slot.refuse_replaced(peer))
    }

    /// Called on the node that chooses which connection to keep.
    pub(super) fn decide(self: &Arc<Self>, peer: &Opening) -> Result<Claim, Refusal> {
        let newcomer = ConnectingPeer {
            incarnation: peer.hello.incarnation,
            ended: peer.ended,
        };
        let mut slots = self.slots.lock();
        let slot = slots.entry(peer.hello.node).or_default();
        slot.refuse_replaced(peer)?;
        let standing = slot.up.as_ref().map(|up| up.standing);
        if !pairs::replaces(standing, newcomer) {
            return Err(Refusal::Duplicate);
        }
        let link = LinkId(rand::random_range(1..=u64::MAX));
        Ok(self.establish_link(slot, link, peer))
    }

    /// Called on the node that accepts its peer's choice.
    pub(super) fn obey(self: &Arc<Self>, link: LinkId, peer: &Opening) -> Result<Claim, Refusal> {
        let mut slots = self.slots.lock();
        let slot = slots.entry(peer.hello.node).or_default();
        slot.refuse_replaced(peer)?;
        Ok(self.establish_link(slot, link, peer))
    }

    fn establish_link(self: &Arc<Self>, slot: &mut Slot, link: LinkId, peer: &Opening) -> Claim {
        let hello = &peer.hello;
        if let Some(before) = slot.up.take() {
            slot.ended = before.standing.link;
            let incarnation = before.standing.incarnation;
            slot.replaced = Some(incarnation).filter(|before| *before != hello.incarnation);
            before.outbound.end(Closed::Replaced);
            self.metrics.zab_link_down();
        }
        let metrics = Arc::clone(&self.metrics);
        let outbound = Outbound::new(hello.node, link, self.limits, metrics);
        slot.up = Some(ActiveConnection {
            standing: Standing {
                link,
                incarnation: hello.incarnation,
            },
            outbound: outbound.clone(),
        });
        self.metrics.zab_link_up();
        self.changed.send_replace(());
        Claim {
            links: Arc::clone(self),
            outbound,
            turn: Arc::clone(&slot.turn),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dohle_zab::{Hello, PROTOCOL_VERSION};

    #[test]
    fn of_two_servers_with_one_id_the_later_one_stays() {
        let limits = Limits {
            message_bytes: 1,
            queue_bytes: 1,
        };
        let links = Arc::new(Links::new(limits, Arc::new(Metrics::new([]).unwrap())));
        let opening = |incarnation| Opening {
            hello: Hello {
                version: PROTOCOL_VERSION,
                cluster_id: None,
                is_new: None,
                founding: None,
                node: NodeId(2),
                directory: Uuid::nil(),
                is_voter: true,
                incarnation: Uuid::from_u128(incarnation),
            },
            to: NodeId(1),
            ended: LinkId(0),
            nonce: [0; 32],
        };
        let _first = links.obey(LinkId(1), &opening(1)).unwrap();
        let _again = links.obey(LinkId(2), &opening(1)).unwrap();
        let _second = links.obey(LinkId(3), &opening(2)).unwrap();
        let refused = links.obey(LinkId(4), &opening(1)).unwrap_err();
        assert_eq!(refused, Refusal::Twice(NodeId(2)));
        assert_eq!(links.decide(&opening(1)).unwrap_err(), refused);
        assert_eq!(links.admit(&opening(1)), Err(refused));
        let third = links.decide(&opening(3)).unwrap();
        assert!(links.admit(&opening(2)).is_err(), "both run");
        drop(third);
        assert!(links.obey(LinkId(5), &opening(2)).is_ok(), "it is alone");
    }
}
