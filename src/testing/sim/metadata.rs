//! Faults that involve both the controller and the ensemble.

mod restores;

use crate::chance::Chance;
use crate::plan::{Fault, InitialCluster, Plan};
use crate::world::World;
use dohle_base::types::NodeId;
use dohle_zab::mutation::Mutation;

/// Three voters. Their faults continue until `World::end_faults`, but no disk is lost and no voter is removed.
fn new_world(seed: u64, observers: i32, brokers: &[NodeId], mutation: Mutation) -> World {
    let mut chance = Chance::new(seed);
    let mut plan = Plan::of_a_cluster(3, &mut chance).without(&[Fault::Reconfigure]);
    (plan.beginning, plan.observers) = (InitialCluster::Founded, observers);
    plan.brokers = brokers.to_vec();
    World::of(plan, chance, mutation, true)
}

/// The end of the round that starts now.
fn end_of_round(world: &World) -> u64 {
    world.now + world.plan.settings.timeout_ms * 1000 / 2
}
