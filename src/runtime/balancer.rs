//! What the controller does of its own accord for an even cluster: preferred leaders come back, partitions without a leader get
//! one where an unclean one is allowed, and replicas are spread when brokers come, go for good or are to be emptied.
//!
//! A task of every node that does something only while its node leads the ensemble. What is to be done is decided by
//! `controller::balance` from the image, and asked for as anybody would ask; nothing is kept here but since when brokers
//! are away, which a new leader counts anew.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use tokio::sync::watch;

use super::long_work;
use super::node::Node;
use crate::config::BrokerConfig;
use crate::controller::balance::coordinators::{missing_copies, missing_min_isr, spare_copies};
use crate::controller::balance::steps::{self, Steps, Task};
use crate::controller::command::{Command, MarkBrokers, Reply};
use crate::controller::elect_leaders::{away_from_preferred, without_candidates};
use crate::controller::image::MetadataImage;
use crate::controller::topics::{CONSUMER_OFFSETS, SHARE_GROUP_STATE, TRANSACTION_STATE};
use crate::types::{NodeId, PartitionId, TopicId};

const LOOK_EVERY: Duration = Duration::from_secs(1);
/// Of the time that planning takes: a large cluster is planned for more seldom.
const PLANNING_SHARE: u32 = 20;
/// Preferred leaders that come back in one command: others are decided between two of them.
const ELECTIONS: u32 = 1_000;

/// What is done again and again, with a time between.
struct Repeated {
    due: Instant,
}

impl Repeated {
    fn is_due(&mut self, now: Instant, interval: Duration) -> bool {
        let is_due = now >= self.due;
        if is_due {
            self.due = now.checked_add(interval).unwrap_or(now);
        }
        is_due
    }
}

/// When partitions are looked through for those that should have another leader.
struct Elections {
    preferred: Repeated,
    unclean: Repeated,
}

impl Elections {
    fn begin(now: Instant, config: &BrokerConfig) -> Self {
        Self {
            // Whoever was elected with this leader has just begun: the first look comes after a whole interval.
            preferred: Repeated {
                due: now + Self::interval(config),
            },
            unclean: Repeated { due: now },
        }
    }

    fn interval(config: &BrokerConfig) -> Duration {
        let seconds = config.leader_imbalance_check_interval_seconds;
        Duration::from_secs(u64::try_from(seconds).unwrap_or(1).max(1))
    }

    fn is_preferred_due(&mut self, now: Instant, config: &BrokerConfig) -> bool {
        self.preferred.is_due(now, Self::interval(config)) && config.auto_leader_rebalance_enable
    }

    /// Whatever is said of preferred leaders.
    fn is_unclean_due(&mut self, now: Instant, config: &BrokerConfig) -> bool {
        let interval = config.unclean_leader_election_interval_ms;
        let interval = Duration::from_millis(u64::try_from(interval).unwrap_or(1));
        self.unclean.is_due(now, interval)
    }
}

/// Leaders come back by one command after the other, until none has any effect: those that are left cannot lead now.
struct ComingBack {
    away: usize,
}

impl ComingBack {
    const BEGINS: Self = Self { away: usize::MAX };

    fn goes_on(&mut self, image: &MetadataImage) -> bool {
        let before = std::mem::replace(&mut self.away, away_from_preferred(image));
        self.away > 0 && self.away < before
    }
}

struct Balancer {
    node: Arc<Node>,
    away_since: BTreeMap<NodeId, Instant>,
    elections: Elections,
    /// How many partitions were moving and to come when that was last logged.
    told: Option<(usize, usize)>,
    /// Partitions that wait for somebody's decision, as the log has named them.
    undecided: BTreeMap<TopicId, Vec<PartitionId>>,
}

/// The task's life.
pub async fn run(node: Arc<Node>, mut shutdown: watch::Receiver<bool>) {
    let mut balancer = Balancer {
        elections: Elections::begin(Instant::now(), &node.config()),
        away_since: BTreeMap::new(),
        told: None,
        undecided: BTreeMap::new(),
        node,
    };
    let mut leads = false;
    let mut pause = LOOK_EVERY;
    loop {
        tokio::select! {
            () = tokio::time::sleep(pause) => {}
            // The sender gone means the same.
            _ = shutdown.wait_for(|stopping| *stopping) => return,
        }
        let led = std::mem::replace(
            &mut leads,
            balancer.node.controller_id() == balancer.node.id,
        );
        if !leads {
            balancer.away_since.clear();
            balancer.undecided.clear();
            balancer.plans(0);
            continue;
        }
        if !led {
            balancer.elections = Elections::begin(Instant::now(), &balancer.node.config());
        }
        let started = Instant::now();
        balancer.elect_uncleanly().await;
        long_work::for_partitions(balancer.node.metadata().partition_count(), || {
            balancer.name_undecided()
        });
        balancer.elect_preferred().await;
        balancer.spread().await;
        pause = LOOK_EVERY.max(started.elapsed() * PLANNING_SHARE);
    }
}

