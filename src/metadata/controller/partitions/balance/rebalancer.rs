//! The active controller's state machine for rebalancing. It decides when to collect load reports, when to plan, and which moves to start.
//! `server/node/ensemble/balancer/replica_moves.rs` drives it.
//!
//! A plan is kept until it is complete or its premises change. A plan without moves is not computed again until the metadata or the load has
//! changed. None of this state is durable: the image tells a new controller about new and draining brokers, and reports tell it the rest.

use std::collections::BTreeSet;

use super::coordinators::spare_copies;
use super::imbalance::Imbalances;
use super::load::{ClusterLoad, Goal, Round};
use super::overview::{BrokerUsage, Cause, Overview};
use super::reports::{NoReport, ReportRequest};
use super::rollout::{Rollout, cancel_moves_to_suspects, cancel_moves_without_space};
use super::weighted::{self, Request};
use super::{Scope, emptied, steps};
use crate::brokers::capacity::{Capacity, admin_only_brokers};
use crate::command::{Command, MarkBrokers};
use crate::image::MetadataImage;
use crate::topics::placement::BrokerWeights;
use dohle_base::config::{BrokerConfig, RebalanceMode, TopicPattern};
use dohle_base::state_machine::Tick;
use dohle_base::types::{NodeId, PartitionId, TopicId};

const REPORTS_PER_WINDOW: i64 = 30;
/// The interval between reports while replicas are being copied, and the shortest interval at other times.
const PROGRESS_INTERVAL_MS: i64 = 1_000;
/// A longer window must not delay the relief of a filling disk.
const MAX_REPORT_INTERVAL_MS: i64 = 60_000;
/// How long a drain or a new broker waits for missing reports before the plan uses only counts.
const MAX_REPORT_WAIT_MS: i64 = 15_000;
/// How often a repair that the current plan omits is planned again. Other moves can keep that plan from ever finishing.
const REPAIR_RETRY_MS: i64 = 60_000;
/// The change in a broker's relative load or disk use after which a plan without moves is computed again.
const SIGNIFICANT_CHANGE: f64 = 0.02;
/// An estimate of the planner's working memory for a partition with three replicas.
const PLANNING_BYTES: usize = 400;

pub struct Inputs<'a> {
    pub image: &'a MetadataImage,
    pub config: &'a BrokerConfig,
    /// The brokers that are not expected to return.
    pub gone: &'a BTreeSet<NodeId>,
    pub now: Tick,
}

#[derive(Debug, Default)]
pub struct Actions {
    pub commands: Vec<Command>,
    /// Preferred leaders have changed, so preferred elections should run.
    pub elects_leaders: bool,
    /// The next step should follow the next reports without a pause.
    pub awaits_reports: bool,
    pub has_planned: bool,
}

/// A plan is replaced when one of these changes.
#[derive(Debug, Clone, PartialEq)]
struct Premises {
    cause: Cause,
    leaving: BTreeSet<NodeId>,
    /// Each broker's rack, whether it accepts replicas, and whether it is unsettled.
    brokers: Vec<(NodeId, Option<String>, bool, bool)>,
    capacities: Vec<(NodeId, Capacity)>,
    emptied: BTreeSet<NodeId>,
    partition_count: usize,
    /// Rebalancing is paused, so the plan is only displayed.
    is_preview: bool,
    is_enabled: bool,
    mode: RebalanceMode,
    disk_percent: i32,
    throttled_rate: i64,
    excluded: Option<TopicPattern>,
}

/// The situation in which a plan had no moves.
#[derive(Debug)]
struct DeadEnd {
    premises: Premises,
    image: MetadataImage,
    levels: Vec<f64>,
}

