//! Runs one seed until it ends or violates a property.

use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};

use crate::history::{Property, Violation};
use crate::stats::Stats;
use crate::world::World;
use dohle_zab::mutation::Mutation;

/// A run's seed, initial number of voters and mutation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Run {
    pub(crate) seed: u64,
    pub(crate) voters: i32,
    pub(crate) mutation: Mutation,
    /// Whether the voters must bootstrap the cluster themselves (`sim::founding`).
    pub(crate) founds: bool,
    /// Whether files are damaged or outdated (`sim::damage`).
    pub(crate) damages: bool,
}

#[derive(Debug)]
pub(crate) struct Outcome {
    pub(crate) stats: Stats,
    pub(crate) violation: Option<Violation>,
    pub(crate) trace: Vec<String>,
}

/// The number of trace lines shown for a failed run. `DOHLE_SIM_LINES` overrides it.
const SHOWN: usize = 120;

impl Run {
    pub(crate) fn new(seed: u64, voters: i32) -> Self {
        Self {
            seed,
            voters,
            mutation: Mutation::None,
            founds: false,
            damages: false,
        }
    }

    pub(crate) fn go(self) -> Outcome {
        self.execute(false)
    }

    pub(crate) fn traced(self) -> Outcome {
        self.execute(true)
    }

    fn execute(self, traced: bool) -> Outcome {
        let mut world = World::new(self, traced);
        let violation = loop {
            match catch_unwind(AssertUnwindSafe(|| world.step())) {
                Ok(Ok(true)) => {}
                Ok(Ok(false)) => break None,
                Ok(Err(violation)) => break Some(violation),
                Err(panic) => {
                    let reason = panic
                        .downcast_ref::<String>()
                        .cloned()
                        .or_else(|| {
                            panic
                                .downcast_ref::<&str>()
                                .map(|reason| (*reason).to_owned())
                        })
                        .unwrap_or_default();
                    break Some(Violation {
                        property: Property::Sanity,
                        why: reason,
                    });
                }
            }
        };
        Outcome {
            stats: world.stats,
            violation,
            trace: world.take_trace(),
        }
    }

    /// Repeats the run with tracing, and returns the violation with the events that led to it.
    pub(crate) fn explain(self) -> String {
        let outcome = self.traced();
        let lines = std::env::var("DOHLE_SIM_LINES")
            .ok()
            .and_then(|lines| lines.parse().ok());
        let shown = outcome.trace.len().saturating_sub(lines.unwrap_or(SHOWN));
        let end = outcome.trace[shown..].join("\n");
        let what = match outcome.violation {
            Some(violation) => violation.to_string(),
            None => "nothing: the run does not repeat itself".into(),
        };
        let after = outcome.stats.steps;
        format!("{self}, after {after} steps: {what}\n{end}\n{self}: {what}")
    }
}

impl fmt::Display for Run {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            seed,
            voters,
            mutation,
            founds,
            damages,
        } = self;
        write!(f, "DOHLE_SIM_SEED={seed} DOHLE_SIM_VOTERS={voters}")?;
        if *founds {
            write!(f, " DOHLE_SIM_FOUNDS=true")?;
        }
        if *damages {
            write!(f, " DOHLE_SIM_DAMAGES=true")?;
        }
        match mutation {
            Mutation::None => Ok(()),
            mutation => write!(f, " DOHLE_SIM_MUTATION={mutation:?}"),
        }
    }
}
