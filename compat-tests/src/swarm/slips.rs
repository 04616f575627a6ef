//! The careless operator: one slip in a procedure of the manual may cost a node, but never a record or the quorum, and the cluster names it.
//!
//! `procedures` has the manual's steps as data, and `scenario` derives the slips from them. `trial` performs the steps on a cluster under load,
//! `starts` starts a node wrongly, and `verdict` checks the outcome.

mod procedures;
mod scenario;
mod starts;
#[cfg(test)]
mod tests;
mod trial;
mod verdict;

use std::fs;
use std::sync::Mutex;
use std::time::Instant;

use anyhow::{Result, bail, ensure};
use rand::seq::SliceRandom as _;
use rand::{SeedableRng as _, rngs::StdRng};
use serde::Serialize;

pub use self::scenario::Scenario;
use super::campaign::Options;
use super::lock;
use super::model::Violation;
use crate::paths;

/// The scenarios that may still fail, each with the kind of its violation and the reason. Any other violation fails them too.
const KNOWN_FAILURES: &[(&str, &str, &str)] = &[(
    "add-broker/without-ensemble.voters",
    "the slip is not named",
    "a new node without voters bootstraps a cluster of its own, as a single node does, and the intended cluster never hears of it",
)];

#[derive(Debug, Default, Serialize)]
pub struct Summary {
    pub runs: usize,
    pub known_failures: Vec<String>,
    pub failures: Vec<String>,
}

/// How a scenario has ended, if it has not failed.
pub enum Outcome {
    /// The errors and findings that the operator has seen.
    Passed(Vec<String>),
    /// The reason from `KNOWN_FAILURES`.
    KnownFailure(&'static str),
}

/// Runs one scenario. Its directory is deleted unless it fails.
pub fn run(scenario: &Scenario, seed: u64) -> Result<Outcome> {
    // The checks search messages for words, and messages contain paths. The directory is therefore not named after the slip.
    let dir = paths::work_dir().join("run").join(paths::unique("slip"));
    let outcome = match trial::run(scenario, seed, &dir) {
        Ok(messages) => Outcome::Passed(messages),
        Err(error) => {
            let kind = error.downcast_ref::<Violation>().map(|found| found.kind);
            let known = KNOWN_FAILURES
                .iter()
                .find(|known| known.0 == scenario.to_string() && Some(known.1) == kind);
            match known {
                Some((.., reason)) => Outcome::KnownFailure(reason),
                None => bail!(
                    "{error:#}\n  files: {}\n  repeat with: --slips {scenario} --seed {seed}",
                    dir.display()
                ),
            }
        }
    };
    let _ = fs::remove_dir_all(dir);
    Ok(outcome)
}

/// `names` is `all`, `random`, or a list of names, in which a name that ends with `/` selects a whole procedure.
fn select(names: &str, options: &Options) -> Result<Vec<Scenario>> {
    let mut all = Scenario::all();
    match names {
        "all" => {}
        "random" => {
            all.shuffle(&mut StdRng::seed_from_u64(options.seed));
            if options.duration.is_zero() {
                all.truncate(options.jobs);
            }
        }
        _ => {
            let matches = |name: &str, scenario: &Scenario| {
                scenario.to_string() == name
                    || name.strip_suffix('/') == Some(scenario.procedure.name)
            };
            for name in names.split(',') {
                ensure!(
                    all.iter().any(|scenario| matches(name, scenario)),
                    "{name} is not a slip or a procedure; `--slips list` prints the names"
                );
            }
            all.retain(|scenario| names.split(',').any(|name| matches(name, scenario)));
        }
    }
    Ok(all)
}

/// Reports each scenario on standard error. With a duration, no scenario begins after it.
pub fn run_all(names: &str, options: &Options) -> Result<Summary> {
    let queue = Mutex::new(select(names, options)?.into_iter());
    let (summary, began) = (Mutex::new(Summary::default()), Instant::now());
    let next = || {
        let has_time = options.duration.is_zero() || began.elapsed() < options.duration;
        lock(&queue).next().filter(|_| has_time)
    };
    let work = || {
        while let Some(scenario) = next() {
            let started = Instant::now();
            let outcome = run(&scenario, options.seed);
            let (mut summary, time) = (lock(&summary), started.elapsed());
            summary.runs += 1;
            match outcome {
                Ok(Outcome::Passed(messages)) => {
                    eprintln!("{scenario} passed in {time:.0?}");
                    for message in messages {
                        eprintln!("    {message:.600}");
                    }
                }
                Ok(Outcome::KnownFailure(reason)) => {
                    eprintln!("{scenario} is a known failure: {reason}");
                    summary.known_failures.push(scenario.to_string());
                }
                Err(error) => {
                    eprintln!("FAILED {scenario} in {time:.0?}: {error:#}");
                    summary.failures.push(scenario.to_string());
                }
            }
        }
    };
    std::thread::scope(|scope| {
        for _ in 0..options.jobs {
            scope.spawn(work);
        }
    });
    Ok(std::mem::take(&mut *lock(&summary)))
}