#[derive(Debug, Default)]
pub struct Rebalancer {
    load: ClusterLoad,
    imbalances: Imbalances,
    current: Option<(Premises, Rollout)>,
    /// At most one for each cause.
    dead_ends: Vec<DeadEnd>,
    /// The filling disks that the current plan knows of.
    known_filling: BTreeSet<NodeId>,
    stuck: Vec<(NodeId, TopicId, PartitionId)>,
    without_space: usize,
    without_capacity: usize,
    planned_at: Tick,
    /// When to request the sizes of idle partitions again.
    sizes_due: Tick,
    /// All sizes have been requested since the last step.
    has_fresh_sizes: bool,
    is_about_to_plan: bool,
    /// Since when every round of reports has had an unreachable broker.
    unreachable_since: Option<Tick>,
    /// The files of moved replicas are deleted with a delay, so disks look fuller than they are until then.
    relief_due: Tick,
}

/// The interval between load reports while no replica moves.
pub fn report_interval_ms(config: &BrokerConfig) -> i64 {
    (config.auto_rebalance_window_ms / REPORTS_PER_WINDOW)
        .clamp(PROGRESS_INTERVAL_MS, MAX_REPORT_INTERVAL_MS)
}

impl Rebalancer {
    /// The request to send to all active brokers before the next step, if one is due.
    pub fn report_request(&self, config: &BrokerConfig, now: Tick) -> Option<ReportRequest> {
        let running = || {
            self.current
                .iter()
                .flat_map(|(_, rollout)| rollout.running())
        };
        let interval_ms = match running().next() {
            Some(_) => PROGRESS_INTERVAL_MS,
            None => report_interval_ms(config),
        };
        let all_partitions = now >= self.sizes_due;
        let is_due = all_partitions
            || self
                .load
                .reported_at
                .is_none_or(|at| now >= at.plus_ms(interval_ms));
        (is_due && config.auto_rebalance_mode == RebalanceMode::Load).then(|| ReportRequest {
            all_partitions,
            copying: running().map(|key| (key, ())).collect(),
            cluster_uptime_ms: self.load.cluster_uptime_ms,
        })
    }

    pub fn on_reports(&mut self, inputs: &Inputs<'_>, round: Round) {
        let Inputs {
            image, config, now, ..
        } = *inputs;
        let is_new = |id| !self.load.usage.contains_key(id) || self.load.missing.contains_key(id);
        if round.request.all_partitions {
            self.sizes_due = now.plus_ms(config.auto_rebalance_window_ms);
            self.has_fresh_sizes = true;
        } else if round
            .reports
            .iter()
            .any(|(id, report)| report.is_ok() && is_new(id))
        {
            self.sizes_due = now;
        }
        let elapsed_ms = self.load.on_round(image, config, now, round);
        let any_unreachable = self
            .load
            .missing
            .values()
            .any(|reason| *reason == NoReport::Unreachable);
        self.unreachable_since = any_unreachable.then(|| self.unreachable_since.unwrap_or(now));
        if self.is_whole(image) {
            self.imbalances.observe(&self.load, config, elapsed_ms);
        }
    }

    /// Whether every broker with replicas is running and reports its load.
    fn is_whole(&self, image: &MetadataImage) -> bool {
        self.load.is_complete() && are_all_running(image)
    }

