//! The outcome of each way in which a task or thread can end.

use std::cell::Cell;
use std::future::pending;

use super::*;

async fn panics() {
    panic!("on purpose");
}

fn cause(supervisor: &Supervisor) -> Option<Cause> {
    supervisor.failure().map(|failure| failure.cause)
}

fn restarts(supervisor: &Supervisor) -> u64 {
    supervisor.root().restarts.lock().values().sum()
}

#[tokio::test]
async fn a_panic_is_a_failure_even_during_shutdown() {
    let [endless, finite] = [(); 2].map(|()| Supervisor::default());
    endless.begin_shutdown();
    let tasks = [
        endless.until_shutdown("a", panics()),
        finite.until_done("a", panics()),
    ];
    for (task, supervisor) in tasks.map(tokio::spawn).into_iter().zip([endless, finite]) {
        let failure = supervisor.failed().await.to_string();
        assert_eq!(failure, "task a panicked (this is a bug): on purpose");
        assert!(task.await.unwrap_err().is_panic());
    }
}

#[test]
fn a_task_that_outlives_its_runtime_is_no_failure() {
    let supervisor = Supervisor::default();
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    let runtime = builder.worker_threads(1).enable_time().build().unwrap();
    let (blocked, is_blocked) = std::sync::mpsc::channel();
    let (resume, resumed) = std::sync::mpsc::channel();
    let task = runtime.spawn(supervisor.until_shutdown("a", async move {
        tokio::task::block_in_place(move || {
            blocked.send(()).unwrap();
            resumed.recv().unwrap()
        });
        tokio::time::sleep(Duration::from_secs(3_600)).await;
    }));
    is_blocked.recv().unwrap();
    // Another thread must take over the worker. Otherwise the task would take it back, and keep the timers alive.
    runtime.block_on(runtime.spawn(async {})).unwrap();
    let handle = runtime.handle().clone();
    supervisor.begin_cancellation();
    runtime.shutdown_background();
    // This panics when the timers stop, which is a moment after the shutdown begins.
    let sleep = || handle.block_on(async { tokio::time::sleep(Duration::from_secs(60)).await });
    assert!(catch_unwind(AssertUnwindSafe(sleep)).is_err());
    resume.send(()).unwrap();
    assert!(handle.block_on(task).unwrap_err().is_panic());
    assert_eq!(cause(&supervisor), None);
}

#[tokio::test]
async fn only_an_endless_task_must_not_return_before_shutdown() {
    let supervisor = Supervisor::default();
    assert_eq!(supervisor.until_done("a", async { 7 }).await, 7);
    let cancelled = tokio::spawn(supervisor.until_shutdown("b", pending::<()>()));
    cancelled.abort();
    assert!(cancelled.await.unwrap_err().is_cancelled());
    assert_eq!(cause(&supervisor), None);
    supervisor.until_shutdown("c", async {}).await;
    assert_eq!(cause(&supervisor), Some(Cause::Returned));

    let stopping = Supervisor::default();
    stopping.begin_shutdown();
    stopping.until_shutdown("a", async {}).await;
    stopping.run_until_shutdown("b", || {});
    assert_eq!(cause(&stopping), None);
}

#[test]
fn the_first_failure_of_a_thread_is_kept() {
    let supervisor = Supervisor::default();
    supervisor.run_until_shutdown("a", || {});
    let own = supervisor.clone();
    let thread = std::thread::spawn(move || own.run_until_shutdown("b", || panic!("later")));
    assert!(thread.join().is_err());
    let failure = supervisor.failure().unwrap();
    assert_eq!((failure.task, failure.cause), ("a", Cause::Returned));
}

#[test]
fn a_part_reports_to_its_node_before_and_after_it_is_attached() {
    for fails_first in [true, false] {
        let [node, part, inner] = [(); 3].map(|()| Supervisor::default());
        inner.report_to(&part);
        if !fails_first {
            part.report_to(&node);
        }
        inner.fail("a", Cause::Returned);
        part.report_to(&node);
        assert_eq!(cause(&node), Some(Cause::Returned));
    }
}

#[tokio::test(start_paused = true)]
async fn a_task_restarts_until_it_succeeds() {
    let (supervisor, mut runs) = (Supervisor::default(), 0);
    let succeeds_late = move || {
        runs += 1;
        async move { assert!(runs == 21) }
    };
    supervisor.restarting("a", succeeds_late).await;
    assert_eq!((cause(&supervisor), restarts(&supervisor)), (None, 20));
}

#[test]
fn a_thread_restarts_with_a_backoff() {
    let (supervisor, waited) = (Supervisor::default(), Cell::new(Duration::ZERO));
    let wait = |delay| waited.set(waited.get() + delay);
    let work = || assert!(waited.get().as_secs() > 300);
    supervisor.run_restarting("a", &work, &wait);
    assert_eq!(waited.get().as_secs(), 303);
    assert_eq!((cause(&supervisor), restarts(&supervisor)), (None, 10));
}

#[test]
fn a_watch_ignores_a_panic_that_began_before_it() {
    struct Guard<'a>(PanicWatch, &'a Cell<[bool; 2]>);
    impl Drop for Guard<'_> {
        fn drop(&mut self) {
            self.1
                .set([self.0.has_panicked(), PanicWatch::start().has_panicked()]);
        }
    }
    let seen = Cell::default();
    let _ = catch_unwind(AssertUnwindSafe(|| {
        let _guard = Guard(PanicWatch::start(), &seen);
        panic!("on purpose");
    }));
    assert_eq!(seen.get(), [true, false]);
}
