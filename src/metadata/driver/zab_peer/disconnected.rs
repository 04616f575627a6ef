//! Tracks nodes whose peer connection has just closed. The metadata briefly continues to list them as leaders. A client that is sent to
//! such a node again backs off before refreshing its metadata, whereas a client that is told there is no leader refreshes immediately.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use arc_swap::ArcSwap;

use dohle_base::small_map::SmallMap;
use dohle_base::state_machine::Tick;
use dohle_base::types::NodeId;

/// How long a disconnected node counts as lost. After this time, either the controller has acted, or the node is alive and only the connection
/// failed.
const LOST_FOR_MS: i64 = 500;

#[derive(Debug, Default)]
pub(super) struct LostServers {
    until: ArcSwap<SmallMap<NodeId, Tick>>,
    losses: AtomicU64,
}

impl LostServers {
    pub(super) fn lose(&self, node: NodeId, now: Tick) {
        self.losses.fetch_add(1, Ordering::SeqCst);
        self.change(|lost| {
            lost.insert(node, now.plus_ms(LOST_FOR_MS));
        });
    }

    /// The total number of times that any node was lost, however briefly.
    pub(super) fn losses(&self) -> u64 {
        self.losses.load(Ordering::SeqCst)
    }

    pub(super) fn find(&self, node: NodeId) {
        if !self.until.load().is_empty() {
            self.change(|lost| {
                lost.remove(&node);
            });
        }
    }

    pub(super) fn is_lost(&self, node: NodeId, now: impl FnOnce() -> Tick) -> bool {
        let lost = self.until.load();
        lost.get(&node).is_some_and(|until| now() < *until)
    }

    /// The nodes that are currently lost.
    pub(super) fn all(&self, now: impl FnOnce() -> Tick) -> Vec<NodeId> {
        let lost = self.until.load();
        if lost.is_empty() {
            return Vec::new();
        }
        let now = now();
        let lost = lost.iter().filter(|(_, until)| now < **until);
        lost.map(|(node, _)| *node).collect()
    }

    fn change(&self, change: impl FnOnce(&mut SmallMap<NodeId, Tick>)) {
        let mut lost = SmallMap::clone(&self.until.load());
        change(&mut lost);
        self.until.store(Arc::new(lost));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_is_lost_until_it_is_back_or_the_leader_has_decided() {
        let lost = LostServers::default();
        let is_lost = |node, now| lost.is_lost(NodeId(node), || Tick(now));
        lost.lose(NodeId(2), Tick(1_000));
        lost.lose(NodeId(3), Tick(1_000));
        assert!(is_lost(2, 1_100) && !is_lost(1, 1_100));
        assert_eq!(lost.all(|| Tick(1_499)), [NodeId(2), NodeId(3)]);
        assert_eq!(lost.all(|| Tick(1_500)), []);
        lost.find(NodeId(2));
        assert!(!is_lost(2, 1_100) && is_lost(3, 1_499));
        assert!(!is_lost(3, 1_500));
    }
}