    /// `local_bytes` gives the sizes of this node's own replicas, which a plan without reports uses to prefer small partitions.
    pub fn step(
        &mut self,
        inputs: &Inputs<'_>,
        local_bytes: &dyn Fn(TopicId, PartitionId) -> u64,
    ) -> Actions {
        let Inputs {
            image, config, now, ..
        } = *inputs;
        let mut actions = Actions::default();
        if config.auto_rebalance_mode == RebalanceMode::Count {
            (self.load, self.imbalances, self.sizes_due) = Default::default();
        }
        let has_fresh_sizes = std::mem::take(&mut self.has_fresh_sizes);
        self.observe(inputs, &mut actions);
        actions.commands.extend(self.cancel_moves(inputs));
        actions.commands.extend(cancel_moves_to_suspects(image));
        if self.without_space + self.without_capacity > 0
            && steps::task(image, inputs.gone, true).is_none()
        {
            (self.without_space, self.without_capacity) = (0, 0);
        }
        let Some(premises) = self.premises(inputs) else {
            (self.current, self.is_about_to_plan) = (None, false);
            actions.commands.extend(self.drop_spare_replicas(inputs));
            return actions;
        };
        let is_current = self
            .current
            .as_ref()
            .is_some_and(|(known, _)| *known == premises);
        let filling = self.filling();
        self.known_filling.retain(|id| filling.contains(id));
        if !is_current || filling != self.known_filling || self.is_repair_overdue(inputs) {
            if config.auto_rebalance_mode == RebalanceMode::Load {
                let is_late = self
                    .unreachable_since
                    .is_some_and(|since| now < since.plus_ms(MAX_REPORT_WAIT_MS));
                self.is_about_to_plan = true;
                if !has_fresh_sizes || is_late {
                    (self.sizes_due, actions.awaits_reports) = (now, !has_fresh_sizes);
                    return actions;
                }
            }
            self.plan(inputs, premises, local_bytes);
            actions.has_planned = true;
        }
        if let Some((premises, rollout)) =
            self.current.take_if(|(_, rollout)| rollout.is_finished())
        {
            self.finish(inputs, premises, &rollout, &mut actions);
        } else if let Some((premises, rollout)) = &mut self.current
            && !premises.is_preview
            && (rollout.is_repairing() || !has_unfenced_admin_only_broker(image))
        {
            actions
                .commands
                .extend(rollout.start_moves(image, config, &self.load));
        }
        actions.commands.extend(self.drop_spare_replicas(inputs));
        actions
    }

    fn is_repair_overdue(&self, inputs: &Inputs<'_>) -> bool {
        let image = inputs.image;
        self.current.as_ref().is_some_and(|(premises, rollout)| {
            let must_leave =
                |id: &NodeId| premises.leaving.contains(id) || image.broker(*id).is_none();
            let needs_relief = premises.cause == Cause::FillingDisk
                && inputs.now >= self.relief_due
                && !self.known_filling.is_empty();
            inputs.now >= self.planned_at.plus_ms(REPAIR_RETRY_MS)
                && !premises.is_preview
                && !rollout.is_finished()
                && !rollout.is_repairing()
                && (needs_relief
                    || image
                        .loads
                        .iter()
                        .any(|(id, load)| load.replicas > 0 && must_leave(id)))
        })
    }

    fn observe(&mut self, inputs: &Inputs<'_>, actions: &mut Actions) {
        let Inputs {
            image, config, now, ..
        } = *inputs;
        let is_active = |premises: &Premises, rollout: &Rollout| {
            !premises.is_preview || rollout.running().next().is_some()
        };
        let Some((_, rollout)) = self
            .current
            .as_mut()
            .filter(|(premises, rollout)| is_active(premises, rollout))
        else {
            return;
        };
        let (moves, bytes) = (rollout.completed_moves, rollout.completed_bytes);
        rollout.observe(image, &self.load);
        actions.elects_leaders = rollout.completed_moves > moves && rollout.cause != Cause::Drain;
        if rollout.completed_bytes > bytes {
            let interval_ms = report_interval_ms(config);
            self.relief_due = now
                .plus_ms(config.log_segment_delete_delay_ms)
                .plus_ms(2 * interval_ms);
            self.sizes_due = self.sizes_due.min(now.plus_ms(interval_ms));
        }
    }

    /// Acts only on fresh reports, and visits no partition while the cluster is at rest.
    fn cancel_moves(&self, inputs: &Inputs<'_>) -> Option<Command> {
        let is_at_risk =
            self.current.is_some() || self.load.disks.values().any(|disk| disk.is_filling());
        if !is_at_risk || self.load.reported_at != Some(inputs.now) {
            return None;
        }
        cancel_moves_without_space(inputs.image, &self.load)
    }

    /// Lets a drain finish if only replicas of internal topics have no destination.
    fn drop_spare_replicas(&mut self, inputs: &Inputs<'_>) -> Option<Command> {
        let image = inputs.image;
        self.stuck.retain(|(broker, topic, partition)| {
            let state = super::load::state_of(image, (*topic, *partition));
            state.is_some_and(|state| state.replicas.contains(broker))
                && image.broker(*broker).is_some_and(|broker| broker.draining)
        });
        spare_copies(image, &self.stuck)
    }

