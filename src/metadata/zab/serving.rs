//! Synchronizes one learner: DIFF, TRUNC or SNAP, then the remaining history, then NEWLEADER.
//!
//! Synchronization starts no earlier than when a quorum has accepted the epoch and none of its members has a more recent history. Anything
//! truncated from a learner after that point was never committed.

use bytes::Bytes;

use crate::history::Synchronization;
use crate::learner::{Stage, Transfer};
use crate::message::Message;
use crate::peer::{Peer, Role};
use dohle_base::types::{NodeId, Zxid};

impl Peer {
    pub(crate) fn synchronize(&mut self, node: NodeId) {
        let Role::Leading(leading) = &mut self.role else {
            return;
        };
        let Some(learner) = leading.learners.get_mut(&node) else {
            return;
        };
        let Stage::EpochAcked { last_zxid } = learner.stage else {
            return;
        };
        match self.history.synchronization(last_zxid) {
            Synchronization::Diff => {
                learner.cursor = last_zxid;
                self.send_checksums(node, last_zxid);
                self.send(node, Message::Diff);
                self.send_history(node);
            }
            Synchronization::Trunc(to) => {
                learner.cursor = to;
                self.send_checksums(node, to);
                self.send(node, Message::Trunc { to });
                self.send_history(node);
            }
            Synchronization::Snap => self.begin_snapshot(node),
        }
    }

    fn send_checksums(&mut self, node: NodeId, common: Zxid) {
        if let Some(digests) = &self.digests {
            let sums = digests.running(common);
            self.send_after_greeting(node, Message::Checksums { common, sums });
        }
    }

    /// The learner has rejected DIFF or TRUNC, and ignores the proposals and the NEWLEADER that followed.
    pub(crate) fn on_wants_snapshot(&mut self, node: NodeId) {
        let stage = self.learner(node).map(|learner| &learner.stage);
        if matches!(stage, Some(Stage::NewLeader { is_acked: false })) {
            self.begin_snapshot(node);
        }
    }

    fn begin_snapshot(&mut self, node: NodeId) {
        let delivered = self.history.delivered();
        if let Some(learner) = self.leading().and_then(|l| l.learners.get_mut(&node)) {
            learner.stage = Stage::AwaitsSnapshot;
            // The snapshot will be at this zxid or a later one, so the history after this zxid must stay in memory.
            learner.cursor = delivered;
            self.want_snapshot();
        }
    }

    fn want_snapshot(&mut self) {
        if let Some(leading) = self.leading()
            && !leading.snapshot_requested
        {
            leading.snapshot_requested = true;
            self.ready.wants_snapshot = true;
        }
    }

    pub(crate) fn on_snapshot_taken(&mut self, zxid: Zxid, body: &Bytes) {
        let voters = self.configurations.at(zxid).clone();
        let is_usable = self.history.reaches(zxid) && zxid <= self.history.delivered();
        let Some(leading) = self.leading() else {
            return;
        };
        leading.snapshot_requested = false;
        let waiting = leading.learners.iter();
        let waiting = waiting.filter(|(_, l)| matches!(l.stage, Stage::AwaitsSnapshot));
        let waiting: Vec<NodeId> = waiting.map(|(node, _)| *node).collect();
        if waiting.is_empty() {
            return;
        }
        if !is_usable {
            self.want_snapshot();
            return;
        }
        for node in waiting {
            let (transfer, head) = Transfer::new(zxid, voters.clone(), body.clone());
            self.send(node, head);
            if let Some(learner) = self.leading().and_then(|l| l.learners.get_mut(&node)) {
                learner.cursor = zxid;
                learner.stage = Stage::Snapshot(transfer);
            }
            self.send_snapshot(node);
        }
    }

    /// Sends as many chunks as the window allows. After the last one, sends the history that follows the snapshot.
    pub(crate) fn send_snapshot(&mut self, node: NodeId) {
        let (bytes, window) = (
            self.settings.snapshot_chunk_bytes,
            self.settings.snapshot_window,
        );
        loop {
            let learner = self.leading().and_then(|l| l.learners.get_mut(&node));
            let Some(learner) = learner else {
                return;
            };
            let Stage::Snapshot(transfer) = &mut learner.stage else {
                return;
            };
            if transfer.is_sent() {
                self.send_history(node);
                return;
            }
            match transfer.next_chunk(bytes, window) {
                Some(chunk) => self.send(node, chunk),
                None => return,
            }
        }
    }

    /// Sends all proposals after the cursor, and then NEWLEADER. From then on, the learner also receives new proposals.
    fn send_history(&mut self, node: NodeId) {
        let committed = self.committed;
        let Role::Leading(leading) = &mut self.role else {
            return;
        };
        let Some(learner) = leading.learners.get_mut(&node) else {
            return;
        };
        let missing = self.history.after(learner.cursor);
        let missing = missing.map(|p| (node, Message::Propose(p.clone())));
        self.ready.send.extend(missing);
        learner.cursor = self.history.last();
        learner.history_end = self.history.last();
        learner.commit_sent = committed;
        learner.stage = Stage::NewLeader { is_acked: false };
        let epoch = leading.epoch;
        self.send(node, Message::NewLeader { epoch });
        if mutated!(self, DuplicateProposeTaken)
            && let Some(last) = self.history.after(Zxid::ZERO).last()
        {
            let again = Message::Propose(last.clone());
            self.send(node, again);
        }
    }
}
