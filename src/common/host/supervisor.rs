//! Watches a node's tasks and threads, so that the node never runs without one of them.
//!
//! The first panic, or the first return before shutdown, becomes the node's `Failure`. The node then stops as in a crash, because the task may have left
//! shared state half changed. Only work that rebuilds all of its state is restarted. Cancelling a task is no failure.
//!
//! The supervisor wraps work and does not spawn it, so the caller chooses the runtime or thread and keeps the handle. A panic still reaches that handle.
//! `tidy/tasks.rs` lists the work that needs no supervisor.

mod restarts;

use std::any::Any;
use std::collections::BTreeMap;
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::Poll;
use std::time::{Duration, Instant};

use dohle_base::metrics::{Collect, Samples, table};
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::task::boxed;
use restarts::Restarts;

type BoxFuture<T> = Pin<Box<dyn Future<Output = T> + Send>>;
type Panic = Box<dyn Any + Send>;

/// Why a node must stop.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Failure {
    pub task: &'static str,
    pub cause: Cause,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Cause {
    /// With the panic's message.
    Panicked(String),
    /// The task has panicked while it was changing state that other tasks use.
    InterruptedChange,
    Returned,
    /// With the operating system's error.
    NotStarted(String),
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const BUG: &str = "(this is a bug)";
        let task = self.task;
        match &self.cause {
            Cause::Panicked(message) => write!(f, "task {task} panicked {BUG}: {message}"),
            Cause::InterruptedChange => write!(f, "a panic interrupted a {task} {BUG}"),
            Cause::Returned => write!(f, "task {task} returned before shutdown {BUG}"),
            Cause::NotStarted(error) => write!(f, "cannot start task {task}: {error}"),
        }
    }
}

impl std::error::Error for Failure {}

/// A handle to the supervisor of one node. A part that is created before its node has its own, and later calls `report_to`.
#[derive(Debug, Clone, Default)]
pub struct Supervisor(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    parent: OnceLock<Supervisor>,
    failure: watch::Sender<Option<Failure>>,
    is_shutting_down: AtomicBool,
    is_cancelling: AtomicBool,
    restarts: Mutex<BTreeMap<&'static str, u64>>,
}

impl Supervisor {
    /// Makes this a handle to `parent`, and passes on an earlier failure. Only the first call has an effect.
    pub fn report_to(&self, parent: &Self) {
        let parent = self.0.parent.get_or_init(|| parent.clone());
        let earlier = self.0.failure.borrow().clone();
        earlier.inspect(|failure| parent.record(failure));
    }

    fn root(&self) -> &Shared {
        self.0.parent.get().map_or(&self.0, Self::root)
    }

    /// From now on, tasks may return. A panic is still a failure.
    pub fn begin_shutdown(&self) {
        self.root().is_shutting_down.store(true, Ordering::SeqCst);
    }

    /// Call this before the node's runtime shuts down. From then on, a panic is no failure: a task that returns from blocking work finds the
    /// runtime's timers gone, and tokio panics in it.
    pub fn begin_cancellation(&self) {
        self.begin_shutdown();
        self.root().is_cancelling.store(true, Ordering::SeqCst);
    }

    /// The first failure.
    pub fn failure(&self) -> Option<Failure> {
        self.root().failure.borrow().clone()
    }

    /// Waits for the first failure.
    pub async fn failed(&self) -> Failure {
        let mut failure = self.root().failure.subscribe();
        loop {
            if let Some(failure) = failure.borrow_and_update().clone() {
                return failure;
            }
            // The sender lives as long as `self`.
            let _ = failure.changed().await;
        }
    }

    /// Stops the node.
    #[cold]
    pub fn fail(&self, task: &'static str, cause: Cause) {
        let failure = Failure { task, cause };
        dohle_base::error!(error = %failure, "background task failed; the node stops");
        self.record(&failure);
    }

    /// Stores the failure before it reads the parent, and `report_to` does the reverse. At least one of them therefore passes the failure on.
    fn record(&self, failure: &Failure) {
        self.0.failure.send_modify(|first| {
            first.get_or_insert_with(|| failure.clone());
        });
        if let Some(parent) = self.0.parent.get() {
            parent.record(failure);
        }
    }

