//! Test entry points: a few seeds for every test run, replay of one seed, a timed soak test, and the mutation checks.

use super::mutation::Mutation;
use super::world::World;
use crate::runner::{ANY_FAILURE, Simulation, soak_and_replay};

const STEPS: u64 = 6_000;

static SIMULATION: Simulation<Mutation> =
    Simulation::new(&|seed, mutation| World::new(seed, mutation).run(STEPS));
soak_and_replay!(SIMULATION);

#[test]
fn nothing_acknowledged_is_lost_and_replicas_agree() {
    SIMULATION.cover(
        1..=40,
        &[
            ("acknowledged", 2_001),
            ("leader epochs", 101),
            ("replaced disks", 6),
            ("min ISR changes", 11),
            ("recreated topics", 6),
            ("flush reports", 101),
            ("redirected requests", 21),
        ],
    );
}

#[test]
fn a_seed_is_the_same_run_every_time() {
    SIMULATION.check_determinism(3);
    SIMULATION.check_determinism(6);
}

/// The scenarios cover the mutations that need rarer sequences of events.
#[test]
fn known_mistakes_are_found() {
    SIMULATION.detect(&[
        (Mutation::TruncateToHighWatermark, 31, ANY_FAILURE),
        (Mutation::TruncateNothing, 3, ANY_FAILURE),
        (Mutation::TruncateToEndOfEpoch, 28, ANY_FAILURE),
        (Mutation::AnswerBeforeFlush, 44, ANY_FAILURE),
        (Mutation::ReportBeforeFlush, 33, ANY_FAILURE),
        (Mutation::CommitInMemory, 38, ANY_FAILURE),
        (Mutation::ReplaceDiskUnseen, 61, ANY_FAILURE),
        (Mutation::ForgetSequences, 1, ANY_FAILURE),
        (Mutation::ShowEverything, 1, ANY_FAILURE),
        (Mutation::EndWaitsWithEpoch, 6, ANY_FAILURE),
        (Mutation::BelieveNames, 395, ANY_FAILURE),
        (Mutation::WaitForTheReplaced, 3, "still waits"),
    ]);
}

/// A follower with an empty log starts fetching in the middle of a batch. Its leader has lost both a record deletion and its high watermark.
#[test]
fn a_log_may_begin_again_before_its_start() {
    SIMULATION.check([1_885_578_812_457_226]);
}

/// A leader gives up its leadership to the only other complete replica, whose disk must not be replaced at that moment.
#[test]
fn a_yield_may_be_on_its_way_when_the_power_goes() {
    SIMULATION.check([7_000_190]);
}
