//! Reconfiguration: adds or removes one voter at a time while the ensemble is running.
//!
//! A change is proposed only after the previous change and the leader's initial history are committed (the latter holds for every established
//! leader). So at most two configurations are in use at any time, and they differ by one voter.
//!
//! A change takes effect before it is committed, and only a quorum of the new voters can undo it. The leader therefore rejects a change unless such
//! a quorum is responding.

use uuid::Uuid;

use crate::learner::Learner;
use crate::message::ProposalKind;
use crate::peer::Peer;
use crate::voters::{MAX_HOST_BYTES, MAX_VOTERS, Voter, Voters};
use dohle_base::types::{NodeId, Zxid};

/// The directory id of a vote that no disk holds: the vote has been removed from the voter's old disk, but not yet given to the new one.
pub const NO_DISK: Uuid = Uuid::nil();

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Change {
    /// An up-to-date observer becomes a voter.
    Add(NodeId, Voter),
    /// A voter becomes an observer.
    Remove(NodeId),
    /// A voter has a new address or a new disk.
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

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum VoterChangeError {
    #[error(transparent)]
    Invalid(#[from] ReconfigError),
    /// A majority of `voters` is not responding. `absent` has the voters that do not count.
    #[error(
        "the change would cost the quorum: the voters would be {}, and a majority of them must respond, but {}",
        .voters.iter().map(NodeId::to_string).collect::<Vec<_>>().join(", "),
        .absent.iter().map(AbsentVoter::to_string).collect::<Vec<_>>().join(", and ")
    )]
    NoQuorum {
        voters: Vec<NodeId>,
        absent: Vec<AbsentVoter>,
    },
}

/// A voter that cannot acknowledge a change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum AbsentVoter {
    #[error("node {0} is not responding (start it, or remove it from the voters first)")]
    Silent(NodeId),
    #[error(
        "node {0} does not have the given directory id (take the id from the meta.properties of that node)"
    )]
    OtherDisk(NodeId),
}

impl Peer {
    /// The change takes effect immediately, and is committed with the returned zxid.
    pub fn change_voters(&mut self, change: Change) -> Result<Zxid, VoterChangeError> {
        let changed = self.changed_voters(&change)?;
        let absent = self.absent_voters(&changed);
        if changed.len() - absent.len() < changed.majority()
            && !mutated!(self, ReconfigWithoutQuorum)
        {
            let voters = changed.nodes().collect();
            return Err(VoterChangeError::NoQuorum { voters, absent });
        }
        let zxid = self.propose_kind(ProposalKind::Reconfig, changed.encode());
        // With one voter fewer, pending proposals may now have a quorum.
        self.advance_commit();
        self.drain_inbox();
        Ok(zxid.map_err(|_| ReconfigError::NotLeading)?)
    }

    /// The voters after a valid change.
    fn changed_voters(&self, change: &Change) -> Result<Voters, ReconfigError> {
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
                    // A lagging voter would only increase the quorum size.
                    return Err(ReconfigError::NotUpToDate(node));
                }
                voters.with(node, voter)
            }
            Change::Remove(node) => voters.without(node),
        };
        if changed.len() > MAX_VOTERS {
            return Err(ReconfigError::TooMany);
        }
        if let (true, Change::Remove(node)) = (changed.is_empty(), change) {
            return Err(ReconfigError::LastVoter(*node));
        }
        // After a manual change, the set of voters is final, and no voter is added automatically.
        Ok(self.with_addresses(&changed))
    }

    /// The members of `voters` that have not responded within the timeout, or lack the disk that holds their vote.
    fn absent_voters(&self, voters: &Voters) -> Vec<AbsentVoter> {
        let timeout_ms = self.settings.timeout_ms as i64;
        let is_responding = |learner: &Learner| {
            learner.has_accepted_epoch() && self.now < learner.last_heard.plus_ms(timeout_ms)
        };
        let absent = voters.nodes().filter_map(|node| {
            if node != self.id && !self.learner(node).is_some_and(is_responding) {
                return Some(AbsentVoter::Silent(node));
            }
            (!self.counts_in(voters, node)).then_some(AbsentVoter::OtherDisk(node))
        });
        absent.collect()
    }

    fn has_pending_change(&self) -> bool {
        self.configurations.newest_zxid() > self.committed
    }

    /// Makes the leader's automatic changes after a commit, or after a learner has joined.
    pub(crate) fn after_commit(&mut self) {
        if !self.is_leading() || self.has_pending_change() {
            return;
        }
        if !self.votes_in(self.counting_voters()) {
            // This node's removal is committed, and all learners have been notified.
            self.elect();
            return;
        }
        if let Some(voters) = self.next_voters() {
            // An exhausted counter ends this leadership, and the next leader makes the change.
            let _ = self.propose_kind(ProposalKind::Reconfig, voters.encode());
        }
    }

    /// The leader's next automatic change to the voters. It makes one at a time.
    fn next_voters(&self) -> Option<Voters> {
        let voters = self.configurations.newest();
        self.with_first_disks(voters)
            .or_else(|| self.with_disk_exchanged(voters))
            .or_else(|| self.with_named_voters(voters))
    }

    /// Records each voter's disk. From then on, no other disk can vote under that id.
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

    /// Moves the vote of a voter that has returned with a new disk and has caught up. The old disk loses the vote in one step, and the new disk gains
    /// it in the next. Quorums of consecutive configurations then always overlap.
    fn with_disk_exchanged(&self, voters: &Voters) -> Option<Voters> {
        voters.iter().find_map(|(node, voter)| {
            let (recorded, disk) = (voter.directory?, self.caught_up_disk(node)?);
            let next = match recorded {
                _ if recorded == disk => return None,
                NO_DISK => disk,
                _ if mutated!(self, DiskExchangedInOneStep) => disk,
                _ => NO_DISK,
            };
            Some(voters.with(node, voter.clone().with_directory(next)))
        })
    }

    /// Expands a node that started alone, and therefore has no address, into an ensemble. Once all nodes in `ensemble.voters` have caught up,
    /// they become voters one at a time. The first node then gets its address.
    fn with_named_voters(&self, voters: &Voters) -> Option<Voters> {
        let named = &self.named;
        let has_address = |(_, voter): (NodeId, &Voter)| !voter.host.is_empty();
        let exists = |node| voters.contains(node) || self.caught_up_disk(node).is_some();
        let is_done = voters.iter().all(has_address);
        if is_done
            || !voters.nodes().all(|node| named.contains(node))
            || !named.iter().all(has_address)
            || !named.nodes().all(exists)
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

    /// Fills in missing addresses from `ensemble.voters`.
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

    /// The directory id of a learner that has caught up.
    fn caught_up_disk(&self, node: NodeId) -> Option<Uuid> {
        let learner = self.learner(node).filter(|learner| learner.is_up_to_date());
        learner.and_then(|learner| learner.info.directory)
    }

    /// The voters that count in elections and quorums.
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