    /// The brokers whose disks are filling up, unless all brokers share one disk.
    fn filling(&self) -> BTreeSet<NodeId> {
        let has_other_disks = self.load.disks.values().any(|disk| disk.pool > 0);
        let disks = self
            .load
            .disks
            .iter()
            .filter(|(_, disk)| has_other_disks && disk.is_filling());
        disks.map(|(id, _)| *id).collect()
    }

    /// The premises of the most urgent rebalance that is due and not known to be futile.
    fn premises(&self, inputs: &Inputs<'_>) -> Option<Premises> {
        let Inputs {
            image,
            config,
            gone,
            now,
        } = *inputs;
        let is_enabled = config.auto_rebalance_enable;
        let required = steps::task(image, gone, is_enabled);
        let is_preview = !is_enabled && required.is_none();
        let task = required.or_else(|| steps::task(image, gone, true));
        let mut causes = Vec::from_iter(task.as_ref().map(|task| match task.scope {
            Scope::Everything => Cause::Requested,
            Scope::Leaving => Cause::Drain,
        }));
        if (is_enabled || is_preview) && config.auto_rebalance_mode == RebalanceMode::Load {
            let ongoing = self.current.as_ref().map(|(premises, _)| premises.cause);
            causes.extend(ongoing.filter(|cause| match cause {
                Cause::Requested | Cause::Drain => false,
                Cause::FillingDisk => !is_preview || !self.filling().is_empty(),
                Cause::UnevenTraffic | Cause::UnevenBytes => {
                    is_enabled && self.was_enabled() && are_all_running(image)
                }
            }));
            if self.load.is_complete() && now >= self.relief_due && !self.filling().is_empty() {
                causes.push(Cause::FillingDisk);
            }
            let due = self
                .imbalances
                .waits(&self.load, config)
                .filter(|(wait_ms, _)| *wait_ms == 0 && self.is_whole(image));
            causes.extend(due.map(|(_, goal)| cause_of(goal)));
            causes.dedup();
        }
        let leaving = task.map_or_else(|| steps::drained_brokers(image), |task| task.leaving);
        let mut candidates = causes.into_iter().map(|cause| Premises {
            cause,
            leaving: leaving.clone(),
            brokers: Vec::from_iter(image.brokers().map(|broker| {
                (
                    broker.id,
                    broker.rack.clone(),
                    image.is_proved(broker.id) && broker.takes_replicas(),
                    broker.unsettled,
                )
            })),
            capacities: image
                .service_records::<Capacity>()
                .map(|(node, capacity)| (node, capacity.coarse(image)))
                .collect(),
            emptied: emptied::brokers(image),
            partition_count: image.partition_count(),
            is_preview,
            is_enabled,
            mode: config.auto_rebalance_mode,
            disk_percent: config.auto_rebalance_disk_percent,
            throttled_rate: config.auto_rebalance_throttled_rate,
            excluded: config.auto_rebalance_exclude_topics.clone(),
        });
        candidates.find(|premises| !self.is_dead_end(image, premises))
    }

    fn was_enabled(&self) -> bool {
        self.current
            .as_ref()
            .is_some_and(|(premises, _)| premises.is_enabled)
    }

    fn levels(&self) -> Vec<f64> {
        let loads = self
            .load
            .usage
            .values()
            .flat_map(|usage| [usage.bytes.deviation(), usage.traffic.deviation()]);
        loads
            .chain(self.load.disks.values().map(|disk| disk.used_fraction()))
            .collect()
    }

    fn is_dead_end(&self, image: &MetadataImage, premises: &Premises) -> bool {
        self.dead_ends.iter().any(|known| {
            known.premises == *premises
                && known.image.shows_the_same_as(image)
                && self
                    .levels()
                    .iter()
                    .zip(&known.levels)
                    .all(|(now, then)| (now - then).abs() < SIGNIFICANT_CHANGE)
        })
    }

