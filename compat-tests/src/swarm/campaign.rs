//! Repeats runs with consecutive seeds, shrinks the failures, and counts which pairs of features and actions have run together.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::PathBuf;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use serde::Serialize;

use super::plan::{Choice, Plan, all_names};
use super::{Failure, Report, lock, run};

const LISTED_PAIRS: usize = 20;

#[derive(Debug, Clone)]
pub struct Options {
    pub seed: u64,
    /// No run begins after this time. Zero selects a single run.
    pub duration: Duration,
    /// The number of simultaneous runs.
    pub jobs: usize,
    pub choice: Choice,
    /// Runs only the steps with these numbers.
    pub steps: Option<Vec<usize>>,
    /// Runs these scenarios of the careless operator instead of random plans.
    pub slips: Option<String>,
    /// The time for shrinking each failure.
    pub shrink: Duration,
    pub previous_release: Option<PathBuf>,
}

#[derive(Debug, Default, Serialize)]
pub struct Summary {
    pub runs: usize,
    /// The sum of the runs' durations, without shrinking.
    pub seconds: u64,
    pub records: usize,
    /// How often each action was performed, in the runs that passed.
    pub actions: BTreeMap<&'static str, usize>,
    pub pairs_covered: usize,
    /// This includes pairs that exclude each other.
    pub pairs_not_covered: usize,
    /// The first few pairs that were not covered.
    pub not_covered: Vec<String>,
    pub failures: Vec<String>,
    #[serde(skip)]
    pairs: BTreeSet<(&'static str, &'static str)>,
}

fn pairs(names: &BTreeSet<&'static str>) -> impl Iterator<Item = (&'static str, &'static str)> {
    names.iter().flat_map(|first| {
        names
            .iter()
            .filter(move |second| first < *second)
            .map(move |second| (*first, *second))
    })
}

impl Summary {
    fn add(&mut self, plan: &Plan, report: &Report) {
        self.runs += 1;
        self.seconds += report.duration.as_secs();
        self.records += report.records;
        if let Some(failure) = &report.failure {
            return self
                .failures
                .push(format!("seed {}: {}", plan.seed, failure.kind));
        }
        for action in &report.actions {
            *self.actions.entry(action.name()).or_default() += 1;
        }
        self.pairs.extend(pairs(&report.covered(plan)));
    }
}

/// Reports each run on standard error.
pub fn run_all(options: &Options) -> Summary {
    let (deadline, next_seed) = (
        Instant::now() + options.duration,
        AtomicU64::new(options.seed),
    );
    let summary = Mutex::new(Summary::default());
    std::thread::scope(|scope| {
        for _ in 0..options.jobs {
            scope.spawn(|| {
                loop {
                    run_one(options, next_seed.fetch_add(1, Ordering::Relaxed), &summary);
                    if Instant::now() >= deadline {
                        return;
                    }
                }
            });
        }
    });
    let mut summary = std::mem::take(&mut *lock(&summary));
    summary.pairs_covered = summary.pairs.len();
    let all = all_names().collect();
    let missing: Vec<_> = pairs(&all)
        .filter(|pair| !summary.pairs.contains(pair))
        .collect();
    summary.pairs_not_covered = missing.len();
    let listed = missing.iter().take(LISTED_PAIRS);
    summary.not_covered = listed
        .map(|(first, second)| format!("{first}+{second}"))
        .collect();
    summary
}

fn run_one(options: &Options, seed: u64, summary: &Mutex<Summary>) {
    let mut plan = Plan::new(seed, &options.choice);
    plan.steps.retain(|step| {
        options
            .steps
            .as_ref()
            .is_none_or(|numbers| numbers.contains(&step.number))
    });
    let previous_release = options.previous_release.as_deref();
    let report = run(&plan, previous_release);
    lock(summary).add(&plan, &report);
    let Some(failure) = &report.failure else {
        let covered = Vec::from_iter(report.covered(&plan)).join(" ");
        return eprintln!("seed {seed} passed in {:.0?}: {covered}", report.duration);
    };
    plan.steps.truncate(report.steps);
    eprintln!("{}", describe(&plan, failure, &options.choice));
    let (deadline, mut smallest) = (Instant::now() + options.shrink, None);
    let shrunk = shrink(&plan, |smaller| {
        let rerun = (Instant::now() < deadline).then(|| run(smaller, previous_release));
        let Some(again) = rerun.and_then(|report| report.failure) else {
            return false;
        };
        let is_same = again.kind == failure.kind;
        if let Some(obsolete) = if is_same {
            smallest.replace(again)
        } else {
            Some(again)
        } {
            let _ = fs::remove_dir_all(obsolete.dir);
        }
        is_same
    });
    if let Some(failure) = smallest {
        eprintln!(
            "With fewer steps:\n{}",
            describe(&shrunk, &failure, &options.choice)
        );
    }
}

pub fn describe(plan: &Plan, failure: &Failure, choice: &Choice) -> String {
    let steps: Vec<_> = plan
        .steps
        .iter()
        .map(|step| step.number.to_string())
        .collect();
    format!(
        "FAILED {plan}\n  error: {}\n  files: {}\n  repeat with: --seed {}{} --steps '{}'",
        failure.description,
        failure.dir.display(),
        plan.seed,
        choice.arguments(),
        steps.join(",")
    )
}

/// Drops halves of the steps, then quarters and so on, for as long as the plan still fails.
fn shrink(plan: &Plan, mut fails: impl FnMut(&Plan) -> bool) -> Plan {
    let (mut plan, mut width) = (plan.clone(), plan.steps.len().div_ceil(2));
    while width > 0 {
        let mut first = 0;
        while first < plan.steps.len() {
            let mut smaller = plan.clone();
            smaller
                .steps
                .drain(first..plan.steps.len().min(first + width));
            match fails(&smaller) {
                true => plan = smaller,
                false => first += width,
            }
        }
        width /= 2;
    }
    plan
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shrinking_keeps_only_the_steps_that_the_failure_needs() {
        let numbers = |plan: &Plan| {
            plan.steps
                .iter()
                .map(|step| step.number)
                .collect::<Vec<_>>()
        };
        let fails = |plan: &Plan| [1, 6].iter().all(|needed| numbers(plan).contains(needed));
        assert_eq!(
            numbers(&shrink(&Plan::new(1, &Choice::default()), fails)),
            [1, 6]
        );
    }
}