    /// Wraps a task that must neither panic nor return before `begin_shutdown`.
    pub fn until_shutdown<T: 'static>(
        &self,
        task: &'static str,
        work: impl Future<Output = T> + Send + 'static,
    ) -> BoxFuture<T> {
        self.watch(task, boxed(work), Self::on_return)
    }

    /// Wraps a task that may return, but whose panic would leave its work undone or its waiters hanging.
    pub fn until_done<T: 'static>(
        &self,
        task: &'static str,
        work: impl Future<Output = T> + Send + 'static,
    ) -> BoxFuture<T> {
        self.watch(task, boxed(work), |_, _| {})
    }

    fn watch<T: 'static>(
        &self,
        task: &'static str,
        mut work: BoxFuture<T>,
        on_return: fn(&Self, &'static str),
    ) -> BoxFuture<T> {
        let this = self.clone();
        Box::pin(std::future::poll_fn(move |cx| {
            let polled = this.run_until_done(task, || work.as_mut().poll(cx));
            if polled.is_ready() {
                on_return(&this, task);
            }
            polled
        }))
    }

    /// Like `until_shutdown`, for the body of a thread.
    pub fn run_until_shutdown(&self, task: &'static str, work: impl FnOnce()) {
        self.run_until_done(task, work);
        self.on_return(task);
    }

    /// Like `until_done`, for the body of a thread.
    pub fn run_until_done<T>(&self, task: &'static str, work: impl FnOnce() -> T) -> T {
        catch_unwind(AssertUnwindSafe(work)).unwrap_or_else(|panic| {
            if !self.root().is_cancelling.load(Ordering::SeqCst) {
                self.fail(task, Cause::Panicked(message_of(&panic)));
            }
            resume_unwind(panic)
        })
    }

    fn on_return(&self, task: &'static str) {
        // Other tasks return in consequence of a failure, when their channels close.
        if !self.root().is_shutting_down.load(Ordering::SeqCst) && self.failure().is_none() {
            self.fail(task, Cause::Returned);
        }
    }

    /// Like `until_done`, but calls `start` again after a panic, with a backoff. Each call must rebuild the task's state.
    pub fn restarting<F: Future<Output = ()> + Send + 'static>(
        &self,
        task: &'static str,
        mut start: impl FnMut() -> F + Send + 'static,
    ) -> BoxFuture<()> {
        self.restart_erased(task, Box::new(move || boxed(start())))
    }

    fn restart_erased(
        &self,
        task: &'static str,
        mut start: Box<dyn FnMut() -> BoxFuture<()> + Send>,
    ) -> BoxFuture<()> {
        let this = self.clone();
        self.until_done(task, async move {
            let mut restarts = Restarts::default();
            loop {
                let started = tokio::time::Instant::now();
                let Err(panic) = catch_panic(start()).await else {
                    return;
                };
                this.on_restart(task, &panic);
                tokio::time::sleep(restarts.next_delay(started.elapsed())).await;
            }
        })
    }

    /// Like `restarting`, for the body of a thread. `wait` sleeps for the backoff.
    pub fn run_restarting(&self, task: &'static str, work: &dyn Fn(), wait: &dyn Fn(Duration)) {
        let mut restarts = Restarts::default();
        loop {
            let started = Instant::now();
            let Err(panic) = catch_unwind(AssertUnwindSafe(work)) else {
                return;
            };
            self.on_restart(task, &panic);
            wait(restarts.next_delay(started.elapsed()));
        }
    }

    fn on_restart(&self, task: &'static str, panic: &Panic) {
        let message = message_of(panic);
        dohle_base::error!(task, error = %message, "background task panicked (this is a bug); restarting it");
        self.count_restart(task);
    }

    /// Adds to `dohle_task_restarts_total`.
    pub fn count_restart(&self, task: &'static str) {
        *self.root().restarts.lock().entry(task).or_default() += 1;
    }
}

impl Collect for Supervisor {
    fn collect(&self, samples: &mut Samples) {
        for (task, count) in &*self.root().restarts.lock() {
            samples.push(table::TASK_RESTARTS, &[task], *count as f64);
        }
    }
}

/// Tells a lock's guard whether a panic has interrupted its holder. A lock that a destructor acquires during an earlier panic does not count.
#[derive(Debug)]
pub struct PanicWatch {
    was_panicking: bool,
}

impl PanicWatch {
    #[inline]
    pub fn start() -> Self {
        Self {
            was_panicking: std::thread::panicking(),
        }
    }

    #[inline]
    pub fn has_panicked(&self) -> bool {
        !self.was_panicking && std::thread::panicking()
    }
}

async fn catch_panic(mut work: BoxFuture<()>) -> Result<(), Panic> {
    std::future::poll_fn(
        |cx| match catch_unwind(AssertUnwindSafe(|| work.as_mut().poll(cx))) {
            Ok(polled) => polled.map(Ok),
            Err(panic) => Poll::Ready(Err(panic)),
        },
    )
    .await
}

fn message_of(panic: &Panic) -> String {
    let formatted = panic.downcast_ref::<String>().map(String::as_str);
    let message = formatted.or_else(|| panic.downcast_ref::<&str>().copied());
    message.unwrap_or("no message").to_owned()
}

#[cfg(test)]
mod tests;
