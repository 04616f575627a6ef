//! After every operation on a log, recovers a twin from a copy of its files, and builds another by replication. A client must not be able to tell
//! the three apart. `fail_every_call` repeats that after each file call of each operation has failed.
//!
//! `DOHLE_TWIN_SEEDS` and `DOHLE_FAILURE_SEEDS` set the number of seeds, and `DOHLE_TWIN_SEED` the first one.

mod calls;
mod failures;
mod history;
mod journal_damage;
mod kinds;
mod node;
mod observations;
mod operations;
mod other_cleaners;

use std::collections::BTreeMap;
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};

use rand::RngExt;

use self::kinds::Kind;
use self::node::Node;
use self::operations::Run;
use dohle_base::disk::fault::FailurePoint;
use dohle_base::types::Offset;

const MAX_FAILURES: usize = 200;
/// Runs with rare sequences of operations, for each test. They depend on `Kind::WEIGHTS`.
const RARE_SEQUENCES: &[&[u64]] = &[
    &[203, 1749], // A truncation reopens a repaired segment.
    &[752, 924],  // Retention deletes a repaired segment.
    &[320, 1738], // A moved or restored log loses all of a producer's later batches.
    &[359, 415], // A truncation removes the last batch of a producer whose earlier ones are compacted.
    &[290, 736], // Recovery rebuilds an index with other entries.
    &[1218],     // A reset follows an unsynced expiry marker.
    &[725],      // An empty log moves.
];
const RARE_INTERRUPTIONS: &[u64] = &[
    230, // The log start has passed the manifest's end.
    345, // A power failure follows the compaction of an expired producer's batches.
];
const RARE_LATE_REPAIRS: &[u64] = &[
    511, // A damaged marker is deleted before its repair.
];

/// A pinned run has no tombstones, because they would change its sequence.
fn is_pinned(seed: u64) -> bool {
    let mut lists = RARE_SEQUENCES
        .iter()
        .chain([&RARE_INTERRUPTIONS, &RARE_LATE_REPAIRS]);
    lists.any(|seeds| seeds.contains(&seed))
}

fn seeds(variable: &str, default: u64) -> Range<u64> {
    let number = |name| std::env::var(name).ok().map(|text| text.parse().unwrap());
    let first = number("DOHLE_TWIN_SEED").unwrap_or(0);
    first..first + number(variable).unwrap_or(default)
}

/// Continues after a failed run, so that one test reports all faults.
#[derive(Default)]
struct Failures(usize);

impl Failures {
    /// Returns `None` if the run has failed.
    fn catch<T>(&mut self, run: impl FnOnce() -> T) -> Option<T> {
        let result = catch_unwind(AssertUnwindSafe(run)).ok();
        self.0 += usize::from(result.is_none());
        assert!(self.0 < MAX_FAILURES, "too many runs have failed");
        result
    }
}

#[test]
fn twins_are_indistinguishable_after_every_operation() {
    let mut effective = BTreeMap::<Kind, usize>::new();
    let mut failures = Failures::default();
    for seed in seeds("DOHLE_TWIN_SEEDS", 32).chain(RARE_SEQUENCES.concat()) {
        failures.catch(|| {
            let mut run = Run::new(seed, seed % 2 == 1);
            for _ in 0..70 {
                let kind = run.random_kind();
                if run.perform(kind) {
                    *effective.entry(kind).or_default() += 1;
                    run.check();
                }
            }
        });
    }
    assert_eq!(failures.0, 0, "failed runs");
    println!("{effective:?}");
    if std::env::var("DOHLE_TWIN_SEED").is_err() {
        for (kind, _) in Kind::WEIGHTS {
            assert!(effective[&kind] >= 5, "{kind:?} rarely has an effect");
        }
    }
}

#[test]
fn twins_are_indistinguishable_after_interrupted_operations() {
    let (mut interrupted, mut failures) = (BTreeMap::<Kind, usize>::new(), Failures::default());
    for seed in seeds("DOHLE_TWIN_SEEDS", 64).chain(RARE_INTERRUPTIONS.to_vec()) {
        failures.catch(|| {
            let mut run = Run::new(seed, seed % 2 == 1);
            run.vary_weights();
            let interruption_rate = [0.0, 0.2, 0.5][seed as usize % 3];
            for _ in 0..60 {
                let kind = run.random_kind();
                if Kind::FALLIBLE.contains(&kind) && run.random.random_bool(interruption_rate) {
                    *interrupted.entry(kind).or_default() +=
                        usize::from(run.perform_interrupted(kind));
                    run.check();
                } else if run.perform(kind) && kind != Kind::Append {
                    run.check();
                }
            }
        });
    }
    assert_eq!(failures.0, 0, "failed runs");
    println!("{interrupted:?}");
    if std::env::var("DOHLE_TWIN_SEED").is_err() {
        for kind in Kind::FALLIBLE {
            assert!(interrupted[&kind] > 0, "{kind:?} is never interrupted");
        }
    }
}

