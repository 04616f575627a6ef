//! Test entry points. Odd seeds have `quorum.acks`.

use super::LossWorld;
use super::files::LossKind;
use crate::runner::{Simulation, soak_and_replay};

static SIMULATION: Simulation =
    Simulation::new(&|seed, ()| LossWorld::new(seed, seed % 2 == 1).run());
soak_and_replay!(SIMULATION);

/// The mutation is whether the list of required files is lost too.
static JOURNALS: Simulation<bool> = Simulation::new(&|seed, is_unlisted| {
    let mut world = LossWorld::new(seed, false);
    world.only_kind = Some(match is_unlisted {
        true => LossKind::UnlistedJournal,
        false => LossKind::Journal,
    });
    world.run()
});

const SEEDS: u64 = 28;

const MINIMUMS: [(&str, u64); 13] = [
    ("lost directories", 9),
    ("lost checkpoints", 5),
    ("old directories", 2),
    ("old disks", 1),
    ("empty disks", 4),
    ("second losses", 3),
    ("losses above offset 0", 10),
    ("interrupted startups", 2),
    ("restarts before catching up", 20),
    ("restarts before the controller knows", 10),
    ("returns within the lag time", 3),
    ("joins after a loss", 20),
    ("reassignments to the survivor", 2),
];

#[test]
fn a_lost_log_costs_no_record() {
    SIMULATION.cover((2..=SEEDS).step_by(2), &MINIMUMS);
}

#[test]
fn a_lost_log_costs_no_record_with_quorum_acks() {
    let minimums = [&MINIMUMS[..], &[("empty logs without shelter", 3)]].concat();
    SIMULATION.cover((1..=SEEDS).step_by(2), &minimums);
}

/// In the first seed, only one member keeps its log. In the second, a member restarts with an empty log that used to start above offset 0.
#[test]
fn rare_losses_in_a_quorum_set_cost_no_record() {
    SIMULATION.check([113, 143]);
}

/// An old copy of a directory has records that a later leader replaced. It is longer than its checkpoint in the first seed, and shorter in the second.
#[test]
fn a_checkpoint_does_not_commit_the_records_of_another_history() {
    SIMULATION.check([1_886_074_757_448_117, 1_886_074_757_448_421]);
}

#[test]
fn a_lost_journal_costs_no_record() {
    let minimums = [("refused starts", 10), ("journals with the only copy", 3)];
    JOURNALS.cover(1..=SEEDS, &minimums);
}

#[test]
fn an_unlisted_journal_is_detected() {
    JOURNALS.detect(&[(true, 16, "UnlistedJournal")]);
}

#[test]
fn a_seed_repeats_its_run() {
    SIMULATION.check_determinism(1);
}
