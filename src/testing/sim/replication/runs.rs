//! Test entry points: a few seeds for every test run, replay of one seed, a timed soak test, and the mutation checks.

use super::mutation::Mutation;
use super::world::World;
use crate::soak::{self, from_environment};

const STEPS: u64 = 6_000;

/// Prints the seed if a run panics, for example because a node fails to start.
struct Running(u64);

impl Drop for Running {
    fn drop(&mut self) {
        if std::thread::panicking() {
            println!("seed {} ends by a panic", self.0);
        }
    }
}

fn run(seed: u64, mutation: Mutation) -> (World, Result<(), String>) {
    let _running = Running(seed);
    let mut world = World::new(seed, mutation);
    let result = world.run(STEPS);
    (world, result)
}

#[test]
fn nothing_acknowledged_is_lost_and_replicas_agree() {
    let (mut acknowledged, mut leaders, mut disks, mut minimums, mut topics) = (0, 0, 0, 0, 0);
    let (mut redirected, mut flush_reports) = (0, 0);
    for seed in 1..=40 {
        let (world, result) = run(seed, Mutation::None);
        assert_eq!(result, Ok(()), "seed {seed}");
        acknowledged += world.history.acknowledged();
        leaders += world.cluster.leaders;
        disks += world.cluster.disks;
        minimums += world.cluster.minimums;
        topics += world.cluster.topics;
        flush_reports += world.cluster.flush_reports;
        redirected += world.errands.redirected;
    }
    println!(
        "{acknowledged} records acknowledged by {leaders} leaders, {disks} disks replaced, {minimums} other minimums, {topics} topics made again"
    );
    assert!(
        acknowledged > 2_000 && leaders > 100 && disks > 5 && minimums > 10 && topics > 5,
        "too little happened"
    );
    assert!(flush_reports > 100, "{flush_reports} flush reports");
    assert!(redirected > 20, "{redirected} requests lost their broker");
}

#[test]
fn a_seed_is_the_same_run_every_time() {
    let events = |seed| run(seed, Mutation::None).0.cluster.events;
    for seed in [3, 6] {
        assert_eq!(events(seed), events(seed), "seed {seed}");
    }
}

/// `DOHLE_SIM_MUTATION` selects one mutation. `DOHLE_SIM_SEED` and `DOHLE_SIM_SEEDS` select the seeds to try.
#[test]
fn known_mistakes_are_found() {
    let only: String = from_environment("DOHLE_SIM_MUTATION").unwrap_or_default();
    let seeds = from_environment("DOHLE_SIM_SEEDS").unwrap_or(400);
    let wanted = Mutation::FOUND_BY_CHANCE.into_iter();
    for (mutation, first) in wanted.filter(|one| format!("{one:?}").contains(&only)) {
        let first = from_environment("DOHLE_SIM_SEED").unwrap_or(first);
        let is_found = |seed: &u64| {
            let ended = std::panic::catch_unwind(|| run(*seed, mutation).1);
            !matches!(ended, Ok(Ok(())))
        };
        let found = (first..first + seeds).find(is_found);
        println!("{mutation:?} is found by seed {found:?}");
        assert!(found.is_some(), "{mutation:?} is not found");
    }
}

#[test]
fn a_broker_that_waits_for_one_that_was_replaced_is_found() {
    let play = |seed, mutation| run(seed, mutation).1;
    soak::find(Mutation::WaitForTheReplaced, 3, "still waits", play);
}

/// A follower with an empty log starts fetching in the middle of a batch. Its leader has lost both a record deletion and its high watermark.
#[test]
fn a_log_may_begin_again_before_its_start() {
    assert_eq!(run(1_885_578_812_457_226, Mutation::None).1, Ok(()));
}

/// A leader gives up its leadership to the only other complete replica, whose disk must not be replaced at that moment.
#[test]
fn a_yield_may_be_on_its_way_when_the_power_goes() {
    assert_eq!(run(7_000_190, Mutation::None).1, Ok(()));
}

/// `DOHLE_SIM_SEED=7 cargo test sim::replication::runs::replay -- --ignored --nocapture`
#[test]
#[ignore = "runs the seed of DOHLE_SIM_SEED"]
fn replay() {
    let seed = from_environment("DOHLE_SIM_SEED").expect("DOHLE_SIM_SEED");
    let (world, result) = run(seed, Mutation::None);
    println!("{}", world.cluster.events.join("\n"));
    println!(
        "{} acknowledged by {} leaders",
        world.history.acknowledged(),
        world.cluster.leaders
    );
    assert_eq!(result, Ok(()));
}

/// `DOHLE_SIM_SECONDS=3600 cargo test --release -p dohle-sim replication::runs::soak -- --ignored --nocapture`
#[test]
#[ignore = "runs for DOHLE_SIM_SECONDS"]
fn soak() {
    let threads = soak::soak(|seed, seen: &mut [u64; 3]| {
        let (world, result) = run(seed, Mutation::None);
        assert_eq!(result, Ok(()), "seed {seed}");
        seen[0] += 1;
        seen[1] += world.history.acknowledged() as u64;
        seen[2] += world.cluster.leaders;
    });
    let [seeds, acknowledged, leaders] =
        std::array::from_fn(|at| threads.iter().map(|seen| seen[at]).sum::<u64>());
    println!("{seeds} seeds, {acknowledged} records acknowledged by {leaders} leaders, 0 failed");
}
