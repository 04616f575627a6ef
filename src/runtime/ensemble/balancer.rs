//! Automatic balancing by the controller: preferred leader elections, unclean elections where they are allowed, and replica rebalancing
//! when brokers join, leave permanently or are drained.
//!
//! The task runs on every node but acts only on the ensemble leader. `controller::balance` plans from the metadata image, and the task
//! submits the plan as ordinary commands. The only state kept here is how long each broker has been absent; a new leader starts counting
//! from zero.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use tokio::sync::watch;

use super::zab_settings;
use crate::clock::monotonic_clock;
use crate::long_work;
use crate::node::Node;
use dohle_base::types::{NodeId, PartitionId, TopicId};
use dohle_controller::balance::coordinators::{grow, spare_copies};
use dohle_controller::balance::elections::Elections;
use dohle_controller::balance::steps::{self, Steps, Task};
use dohle_controller::command::{Command, MarkBrokers, Reply};
use dohle_controller::disk_health;
use dohle_controller::elect_leaders::without_candidates;
use dohle_controller::image::MetadataImage;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The pause between plans is at least this multiple of the planning time, so large clusters are planned less often.
const PLANNING_SHARE: u32 = 20;
/// The maximum number of preferred leader elections per command.
const ELECTIONS: u32 = 1_000;

struct Balancer {
    node: Arc<Node>,
    unavailable_since: BTreeMap<NodeId, Instant>,
    elections: Elections,
    /// The last logged counts of moving and pending partitions.
    last_logged: Option<(usize, usize)>,
    /// Partitions that need an operator's decision and have already been logged.
    undecided: BTreeMap<TopicId, Vec<PartitionId>>,
    /// The computation time of the last round, excluding waits for handovers and commits.
    planning: Duration,
}

pub async fn run(node: Arc<Node>, mut shutdown: watch::Receiver<bool>) {
    let mut balancer = Balancer {
        elections: Elections::begin(monotonic_clock(), &node.config(), ELECTIONS),
        unavailable_since: BTreeMap::new(),
        last_logged: None,
        undecided: BTreeMap::new(),
        planning: Duration::ZERO,
        node,
    };
    let mut leads = false;
    let mut pause = CHECK_INTERVAL;
    loop {
        tokio::select! {
            () = tokio::time::sleep(pause) => {}
            // A dropped sender also means shutdown.
            _ = shutdown.wait_for(|stopping| *stopping) => return,
        }
        let led = std::mem::replace(
            &mut leads,
            balancer.node.controller_id() == balancer.node.id,
        );
        if !leads {
            balancer.unavailable_since.clear();
            balancer.undecided.clear();
            balancer.plans(0);
            continue;
        }
        if !led {
            balancer.elections =
                Elections::begin(monotonic_clock(), &balancer.node.config(), ELECTIONS);
        }
        balancer.avoid_impaired_disks().await;
        balancer.elect().await;
        let started = Instant::now();
        long_work::for_partitions(balancer.node.metadata().partition_count(), || {
            balancer.name_undecided()
        });
        balancer.planning = started.elapsed();
        balancer.spread().await;
        pause = CHECK_INTERVAL.max(balancer.planning * PLANNING_SHARE);
    }
}

impl Balancer {
    /// Moves leadership and ISR membership away from impaired disks. The controller already does so when a disk is reported as impaired. This check
    /// covers later changes: new partitions, replicas that catch up, and reports that a controller of an earlier release received.
    async fn avoid_impaired_disks(&self) {
        let image = self.node.metadata();
        if !disk_health::any_impaired(&image) {
            return;
        }
        let settings = zab_settings::controller_settings(&self.node.config());
        let changes = long_work::for_partitions(image.partition_count(), || {
            disk_health::reroute(&image, &settings)
        });
        if !changes.is_empty() {
            submit(&self.node, Command::RebalanceLeaders(0)).await;
        }
    }

    async fn elect(&mut self) {
        let (config, now) = (self.node.config(), monotonic_clock());
        while let Some(command) = self.elections.next(&self.node.metadata(), &config, now) {
            submit(&self.node, command).await;
        }
    }

