//! Chooses the replica that a client sees as a partition's leader.

use core::net::IpAddr;
use std::collections::BTreeMap;

use dohle_base::state_machine::Tick;
use dohle_base::types::NodeId;

const MAX_EXEMPT_CLIENTS: usize = 10_000;
/// Client ids are compared by this many bytes.
const MAX_CLIENT_ID_BYTES: usize = 255;
const EXEMPT_MS: u64 = 3_600_000;

/// The first in-sync replica that is in the client's zone, unless the leader is. The order of the ISR has no effect, so all brokers agree.
pub fn choose(
    leader: NodeId,
    replicas: &[NodeId],
    isr: &[NodeId],
    is_in_zone: impl Fn(NodeId) -> bool,
) -> Option<NodeId> {
    if leader == NodeId::NONE || is_in_zone(leader) {
        return None;
    }
    replicas
        .iter()
        .copied()
        .find(|node| isr.contains(node) && is_in_zone(*node))
}

/// A request that shows that its client needs the real leaders.
pub enum ExemptionTrigger {
    /// A share consumer loses its pending acknowledgments if it sees another leader, so its heartbeats keep it exempt.
    ShareHeartbeat,
    /// A request that only the partition's leader serves.
    LeaderRequest { uses_bucket: bool, is_leader: bool },
}

impl ExemptionTrigger {
    /// `None` if the client needs no exemption. Otherwise the age at which an exemption is sent again, because another broker may have missed it.
    pub fn repeat_after_ms(&self, has_proxies: bool) -> Option<u64> {
        match *self {
            Self::ShareHeartbeat => has_proxies.then_some(30_000),
            Self::LeaderRequest {
                uses_bucket,
                is_leader,
            } => (has_proxies && uses_bucket && !is_leader).then_some(1_000),
        }
    }
}

/// The clients that must see the real leaders, because they send requests that no proxy serves. A client whose entry is lost adds it again with
/// its next such request.
#[derive(Debug, Default)]
pub struct ExemptClients(BTreeMap<(IpAddr, Vec<u8>), Tick>);

fn key(address: IpAddr, client_id: &str) -> (IpAddr, Vec<u8>) {
    (
        address.to_canonical(),
        client_id.bytes().take(MAX_CLIENT_ID_BYTES).collect(),
    )
}

impl ExemptClients {
    pub fn was_added_within(
        &self,
        now: Tick,
        address: IpAddr,
        client_id: &str,
        period_ms: u64,
    ) -> bool {
        !self.0.is_empty()
            && self
                .0
                .get(&key(address, client_id))
                .is_some_and(|since| now.0 < since.0 + period_ms)
    }

    pub fn insert(&mut self, now: Tick, address: IpAddr, client_id: &str) {
        if self.0.len() >= MAX_EXEMPT_CLIENTS {
            let oldest = self.0.values().min().copied();
            self.0.retain(|_, used| Some(*used) != oldest);
        }
        self.0.insert(key(address, client_id), now);
    }

    pub fn contains(&self, now: Tick, address: IpAddr, client_id: &str) -> bool {
        self.was_added_within(now, address, client_id, EXEMPT_MS)
    }
}