    fn plan(
        &mut self,
        inputs: &Inputs<'_>,
        premises: Premises,
        local_bytes: &dyn Fn(TopicId, PartitionId) -> u64,
    ) {
        let load = Some(&self.load).filter(|load| load.is_complete());
        let filling = self.filling();
        let request = Request {
            cause: premises.cause,
            leaving: &premises.leaving,
            load,
            relieves_disks: premises.is_enabled || premises.is_preview,
        };
        let bytes = |topic, partition| match load {
            Some(load) => load.bytes((topic, partition)),
            None => local_bytes(topic, partition),
        };
        let outcome = weighted::plan(inputs.image, inputs.config, &request, &bytes);
        let evacuated = &premises.leaving | &filling;
        let mut rollout = Rollout::new(inputs.image, premises.cause, outcome.moves, &evacuated);
        if let Some((_, replaced)) = self
            .current
            .as_ref()
            .filter(|(known, _)| known.cause == premises.cause)
        {
            (rollout.completed_moves, rollout.completed_bytes) =
                (replaced.completed_moves, replaced.completed_bytes);
        }
        (self.stuck, self.without_space) = (outcome.stuck, outcome.without_space);
        (self.without_capacity, self.planned_at) = (outcome.without_capacity, inputs.now);
        self.known_filling = filling;
        self.is_about_to_plan = false;
        self.dead_ends
            .retain(|known| known.premises.cause != premises.cause);
        self.current = Some((premises, rollout));
    }

    fn finish(
        &mut self,
        inputs: &Inputs<'_>,
        premises: Premises,
        rollout: &Rollout,
        actions: &mut Actions,
    ) {
        if rollout.completed_moves > 0 {
            self.sizes_due = inputs.now;
        }
        match premises.cause {
            Cause::Requested if !rollout.is_partial && !premises.is_preview => {
                actions
                    .commands
                    .push(end_requested_rebalance(inputs.image, &premises.emptied));
                actions.elects_leaders = true;
                self.imbalances = Imbalances::default();
                return;
            }
            Cause::UnevenTraffic => self.imbalances.reset(Goal::Traffic),
            Cause::UnevenBytes => self.imbalances.reset(Goal::Bytes),
            _ => {}
        }
        if actions.has_planned {
            self.dead_ends.push(DeadEnd {
                premises,
                image: inputs.image.clone(),
                levels: self.levels(),
            });
        }
    }

    /// The weights for placing new partitions.
    pub fn broker_weights(&self, image: &MetadataImage) -> BrokerWeights {
        self.load.broker_weights(image)
    }

    /// Includes the working memory of a plan that the next step will compute.
    pub fn heap_bytes(&self, image: &MetadataImage) -> usize {
        self.load.heap_bytes(image)
            + usize::from(self.is_about_to_plan) * image.partition_count() * PLANNING_BYTES
            + self
                .current
                .as_ref()
                .map_or(0, |(_, rollout)| rollout.heap_bytes())
    }

    pub fn overview(&self, inputs: &Inputs<'_>) -> Overview {
        let loads = self.load.disks.iter().filter_map(|(id, disk)| {
            let usage = self
                .load
                .usage
                .get(id)
                .filter(|_| self.load.is_complete())?;
            Some(BrokerUsage {
                id: id.0,
                bytes: usage.bytes.load as u64,
                target_bytes: usage.bytes.share as u64,
                traffic_bytes_per_second: usage.recent_traffic as u64,
                disk_percent: (disk.used_fraction() * 100.0) as u8,
            })
        });
        Overview {
            loads: loads.collect(),
            plan: self.current.as_ref().map(|(premises, rollout)| {
                rollout.progress(inputs.image, &self.load, premises.is_preview)
            }),
            replicas_without_space: self.without_space,
            notes: self.notes(inputs),
        }
    }

