//! Decides when uneven load has lasted long enough to start a rebalance.
//!
//! A broker must stay on the same side of its share for a whole cycle. After a rebalance, load that repeats with that cycle is even at
//! least once per cycle, so it never starts another. A young cluster waits only for half of its uptime.

use super::load::{ClusterLoad, Goal};
use dohle_base::config::BrokerConfig;
use dohle_base::small_map::SmallMap;
use dohle_base::types::NodeId;

#[derive(Debug, Clone, Copy, Default)]
struct Episode {
    lasted_ms: u64,
    /// Rises while the unsmoothed load confirms the imbalance, and falls otherwise. A past burst raises only the smoothed load.
    confirmed_ms: u64,
}

/// The current imbalances by goal, broker and direction.
#[derive(Debug, Default)]
pub(super) struct Imbalances(SmallMap<(Goal, NodeId, bool), Episode>);

impl Imbalances {
    pub fn observe(&mut self, load: &ClusterLoad, config: &BrokerConfig, elapsed_ms: u64) {
        let window_ms = config.auto_rebalance_window_ms.unsigned_abs();
        // A plan begins with an extra round of reports, which may be too short to show any traffic. The margin keeps the plan due.
        let max_confirmed_ms = window_ms + window_ms / 10;
        let previous = std::mem::take(&mut self.0);
        for (id, usage) in &load.usage {
            for (goal, smoothed, latest) in [
                (Goal::Traffic, usage.traffic, usage.latest_traffic),
                (Goal::Bytes, usage.bytes, usage.bytes),
            ] {
                let Some(is_above) = smoothed.imbalance(goal) else {
                    continue;
                };
                let key = (goal, *id, is_above);
                let episode = previous.get(&key).map(|episode| Episode {
                    lasted_ms: episode.lasted_ms + elapsed_ms,
                    confirmed_ms: match latest.imbalance(goal) == Some(is_above) {
                        true => (episode.confirmed_ms + elapsed_ms).min(max_confirmed_ms),
                        false => episode.confirmed_ms.saturating_sub(elapsed_ms),
                    },
                });
                self.0.insert(key, episode.unwrap_or_default());
            }
        }
    }

    /// For each imbalance, the least time until a rebalance is due.
    pub fn waits(
        &self,
        load: &ClusterLoad,
        config: &BrokerConfig,
    ) -> impl Iterator<Item = (u64, Goal)> {
        let window_ms = config.auto_rebalance_window_ms.unsigned_abs();
        let cycle_ms = config.auto_rebalance_cycle_ms.unsigned_abs();
        self.0.iter().map(move |((goal, ..), episode)| {
            let uptime_before_ms = load.cluster_uptime_ms.saturating_sub(episode.lasted_ms);
            let wait_ms = uptime_before_ms
                .min(cycle_ms)
                .saturating_sub(episode.lasted_ms);
            (
                wait_ms.max(window_ms.saturating_sub(episode.confirmed_ms)),
                *goal,
            )
        })
    }

    /// Restarts the wait for one goal.
    pub fn reset(&mut self, goal: Goal) {
        self.0.retain(|(other, ..), _| *other != goal);
    }
}
