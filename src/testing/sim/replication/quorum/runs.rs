//! Random runs with `quorum.acks`. Each must also converge, and then clear its set when the option is disabled.

use crate::chance::Chance;
use crate::replication::cluster::Cluster;
use crate::replication::mutation::Mutation;
use crate::replication::world::World;
use crate::runner::{Check, Simulation, count, soak_and_replay};

const STEPS: u64 = 6_000;

fn run(seed: u64) -> Check {
    let mut cluster = Cluster::new(Chance::new(seed), seed % 11 != 10, Mutation::None);
    cluster.remakes_topics = seed % 5 == 4;
    cluster.enable_quorum_acks(seed % 3 == 1);
    let mut world = World::with(match seed % 3 {
        0 => cluster.with_ensemble(),
        _ => cluster,
    });
    world.run(STEPS)?;
    disable(&mut world)?;
    for version in &world.cluster.versions {
        count("unconfirmed leaders", version.state.is_unconfirmed().into());
    }
    Ok(())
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

static SIMULATION: Simulation = Simulation::new(&|seed, ()| run(seed));
soak_and_replay!(SIMULATION);

#[test]
fn lagging_members_lose_no_record() {
    SIMULATION.cover(
        1..=12,
        &[
            ("acknowledged", 501),
            ("lagging members", 2_001),
            ("unconfirmed leaders", 21),
        ],
    );
}
