//! A peer's in-memory history: all undelivered proposals, and some delivered ones for slightly lagging learners. The whole history is also on disk or
//! being written, and a restart rebuilds it from the disk alone.
//!
//! If two histories in an ensemble share a zxid, they are identical up to that zxid. This holds because an epoch has one leader, whose proposals
//! follow in order after the initial history that the epoch's quorum holds.

use std::collections::VecDeque;

use crate::message::Proposal;
use dohle_base::types::Zxid;

/// Whether `next` may directly follow `last`: it has the next counter of the same epoch, or the first of a later epoch.
pub fn follows(last: Zxid, next: Zxid) -> bool {
    if next.epoch() == last.epoch() {
        last.counter().checked_add(1) == Some(next.counter())
    } else {
        next.epoch() > last.epoch() && next.counter() == 1
    }
}

#[derive(Debug)]
#[cfg_attr(any(test, feature = "test-hooks"), derive(Clone))]
pub struct History {
    /// The zxid just before the first of `proposals`.
    floor: Zxid,
    last: Zxid,
    delivered: Zxid,
    proposals: VecDeque<Proposal>,
    /// The total size of the payloads.
    bytes: usize,
}

/// How to bring a learner's history in line with the leader's.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Synchronization {
    /// The learner's history is a prefix of the leader's.
    Diff,
    /// The histories agree up to this zxid. The learner's later proposals were never committed.
    Trunc(Zxid),
    /// The proposals that the learner lacks are no longer in memory.
    Snap,
}

impl History {
    /// The history as recovered from disk.
    pub fn new(snapshot: Zxid, proposals: Vec<Proposal>) -> Self {
        Self {
            floor: snapshot,
            last: proposals.last().map_or(snapshot, |last| last.zxid),
            delivered: snapshot,
            bytes: proposals.iter().map(|p| p.payload.len()).sum(),
            proposals: proposals.into(),
        }
    }

    pub fn last(&self) -> Zxid {
        self.last
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        /// A proposal in a queue that may be half empty, and the header of its payload.
        const PROPOSAL_BYTES: usize = 2 * size_of::<Proposal>() + 32;
        self.bytes + self.proposals.len() * PROPOSAL_BYTES
    }

    pub fn delivered(&self) -> Zxid {
        self.delivered
    }

    pub fn append(&mut self, proposal: Proposal) {
        assert!(
            follows(self.last, proposal.zxid),
            "proposal {:#x} cannot follow {:#x}",
            proposal.zxid,
            self.last
        );
        self.last = proposal.zxid;
        self.bytes += proposal.payload.len();
        self.proposals.push_back(proposal);
    }

    /// Removes the proposals after `to`, which must be in the history. Delivered proposals are never removed, because they were committed and
    /// every leader has them.
    pub fn truncate(&mut self, to: Zxid) {
        assert!(
            to >= self.delivered,
            "cannot truncate to {to:#x}: proposals up to {:#x} were already delivered",
            self.delivered
        );
        while let Some(cut) = self.proposals.pop_back_if(|last| last.zxid > to) {
            self.bytes -= cut.payload.len();
        }
        self.last = self.proposals.back().map_or(self.floor, |last| last.zxid);
    }

    /// Replaces the history with a snapshot, which counts as delivered once it is durable.
    pub fn install(&mut self, zxid: Zxid) {
        self.floor = zxid;
        self.last = zxid;
        self.proposals.clear();
        self.bytes = 0;
    }

    /// Marks all proposals as undelivered, before the snapshot of a different history is installed.
    pub(crate) fn forget_delivered(&mut self) {
        self.delivered = Zxid::ZERO;
    }

    pub fn on_restored(&mut self, zxid: Zxid) {
        self.delivered = self.delivered.max(zxid);
    }

    /// Appends the undelivered proposals up to `zxid` to `into`.
    pub fn deliver(&mut self, zxid: Zxid, into: &mut Vec<Proposal>) {
        if zxid <= self.delivered || self.floor > self.delivered {
            // A snapshot must become durable and be delivered first.
            return;
        }
        let from = self.delivered;
        let proposals = self.after(from).take_while(|next| next.zxid <= zxid);
        let before = into.len();
        into.extend(proposals.cloned());
        if let Some(last) = into.get(before..).and_then(<[Proposal]>::last) {
            self.delivered = last.zxid;
        }
    }

    /// The proposals after `zxid` that are in memory.
    pub fn after(&self, zxid: Zxid) -> impl Iterator<Item = &Proposal> {
        let from = self.proposals.partition_point(|p| p.zxid <= zxid);
        self.proposals.range(from..)
    }

    /// Whether all proposals after `zxid` are in memory.
    pub fn reaches(&self, zxid: Zxid) -> bool {
        zxid >= self.floor
    }

    /// How to synchronize a learner whose history ends at `learner_last`.
    pub fn synchronization(&self, learner_last: Zxid) -> Synchronization {
        if !self.reaches(learner_last) {
            return Synchronization::Snap;
        }
        let behind = self.proposals.partition_point(|p| p.zxid <= learner_last);
        let common = match behind.checked_sub(1).and_then(|at| self.proposals.get(at)) {
            Some(common) => common.zxid,
            None => self.floor,
        };
        if common == learner_last {
            Synchronization::Diff
        } else {
            Synchronization::Trunc(common)
        }
    }

