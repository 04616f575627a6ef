//! The objects of replaced segment lists. They stay for a grace period, because followers, restores and copies of the cluster may still read them.

use std::collections::BTreeMap;

use dohle_base::state_machine::Tick;

/// The maximum number of tracked keys. A later sweep finds the keys that did not fit.
const MAX_KEYS: usize = 4096;

/// Each key, with the time from which it may be deleted. The next leader finds the objects by a sweep.
#[derive(Debug, Default)]
pub(crate) struct ReplacedLists(BTreeMap<String, Tick>);

impl ReplacedLists {
    pub(crate) fn add(&mut self, keys: Vec<String>, due: Tick) {
        for key in keys.into_iter().take(MAX_KEYS - self.0.len()) {
            self.0.entry(key).or_insert(due);
        }
    }

    pub(crate) fn is_due(&self, now: Tick) -> bool {
        self.0.values().any(|due| *due <= now)
    }

    pub(crate) fn next_due(&self) -> Option<Tick> {
        self.0.values().copied().min()
    }

    /// Takes the keys that are due for deletion. If the table is full, the older half is taken early. After a failed deletion, a sweep finds the keys
    /// again.
    pub(crate) fn take_due(&mut self, mut now: Tick) -> Vec<String> {
        if self.0.len() >= MAX_KEYS {
            let mut times: Vec<Tick> = self.0.values().copied().collect();
            now = now.max(*times.select_nth_unstable(MAX_KEYS / 2).1);
        }
        let due = self.0.extract_if(.., |_, due| *due <= now);
        due.map(|(key, _)| key).collect()
    }
}
