//! Recovery from a lost quorum: makes a stopped node's disk the only voter of its cluster.
//!
//! This writes history that no quorum agreed to, so it runs only on an explicit command. On an empty disk, it bootstraps a cluster
//! regardless of the other voters' state.

use uuid::Uuid;

use crate::{Proposal, ProposalKind, Recovered, Voter, Voters, Write};
use dohle_base::types::{NodeId, Zxid};

/// The number of epochs that a standalone voter skips. If the former voters continue by themselves, their zxids do not collide with its own.
const LEAP: u32 = 1 << 16;

/// Whether a leader's epoch is too far above a disk's last epoch for elections to explain the gap.
pub fn is_leap(from: u32, to: u32) -> bool {
    to.saturating_sub(from) >= LEAP / 2
}

/// A node that this node must hear from before it joins another election, because it has led the same cluster with changes that this disk may
/// lack. The entry applies until the disk's current epoch changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Rival {
    pub node: NodeId,
    /// The disk's current epoch when this entry was written.
    pub current_epoch: u32,
}

impl Recovered {
    /// The rival, if the entry still applies.
    pub fn rival(&self) -> Option<NodeId> {
        let rival = self.rival.as_ref();
        let rival = rival.filter(|rival| rival.current_epoch == self.current_epoch);
        rival.map(|rival| rival.node)
    }

    /// The end of the log.
    pub fn last_zxid(&self) -> Zxid {
        let last = self.proposals.last();
        last.map_or(self.snapshot, |last| last.zxid)
    }

    /// The newest voters in the log, or `None` for an empty disk.
    pub fn newest_voters(&self) -> Option<Voters> {
        let changes = self.proposals.iter().rev();
        let mut changes = changes.filter(|proposal| proposal.kind == ProposalKind::Reconfig);
        let newest = changes.next();
        let newest = newest.and_then(|change| Voters::decode(&change.payload).ok());
        newest.or_else(|| self.voters.clone())
    }
}

/// The writes that make a node standalone, to be performed in order while it is stopped. The value of `random` distinguishes two surviving nodes that
/// are both made standalone. Returns `None` if the epochs are exhausted.
pub fn stand_alone(
    recovered: &Recovered,
    node: NodeId,
    directory: Uuid,
    random: u16,
) -> Option<Vec<Write>> {
    let newest = recovered.last_zxid().epoch();
    let newest = newest.max(recovered.accepted_epoch);
    let epoch = newest.checked_add(LEAP)?.checked_add(u32::from(random))?;
    // The voter gets no address, like a node that started alone, so that the ensemble grows again once other nodes have caught up.
    let voter = Voter::default().with_directory(directory);
    let change = Proposal {
        zxid: Zxid::new(epoch, 1),
        kind: ProposalKind::Reconfig,
        payload: Voters::new([(node, voter)]).encode(),
    };
    Some(vec![
        Write::AcceptedEpoch(epoch),
        Write::Append(vec![change]),
        Write::CurrentEpoch(epoch),
    ])
}
