//! Forwards the drivers' requests and responses, and implements SYNC. The leader responds to a SYNC only after a quorum has confirmed its
//! leadership since the request arrived.

use bytes::Bytes;

use crate::leading::PendingSync;
use crate::message::Message;
use crate::peer::{Peer, Role};
use crate::ready::{Answer, Request};
use dohle_base::types::{NodeId, Zxid};

/// No leader is available.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("this node is not synchronized with an ensemble leader")]
pub struct NoLeader;

impl Peer {
    /// Sends a SYNC from this node.
    pub fn sync(&mut self, seq: u64) -> Result<(), NoLeader> {
        let leader = self.leader_up_to_date()?;
        if leader == self.id {
            self.on_sync(leader, seq);
        } else {
            self.send(leader, Message::Sync { seq });
        }
        Ok(())
    }

    /// Sends a request from this node to the leader's driver.
    pub fn request(&mut self, seq: u64, payload: Bytes) -> Result<(), NoLeader> {
        let leader = self.leader_up_to_date()?;
        if leader == self.id {
            let from = self.id;
            self.ready.requests.push(Request { from, seq, payload });
        } else {
            self.send(leader, Message::Request { seq, payload });
        }
        Ok(())
    }

    /// Responds to a request. The response takes effect once the requester has applied `after`. It is dropped if the requester has disconnected
    /// or follows another leader.
    pub fn answer(&mut self, to: NodeId, seq: u64, after: Zxid, payload: Bytes) {
        if to == self.id {
            self.ready.answers.push(Answer {
                seq,
                after,
                payload,
            });
        } else if self.is_learner_up_to_date(to) {
            self.send(
                to,
                Message::Answer {
                    seq,
                    after,
                    payload,
                },
            );
        }
    }

    pub(crate) fn leader_up_to_date(&self) -> Result<NodeId, NoLeader> {
        match &self.role {
            Role::Following(following) if following.is_up_to_date() => Ok(following.leader),
            Role::Leading(_) if self.is_leading() => Ok(self.id),
            _ => Err(NoLeader),
        }
    }

    /// A SYNC is answered once a quorum has confirmed, after its arrival, that it still follows this leader. This proves that no other leader
    /// had committed anything by then.
    pub(crate) fn on_sync(&mut self, from: NodeId, seq: u64) {
        let zxid = self.committed;
        if mutated!(self, SyncUnconfirmed) {
            self.send_synced(from, seq, zxid);
            return;
        }
        let confirmed = self.confirmed_round();
        let Some(leading) = self.leading() else {
            return;
        };
        let is_idle = confirmed == leading.ping_round;
        let round = leading.ping_round + 1;
        leading.syncs.push_back(PendingSync {
            from,
            seq,
            zxid,
            round,
        });
        if is_idle {
            self.send_pings();
        }
    }

    /// The last ping round that a quorum has answered. This node counts without a ping.
    fn confirmed_round(&self) -> u64 {
        let Role::Leading(leading) = &self.role else {
            return 0;
        };
        let voters = self.counting_voters();
        voters.reached(|node| {
            if node == self.id {
                return leading.ping_round;
            }
            if !self.counts_in(voters, node) {
                return 0;
            }
            let learner = leading.learners.get(&node);
            learner.map_or(0, |l| if l.is_up_to_date() { l.pong } else { 0 })
        })
    }

    pub(crate) fn answer_syncs(&mut self) {
        let confirmed = self.confirmed_round();
        loop {
            let Some(leading) = self.leading() else {
                return;
            };
            match leading.syncs.pop_front_if(|sync| sync.round <= confirmed) {
                Some(sync) => self.send_synced(sync.from, sync.seq, sync.zxid),
                None => break,
            }
        }
        // SYNCs that arrived during a round wait for the next one.
        if let Some(leading) = self.leading()
            && leading
                .syncs
                .front()
                .is_some_and(|sync| sync.round > leading.ping_round)
            && confirmed == leading.ping_round
        {
            self.send_pings();
        }
    }

    fn send_synced(&mut self, to: NodeId, seq: u64, zxid: Zxid) {
        if to == self.id {
            self.ready.synced.push((seq, zxid));
        } else if self.is_learner_up_to_date(to) {
            // A learner that has started over in the meantime asks again.
            self.send(to, Message::Synced { seq, zxid });
        }
    }
}
