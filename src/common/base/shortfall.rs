//! The outcome of an incomplete repair. The log produces it, and `dohle_partition_logic::repair` decides what to do next.

use std::collections::BTreeSet;

use crate::types::{NodeId, Offset};

/// Why damage remains after a repair.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Shortfall {
    pub unreachable: BTreeSet<NodeId>,
    /// These replicas have batches at the damaged offsets that do not fit into this log.
    pub mismatched: BTreeSet<NodeId>,
    /// These replicas have damage or a gap at the same offsets.
    pub equally_damaged: BTreeSet<NodeId>,
    /// The log is compacted, and these replicas have other batches at the damaged offsets. Their whole log could replace it.
    pub intact: BTreeSet<NodeId>,
    /// Like `intact`, but these replicas cannot supply their whole log yet, usually because they are out of sync.
    pub lagging: BTreeSet<NodeId>,
    /// Like `intact`, but these replicas have damage at other offsets.
    pub damaged_elsewhere: BTreeSet<NodeId>,
    /// The log is compacted, and another replica has records at these offsets. Lists at least one offset of each damaged range that has such records.
    pub held: BTreeSet<Offset>,
}

impl Shortfall {
    /// Adds the shortfall of another segment.
    pub fn add(&mut self, other: Self) {
        self.unreachable.extend(other.unreachable);
        self.mismatched.extend(other.mismatched);
        self.equally_damaged.extend(other.equally_damaged);
        self.intact.extend(other.intact);
        self.lagging.extend(other.lagging);
        self.damaged_elsewhere.extend(other.damaged_elsewhere);
        self.held.extend(other.held);
    }

    /// The replicas that may help a later attempt.
    pub fn awaited(&self) -> Vec<NodeId> {
        self.unreachable.union(&self.lagging).copied().collect()
    }

    /// Whether the replica can neither repair this log nor replace it.
    pub fn is_no_better(&self, replica: NodeId) -> bool {
        self.equally_damaged.contains(&replica) || self.damaged_elsewhere.contains(&replica)
    }
}
