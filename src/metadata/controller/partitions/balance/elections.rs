//! Schedules the controller's periodic leader elections. This module is pure, and `server/node/ensemble/balancer.rs` owns the clock.
//!
//! Preferred leaders are restored by one command after another until a command has no effect, which means that the remaining preferred replicas
//! cannot lead yet. The check for partitions without a leader runs even if preferred leader election is disabled.

use crate::command::Command;
use crate::image::MetadataImage;
use crate::partitions::elect_leaders::away_from_preferred;
use dohle_base::config::BrokerConfig;
use dohle_base::state_machine::Tick;

/// A periodic task.
#[derive(Debug)]
struct Repeated {
    due: Tick,
}

impl Repeated {
    fn is_due(&mut self, now: Tick, interval_ms: i64) -> bool {
        let is_due = now >= self.due;
        if is_due {
            self.due = now.plus_ms(interval_ms.max(1));
        }
        is_due
    }
}

/// The periodic leader elections of one active controller.
#[derive(Debug)]
pub struct Elections {
    preferred: Repeated,
    unclean: Repeated,
    /// The maximum number of preferred elections per command. Other commands can run between two such commands.
    batch_size: u32,
    /// The number of partitions that their preferred replica did not lead before the last command. `None` between rounds of preferred elections.
    away: Option<usize>,
}

impl Elections {
    pub fn begin(now: Tick, config: &BrokerConfig, batch_size: u32) -> Self {
        Self {
            // Partition leaders may have been elected along with this controller, so wait a full interval before the first check.
            preferred: Repeated {
                due: now.plus_ms(interval_ms(config)),
            },
            unclean: Repeated { due: now },
            batch_size,
            away: None,
        }
    }

    /// Called when a rebalance completes. Preferred elections then run without waiting for the interval.
    pub fn on_settled(&mut self, now: Tick) {
        self.preferred.due = now;
    }

    /// The next command of the check that began at `now`. Call this after the previous command is decided. `None` ends the check.
    pub fn next(
        &mut self,
        image: &MetadataImage,
        config: &BrokerConfig,
        now: Tick,
    ) -> Option<Command> {
        // Unclean elections usually happen immediately. This periodic check covers those that become allowed when a controller with a different
        // config file takes over.
        let unclean_ms = config.unclean_leader_election_interval_ms;
        if self.unclean.is_due(now, unclean_ms) {
            return Some(Command::RebalanceLeaders(0));
        }
        if self.preferred.is_due(now, interval_ms(config)) && config.auto_leader_rebalance_enable {
            self.away = Some(usize::MAX);
        }
        let before = self.away?;
        let away = away_from_preferred(image);
        self.away = (0 < away && away < before).then_some(away);
        self.away
            .map(|_| Command::RebalanceLeaders(self.batch_size))
    }
}

fn interval_ms(config: &BrokerConfig) -> i64 {
    let seconds = config.leader_imbalance_check_interval_seconds;
    seconds.saturating_mul(1_000)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::records::{PartitionChangeRecord, Record};
    use crate::testing::{cluster_of, commit, fence, make, run, topic};
    use dohle_base::config::Origin;

    const BATCH_SIZE: u32 = 1_000;

    /// Every partition is led by its second replica.
    fn all_away(partitions: i32) -> MetadataImage {
        let mut image = cluster_of(&[(1, None), (2, None)]);
        make(&mut image, vec![topic("t", partitions, 2)]);
        let all = image.topic("t").unwrap();
        let away = all.partitions().map(|(partition, state)| {
            let mut change = PartitionChangeRecord::new(all.id, partition);
            change.leader = Some(state.replicas[1]);
            Record::PartitionChange(change)
        });
        let away: Vec<Record> = away.collect();
        commit(&mut image, &away);
        assert_eq!(away_from_preferred(&image), partitions as usize);
        image
    }

    /// Returns the number of preferred elections in each command of one check.
    fn look(
        elections: &mut Elections,
        image: &mut MetadataImage,
        config: &BrokerConfig,
        now: Tick,
    ) -> Vec<u32> {
        let mut batches = Vec::new();
        while let Some(Command::RebalanceLeaders(most)) = elections.next(image, config, now) {
            run(image, Command::RebalanceLeaders(most));
            batches.push(most);
        }
        batches
    }

    #[test]
    fn a_look_comes_after_its_interval_whenever_the_one_before_was() {
        let mut looks = Repeated { due: Tick(0) };
        let due = [0, 1, 99, 100, 350, 449, 450].map(|ms| looks.is_due(Tick(ms), 100));
        assert_eq!(due, [true, false, false, true, true, false, true]);
    }

    #[test]
    fn partitions_get_an_unclean_leader_though_preferred_ones_stay_away() {
        for (enabled, expected) in [("true", &[0, BATCH_SIZE][..]), ("false", &[0])] {
            let (mut image, mut config) = (all_away(2), BrokerConfig::default());
            let name = "auto.leader.rebalance.enable";
            config.set_static(name, enabled, Origin::File).unwrap();
            let mut elections = Elections::begin(Tick(0), &config, BATCH_SIZE);
            assert_eq!(look(&mut elections, &mut image, &config, Tick(0)), [0]);
            let later = Tick(0).plus_ms(interval_ms(&config));
            assert_eq!(look(&mut elections, &mut image, &config, later), expected);
        }
    }

    #[test]
    fn all_leaders_come_back_that_can() {
        for (gone, commands, left) in [(None, 3, 0), (Some(1), 1, 1_250)] {
            let (mut image, config) = (all_away(2_500), BrokerConfig::default());
            if let Some(gone) = gone {
                fence(&mut image, gone);
            }
            let mut elections = Elections::begin(Tick(0), &config, BATCH_SIZE);
            look(&mut elections, &mut image, &config, Tick(0));
            elections.on_settled(Tick(1));
            let batches = look(&mut elections, &mut image, &config, Tick(1));
            assert_eq!(
                (batches.len(), away_from_preferred(&image)),
                (commands, left),
                "without {gone:?}"
            );
        }
    }
}