    /// Drops the oldest delivered proposals, but none after `keep_from`.
    pub fn trim(&mut self, max_bytes: usize, keep_from: Zxid) {
        let limit = self.delivered.min(keep_from);
        while self.bytes > max_bytes {
            let Some(old) = self.proposals.pop_front_if(|old| old.zxid <= limit) else {
                return;
            };
            self.bytes -= old.payload.len();
            self.floor = old.zxid;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn z(epoch: u32, counter: u32) -> Zxid {
        Zxid::new(epoch, counter)
    }

    fn proposal(epoch: u32, counter: u32) -> Proposal {
        Proposal::data(z(epoch, counter), "four")
    }

    fn history(snapshot: Zxid, proposals: &[(u32, u32)]) -> History {
        let proposals = proposals.iter().map(|(e, c)| proposal(*e, *c)).collect();
        History::new(snapshot, proposals)
    }

    #[test]
    fn zxids_have_no_holes() {
        let table = [
            (Zxid::ZERO, z(1, 1), true),
            (z(1, 1), z(1, 2), true),
            (z(1, 2), z(1, 2), false),
            (z(1, 2), z(1, 4), false),
            (z(1, 2), z(2, 1), true),
            (z(1, 2), z(5, 1), true),
            (z(1, 2), z(2, 2), false),
            (z(2, 1), z(1, 2), false),
            (z(1, u32::MAX), z(1, 0), false),
            (z(1, u32::MAX), z(2, 1), true),
        ];
        for (last, next, expected) in table {
            assert_eq!(follows(last, next), expected, "{last:#x} {next:#x}");
        }
    }

    #[test]
    fn everything_is_delivered_once_and_in_order() {
        let mut history = history(z(1, 3), &[(1, 4)]);
        history.append(proposal(2, 1));
        history.append(proposal(2, 2));
        assert_eq!((history.last(), history.delivered()), (z(2, 2), z(1, 3)));
        let mut delivered = Vec::new();
        history.deliver(z(2, 1), &mut delivered);
        history.deliver(z(2, 1), &mut delivered);
        assert_eq!(delivered, [proposal(1, 4), proposal(2, 1)]);
        history.deliver(z(9, 9), &mut delivered);
        assert_eq!(delivered.len(), 3);
        assert_eq!(history.delivered(), z(2, 2));
    }

    #[test]
    fn a_learner_is_brought_in_line() {
        use Synchronization::{Diff, Snap, Trunc};
        let history = history(z(1, 3), &[(1, 4), (1, 5), (3, 1), (3, 2)]);
        let table = [
            (z(1, 2), Snap),
            (z(1, 3), Diff),
            (z(1, 4), Diff),
            (z(3, 2), Diff),
            // The old leader had proposals of epoch 1 that never reached this leader.
            (z(1, 6), Trunc(z(1, 5))),
            // An epoch whose proposals no other node received.
            (z(2, 7), Trunc(z(1, 5))),
            (z(3, 9), Trunc(z(3, 2))),
            (Zxid::ZERO, Snap),
        ];
        for (last, expected) in table {
            assert_eq!(history.synchronization(last), expected, "{last:#x}");
        }
        let empty = History::new(Zxid::ZERO, Vec::new());
        assert_eq!(empty.synchronization(Zxid::ZERO), Diff);
        assert_eq!(empty.synchronization(z(1, 1)), Trunc(Zxid::ZERO));
    }

    #[test]
    fn what_is_cut_off_is_gone_and_what_was_delivered_stays() {
        let mut history = history(z(1, 3), &[(1, 4), (1, 5), (3, 1)]);
        history.deliver(z(1, 4), &mut Vec::new());
        history.truncate(z(1, 5));
        assert_eq!(history.last(), z(1, 5));
        history.append(proposal(4, 1));
        let cut = std::panic::catch_unwind(move || history.truncate(z(1, 3)));
        assert!(cut.is_err());
    }

    #[test]
    fn a_snapshot_replaces_everything_once_it_is_durable() {
        let mut history = history(z(1, 3), &[(1, 4)]);
        history.install(z(5, 5));
        assert_eq!((history.last(), history.delivered()), (z(5, 5), z(1, 3)));
        history.append(proposal(5, 6));
        let mut delivered = Vec::new();
        history.deliver(z(5, 6), &mut delivered);
        assert!(delivered.is_empty());
        history.on_restored(z(5, 5));
        history.deliver(z(5, 6), &mut delivered);
        assert_eq!(delivered, [proposal(5, 6)]);
    }

    #[test]
    fn memory_is_bounded_by_what_may_go() {
        let mut history = history(z(1, 3), &[(1, 4), (1, 5), (1, 6), (1, 7)]);
        history.trim(0, z(9, 9));
        assert!(history.reaches(z(1, 3)), "nothing was delivered");
        history.deliver(z(1, 6), &mut Vec::new());
        history.trim(0, z(1, 5));
        assert!(history.reaches(z(1, 5)) && !history.reaches(z(1, 4)));
        history.trim(8, z(9, 9));
        assert!(history.reaches(z(1, 5)), "two of four bytes may stay");
        history.trim(0, z(9, 9));
        assert!(!history.reaches(z(1, 5)));
        assert_eq!(history.last(), z(1, 7));
    }

    #[test]
    #[should_panic(expected = "cannot follow")]
    fn a_hole_is_a_bug() {
        history(z(1, 3), &[]).append(proposal(1, 5));
    }
}
