//! The state of a run, its virtual clock and tasks, and the faults of a request.

use std::collections::{BTreeMap, BTreeSet};
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use parking_lot::{Mutex, MutexGuard};

use super::audit::Model;
use super::catalog::Table;
use super::mutation::Mutation;
use super::scan::Cache;
use super::topic::Log;
use crate::chance::Chance;
use crate::runner::{Check, trace};
use dohle_iceberg_logic::{Report, Settings, TableError};

pub(super) const MAIN: &str = "events";
pub(super) const DEAD_LETTERS: &str = "events_dlq";
pub(super) const BROKERS: usize = 2;
pub(super) const START_MS: i64 = 1_800_000_000_000;
pub(super) const MAX_DELAY_MS: i64 = 20_000;

macro_rules! ensure {
    ($condition:expr, $($message:tt)+) => {
        let holds: bool = $condition;
        if !holds {
            return Err(format!($($message)+));
        }
    };
}
pub(super) use ensure;

/// Failures that last until an operator removes the cause.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Outage {
    pub rejects_commits: bool,
    pub loses_job_outputs: bool,
}

pub(super) struct State {
    pub chance: Chance,
    pub mutation: Mutation,
    pub now_ms: i64,
    pub clock_errors_ms: [i64; BROKERS],
    pub fault_permille: u64,
    pub outage: Outage,
    pub permit_bytes: usize,
    pub settings: Settings,
    pub logs: Vec<Log>,
    pub files: BTreeMap<String, Bytes>,
    pub tables: BTreeMap<String, Table>,
    pub model: Model,
    pub cache: Cache,
    /// The last report of the newest committer.
    pub report: Report,
    pub counts: BTreeMap<&'static str, u64>,
    pub verdict: Check,
    /// The task of the newest committer.
    pub committer: u64,
    pub running_task: u64,
    last_task: u64,
    tasks: BTreeMap<u64, BoxFuture<'static, ()>>,
    timers: BTreeSet<(i64, u64)>,
}

impl State {
    pub(super) fn count(&mut self, name: &'static str) {
        *self.counts.entry(name).or_default() += 1;
    }

    pub(super) fn note(&mut self, name: &'static str, details: impl std::fmt::Debug) {
        self.count(name);
        trace(self.now_ms, || {
            format!("task {}: {name}: {details:?}", self.running_task)
        });
    }

    /// Keeps the first violation.
    pub(super) fn require(&mut self, check: Check) {
        if self.verdict.is_ok() {
            self.verdict = check;
        }
    }

    /// `weight` multiplies the run's fault rate.
    pub(super) fn is_faulty(&mut self, weight: u64) -> bool {
        self.chance.permille(self.fault_permille * weight)
    }
}

#[derive(Clone)]
pub(super) struct World(Arc<Mutex<State>>);

impl World {
    pub(super) fn new(chance: Chance, mutation: Mutation, settings: Settings) -> Self {
        Self(Arc::new(Mutex::new(State {
            chance,
            mutation,
            now_ms: 0,
            clock_errors_ms: [0; BROKERS],
            fault_permille: 0,
            outage: Outage::default(),
            permit_bytes: 16 << 20,
            logs: vec![Log::default(); settings.leaders.len()],
            settings,
            files: BTreeMap::new(),
            tables: BTreeMap::new(),
            model: Model::default(),
            cache: Cache::default(),
            report: Report::default(),
            counts: BTreeMap::new(),
            verdict: Ok(()),
            committer: 0,
            running_task: 0,
            last_task: 0,
            tasks: BTreeMap::new(),
            timers: BTreeSet::new(),
        })))
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.0.try_lock().expect("the state is already borrowed")
    }

    pub(super) fn has(&self, mutation: Mutation) -> bool {
        self.state().mutation == mutation
    }

    pub(super) fn below(&self, end: i64) -> i64 {
        self.state().chance.below(end as u64) as i64
    }

    pub(super) fn spawn(&self, delay_ms: i64, task: BoxFuture<'static, ()>) -> u64 {
        let state = &mut *self.state();
        state.last_task += 1;
        state.tasks.insert(state.last_task, task);
        state
            .timers
            .insert((state.now_ms + delay_ms, state.last_task));
        state.last_task
    }

    /// Drops the task at its current `await`.
    pub(super) fn crash(&self, task: u64) {
        self.state().tasks.remove(&task);
    }

    /// Tasks refer to the world, which is freed only after this call.
    pub(super) fn stop(&self) {
        self.state().tasks.clear();
    }

    pub(super) async fn sleep(&self, duration_ms: i64) {
        let until_ms = {
            let state = &mut *self.state();
            let until_ms = state.now_ms + duration_ms.max(1);
            state.timers.insert((until_ms, state.running_task));
            until_ms
        };
        poll_fn(|_| {
            if self.state().now_ms < until_ms {
                Poll::Pending
            } else {
                Poll::Ready(())
            }
        })
        .await;
    }

    /// A timer polls its whole task. No waker is needed, because `join_all` polls each of a few futures every time.
    pub(super) fn run_for(&self, duration_ms: i64) -> Check {
        let until_ms = self.state().now_ms + duration_ms;
        loop {
            let mut state = self.state();
            state.verdict.clone()?;
            if state
                .timers
                .first()
                .is_none_or(|(at_ms, _)| *at_ms > until_ms)
            {
                (state.now_ms, state.running_task) = (until_ms, 0);
                return Ok(());
            }
            let (at_ms, id) = state.timers.pop_first().unwrap();
            (state.now_ms, state.running_task) = (at_ms, id);
            let task = state.tasks.remove(&id);
            drop(state);
            if let Some(mut task) = task
                && task
                    .as_mut()
                    .poll(&mut Context::from_waker(Waker::noop()))
                    .is_pending()
            {
                self.state().tasks.insert(id, task);
            }
        }
    }

    pub(super) async fn latency(&self) {
        let is_stalled = self.state().is_faulty(1) && self.below(4) == 0;
        self.sleep(self.below(if is_stalled { 6000 } else { 12 }))
            .await;
    }

    /// The request can be lost or late, and its response can be lost.
    pub(super) async fn request<T: Send + 'static>(
        &self,
        weight: u64,
        work: BoxFuture<'static, dohle_iceberg_logic::Result<T>>,
    ) -> dohle_iceberg_logic::Result<T> {
        self.latency().await;
        if !self.state().is_faulty(weight) {
            let response = work.await;
            self.latency().await;
            return response;
        }
        let fault = match self.below(3) {
            0 => "lost request",
            1 => {
                let _ = work.await;
                "lost response"
            }
            _ => {
                let delay_ms = self.below(MAX_DELAY_MS) >> self.below(8);
                self.spawn(delay_ms, Box::pin(async { drop(work.await) }));
                "late request"
            }
        };
        self.state().count(fault);
        Err(TableError::unavailable(fault))
    }

    /// A request that takes effect atomically.
    pub(super) async fn call<T: Send + 'static>(
        &self,
        name: &'static str,
        weight: u64,
        effect: impl FnOnce(&mut State) -> dohle_iceberg_logic::Result<T> + Send + 'static,
    ) -> dohle_iceberg_logic::Result<T> {
        self.state().count(name);
        let world = self.clone();
        self.request(weight, Box::pin(async move { effect(&mut world.state()) }))
            .await
    }
}
