//! Test entry points: a few seeds of each ensemble size for every test run, replay of one seed, and a timed soak test.

use std::collections::BTreeMap;
use std::fmt;

use super::soak::{self};
use crate::run::{Outcome, Run};
use crate::soak::from_environment;
use crate::stats::Stats;
use dohle_zab::mutation::Mutation;

/// Totals over many runs.
#[derive(Debug, Default)]
struct Summary {
    runs: u64,
    sum: Stats,
    failed: BTreeMap<u64, String>,
}

impl Summary {
    fn add(&mut self, run: Run, outcome: &Outcome) {
        self.runs += 1;
        self.sum.add(&outcome.stats);
        if let Some(violation) = &outcome.violation {
            self.failed.insert(run.seed, format!("{run} {violation}"));
        }
    }
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { runs, sum, failed } = self;
        write!(f, "{runs} seeds, {sum}, {} failed", failed.len())?;
        failed
            .values()
            .try_for_each(|failed| write!(f, "\n{failed}"))
    }
}

/// Runs consecutive seeds from `first` until they total `steps` steps.
fn run_steps(voters: i32, first: u64, steps: u64) {
    let mut summary = Summary::default();
    for seed in first.. {
        if summary.sum.steps >= steps {
            break;
        }
        let run = Run::new(seed, voters);
        let outcome = run.go();
        summary.add(run, &outcome);
        assert!(outcome.violation.is_none(), "{}", run.explain());
    }
    println!("{voters} voters: {summary}");
}

#[test]
fn three_voters() {
    run_steps(3, 1_000_000, 400_000);
}

#[test]
fn five_voters() {
    run_steps(5, 2_000_000, 400_000);
}

#[test]
fn seven_voters() {
    run_steps(7, 3_000_000, 250_000);
}

/// Seeds that once found a bug. Changes to the simulation alter what a seed does, so each bug also has a unit test.
const PINNED: &[(i32, u64)] = &[
    // A leader elected by a smaller configuration lost the votes of nodes that were still voters.
    (5, 5294),
    // A vote for a node with a wiped disk circulated forever among nodes that could not reach that node.
    (3, 900_016_395),
    // The node that must become the leader is known only through an observer, and some voters do not know of it.
    (3, 4947),
];

#[test]
fn seeds_that_found_something() {
    for (voters, seed) in PINNED {
        let run = Run::new(*seed, *voters);
        assert_eq!(run.go().violation, None, "{}", run.explain());
    }
}

#[test]
fn a_seed_is_the_same_run_to_the_byte() {
    for seed in 1..6 {
        let run = Run::new(seed, 3);
        let (first, second) = (run.traced(), run.traced());
        assert!(first.trace.len() > 300, "{}", first.trace.len());
        assert!(first.trace == second.trace, "{run}");
        assert_eq!(first.stats, second.stats);
        assert_eq!(run.go().stats, first.stats, "the trace changes nothing");
    }
}

/// `DOHLE_SIM_SEED=7 DOHLE_SIM_VOTERS=5 cargo test sim::runs::replay -- --ignored --nocapture`
#[test]
#[ignore = "runs the seed of DOHLE_SIM_SEED"]
fn replay() {
    let name: String = from_environment("DOHLE_SIM_MUTATION").unwrap_or_default();
    let mut all = Mutation::ALL
        .into_iter()
        .chain([Mutation::FoundingUnmarked, Mutation::LinksJudgedOnce])
        .chain(crate::damage::FOUND.iter().map(|(mutation, ..)| *mutation));
    let mutation = all.find(|m| format!("{m:?}") == name);
    let run = Run {
        seed: from_environment("DOHLE_SIM_SEED").expect("DOHLE_SIM_SEED"),
        voters: from_environment("DOHLE_SIM_VOTERS").unwrap_or(3),
        mutation: mutation.unwrap_or_default(),
        founds: from_environment("DOHLE_SIM_FOUNDS").unwrap_or(false),
        damages: from_environment("DOHLE_SIM_DAMAGES").unwrap_or(false),
    };
    println!("{}", run.explain());
}

/// `DOHLE_SIM_SECONDS=3600 cargo test --release -p dohle-sim runs::soak -- --ignored --nocapture`
#[test]
#[ignore = "runs for DOHLE_SIM_SECONDS"]
fn soak() {
    let threads = soak::soak(|seed, summary: &mut Summary| {
        let run = Run {
            founds: seed % 4 == 3,
            damages: seed % 4 == 2,
            ..Run::new(seed, [3, 5, 7][(seed % 3) as usize])
        };
        let outcome = run.go();
        summary.add(run, &outcome);
        if outcome.violation.is_some() {
            println!("{}", run.explain());
        }
    });
    let mut whole = Summary::default();
    for summary in threads {
        whole.runs += summary.runs;
        whole.sum.add(&summary.sum);
        whole.failed.extend(summary.failed);
    }
    println!("{whole}");
    assert!(whole.failed.is_empty());
}
