//! Decides when to log a difference: once, after it has stayed the same for a while.

use std::collections::BTreeMap;

use dohle_base::state_machine::Tick;
use dohle_explain::options::Difference;

/// Covers the time in which nodes connect and publish their options.
const DELAY_MS: i64 = 4_000;
/// Covers one step of a rolling restart. The next step changes the difference, which restarts the delay.
const TEMPORARY_DELAY_MS: i64 = 600_000;

#[derive(Default)]
pub(super) struct Warnings {
    /// For each cause and remedy, when it appeared. `None` once it is logged.
    current: BTreeMap<(String, String), Option<Tick>>,
}

impl Warnings {
    /// Returns the differences to log now.
    pub fn due(&mut self, mut found: Vec<Difference>, now: Tick) -> Vec<Difference> {
        let previous = std::mem::take(&mut self.current);
        found.retain(|difference| {
            let key = (difference.cause.clone(), difference.next.clone());
            let since = previous.get(&key).copied().unwrap_or(Some(now));
            let delay_ms = match difference.may_be_temporary {
                true => TEMPORARY_DELAY_MS,
                false => DELAY_MS,
            };
            let is_due = since.is_some_and(|since| since.plus_ms(delay_ms) <= now);
            self.current.insert(key, since.filter(|_| !is_due));
            is_due
        });
        found
    }
}
