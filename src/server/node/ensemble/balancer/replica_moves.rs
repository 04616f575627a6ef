//! Drives `balance::rebalancer` while this node is the active controller. A new controller starts with no state.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use super::{CHECK_INTERVAL, PLANNING_SHARE, exchange, local_bytes, submit};
use crate::node::Node;
use dohle_base::memory::{Lease, Purpose, budget};
use dohle_base::types::{NodeId, Zxid};
use dohle_controller::balance::coordinators::grow;
use dohle_controller::balance::overview::Overview;
use dohle_controller::balance::rebalancer::{Actions, Inputs, Rebalancer};
use dohle_controller::balance::steps;
use dohle_controller::cluster::controller_key::ControllerKey;
use dohle_controller::command::{Command, MarkBrokers};
use dohle_controller::image::MetadataImage;
use dohle_host::clock::monotonic_clock;
use dohle_host::task::spawn_blocking;

/// Even after a slow plan, the next moves start within this time.
const MAX_PAUSE: Duration = Duration::from_secs(10);

struct Driver<'a> {
    node: &'a Arc<Node>,
    epoch: u32,
    elections_due: &'a AtomicBool,
    machine: Rebalancer,
    memory: Lease,
    unavailable_since: BTreeMap<NodeId, Instant>,
    /// The last overview that all active brokers received, and the epochs of those brokers.
    published: Option<(Overview, Vec<Zxid>)>,
}

pub(super) async fn run(node: &Arc<Node>, elections_due: &AtomicBool) {
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        if node.controller_id() != node.id {
            continue;
        }
        let mut driver = Driver {
            node,
            epoch: node.metadata.epoch(),
            elections_due,
            machine: Rebalancer::default(),
            memory: budget().charge(Purpose::Metadata, 0),
            unavailable_since: BTreeMap::new(),
            published: None,
        };
        while driver.is_controller() {
            let pause = driver.round().await;
            tokio::time::sleep(pause).await;
        }
        node.metadata.set_broker_weights(Default::default());
        driver.update_metrics(&Overview::default());
    }
}