    /// Logs each partition only once.
    fn name_undecided(&mut self) {
        let image = self.node.metadata();
        let now = without_candidates(&image);
        for (id, partitions) in &now {
            let logged = self.undecided.get(id).map_or(&[][..], Vec::as_slice);
            let new = partitions
                .iter()
                .filter(|partition| logged.binary_search(partition).is_err());
            let partitions: Vec<i32> = new.map(|entry| entry.0).collect();
            if let Some(topic) = image.topic_by_id(*id).filter(|_| !partitions.is_empty()) {
                dohle_base::warn!(
                    topic = %topic.name,
                    ?partitions,
                    "partitions have no leader: the last broker known to have all of their records has lost its disk. Start every broker \
                     that has a replica, then run kafka-leader-election.sh --election-type unclean. The new leader may be missing the \
                     latest records"
                );
            }
        }
        self.undecided = now;
    }

    async fn spread(&mut self) {
        let image = self.node.metadata();
        let config = self.node.config();
        let enabled = config.auto_rebalance_enable;
        let max_moves = usize::try_from(config.auto_rebalance_partitions_at_once).unwrap_or(1);
        if let Some(command) = grow(&image, &config, max_moves).filter(|_| enabled) {
            submit(&self.node, command).await;
            return;
        }
        let timeout = u64::try_from(config.auto_rebalance_broker_gone_ms).unwrap_or(u64::MAX);
        let gone = self.long_fenced_brokers(&image, Duration::from_millis(timeout));
        let Some(task) = steps::task(&image, &gone, enabled) else {
            self.plans(0);
            return;
        };
        if enabled {
            // Mark these brokers, so that they get replicas again if they do return.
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
        let started = Instant::now();
        let steps = look(&self.node, task).await;
        self.planning += started.elapsed();
        if let Some(steps) = steps {
            let (moving, to_come) = (steps.moving, steps.plan.moves.len());
            if self.last_logged.replace((moving, to_come)) != Some((moving, to_come)) && to_come > 0
            {
                dohle_base::info!(moving, to_come, "rebalancing replicas across brokers");
            }
            self.plans(
                steps
                    .plan
                    .moves
                    .iter()
                    .map(|planned_move| planned_move.copies)
                    .sum(),
            );
            let spared = spare_copies(&image, &steps.plan.stuck);
            for command in steps.commands.into_iter().chain(spared) {
                submit(&self.node, command).await;
            }
            if steps.is_settled {
                self.elections.on_settled(monotonic_clock());
            }
        }
    }

    fn plans(&self, copies: usize) {
        let shown = &self.node.replicas_to_copy;
        shown.store(copies, Ordering::Relaxed);
    }

    /// Returns the brokers that have been fenced for at least `timeout`.
    fn long_fenced_brokers(
        &mut self,
        image: &MetadataImage,
        timeout: Duration,
    ) -> BTreeSet<NodeId> {
        let away: BTreeSet<NodeId> = image.brokers().filter(|b| b.fenced).map(|b| b.id).collect();
        self.unavailable_since.retain(|id, _| away.contains(id));
        for id in away {
            self.unavailable_since
                .entry(id)
                .or_insert_with(Instant::now);
        }
        let gone = self.unavailable_since.iter();
        let gone = gone.filter(|(_, since)| since.elapsed() >= timeout);
        gone.map(|(id, _)| *id).collect()
    }
}

/// Plans the next steps of a task. Returns `None` if the runtime is shutting down.
pub async fn look(node: &Arc<Node>, task: Task) -> Option<Steps> {
    let node = Arc::clone(node);
    // Planning 100,000 partitions is slow, so keep it off the threads that serve clients.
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
        let max_moves = usize::try_from(node.config().auto_rebalance_partitions_at_once);
        steps::next(&node.metadata(), &task, max_moves.unwrap_or(1), &bytes)
    });
    planning.await.ok()
}

async fn submit(node: &Node, command: Command) {
    match node.submit(command).await {
        Ok(Reply::AlterReassignments(results)) => {
            for error in results.into_iter().filter_map(Result::err) {
                dohle_base::warn!(%error, "cannot reassign a replica; leaving it in place");
            }
        }
        Ok(Reply::Done(Err(error))) => {
            dohle_base::warn!(%error, "cannot reassign replicas at the moment")
        }
        Ok(_) => {}
        Err(error) => dohle_base::debug!(%error, "request to the controller failed"),
    }
}
