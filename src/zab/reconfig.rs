//! Reconfiguration: adds or removes one voter at a time while the ensemble is running.
//!
//! A change is proposed only after the previous change and the leader's initial history are committed (the latter holds for every established
//! leader). So at most two configurations are in use at any time, and they differ by one voter.

use uuid::Uuid;

use crate::message::ProposalKind;
use crate::peer::Peer;
use crate::voters::{MAX_HOST_BYTES, MAX_VOTERS, Voter, Voters};
use dohle_base::types::{NodeId, Zxid};

/// The disk of a vote that nobody has: the voter's old one has lost it, and the new one is still to get it.
pub const NOBODY: Uuid = Uuid::nil();

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Change {
    /// An observer that is up to date gets a vote.
    Add(NodeId, Voter),
    /// A voter becomes an observer.
    Remove(NodeId),
    /// A voter has moved, or its disk is another one.
    Update(NodeId, Voter),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ReconfigError {
    #[error("this node is not the ensemble leader")]
    NotLeading,
    #[error("the previous voter change is not committed yet")]
    Pending,
    #[error("node {0} is already a voter")]
    AlreadyAVoter(NodeId),
    #[error("node {0} is not a voter")]
    NotAVoter(NodeId),
    #[error("node {0} is the last voter")]
    LastVoter(NodeId),
    #[error("node {0} is not connected or has not caught up: start it as an observer first")]
    NotUpToDate(NodeId),
    #[error("an ensemble can have at most {MAX_VOTERS} voters")]
    TooMany,
    #[error("the host name of node {0} is empty or too long")]
    Host(NodeId),
}

impl Peer {
    /// Committed when the zxid is; counts from now on.
    pub fn reconfigure(&mut self, change: Change) -> Result<Zxid, ReconfigError> {
        if !self.is_leading() {
            return Err(ReconfigError::NotLeading);
        }
        if self.has_pending_change() && !mutated!(self, ReconfigWhilePending) {
            return Err(ReconfigError::Pending);
        }
        let voters = self.configurations.newest();
        let changed = match change.clone() {
            Change::Add(node, _) if voters.contains(node) => {
                return Err(ReconfigError::AlreadyAVoter(node));
            }
            Change::Remove(node) | Change::Update(node, _) if !voters.contains(node) => {
                return Err(ReconfigError::NotAVoter(node));
            }
            Change::Add(node, voter) | Change::Update(node, voter) => {
                if voter.host.is_empty() || voter.host.len() > MAX_HOST_BYTES {
                    return Err(ReconfigError::Host(node));
                }
                if !voters.contains(node) && !self.is_learner_up_to_date(node) {
                    // It would only make the quorum larger.
                    return Err(ReconfigError::NotUpToDate(node));
                }
                voters.with(node, voter)
            }
            Change::Remove(node) => voters.without(node),
        };
        if changed.len() > MAX_VOTERS {
            return Err(ReconfigError::TooMany);
        }
        if let (true, Change::Remove(node)) = (changed.is_empty(), &change) {
            return Err(ReconfigError::LastVoter(*node));
        }
        // Who changes the voters by hand has all of them as they are to be: nobody else is added.
        let changed = self.with_addresses(&changed);
        let zxid = self.propose_kind(ProposalKind::Reconfig, changed.encode());
        // With a voter less, what is on the way may have its quorum.
        self.advance_commit();
        self.drain_inbox();
        zxid.map_err(|_| ReconfigError::NotLeading)
    }

    fn has_pending_change(&self) -> bool {
        self.configurations.newest_zxid() > self.committed
    }

    /// What a leader sees to when something is committed, or a learner has come.
    pub(crate) fn after_commit(&mut self) {
        if !self.is_leading() || self.has_pending_change() {
            return;
        }
        if !self.votes_in(self.counting_voters()) {
            // It was removed, and everybody is told.
            self.elect();
            return;
        }
        if let Some(voters) = self.next_voters() {
            // A counter that is used up ends the leadership; the next one sees to it.
            let _ = self.propose_kind(ProposalKind::Reconfig, voters.encode());
        }
    }

    /// What the leader changes by itself, one step at a time.
    fn next_voters(&self) -> Option<Voters> {
        let voters = self.configurations.newest();
        self.with_first_disks(voters)
            .or_else(|| self.with_disk_exchanged(voters))
            .or_else(|| self.with_named_voters(voters))
    }

    /// With which disk each voter votes: from then on no other counts under its id.
    fn with_first_disks(&self, voters: &Voters) -> Option<Voters> {
        let mut known = voters.clone();
        for (node, voter) in voters.iter().filter(|(_, v)| v.directory.is_none()) {
            let disk = match node == self.id {
                true => self.directory,
                false => self.caught_up_disk(node).or(self.disks.get(&node).copied()),
            };
            if let Some(disk) = disk {
                known = known.with(node, voter.clone().with_directory(disk));
            }
        }
        (known != *voters).then_some(known)
    }

    /// A voter has come back with another disk and has caught up. The vote of the old one ends before the new one gets it:
    /// any quorum without either of them meets any with one of them.
    fn with_disk_exchanged(&self, voters: &Voters) -> Option<Voters> {
        voters.iter().find_map(|(node, voter)| {
            let (recorded, disk) = (voter.directory?, self.caught_up_disk(node)?);
            let next = match recorded {
                _ if recorded == disk => return None,
                NOBODY => disk,
                _ if mutated!(self, DiskExchangedAtOnce) => disk,
                _ => NOBODY,
            };
            Some(voters.with(node, voter.clone().with_directory(next)))
        })
    }

    /// A server that began alone, and so without an address, has become one of several: when all that `ensemble.voters`
    /// names have caught up they get their votes, one after the other, and then it gets its address.
    fn with_named_voters(&self, voters: &Voters) -> Option<Voters> {
        let named = &self.named;
        let has_address = |(_, voter): (NodeId, &Voter)| !voter.host.is_empty();
        let is_there = |node| voters.contains(node) || self.caught_up_disk(node).is_some();
        let is_done = voters.iter().all(has_address);
        if is_done
            || !voters.nodes().all(|node| named.contains(node))
            || !named.iter().all(has_address)
            || !named.nodes().all(is_there)
        {
            return None;
        }
        match named.iter().find(|(node, _)| !voters.contains(*node)) {
            Some((node, voter)) => {
                let disk = self.caught_up_disk(node)?;
                Some(voters.with(node, voter.clone().with_directory(disk)))
            }
            None => Some(self.with_addresses(voters)),
        }
    }

    /// Where the log has none, that of `ensemble.voters`.
    fn with_addresses(&self, voters: &Voters) -> Voters {
        Voters::new(voters.iter().map(|(node, voter)| {
            let named = self.named.get(node).filter(|_| voter.host.is_empty());
            let Voter { host, port, .. } = named.unwrap_or(voter).clone();
            let directory = voter.directory;
            (
                node,
                Voter {
                    host,
                    port,
                    directory,
                },
            )
        }))
    }

    /// Of a learner that has everything.
    fn caught_up_disk(&self, node: NodeId) -> Option<Uuid> {
        let learner = self.learner(node).filter(|learner| learner.is_up_to_date());
        learner.and_then(|learner| learner.info.directory)
    }

    /// By which elections and quorums go.
    pub(crate) fn counting_voters(&self) -> &Voters {
        if mutated!(self, ReconfigAtCommit) {
            return self.configurations.at(self.committed);
        }
        self.configurations.newest()
    }

    pub(crate) fn is_quorum(&self, nodes: impl IntoIterator<Item = NodeId>) -> bool {
        let voters = self.counting_voters();
        #[cfg(any(test, feature = "test-hooks"))]
        if let Some(needed) = self.needed_by_mutation() {
            let is_counted =
                |node: &NodeId| mutated!(self, ObserversCounted) || voters.contains(*node);
            return nodes.into_iter().filter(is_counted).count() >= needed;
        }
        voters.is_quorum(
            nodes
                .into_iter()
                .filter(|node| self.counts_in(voters, *node)),
        )
    }

    #[cfg(any(test, feature = "test-hooks"))]
    pub(crate) fn needed_by_mutation(&self) -> Option<usize> {
        use crate::mutation::Mutation;
        let voters = self.counting_voters();
        match self.mutation {
            Mutation::QuorumOffByOne => Some(voters.len().div_ceil(2)),
            Mutation::ObserversCounted => Some(voters.majority()),
            _ => None,
        }
    }
}