impl Balancer {
    async fn elect_preferred(&mut self) {
        let config = self.node.config();
        if !self.elections.is_preferred_due(Instant::now(), &config) {
            return;
        }
        let mut leaders = ComingBack::BEGINS;
        while leaders.goes_on(&self.node.metadata()) {
            submit(&self.node, Command::RebalanceLeaders(ELECTIONS)).await;
        }
    }

    /// Whoever may lead uncleanly mostly does so at once. This finds what a new controller's own file allows.
    async fn elect_uncleanly(&mut self) {
        let config = self.node.config();
        if self.elections.is_unclean_due(Instant::now(), &config) {
            submit(&self.node, Command::RebalanceLeaders(0)).await;
        }
    }

    /// Each once.
    fn name_undecided(&mut self) {
        let image = self.node.metadata();
        let now = without_candidates(&image);
        for (id, partitions) in &now {
            let told = self.undecided.get(id).map_or(&[][..], Vec::as_slice);
            let new = partitions
                .iter()
                .filter(|one| told.binary_search(one).is_err());
            let partitions: Vec<i32> = new.map(|one| one.0).collect();
            if let Some(topic) = image.topic_by_id(*id).filter(|_| !partitions.is_empty()) {
                tracing::warn!(
                    topic = %topic.name,
                    ?partitions,
                    "these partitions have no leader: the server that was last known to have all of their records has lost its disk. Start every server \
                     that has a copy, then run kafka-leader-election.sh --election-type unclean. The copy that leads from then on may lack the last records"
                );
            }
        }
        self.undecided = now;
    }

    async fn spread(&mut self) {
        let image = self.node.metadata();
        let config = self.node.config();
        let enabled = config.auto_rebalance_enable;
        let at_once = usize::try_from(config.auto_rebalance_partitions_at_once).unwrap_or(1);
        let wanted = [
            (CONSUMER_OFFSETS, config.offsets_topic_replication_factor),
            (
                TRANSACTION_STATE,
                config.transaction_state_log_replication_factor,
            ),
            (
                SHARE_GROUP_STATE,
                config.share_coordinator_state_topic_replication_factor,
            ),
        ];
        let min_isr = [
            (TRANSACTION_STATE, config.transaction_state_log_min_isr),
            (
                SHARE_GROUP_STATE,
                config.share_coordinator_state_topic_min_isr.into(),
            ),
        ];
        let missing = missing_copies(&image, &wanted, at_once).or_else(|| {
            let mut topics = min_isr.into_iter();
            topics.find_map(|(name, wanted)| missing_min_isr(&image, name, wanted))
        });
        if let Some(command) = missing.filter(|_| enabled) {
            submit(&self.node, command).await;
            return;
        }
        let patience = u64::try_from(config.auto_rebalance_broker_gone_ms).unwrap_or(u64::MAX);
        let gone = self.gone(&image, Duration::from_millis(patience));
        let Some(task) = steps::task(&image, &gone, enabled) else {
            self.plans(0);
            return;
        };
        if enabled {
            // Should one come back all the same, it is to be filled again.
            let held = gone.iter().filter(|id| image.load(**id).replicas > 0);
            let unmarked = held.filter(|id| image.broker(**id).is_some_and(|b| !b.unsettled));
            let ids: Vec<NodeId> = unmarked.copied().collect();
            if !ids.is_empty() {
                let (draining, unsettled) = (None, Some(true));
                let mark = MarkBrokers {
                    ids,
                    draining,
                    unsettled,
                };
                submit(&self.node, Command::MarkBrokers(mark)).await;
            }
        }
        if let Some(steps) = look(&self.node, task).await {
            let (moving, to_come) = (steps.moving, steps.plan.moves.len());
            if self.told.replace((moving, to_come)) != Some((moving, to_come)) && to_come > 0 {
                tracing::info!(
                    moving,
                    to_come,
                    "replicas are moved so that brokers have equally many"
                );
            }
            self.plans(steps.plan.moves.iter().map(|one| one.copies).sum());
            let spared = spare_copies(&image, &steps.plan.stuck);
            for command in steps.commands.into_iter().chain(spared) {
                submit(&self.node, command).await;
            }
            if steps.is_settled {
                self.elections.preferred.due = Instant::now();
            }
        }
    }