    fn notes(&self, inputs: &Inputs<'_>) -> Vec<String> {
        let mut notes = Vec::new();
        if inputs.config.auto_rebalance_mode == RebalanceMode::Count {
            notes.push("Balancing uses only counts (auto.rebalance.mode=count).".to_owned());
        }
        notes.extend(self.load.missing.iter().map(|(id, reason)| match reason {
            NoReport::Unsupported => format!("Broker {id} does not support load reports. Balancing uses only counts."),
            NoReport::Unreachable => format!("Broker {id} did not send its load report. Balancing uses only counts until it does."),
        }));
        notes.extend(inputs.image.lasting_objections().map(|(id, objection)| {
            format!(
                "No replica or leadership moves to a suspect broker: {}. To resolve this, {}.",
                objection.cause(id),
                objection.remedy(id)
            )
        }));
        notes.extend(
            admin_only_brokers(inputs.image)
                .map(|(id, _)| super::drain_blockers::admin_only_note(id)),
        );
        if self.without_space > 0 {
            notes.push(format!(
                "No broker has enough disk space for {} of the replicas that must move. Free some space, or add a broker.",
                self.without_space
            ));
        }
        if self.without_capacity > 0 {
            notes.push(format!(
                "No broker has partition capacity (memory.partitions.bytes) for {} of the replicas that must move. Delete topics, or add a broker.",
                self.without_capacity
            ));
        }
        notes.extend(self.load.emptied.iter().map(|id| {
            format!("Broker {id} was emptied by a manual reassignment. To refill it, run `dohle balance --now`.")
        }));
        if self.current.is_some() {
            return notes;
        }
        let was_futile = |cause| {
            self.dead_ends
                .iter()
                .any(|known| known.premises.cause == cause)
        };
        notes.extend(self.filling().iter().filter(|_| was_futile(Cause::FillingDisk)).map(|id| {
            format!("The disk of broker {id} is filling up, and no move can relieve it. Free some space, or add a broker.")
        }));
        if let Some((wait_ms, goal)) = self.imbalances.waits(&self.load, inputs.config).min() {
            let cause = cause_of(goal).describe();
            notes.push(if was_futile(cause_of(goal)) {
                format!("Although {cause}, the last plan found no useful move. Large partitions, racks, manual placements and excluded topics limit the choice.")
            } else if self.is_whole(inputs.image) {
                let minutes = wait_ms.div_ceil(60_000);
                format!("Currently, {cause}. If this continues, a rebalance is due in {minutes} min. To start one now, run `dohle balance --now`.")
            } else {
                format!("Although {cause}, no rebalance starts while a broker is unavailable.")
            });
        }
        notes
    }
}

/// A broker that is down or suspect has missed the rebalance. It is marked as unsettled first, so that its return starts another.
fn end_requested_rebalance(image: &MetadataImage, emptied: &BTreeSet<NodeId>) -> Command {
    let missed = image.brokers().filter(|broker| {
        !image.is_proved(broker.id)
            && !broker.unsettled
            && broker.takes_replicas()
            && !emptied.contains(&broker.id)
    });
    let mut ids: Vec<NodeId> = missed.map(|broker| broker.id).collect();
    let unsettled = Some(!ids.is_empty());
    if ids.is_empty() {
        ids.extend(steps::awaiting_share(image));
    }
    Command::MarkBrokers(MarkBrokers {
        ids,
        draining: None,
        unsettled,
    })
}

/// Nothing can be copied from such a broker. It is about to be fenced, which replaces the plan.
fn has_unfenced_admin_only_broker(image: &MetadataImage) -> bool {
    admin_only_brokers(image).any(|(id, _)| image.is_active(id))
}

fn are_all_running(image: &MetadataImage) -> bool {
    image
        .brokers()
        .all(|broker| broker.is_active() || image.load(broker.id).replicas == 0)
}

fn cause_of(goal: Goal) -> Cause {
    match goal {
        Goal::Traffic => Cause::UnevenTraffic,
        Goal::Bytes => Cause::UnevenBytes,
    }
}
