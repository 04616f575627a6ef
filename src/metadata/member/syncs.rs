//! Tracks the callers that wait for this node's reads to be current. `T` represents a caller.

use std::collections::BTreeMap;

use dohle_base::state_machine::Tick;
use dohle_base::types::Zxid;

struct OpenSync<T> {
    waiter: T,
    /// The leader's response: the zxid that this node must apply.
    after: Option<Zxid>,
    deadline: Tick,
}

pub(crate) struct Syncs<T> {
    /// The lease's renewals take their numbers from this sequence too.
    last_seq: u64,
    open: BTreeMap<u64, OpenSync<T>>,
}

impl<T> Default for Syncs<T> {
    fn default() -> Self {
        Self {
            last_seq: 0,
            open: BTreeMap::new(),
        }
    }
}

impl<T> Syncs<T> {
    pub(crate) fn len(&self) -> usize {
        self.open.len()
    }

    pub(crate) fn next_seq(&mut self) -> u64 {
        self.last_seq += 1;
        self.last_seq
    }

    pub(crate) fn enqueue(&mut self, waiter: T, deadline: Tick) -> u64 {
        let (seq, after) = (self.next_seq(), None);
        let open = OpenSync {
            waiter,
            after,
            deadline,
        };
        self.open.insert(seq, open);
        seq
    }

    pub(crate) fn on_answer(&mut self, seq: u64, zxid: Zxid) {
        if let Some(open) = self.open.get_mut(&seq) {
            open.after = Some(zxid);
        }
    }

    /// Returns the numbers to send to the next leader.
    pub(crate) fn on_leader_gone(&mut self) -> Vec<u64> {
        self.open.values_mut().for_each(|open| open.after = None);
        self.open.keys().copied().collect()
    }

    pub(crate) fn on_applied(&mut self, applied: Zxid) -> Vec<T> {
        self.take(|open| open.after.is_some_and(|after| after <= applied))
    }

    pub(crate) fn expired(&mut self, now: Tick) -> Vec<T> {
        self.take(|open| open.deadline <= now)
    }

    /// The oldest sync expires first, because all have the same timeout.
    pub(crate) fn next_deadline(&self) -> Option<Tick> {
        self.open.values().next().map(|open| open.deadline)
    }

    fn take(&mut self, is_due: impl Fn(&OpenSync<T>) -> bool) -> Vec<T> {
        let due = self.open.extract_if(.., |_, open| is_due(open));
        due.map(|(_, open)| open.waiter).collect()
    }
}
