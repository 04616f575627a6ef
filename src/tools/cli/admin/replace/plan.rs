//! Derives the remaining steps of a replacement from the cluster's state. Pure.
//!
//! Invariants:
//!
//! * After the first step of a plan, the new plan consists of the other steps. An interrupted command therefore needs no saved state.
//! * A plan exists only if all of its steps can succeed, so an obstacle stops the command before its first change.
//! * The old voter is removed before the new one is added. A voter that is down contributes nothing to a quorum, whereas the other order would
//!   make the quorum depend on the new node. `Member::was_voter` bridges the two steps.
//! * The old broker is unregistered last, because `was_voter` ends with its registration.

use std::collections::BTreeSet;

use dohle_base::types::TopicPartition;
use dohle_broker::membership::{
    BrokerState, Connection, LeaderlessPartition, Member, Membership, Role,
};

use crate::admin::membership::rules::{Obstacle, VoterSet, caught_up};

#[derive(Debug, Clone, Default)]
pub struct Replacement {
    pub old: i32,
    /// Equal to `old` if the node has only got a new disk.
    pub new: i32,
    /// This process has seen the old node as a voter. The cluster remembers that only of a registered broker.
    pub has_seen_vote: bool,
    /// The partitions whose records the operator has agreed to lose.
    pub accepted_losses: BTreeSet<TopicPartition>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step {
    RemoveVoter,
    AddVoter,
    /// The active controller moves the vote to the new disk by itself.
    AwaitVote,
    /// Gives the new broker an empty replica of partitions that have no running replica.
    AssignEmpty(Vec<TopicPartition>),
    ElectUncleanly(Vec<TopicPartition>),
    Drain,
    /// With the number of replicas that remain on the old broker.
    AwaitDrain(usize),
    /// With the number of replicas that are out of sync.
    AwaitInSync(usize),
    Unregister,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Plan {
    pub steps: Vec<Step>,
    /// The voters after the last step.
    pub voters: VoterSet,
}

/// `cluster` must describe the replicas of the old node.
pub fn plan(replacement: &Replacement, cluster: &Membership) -> Result<Plan, Obstacle> {
    let mut plan = Plan {
        steps: Vec::new(),
        voters: VoterSet::of(cluster),
    };
    if replacement.old == replacement.new {
        plan.steps = new_disk_steps(replacement, cluster)?;
        return Ok(plan);
    }
    let old = cluster.member(replacement.old);
    old.map_or(Ok(()), check_down)?;
    let new = caught_up(cluster, replacement.new)?;
    let is_voter = plan.voters.contains(replacement.old);
    if is_voter {
        plan.voters = plan.voters.without(replacement.old)?;
        plan.steps.push(Step::RemoveVoter);
    }
    let had_vote = is_voter || replacement.has_seen_vote || old.is_some_and(|old| old.was_voter);
    // A removed controller leaves no trace but an even number of voters. A mistyped id must not add one.
    let is_vote_missing = new.is_dedicated_controller && plan.voters.is_even();
    if (had_vote || is_vote_missing) && !plan.voters.contains(new.id) {
        plan.voters = plan.voters.with(new.id)?;
        plan.steps.push(Step::AddVoter);
    }
    let is_registered = old.is_some_and(|old| old.broker.is_some());
    if cluster.replicas.count > 0 {
        check_takes_replicas(replacement.old, new)?;
        plan.steps.extend(loss_steps(replacement, cluster)?);
        plan.steps
            .extend(drain_step(replacement.old, is_registered, cluster)?);
        plan.steps.push(Step::AwaitDrain(cluster.replicas.count));
    }
    if is_registered {
        plan.steps.push(Step::Unregister);
    }
    Ok(plan)
}

/// A node with a new disk recovers by itself, except for partitions that have lost their last complete replica.
fn new_disk_steps(replacement: &Replacement, cluster: &Membership) -> Result<Vec<Step>, Obstacle> {
    let node = caught_up(cluster, replacement.new)?;
    if !node.is_dedicated_controller && matches!(node.broker, None | Some(BrokerState::Fenced)) {
        return Err(Obstacle::Joining(node.id));
    }
    let mut steps = Vec::new();
    if node.role == Role::VoterWithNewDisk {
        steps.push(Step::AwaitVote);
    }
    steps.extend(loss_steps(replacement, cluster)?);
    if cluster.replicas.out_of_sync > 0 {
        steps.push(Step::AwaitInSync(cluster.replicas.out_of_sync));
    }
    Ok(steps)
}

fn check_down(old: &Member) -> Result<(), Obstacle> {
    match (old.connection, old.broker) {
        (Connection::Down, None | Some(BrokerState::Fenced)) => Ok(()),
        (Connection::Down, Some(_)) => Err(Obstacle::NotFenced(old.id)),
        _ => Err(Obstacle::Running(old.id)),
    }
}

fn check_takes_replicas(old: i32, new: &Member) -> Result<(), Obstacle> {
    match new.broker {
        _ if new.is_dedicated_controller => Err(Obstacle::NotABroker { old, new: new.id }),
        None | Some(BrokerState::Fenced | BrokerState::Unproved) => Err(Obstacle::Joining(new.id)),
        Some(BrokerState::Suspect) => Err(Obstacle::Suspect(new.id)),
        Some(BrokerState::AcceptsNoReplicas) => Err(Obstacle::AcceptsNoReplicas(new.id)),
        Some(BrokerState::Ready) => Ok(()),
    }
}

fn drain_step(
    old: i32,
    is_registered: bool,
    cluster: &Membership,
) -> Result<Option<Step>, Obstacle> {
    match &cluster.replicas.drain_blocker {
        Some(blocker) => Err(Obstacle::DrainBlocked(blocker.clone())),
        None if is_registered => Ok((!cluster.replicas.is_draining).then_some(Step::Drain)),
        None if cluster.is_rebalancing_enabled => Ok(None),
        None => Err(Obstacle::RebalancingPaused(old)),
    }
}

pub fn name(partition: &LeaderlessPartition) -> TopicPartition {
    TopicPartition::new(partition.topic.as_str(), partition.partition)
}

/// The steps that give a leader to the old node's leaderless partitions, at the cost of records.
///
/// No loss is accepted while another registered broker with a replica is down, because that replica may be complete.
fn loss_steps(replacement: &Replacement, cluster: &Membership) -> Result<Vec<Step>, Obstacle> {
    let leaderless = &cluster.replicas.leaderless;
    if cluster.replicas.hidden_leaderless > 0 {
        return Err(Obstacle::HiddenPartitions(
            cluster.replicas.hidden_leaderless,
        ));
    }
    let matching = |is_match: &dyn Fn(&LeaderlessPartition) -> bool| {
        Vec::from_iter(leaderless.iter().filter(|one| is_match(one)).map(name))
    };
    let state = |id: i32| cluster.member(id).and_then(|member| member.broker);
    let mut brokers = leaderless
        .iter()
        .flat_map(|one| one.replicas.iter().copied());
    let is_down = |id: &i32| *id != replacement.old && state(*id) == Some(BrokerState::Fenced);
    if let Some(broker) = brokers.find(is_down) {
        let partitions = matching(&|one| one.replicas.contains(&broker));
        return Err(Obstacle::OtherReplicaDown { broker, partitions });
    }
    let partitions = matching(&|one| !replacement.accepted_losses.contains(&name(one)));
    if !partitions.is_empty() {
        let node = replacement.old;
        return Err(Obstacle::DataLoss { node, partitions });
    }
    let is_running = |id: &i32| !matches!(state(*id), None | Some(BrokerState::Fenced));
    let unassigned = matching(&|one| !one.replicas.iter().any(is_running));
    let mut steps = Vec::new();
    if !unassigned.is_empty() {
        steps.push(Step::AssignEmpty(unassigned));
    }
    if !leaderless.is_empty() {
        steps.push(Step::ElectUncleanly(matching(&|_| true)));
    }
    Ok(steps)
}

#[cfg(test)]
mod tests;
