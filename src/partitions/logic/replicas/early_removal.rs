//! Removes a follower from the ISR before `replica.lag.time.max.ms` has passed.

use super::Replicas;
use dohle_base::state_machine::Tick;
use dohle_base::types::{NodeId, Offset};

impl Replicas {
    /// The followers that commits may wait for, and that lack records but have not fetched for `silent_ms`.
    pub fn silent_followers(&self, log_end: Offset, now: Tick, silent_ms: i64) -> Vec<NodeId> {
        let silent = self.followers.iter().filter(|follower| {
            let last_fetch = follower.last_fetch.map_or(self.since, |(at, _)| at);
            follower
                .complete_as_of()
                .is_some_and(|at| now <= at.plus_ms(self.lag_ms))
                && follower.acknowledged != Some(log_end)
                && now >= last_fetch.plus_ms(silent_ms)
        });
        silent.map(|follower| follower.node).collect()
    }

    /// Treats a follower as lagging until it catches up again. Has no effect if writes would then fail for lack of in-sync replicas.
    pub fn expire_lag_time(&mut self, node: NodeId, min_insync: i32) {
        let others = self.followers.iter().filter(|follower| {
            follower.node != node
                && self.isr.contains(&follower.node)
                && follower.complete_as_of().is_some()
        });
        if 1 + others.count() >= self.wanted_in_sync(min_insync)
            && let Some(follower) = self
                .followers
                .iter_mut()
                .find(|follower| follower.node == node)
        {
            follower.forget_catching_up();
            follower.was_removed_early = true;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replicas::FollowerFetch;
    use dohle_base::types::LeaderEpoch;
    use dohle_controller::PartitionState;

    #[test]
    fn silent_followers_expire_only_down_to_the_minimum() {
        let [leader, second, third] = [1, 2, 3].map(NodeId);
        let state = PartitionState::new([1, 2, 3].into(), [1, 2, 3].into(), leader, LeaderEpoch(0));
        let mut replicas = Replicas::new(leader, &state, 30_000, Tick(0));
        for (node, at) in [(second, 0), (third, 500)] {
            let fetch = FollowerFetch {
                node,
                broker_epoch: 1,
                offset: Offset(5),
                log_start: Offset::ZERO,
                alert: None,
            };
            replicas.on_pipelined_fetch(fetch, None, Offset(5), Tick(at));
        }
        assert_eq!(replicas.silent_followers(Offset(5), Tick(9_000), 1_000), []);
        assert_eq!(
            replicas.silent_followers(Offset(6), Tick(1_000), 1_000),
            [second]
        );
        replicas.expire_lag_time(second, 2);
        replicas.expire_lag_time(third, 2);
        let behind = replicas
            .followers
            .iter()
            .map(|follower| follower.has_fallen_behind(Offset(6), 30_000, Tick(2_000)));
        assert_eq!(Vec::from_iter(behind), [true, false]);
    }
}
