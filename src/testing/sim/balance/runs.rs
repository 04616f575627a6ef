//! Random clusters with skewed sizes and rates. After brokers join, every broker must be within a tenth of its share of bytes and of
//! traffic, for at most 1.3 times the necessary bytes.

use std::time::Instant;

use super::world::{GIB, Load, MIB, MINUTE, World};
use crate::chance::Chance;
use crate::runner::{Simulation, check_seeds, from_environment, soak_and_replay};

/// Between 1 and `10^decades`, with every decade equally likely.
fn skewed(chance: &mut Chance, decades: f64) -> f64 {
    10_f64.powf(decades * chance.below(1000) as f64 / 1000.0)
}

/// Topics differ by a factor of up to 1,000, and the partitions of a topic by up to 10. A fifth of the topics are empty.
pub(super) fn add_skewed_topics(world: &mut World, partitions: usize, replicas: i16) {
    let is_correlated = world.chance.permille(500);
    while world.loads.len() < partitions {
        let chance = &mut world.chance;
        let count = chance.pick(&[1, 1, 1, 3, 6, 12]).unwrap() * (1 + partitions as i32 / 5_000);
        let scale = f64::from(chance.permille(800));
        let size = skewed(chance, 3.0);
        let rate = if is_correlated {
            size
        } else {
            skewed(chance, 3.0)
        };
        world.add_topic(count, replicas, |chance| {
            let factor = scale * skewed(chance, 1.0);
            Load {
                bytes: factor * size * MIB / 4.0,
                traffic: factor * rate * 500.0,
            }
        });
    }
    // No partition has more than about a fifth of a broker's share, so that the sizes allow a balance.
    for _ in 0..3 {
        let (_, share) = world.shares()[0];
        for load in world.loads.values_mut() {
            *load = Load {
                bytes: load.bytes.min(share.bytes / 5.0),
                traffic: load.traffic.min(share.traffic / 5.0),
            };
        }
    }
}

/// The deviations in bytes and in traffic, and the ratio of copied to necessary bytes.
fn grow(seed: u64, mode: &str) -> [f64; 3] {
    let mut chance = Chance::new(seed);
    let replicas = chance.pick(&[1, 2, 3, 3]).unwrap();
    let (racks, brokers, added) = match chance.permille(300) {
        true => (3, 3 * chance.between(1, 3), 3),
        false => (0, chance.between(3, 9), chance.between(1, 2)),
    };
    let has_larger_disks = replicas > 1 && brokers >= 6 && chance.permille(400);
    let mut world = World::new(chance.next(), &vec![1000.0 * GIB; brokers as usize], racks);
    world.set("auto.rebalance.mode", mode);
    world.set("auto.rebalance.partitions.at.once", "20");
    add_skewed_topics(&mut world, 40 * (brokers + added) as usize, replicas);
    world.run_for(2 * MINUTE);
    for _ in 0..added {
        world.add_broker(if has_larger_disks {
            2000.0 * GIB
        } else {
            1000.0 * GIB
        });
    }
    let necessary = world.necessary_bytes();
    world.faults_permille = chance.pick(&[0, 40]).unwrap();
    let copied = world.settle(12 * MINUTE).copied_bytes;
    assert!(
        world.image.brokers().all(|broker| !broker.unsettled),
        "seed {seed}"
    );
    let result = [
        world.deviation(|load| load.bytes),
        world.deviation(|load| load.traffic),
        copied / necessary,
    ];
    if !meets_goal(result) {
        println!(
            "seed {seed}: {brokers}+{added} brokers, {racks} racks, {replicas} replicas, {:?}: {result:.3?}",
            world.totals
        );
    }
    result
}

fn meets_goal([bytes, traffic, cost]: [f64; 3]) -> bool {
    bytes <= 0.1 && traffic <= 0.1 && cost <= 1.3
}

static SIMULATION: Simulation = Simulation::new(&|seed, ()| match grow(seed, "load") {
    result if meets_goal(result) => Ok(()),
    result => Err(format!("the balance misses the goal: {result:.3?}")),
});
soak_and_replay!(SIMULATION);

#[test]
fn new_brokers_get_their_share_of_bytes_and_traffic() {
    SIMULATION.cover(0..16, &[]);
}

#[test]
fn a_failover_after_a_lost_report_keeps_the_balance() {
    SIMULATION.check([1886350887354388, 1886351061418063]);
}

#[test]
fn moves_for_bytes_and_for_traffic_do_not_undo_each_other() {
    SIMULATION.check([1886350887354055, 1886350887354138, 1886358724411674, 5437]);
}

#[test]
#[ignore = "a measurement"]
fn measure_balance_and_cost() {
    let first = from_environment("DOHLE_SIM_SEED").unwrap_or(0);
    let seeds = first..first + from_environment("DOHLE_SIM_SEEDS").unwrap_or(16);
    let mut results: Vec<[f64; 3]> = seeds.map(|seed| grow(seed, "load")).collect();
    for (at, name) in [
        "deviation in bytes",
        "deviation in traffic",
        "copied / necessary",
    ]
    .into_iter()
    .enumerate()
    {
        results.sort_by(|a, b| a[at].total_cmp(&b[at]));
        println!(
            "{name}: median {:.3}, worst {:.3}",
            results[results.len() / 2][at],
            results[results.len() - 1][at]
        );
    }
    assert!(results.into_iter().all(meets_goal));
}

#[test]
fn balancing_by_counts_misses_the_goal() {
    check_seeds(0..3, |seed| assert!(!meets_goal(grow(seed, "count"))));
}

#[test]
#[ignore = "a measurement"]
fn measure_planning_time() {
    for (brokers, partitions) in [(3, 1_000), (3, 100_000), (100, 100_000)] {
        let mut world = World::new(1, &vec![1e6 * GIB; brokers], 0);
        add_skewed_topics(&mut world, partitions, 3);
        world.step();
        world.add_broker(1e6 * GIB);
        let (necessary, started) = (world.necessary_bytes(), Instant::now());
        world.step();
        let plan = world.overview().plan.unwrap();
        println!(
            "{brokers} brokers, {partitions} partitions: {:?} for the reports and {} moves with {:.2} times the necessary bytes",
            started.elapsed(),
            plan.pending_moves,
            plan.total_bytes as f64 / necessary
        );
    }
}
