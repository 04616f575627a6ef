//! The outcome of an incomplete repair. The log produces it, and `dohle_partition_logic::repair` decides what to do next.

use std::collections::BTreeSet;

use crate::types::NodeId;

/// Why damage remains after a repair.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Shortfall {
    pub unreachable: BTreeSet<NodeId>,
    /// These replicas have batches at the damaged offsets that do not fit into this log.
    pub mismatched: BTreeSet<NodeId>,
    /// These replicas have damage or a gap at the same offsets.
    pub equally_damaged: BTreeSet<NodeId>,
}

impl Shortfall {
    /// Adds the shortfall of another segment.
    pub fn add(&mut self, other: Self) {
        self.unreachable.extend(other.unreachable);
        self.mismatched.extend(other.mismatched);
        self.equally_damaged.extend(other.equally_damaged);
    }
}