#[test]
fn twins_are_indistinguishable_after_a_late_repair() {
    let mut failures = Failures::default();
    for seed in seeds("DOHLE_TWIN_SEEDS", 64).chain(RARE_LATE_REPAIRS.to_vec()) {
        failures.catch(|| {
            let mut run = Run::new(seed, seed % 2 == 1);
            run.vary_weights();
            for _ in 0..4 {
                for _ in 0..15 {
                    let kind = run.random_kind();
                    run.perform(kind);
                }
                run.repair_late();
                run.check();
            }
        });
    }
    assert_eq!(failures.0, 0, "failed runs");
}

#[test]
fn twins_are_indistinguishable_after_a_repair_from_other_cleaners() {
    let (mut outcomes, mut failures) = (BTreeMap::<_, usize>::new(), Failures::default());
    for seed in seeds("DOHLE_TWIN_SEEDS", 48) {
        failures.catch(|| {
            let mut run = Run::new(seed, true);
            for _ in 0..4 {
                run.write_and_compact();
                *outcomes
                    .entry(run.repair_from_other_cleaners())
                    .or_default() += 1;
                run.check();
            }
        });
    }
    assert_eq!(failures.0, 0, "failed runs");
    println!("{outcomes:?}");
    if std::env::var("DOHLE_TWIN_SEED").is_err() {
        assert!(outcomes.len() >= 4 && outcomes.values().all(|count| *count >= 5));
    }
}

#[test]
fn twins_are_indistinguishable_after_damage_to_journaled_records() {
    let (mut damaged, mut failures) = (0, Failures::default());
    let seeds = seeds("DOHLE_TWIN_SEEDS", 32);
    for seed in seeds.clone() {
        failures.catch(|| {
            let mut run = Run::new(seed, seed % 2 == 1);
            run.vary_weights();
            for _ in 0..6 {
                for _ in 0..8 {
                    let kind = run.random_kind();
                    run.perform(kind);
                }
                if run.damage_journaled() {
                    damaged += 1;
                    run.check();
                }
            }
        });
    }
    assert_eq!(failures.0, 0, "failed runs");
    assert!(
        damaged >= seeds.count(),
        "records rarely depend on the journal"
    );
}

#[test]
fn the_reset_of_a_new_log_survives_a_power_failure() {
    let config = node::small_segments(false);
    let mut node = Node::empty(&config);
    node.cut = node.log.begin_anew_at(Offset(10)).unwrap();
    node.settle();
    let restarted = Node::start(node.disk.after_power_failure(&mut || false), 0, &config);
    assert_eq!(restarted.log.log_end_offset(), Offset(10));
}

#[test]
fn fail_every_call_of_a_log() {
    let mut points = BTreeMap::<Kind, usize>::new();
    let mut failures = Failures::default();
    for seed in seeds("DOHLE_FAILURE_SEEDS", 1) {
        for kind in Kind::FALLIBLE {
            let start = |variant| {
                let is_compacted = kind == Kind::Compact || (seed + variant) % 2 == 1;
                let mut run = Run::new(seed << 16 | (kind as u64) << 8 | variant, is_compacted);
                for _ in 0..24 {
                    let kind = run.random_kind();
                    run.perform(kind);
                }
                run
            };
            let Some(variant) = (0..200).find(|variant| start(*variant).uses_files(kind)) else {
                panic!("{kind:?} never uses a file");
            };
            let attempt = |point| {
                let mut run = start(variant);
                if !run.perform_failing(kind, point) {
                    return false;
                }
                for _ in 0..6 {
                    let kind = run.random_kind();
                    run.perform(kind);
                }
                run.check();
                true
            };
            *points.entry(kind).or_default() +=
                FailurePoint::for_each(|point| failures.catch(|| attempt(point)).unwrap_or(true));
        }
    }
    assert_eq!(failures.0, 0, "failed runs");
    let total: usize = points.values().sum();
    println!("{total} failure points: {points:?}");
    assert!(total >= 1500);
}
