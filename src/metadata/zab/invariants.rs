//! The invariants of one peer, which `Peer::ready` asserts before it releases any work.
//!
//! Only a bug in this node can violate them. Two relations are therefore not asserted: a damaged disk can have a currentEpoch above its
//! acceptedEpoch, and a leader's TRUNC can remove proposals that are committed but not delivered.

use crate::leading::{Leading, LeadingStage};
use crate::peer::{Epochs, Peer, Role};
use dohle_base::types::Zxid;

/// The values at the last check.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Checked {
    pub epochs: Epochs,
    pub committed: Zxid,
    pub delivered: Zxid,
}

impl Checked {
    /// For a history of which only the snapshot is delivered.
    pub fn new(epochs: Epochs, snapshot: Zxid) -> Self {
        Self {
            epochs,
            committed: snapshot,
            delivered: snapshot,
        }
    }
}

impl Peer {
    pub(crate) fn check_invariants(&mut self) {
        let now = Checked {
            epochs: self.epochs,
            committed: self.committed,
            delivered: self.history.delivered(),
        };
        let before = std::mem::replace(&mut self.checked, now);
        // A mutation tests the simulator's own checks, so no assertion may detect it first.
        #[cfg(any(test, feature = "test-hooks"))]
        if self.mutation != crate::mutation::Mutation::None {
            return;
        }
        let Epochs { accepted, current } = now.epochs;
        assert!(
            accepted >= before.epochs.accepted,
            "acceptedEpoch decreased: {before:x?} to {now:x?}"
        );
        assert!(
            current == before.epochs.current || current <= accepted,
            "currentEpoch was set above acceptedEpoch: {now:x?}"
        );
        assert!(
            now.committed >= before.committed && now.delivered >= before.delivered,
            "the committed or the delivered zxid decreased: {before:x?} to {now:x?}"
        );
        assert!(
            now.delivered <= now.committed,
            "an uncommitted proposal was delivered: {now:x?}"
        );
        let epoch = match &self.role {
            Role::Looking(_) => None,
            Role::Following(following) => following.accepted_epoch(),
            Role::Leading(leading) => {
                self.check_leader(leading);
                (leading.epoch != 0).then_some(leading.epoch)
            }
        };
        assert!(
            epoch.is_none_or(|epoch| epoch == accepted),
            "the node leads or follows epoch {epoch:?}, but acceptedEpoch is {accepted}"
        );
    }

    fn check_leader(&self, leading: &Leading) {
        let (_, initial_end) = leading.elected_with;
        assert!(
            leading.stage != LeadingStage::Broadcast || self.history.delivered() >= initial_end,
            "the leader is established, but has not delivered its initial history up to {initial_end:#x}"
        );
        let own_ack = leading.acks.get(&self.id).copied().unwrap_or_default();
        assert!(
            own_ack <= self.disk.durable(),
            "the leader counts its own ACK of {own_ack:#x} before the flush"
        );
        for (node, learner) in leading.learners.iter() {
            assert!(
                learner.commit_sent <= self.committed,
                "node {node} was sent a COMMIT of an uncommitted proposal"
            );
            assert!(
                !learner.is_synchronized() || self.history.reaches(learner.cursor),
                "proposals were dropped from memory before node {node} was sent them"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Ensemble;
    use dohle_base::types::NodeId;

    const FOLLOWER: i32 = 1;
    const LEADER: i32 = 3;

    /// Damages a node of an ensemble that has delivered proposal 1.1.
    fn ready_after(node: i32, damage: impl FnOnce(&mut Peer)) {
        let mut ensemble = Ensemble::started(3, 0);
        ensemble.propose(LEADER, "a");
        ensemble.run();
        damage(ensemble.peer(node));
        ensemble.take_ready(NodeId(node));
    }

    #[test]
    #[should_panic(expected = "acceptedEpoch decreased")]
    fn accepted_epoch_never_decreases() {
        ready_after(FOLLOWER, |peer| peer.epochs.accepted = 0);
    }

    #[test]
    #[should_panic(expected = "zxid decreased")]
    fn committed_zxid_never_decreases() {
        ready_after(FOLLOWER, |peer| peer.committed = Zxid::ZERO);
    }

    #[test]
    #[should_panic(expected = "leads or follows epoch")]
    fn follower_accepts_no_other_epoch() {
        ready_after(FOLLOWER, |peer| peer.epochs.accepted += 1);
    }

    #[test]
    #[should_panic(expected = "before the flush")]
    fn leader_counts_only_its_flushed_proposals() {
        ready_after(LEADER, |peer| {
            let acks = &mut peer.leading().unwrap().acks;
            acks.insert(NodeId(LEADER), Zxid::new(1, 2));
        });
    }
}
