//! The pending events of a simulation, in time order.

use std::collections::BTreeMap;

#[derive(Debug)]
pub(crate) struct EventQueue<E>(BTreeMap<(u64, u64), E>);

impl<E> EventQueue<E> {
    pub(crate) fn new() -> Self {
        Self(BTreeMap::new())
    }

    /// `rank` orders simultaneous events, and must be unique among them.
    pub(crate) fn push(&mut self, at: u64, rank: u64, event: E) {
        assert!(self.0.insert((at, rank), event).is_none());
    }

    pub(crate) fn next_at(&self) -> Option<u64> {
        self.0.first_key_value().map(|((at, _), _)| *at)
    }

    /// Removes the next event and returns it with its time, unless that time is after `until`.
    pub(crate) fn pop(&mut self, until: u64) -> Option<(u64, E)> {
        let at = self.next_at().filter(|at| *at <= until)?;
        Some((at, self.0.pop_first()?.1))
    }

    pub(crate) fn cancel(&mut self, is_canceled: impl Fn(&E) -> bool) {
        self.0.retain(|_, event| !is_canceled(event));
    }
}
