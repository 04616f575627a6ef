//! Elections involving a node whose log may have lost acknowledged proposals (Alagappan et al., "Protocol-Aware Recovery for Consensus-Based
//! Storage", FAST 2018).
//!
//! ZAB relies on every voter keeping what it acknowledged. A node that cannot prove this starts with a `SuspectedLoss`, which holds the highest
//! position that its history may have reached. Until it has synchronized with a leader, it votes only for a candidate (itself included) at or beyond
//! that position. It follows any established leader.
//!
//! A torn tail is either an incomplete write or a corrupt last batch. If the batch was committed, another voter has it. So once every voter has
//! reported its position, a candidate needs to reach only the best reported position, and the ensemble can elect a leader after all nodes lose power.
//! This exception does not apply to proven damage: the other copies may be damaged too, and the node may have lost the list of voters.
//!
//! A disk that was rolled back as a whole shows no damage. Every node therefore waits briefly for all voters at startup, so that an old copy loses
//! the election to a node that starts at about the same time.

use std::collections::BTreeSet;

use crate::message::Standing;
use crate::peer::Peer;
use dohle_base::small_map::SmallMap;
use dohle_base::types::{NodeId, Zxid};

/// The end of a history, in the order that elections use.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct Position {
    /// `currentEpoch`.
    pub epoch: u32,
    pub last: Zxid,
}

/// Ordered by severity.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Cause {
    /// The last batch is invalid, and nothing shows whether it was acknowledged.
    TornTail,
    /// Data that was durable is missing or corrupt.
    Damage,
}

/// Evidence that this node may have lost proposals that it acknowledged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SuspectedLoss {
    pub cause: Cause,
    /// The node has acknowledged nothing beyond this position.
    pub limit: Position,
}

/// A suspected loss in this node's own history, and what the other nodes have reported since this node started.
#[derive(Debug)]
#[cfg_attr(any(test, feature = "test-hooks"), derive(Clone))]
pub(crate) struct LossCheck {
    suspected_loss: SuspectedLoss,
    /// The nodes that have been seen in an election. They no longer count any acknowledgement that this node sent before its restart.
    seen_looking: BTreeSet<NodeId>,
    positions: SmallMap<NodeId, Position>,
}

impl LossCheck {
    pub(crate) fn new(suspected_loss: SuspectedLoss) -> Self {
        Self {
            suspected_loss,
            seen_looking: BTreeSet::new(),
            positions: SmallMap::new(),
        }
    }
}

impl Peer {
    /// The suspected loss, if any. `None` once the node has synchronized with a leader, or leads.
    pub fn suspected_loss(&self) -> Option<SuspectedLoss> {
        self.inquiry.as_ref().map(|inquiry| inquiry.suspected_loss)
    }

    /// Whether the log has proven damage. The history in memory is then only a prefix of the real one, so its list of voters may be stale.
    pub fn is_damaged(&self) -> bool {
        self.suspected_loss()
            .is_some_and(|suspected_loss| suspected_loss.cause == Cause::Damage)
    }

    pub fn position(&self) -> Position {
        Position {
            epoch: self.epochs.current,
            last: self.history.last(),
        }
    }

    /// Whether `candidate` is known to have every committed proposal that this node may have lost.
    pub(crate) fn may_support(&self, candidate: NodeId) -> bool {
        let Some(inquiry) = &self.inquiry else {
            return true;
        };
        let position = match candidate == self.id {
            true => Some(self.position()),
            false => inquiry.positions.get(&candidate).copied(),
        };
        position.is_some_and(|position| position >= self.required_position(inquiry))
    }

    fn required_position(&self, inquiry: &LossCheck) -> Position {
        let SuspectedLoss { cause, limit } = inquiry.suspected_loss;
        let ignores = match cause {
            Cause::TornTail => mutated!(self, TornTailTrusted),
            Cause::Damage => mutated!(self, DamagedHistoryVotes),
        };
        if ignores {
            return Position::default();
        }
        let others = || self.voters().nodes().filter(|node| *node != self.id);
        if cause == Cause::Damage || !others().all(|node| inquiry.seen_looking.contains(&node)) {
            return limit;
        }
        let reported = others().filter_map(|node| inquiry.positions.get(&node).copied());
        reported.fold(self.position(), Position::max).min(limit)
    }

    /// Starts the wait for all voters at startup. It lasts half as long as an elected leader waits for its followers.
    pub(crate) fn start_waiting_for_voters(&mut self) {
        let until = self.now.plus_ms((self.settings.timeout_ms / 2) as i64);
        self.awaits_voters_until = self.digests.is_some().then_some(until);
    }

    pub(crate) fn awaits_voters(&self) -> bool {
        let is_heard = |node| self.links.contains(&node) && !self.unreported_peers.contains(&node);
        let mut others = self.voters().nodes().filter(|node| *node != self.id);
        self.awaits_voters_until.is_some() && !others.all(is_heard)
    }

    pub(crate) fn note_position(&mut self, node: NodeId, position: Position) {
        if let Some(inquiry) = &mut self.inquiry {
            inquiry.positions.insert(node, position);
        }
    }

    /// Records another node's election state. Returns whether this node has thereby become an eligible candidate.
    pub(crate) fn record_election_state(&mut self, from: NodeId, standing: Standing) -> bool {
        let was_candidate = self.may_support(self.id);
        if let (Some(inquiry), Standing::Looking(vote)) = (&mut self.inquiry, standing) {
            inquiry.seen_looking.insert(from);
            // Use only a node's vote for itself, because a relayed vote may date from before its candidate's last restart.
            if let Some(vote) = vote.filter(|vote| vote.candidate == from) {
                let (epoch, last) = (vote.current_epoch, vote.last_zxid);
                inquiry.positions.insert(from, Position { epoch, last });
            }
        }
        !was_candidate && self.may_support(self.id)
    }
}