impl Driver<'_> {
    fn is_controller(&self) -> bool {
        self.node.controller_id() == self.node.id && self.node.metadata.epoch() == self.epoch
    }

    /// Returns the pause before the next round.
    async fn round(&mut self) -> Duration {
        self.publish_key().await;
        let (image, config) = (self.node.metadata(), self.node.config());
        let timeout = Duration::from_millis(config.auto_rebalance_broker_gone_ms.unsigned_abs());
        let gone = self.long_fenced_brokers(&image, timeout);
        let max_moves = usize::try_from(config.auto_rebalance_partitions_at_once).unwrap_or(1);
        if let Some(command) = grow(&image, &config, max_moves) {
            submit(self.node, command).await;
            // A rebalance waits for the new replicas, but a repair does not.
            let has_started = !self.node.metadata().shows_the_same_as(&image);
            if has_started && gone.is_empty() && steps::task(&image, &gone, false).is_none() {
                return CHECK_INTERVAL;
            }
        }
        if config.auto_rebalance_enable
            && let Some(command) = mark_unsettled(&image, &gone)
        {
            submit(self.node, command).await;
        }
        let Some((actions, overview, took)) =
            self.step(gone).await.filter(|_| self.is_controller())
        else {
            return CHECK_INTERVAL;
        };
        if actions.has_planned {
            self.node.balancing.plans.fetch_add(1, Ordering::Relaxed);
            if let Some(plan) = overview
                .plan
                .as_ref()
                .filter(|_| !actions.commands.is_empty())
            {
                dohle_base::info!(
                    reason = %plan.cause.describe(),
                    moving = plan.running_moves,
                    to_come = plan.pending_moves,
                    bytes = plan.total_bytes,
                    "rebalancing replicas across brokers"
                );
            }
        }
        self.elections_due
            .fetch_or(actions.elects_leaders, Ordering::Relaxed);
        for command in actions.commands {
            log_cancellations(&command);
            submit(self.node, command).await;
        }
        if actions.awaits_reports {
            return Duration::ZERO;
        }
        self.update_metrics(&overview);
        self.publish(overview).await;
        (took * PLANNING_SHARE).clamp(CHECK_INTERVAL, MAX_PAUSE)
    }

    /// Also returns the computation time. `None` if the runtime is shutting down.
    async fn step(&mut self, gone: BTreeSet<NodeId>) -> Option<(Actions, Overview, Duration)> {
        let (config, now) = (self.node.config(), monotonic_clock());
        let round = match self.machine.report_request(&config, now) {
            Some(request) => Some(exchange::collect(self.node, request).await),
            None => None,
        };
        let (node, mut machine) = (Arc::clone(self.node), std::mem::take(&mut self.machine));
        // Planning 100,000 partitions is slow, so keep it off the threads that serve clients.
        let stepped = spawn_blocking(move || {
            let (started, image, config) = (Instant::now(), node.metadata(), node.config());
            let inputs = Inputs {
                image: &image,
                config: &config,
                gone: &gone,
                now,
            };
            if let Some(round) = round {
                machine.on_reports(&inputs, round);
            }
            let actions = machine.step(&inputs, &|topic, partition| {
                local_bytes(&node, topic, partition)
            });
            node.metadata
                .set_broker_weights(machine.broker_weights(&image));
            (
                (actions, machine.overview(&inputs), started.elapsed()),
                machine,
            )
        });
        let (result, machine) = stepped.await.ok()?;
        self.memory
            .resize(machine.heap_bytes(&self.node.metadata()));
        self.machine = machine;
        Some(result)
    }

    /// Lets a dedicated controller log in to the brokers.
    async fn publish_key(&self) {
        let key = self
            .node
            .own_keys
            .registered()
            .map(|public_key| ControllerKey {
                node: self.node.id,
                public_key,
            });
        if let Some(command) = key.and_then(|key| key.publish(&self.node.metadata())) {
            submit(self.node, command).await;
        }
    }

    async fn publish(&mut self, overview: Overview) {
        let image = self.node.metadata();
        let epochs: Vec<Zxid> = image
            .brokers()
            .filter(|broker| broker.is_active())
            .map(|broker| broker.epoch)
            .collect();
        let current = Some((overview.clone(), epochs));
        if current != self.published {
            let is_delivered = exchange::publish(self.node, self.epoch, overview).await;
            self.published = current.filter(|_| is_delivered);
        }
    }

    fn update_metrics(&self, overview: &Overview) {
        let plan = overview.plan.as_ref().filter(|plan| !plan.is_preview);
        let (copies, bytes) = plan.map_or((0, 0), |plan| {
            (plan.pending_copies, plan.total_bytes - plan.copied_bytes)
        });
        self.node
            .balancing
            .replicas_to_copy
            .store(copies, Ordering::Relaxed);
        self.node
            .balancing
            .remaining_bytes
            .store(bytes, Ordering::Relaxed);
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

fn log_cancellations(command: &Command) {
    if let Command::AlterReassignments(command) = command {
        for canceled in command
            .partitions
            .iter()
            .filter(|entry| entry.replicas.is_none())
        {
            dohle_base::warn!(topic = %canceled.topic, partition = %canceled.partition.0, "canceling a replica move: the destination lacks disk space, or is suspect");
        }
    }
}

/// Marks the brokers that are gone, so that they get replicas again if they do return.
fn mark_unsettled(image: &MetadataImage, gone: &BTreeSet<NodeId>) -> Option<Command> {
    let held = gone.iter().filter(|id| image.load(**id).replicas > 0);
    let unmarked = held.filter(|id| image.broker(**id).is_some_and(|broker| !broker.unsettled));
    let ids: Vec<NodeId> = unmarked.copied().collect();
    (!ids.is_empty()).then_some(Command::MarkBrokers(MarkBrokers {
        ids,
        draining: None,
        unsettled: Some(true),
    }))
}
