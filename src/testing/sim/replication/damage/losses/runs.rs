//! Test entry points. Odd seeds have `quorum.acks`.

use super::LossWorld;
use crate::runner::{Simulation, soak_and_replay};

static SIMULATION: Simulation =
    Simulation::new(&|seed, ()| LossWorld::new(seed, seed % 2 == 1).run());
soak_and_replay!(SIMULATION);

const SEEDS: u64 = 40;

const MINIMUMS: [(&str, u64); 1] = [("lost directories", 1)];

#[test]
fn a_lost_log_costs_no_record() {
    SIMULATION.check((2..=SEEDS).step_by(2)).require(&MINIMUMS);
}

#[test]
fn a_lost_log_costs_no_record_with_quorum_acks() {
    SIMULATION.check((1..=SEEDS).step_by(2)).require(&MINIMUMS);
}

#[test]
fn a_seed_repeats_its_run() {
    SIMULATION.check_determinism(1);
}
