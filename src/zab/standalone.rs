//! Recovery from a lost quorum: makes a stopped node's disk the only voter of its cluster.
//!
//! This writes history that no quorum agreed to, so it runs only on an explicit command. On an empty disk, it bootstraps a cluster
//! regardless of the other voters' state.

use uuid::Uuid;

use crate::{Proposal, ProposalKind, Recovered, Voter, Voters, Write};
use dohle_base::types::{NodeId, Zxid};

/// Epochs between the old voters' and the first one of a voter alone: should the others go on by themselves after all, no change of
/// theirs has the number of one made here.
const LEAP: u32 = 1 << 16;

/// Whether a leader's epoch is so far above the last one of a disk that elections cannot have brought it there.
pub(crate) fn is_leap(from: u32, to: u32) -> bool {
    to.saturating_sub(from) >= LEAP / 2
}

/// Whom a server has to hear before it takes part in an election again: that one has led the same cluster with changes that this disk may
/// not have. It counts until the disk's current epoch is another one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Rival {
    pub node: NodeId,
    /// The disk's own when this was written.
    pub current_epoch: u32,
}

impl Recovered {
    /// If it still counts.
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

    /// The newest in the log; `None` of an empty disk.
    pub fn newest_voters(&self) -> Option<Voters> {
        let changes = self.proposals.iter().rev();
        let mut changes = changes.filter(|proposal| proposal.kind == ProposalKind::Reconfig);
        let newest = changes.next();
        let newest = newest.and_then(|change| Voters::decode(&change.payload).ok());
        newest.or_else(|| self.voters.clone())
    }
}

/// To be written in this order while the server does not run. `chance` tells two survivors apart that are rescued both. `None`
/// when the epochs are used up.
pub fn stand_alone(
    recovered: &Recovered,
    node: NodeId,
    directory: Uuid,
    chance: u16,
) -> Option<Vec<Write>> {
    let newest = recovered.last_zxid().epoch();
    let newest = newest.max(recovered.accepted_epoch);
    let epoch = newest.checked_add(LEAP)?.checked_add(u32::from(chance))?;
    // Without an address, as one that began alone: it becomes one of several again when others have caught up.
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
