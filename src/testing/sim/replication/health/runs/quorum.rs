//! The episodes and random runs with `quorum.acks`, and the faults that then delay no write.

use super::{EPISODES, HANGS, HealthMutation, HealthWorld, Network, random_run};
use crate::runner::{Simulation, soak_and_replay};

/// A healthy cluster needs up to 6 ms.
const MAX_GAP_MS: u64 = 10;

fn with_quorum_acks(seed: u64, mutation: HealthMutation) -> Result<HealthWorld, String> {
    let mut world = HealthWorld::calm(seed, mutation)?;
    world.world.cluster.enable_quorum_acks(false);
    world.serve(20, Network::Whole)?;
    assert!(world.world.cluster.state().quorum_set().is_some());
    Ok(world)
}

/// No disk is reported to the controller, so only the quorum helps.
fn without_reports() -> HealthWorld {
    with_quorum_acks(1, HealthMutation::IgnoreStalls).unwrap()
}

/// The longest time without an acknowledgment.
fn longest_gap(world: &mut HealthWorld, ms: u64, network: Network) -> u64 {
    let gaps = (0..ms).map(|_| {
        world.tick(network).unwrap();
        world.world.cluster.now - world.producer.last_ack
    });
    gaps.max().unwrap()
}

static SIMULATION: Simulation = Simulation::new(&|seed, ()| random_run(seed, true));
soak_and_replay!(SIMULATION);

#[test]
fn one_slow_disk_delays_writes_only_while_the_option_is_disabled() {
    for at in [0, 2] {
        let mut world = without_reports();
        world.disks[at].latency_ms = 30;
        for is_enabled in [true, false, true] {
            world.world.cluster.switch_quorum_acks(is_enabled);
            world.serve(200, Network::Whole).unwrap();
            let before = world.world.cluster.state();
            let gap = longest_gap(&mut world, 100, Network::Whole);
            assert_eq!(gap <= MAX_GAP_MS, is_enabled, "disk {at}: {gap} ms");
            assert_eq!(before.quorum_set().is_some(), is_enabled);
            assert_eq!(before, world.world.cluster.state());
        }
        world.recover().unwrap();
    }
}

#[test]
fn a_follower_leaves_and_rejoins_without_delaying_writes() {
    let mut world = without_reports();
    let leaving = longest_gap(&mut world, 250, Network::CutOff(2));
    world.expect(1, 1..=2).unwrap();
    world.disks[2].latency_ms = 15;
    let joining = longest_gap(&mut world, 900, Network::Whole);
    world.expect(1, 1..=3).unwrap();
    assert!(leaving.max(joining) <= MAX_GAP_MS, "{leaving} {joining}");
}

#[test]
fn a_leader_whose_disk_hangs_hands_over() {
    let mut world = without_reports();
    world.disks[0].latency_ms = HANGS;
    world.serve(500, Network::Whole).unwrap();
    assert_ne!(world.world.cluster.leader(), 1);
    world.recover().unwrap();
}

#[test]
fn the_episodes_also_pass_with_the_option() {
    let mut failed = Vec::new();
    for (episode, name, ..) in EPISODES {
        let mut world = with_quorum_acks(1, HealthMutation::None).unwrap();
        failed.extend(episode(&mut world).err().map(|error| (name, error)));
    }
    assert!(failed.is_empty(), "{failed:#?}");
}

#[test]
fn bad_disks_and_handovers_lose_no_record() {
    SIMULATION.cover(1..=4, &[]);
}
