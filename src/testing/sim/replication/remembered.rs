//! Scripted scenarios, as in `scenarios`, in which a node must not apply stored state to a different replica or to a later state of the same one.

use super::cluster::Cluster;
use super::mutation::Mutation;
use super::world::World;
use crate::chance::Chance;
use crate::disk::CrashOutcome;
use crate::runner::check_script;

impl World {
    /// Replicates all of the leader's records, until the leader knows that the followers have them.
    fn is_copied(&mut self) {
        let leader = self.cluster.leader();
        let replicas = self.cluster.state().replicas;
        for follower in replicas.iter().filter(|node| node.0 != leader) {
            self.cluster.copies(follower.0 as usize);
        }
    }

    fn propagate_metadata(&mut self) {
        self.cluster.all_but(0);
    }

    /// Writes all periodic checkpoints.
    fn checkpoints_are_written(&mut self) {
        let now = self.cluster.time();
        for node in &self.cluster.nodes {
            (0..4).for_each(|which| node.upkeep(which, now));
        }
    }
}

/// A leader writes records that no follower fetches, and truncates them when it follows the next leader.
fn cut_records(world: &mut World, outcome: CrashOutcome) -> Result<(), String> {
    world.writes(1);
    world.is_copied();
    world.poll_responses()?;
    for _ in 0..3 {
        world.writes(1);
        world.cluster.nodes[0].flush();
    }
    world.cluster.is_gone(1);
    assert_eq!(world.cluster.leader(), 2);
    world.writes(2);
    world.cluster.copies(3);
    world.cluster.fence(0, false);
    world.propagate_metadata();
    world.cluster.copies(1);
    world.cluster.fails(1, outcome);
    // Write more records. Otherwise the restarted node would be told to truncate the same records again.
    (0..4).for_each(|_| world.writes(2));
    world.cluster.copies(3);
    world.cluster.starts(1);
    Ok(())
}

/// The deleted topic's stored offsets are past the end of the recreated topic.
fn topic_made_again(world: &mut World, outcome: CrashOutcome) -> Result<(), String> {
    (0..5).for_each(|_| world.writes(1));
    world.is_copied();
    world.poll_responses()?;
    world.cluster.nodes[0].flush();
    world.delete_records(0);
    world.is_copied();
    world.checkpoints_are_written();
    world.cluster.delete_topic();
    world.propagate_metadata();
    world.cluster.make_topic();
    world.propagate_metadata();
    let leader = world.cluster.leader() as usize;
    world.writes(leader);
    world.is_copied();
    world.poll_responses()?;
    assert_eq!(world.history.acknowledged(), 6);
    for at in 0..world.cluster.nodes.len() {
        world.cluster.lose_power(at, outcome);
    }
    for at in 0..world.cluster.nodes.len() {
        world.cluster.start(at);
    }
    Ok(())
}

struct Scenario {
    name: &'static str,
    old_rule: Mutation,
    play: fn(&mut World, CrashOutcome) -> Result<(), String>,
}

/// A node restarts with unrelated files in its log directory.
fn album_beside_the_logs(world: &mut World, outcome: CrashOutcome) -> Result<(), String> {
    world.cluster.fails(2, outcome);
    world.cluster.starts(2);
    Ok(())
}

const SCENARIOS: [Scenario; 3] = [
    Scenario {
        name: "what a follower has cut comes back from its journal",
        old_rule: Mutation::ForgetCuts,
        play: cut_records,
    },
    Scenario {
        name: "a topic that is made again has a log that begins, and is on disk, where the one before was",
        old_rule: Mutation::BelieveNames,
        play: topic_made_again,
    },
    Scenario {
        name: "a folder that is called like a log is somebody's album",
        old_rule: Mutation::DeleteStrangers,
        play: album_beside_the_logs,
    },
];

/// Runs a scenario with every crash outcome and a few seeds.
fn play(scenario: &Scenario, mutation: Mutation) -> Result<(), String> {
    for outcome in [
        CrashOutcome::Everything,
        CrashOutcome::Nothing,
        CrashOutcome::Some,
    ] {
        for seed in 1..=5 {
            let mut cluster = Cluster::new(Chance::new(seed), true, mutation);
            cluster.is_calm = true;
            let mut world = World::with(cluster);
            let played =
                (scenario.play)(&mut world, outcome).and_then(|()| world.run_until_stable());
            played.map_err(|error| format!("{error}; {outcome:?}, seed {seed}"))?;
        }
    }
    Ok(())
}

#[test]
fn a_disk_remembers_no_other_replica_and_no_other_time() {
    for scenario in &SCENARIOS {
        println!("{}", scenario.name);
        check_script(scenario.old_rule, "", |mutation| play(scenario, mutation));
    }
}