    fn plans(&self, copies: usize) {
        let shown = &self.node.replicas_to_copy;
        shown.store(copies, Ordering::Relaxed);
    }

    /// Brokers that have been away for longer than anybody waits.
    fn gone(&mut self, image: &MetadataImage, patience: Duration) -> BTreeSet<NodeId> {
        let away: BTreeSet<NodeId> = image.brokers().filter(|b| b.fenced).map(|b| b.id).collect();
        self.away_since.retain(|id, _| away.contains(id));
        for id in away {
            self.away_since.entry(id).or_insert_with(Instant::now);
        }
        let gone = self.away_since.iter();
        let gone = gone.filter(|(_, since)| since.elapsed() >= patience);
        gone.map(|(id, _)| *id).collect()
    }
}

/// What is to be done for a task, as of now. `None` when the runtime ends.
pub async fn look(node: &Arc<Node>, task: Task) -> Option<Steps> {
    let node = Arc::clone(node);
    // A hundred thousand partitions take a while: not on a thread that serves clients.
    let planning = tokio::task::spawn_blocking(move || {
        let partitions = node.partitions.all();
        let sizes: BTreeMap<(TopicId, PartitionId), u64> = partitions
            .iter()
            .map(|partition| {
                let bytes = partition.with_log(|log| log.size_bytes());
                ((partition.topic_id, partition.index), bytes)
            })
            .collect();
        let bytes = |topic, partition| sizes.get(&(topic, partition)).copied().unwrap_or(0);
        let at_once = usize::try_from(node.config().auto_rebalance_partitions_at_once);
        steps::next(&node.metadata(), &task, at_once.unwrap_or(1), &bytes)
    });
    planning.await.ok()
}

async fn submit(node: &Node, command: Command) {
    match node.submit(command).await {
        Ok(Reply::AlterReassignments(results)) => {
            for error in results.into_iter().filter_map(Result::err) {
                tracing::warn!(%error, "a replica cannot be moved and stays where it is");
            }
        }
        Ok(Reply::Done(Err(error))) => {
            tracing::warn!(%error, "replicas cannot be moved between brokers now")
        }
        Ok(_) => {}
        Err(error) => tracing::debug!(%error, "the controller could not be asked"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Origin;
    use crate::controller::records::{PartitionChangeRecord, Record};
    use crate::controller::testing::{cluster_of, commit, fence, make, run, topic};

    #[test]
    fn a_look_comes_after_its_interval_whenever_the_one_before_was() {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let mut looks = Repeated { due: start };
        let interval = Duration::from_millis(100);
        let due = [0, 1, 99, 100, 350, 449, 450].map(|ms| looks.is_due(at(ms), interval));
        assert_eq!(due, [true, false, false, true, true, false, true]);
    }

    #[test]
    fn partitions_get_an_unclean_leader_though_preferred_ones_stay_away() {
        let start = Instant::now();
        for enabled in [true, false] {
            let mut config = BrokerConfig::default();
            let (name, value) = ("auto.leader.rebalance.enable", enabled.to_string());
            config.set_static(name, &value, Origin::File).unwrap();
            let mut elections = Elections::begin(start, &config);
            assert!(elections.is_unclean_due(start, &config));
            assert!(!elections.is_preferred_due(start, &config));
            let later = start + Elections::interval(&config);
            assert!(elections.is_unclean_due(later, &config));
            assert_eq!(elections.is_preferred_due(later, &config), enabled);
        }
    }

    #[test]
    fn all_leaders_come_back_that_can() {
        const PARTITIONS: i32 = 2_500;
        for (gone, commands, left) in [(None, 3, 0), (Some(1), 1, 1_250)] {
            let mut image = cluster_of(&[(1, None), (2, None)]);
            make(&mut image, vec![topic("t", PARTITIONS, 2)]);
            let all = image.topic("t").unwrap();
            let away = all.partitions().map(|(partition, state)| {
                let mut change = PartitionChangeRecord::new(all.id, partition);
                change.leader = Some(state.replicas[1]);
                Record::PartitionChange(change)
            });
            let away: Vec<Record> = away.collect();
            commit(&mut image, &away);
            assert_eq!(away_from_preferred(&image), PARTITIONS as usize);
            if let Some(gone) = gone {
                fence(&mut image, gone);
            }
            let mut leaders = ComingBack::BEGINS;
            let mut submitted = 0;
            while leaders.goes_on(&image) {
                run(&mut image, Command::RebalanceLeaders(ELECTIONS));
                submitted += 1;
            }
            assert_eq!(
                (submitted, leaders.away),
                (commands, left),
                "without {gone:?}"
            );
        }
    }
}
