//! Tracks how long this node has been without an ensemble leader. An outage is logged once when it persists and once when it ends; a brief
//! election is not logged.
//!
//! The startup code reports what happens before the node first joins the ensemble.

use crate::Waiting;
use dohle_base::state_machine::Tick;

#[derive(Debug, Default)]
pub(crate) struct Outage {
    has_joined: bool,
    since: Option<Tick>,
    is_logged: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OutageChange {
    Begins { seconds: u64 },
    EndsAfter { ms: u64 },
}

impl Outage {
    /// `is_led` means that this node is up to date with a leader. After `patience_ms` without a leader, other brokers may have taken over this node's
    /// partitions.
    fn detect_change(&mut self, is_led: bool, now: Tick, patience_ms: i64) -> Option<OutageChange> {
        if is_led {
            self.has_joined = true;
            let since = self.since.take().unwrap_or(now);
            let ms = now.0.saturating_sub(since.0);
            return std::mem::take(&mut self.is_logged).then_some(OutageChange::EndsAfter { ms });
        }
        let since = *self.since.get_or_insert(now);
        if !self.has_joined || self.is_logged || now < since.plus_ms(patience_ms) {
            return None;
        }
        self.is_logged = true;
        Some(OutageChange::Begins {
            seconds: self.seconds(now),
        })
    }

    /// Adds the outage's duration and severity to `waiting`.
    pub(crate) fn track(
        &mut self,
        waiting: Option<&mut Waiting>,
        now: Tick,
        patience_ms: i64,
    ) -> Option<OutageChange> {
        let change = self.detect_change(waiting.is_none(), now, patience_ms);
        if let Some(waiting) = waiting {
            waiting.seconds = self.seconds(now);
            waiting.is_cut_off = self.lasts();
        }
        change
    }

    /// Whether the outage has lasted so long that the cluster has either continued without this node or stalled.
    fn lasts(&self) -> bool {
        self.is_logged
    }

    fn seconds(&self, now: Tick) -> u64 {
        let ms = self.since.map_or(0, |since| now.0.saturating_sub(since.0));
        ms / 1000
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lasting_outage_is_logged_at_its_start_and_end() {
        let mut outage = Outage::default();
        let table = [
            (false, 0, None, "it starts"),
            (false, 9_000, None, "and has joined nobody yet"),
            (true, 10_000, None, "it joins"),
            (false, 20_000, None, "an election"),
            (true, 20_300, None, "is soon over"),
            (false, 30_000, None, "another one"),
            (false, 31_999, None, "takes longer"),
            (
                false,
                32_000,
                Some(OutageChange::Begins { seconds: 2 }),
                "and is an outage",
            ),
            (false, 50_000, None, "which goes on"),
            (
                true,
                64_000,
                Some(OutageChange::EndsAfter { ms: 34_000 }),
                "until it is over",
            ),
            (true, 65_000, None, "and all is well"),
        ];
        for (is_led, now, expected, step) in table {
            assert_eq!(
                outage.detect_change(is_led, Tick(now), 2_000),
                expected,
                "{step}"
            );
            assert_eq!(outage.lasts(), (32_000..64_000).contains(&now), "{step}");
        }
    }
}
