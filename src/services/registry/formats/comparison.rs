//! The state of a compatibility check between two recursive schemas, shared by Avro and JSON Schema.
//!
//! A pair of types counts as compatible while it is being compared, which ends recursion. If the pair then fails, the results that may
//! have relied on this assumption are discarded. Failures are final.

use std::collections::BTreeMap;

use crate::json::excerpt;
use crate::limits::{MAX_DEPTH, MAX_STEPS};
use crate::{Direction, Incompatibility};

const MAX_REPORTED: usize = 100;
/// Higher than `MAX_DEPTH`, because following references can nest types more deeply than the text of one schema does.
const MAX_NESTED_PAIRS: usize = 4 * MAX_DEPTH;
const MAX_TEXT_CHARS: usize = 2000;

/// The addresses of a reader's type and a writer's type.
type Pair = (usize, usize);

#[derive(Clone, Copy)]
enum State {
    Compatible,
    Incompatible { is_reported: bool },
}

/// A comparison of one pair that is in progress.
pub(crate) struct Visit {
    pair: Pair,
    assumptions: usize,
}

pub(crate) struct Comparison {
    direction: Direction,
    states: BTreeMap<Pair, State>,
    /// The pairs in the state `Compatible`, oldest first.
    assumptions: Vec<Pair>,
    depth: usize,
    steps: usize,
    exceeded_limit: Option<String>,
    found: Vec<Incompatibility>,
    /// Set while an alternative is being tried. Failures are not reported during that time.
    pub is_probing: bool,
}

impl Comparison {
    pub(crate) fn new(direction: Direction) -> Self {
        Self {
            direction,
            states: BTreeMap::new(),
            assumptions: Vec::new(),
            depth: 0,
            steps: 0,
            exceeded_limit: None,
            found: Vec::new(),
            is_probing: false,
        }
    }

    /// Counts work, and returns whether the check may continue.
    pub(crate) fn spend(&mut self, steps: usize) -> bool {
        self.steps = self.steps.saturating_add(steps);
        if self.steps > MAX_STEPS {
            self.exceeded_limit
                .get_or_insert_with(|| format!("{MAX_STEPS} steps"));
        }
        self.exceeded_limit.is_none()
    }

    /// Starts to compare a pair. If the pair's result is already known, returns that result as `Err`.
    pub(crate) fn enter<T>(&mut self, reader: &T, writer: &T) -> Result<Visit, bool> {
        if self.depth >= MAX_NESTED_PAIRS {
            self.exceeded_limit
                .get_or_insert_with(|| format!("{MAX_NESTED_PAIRS} nested types"));
        }
        if !self.spend(1) {
            return Err(false);
        }
        let pair = (
            std::ptr::from_ref(reader).addr(),
            std::ptr::from_ref(writer).addr(),
        );
        match self.states.get(&pair) {
            Some(State::Compatible) => return Err(true),
            Some(State::Incompatible { is_reported }) if *is_reported || self.is_probing => {
                return Err(false);
            }
            _ => {}
        }
        let assumptions = self.assumptions.len();
        self.assumptions.push(pair);
        self.states.insert(pair, State::Compatible);
        self.depth += 1;
        Ok(Visit { pair, assumptions })
    }

    pub(crate) fn leave(&mut self, visit: Visit, is_compatible: bool) -> bool {
        self.depth -= 1;
        if !is_compatible {
            for pair in self.assumptions.drain(visit.assumptions..) {
                self.states.remove(&pair);
            }
            let is_reported = !self.is_probing;
            self.states
                .insert(visit.pair, State::Incompatible { is_reported });
        }
        is_compatible
    }

    pub(crate) fn wants_reasons(&self) -> bool {
        !self.is_probing && self.exceeded_limit.is_none() && self.found.len() < MAX_REPORTED
    }

    /// The words that messages use for the reader's schema and the writer's schema.
    pub(crate) fn roles(&self) -> (&'static str, &'static str) {
        match self.direction {
            Direction::Backward => ("the new schema", "the old schema"),
            Direction::Forward => ("the old schema", "the new schema"),
        }
    }

    /// `remedies` has the advice for a new reader, then the advice for a new writer.
    pub(crate) fn report(
        &mut self,
        kind: &'static str,
        path: &str,
        cause: &str,
        remedies: [&str; 2],
    ) {
        let [backward, forward] = remedies;
        let remedy = match self.direction {
            Direction::Backward => backward,
            Direction::Forward => forward,
        };
        self.found.push(Incompatibility {
            kind,
            path: excerpt(path, MAX_TEXT_CHARS),
            explanation: format!("{}. {remedy}.", excerpt(cause, MAX_TEXT_CHARS)),
        });
    }

    pub(crate) fn finish(mut self) -> Vec<Incompatibility> {
        if let Some(limit) = self.exceeded_limit.take() {
            let cause = format!("The comparison of the schemas exceeds the limit of {limit}");
            let remedy = "Simplify the schema, or set the compatibility level to NONE";
            self.report("LIMIT_EXCEEDED", "/", &cause, [remedy; 2]);
        }
        self.found
    }
}
