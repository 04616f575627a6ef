//! Random runs with `quorum.acks`. Each must also converge, and then clear its set when the option is disabled.

use crate::chance::Chance;
use crate::replication::cluster::Cluster;
use crate::replication::mutation::Mutation;
use crate::replication::world::World;
use crate::soak::{self, from_environment};

const STEPS: u64 = 6_000;

fn run(seed: u64) -> (World, Result<(), String>) {
    let mut cluster = Cluster::new(Chance::new(seed), seed % 11 != 10, Mutation::None);
    cluster.remakes_topics = seed % 5 == 4;
    cluster.enable_quorum_acks(seed % 3 == 1);
    let mut world = World::with(match seed % 3 {
        0 => cluster.with_ensemble(),
        _ => cluster,
    });
    let result = world.run(STEPS).and_then(|()| disable(&mut world));
    (world, result)
}

fn disable(world: &mut World) -> Result<(), String> {
    for step in 0..20_000 {
        if world.cluster.image.quorum_set_count() == 0 {
            return Ok(());
        }
        if step % 1_000 == 0 {
            world.cluster.switch_quorum_acks(false);
        }
        world.step()?;
    }
    Err(format!("the set remains: {}", world.cluster.describe()))
}

#[test]
fn lagging_members_lose_no_record() {
    let (mut acknowledged, mut lagging, mut unconfirmed) = (0, 0, 0);
    for seed in 1..=12 {
        let (world, result) = run(seed);
        assert_eq!(result, Ok(()), "seed {seed}");
        acknowledged += world.history.acknowledged();
        lagging += world.cluster.quorum.as_ref().unwrap().lagging;
        let versions = world.cluster.versions.iter();
        unconfirmed += versions.filter(|one| one.state.is_unconfirmed()).count();
    }
    println!(
        "{acknowledged} records, {lagging} steps with a lagging member, {unconfirmed} versions with an unconfirmed leader"
    );
    assert!(
        acknowledged > 500 && lagging > 2_000 && unconfirmed > 20,
        "too little happened"
    );
}

#[test]
#[ignore = "runs the seed of DOHLE_SIM_SEED"]
fn replay() {
    let (world, result) = run(from_environment("DOHLE_SIM_SEED").expect("DOHLE_SIM_SEED"));
    println!("{}", world.cluster.events.join("\n"));
    assert_eq!(result, Ok(()));
}

#[test]
#[ignore = "runs for DOHLE_SIM_SECONDS"]
fn soak() {
    soak::count(|seed| run(seed).1);
}
