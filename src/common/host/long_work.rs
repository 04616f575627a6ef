//! Keeps work that grows with the cluster size from blocking connections.
//!
//! One long step on a network thread can stall every client even if the other threads are idle, because the thread that runs the step is the one that
//! was polling the sockets. A thread therefore hands its connections to another thread before such a step. Each runtime has its own queues.
//! On a single-threaded runtime, the work runs inline.

use std::future::{Future, poll_fn};
use std::num::NonZero;
use std::pin::Pin;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::task::Poll;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex, MutexGuard};
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::sync::{Semaphore, oneshot};
use tokio::task::{JoinError, block_in_place, spawn_blocking};

use crate::sharing::{Application, Permit, Permits};
use crate::task::{AnyOutput, downcast};
use crate::wakeups;

/// A thread that waits longer than this for a lock first hands its connections to another thread.
const SHORT_WAIT: Duration = Duration::from_millis(2);

/// Limits the concurrent steps of `run` to the number of processors.
static TURNS: LazyLock<Permits> = LazyLock::new(|| Permits::new(processors().max(2)));

/// The most threads that `run_immediately` may occupy.
static SPARE_THREADS: LazyLock<Semaphore> = LazyLock::new(|| Semaphore::new(64 + processors()));

static BUSY_US: AtomicU64 = AtomicU64::new(0);

/// The thread time of all finished long work in this process. The runtime does not count it as busy time of its workers.
pub fn busy_time() -> Duration {
    Duration::from_micros(BUSY_US.load(Ordering::Relaxed))
}

fn timed<T>(work: impl FnOnce() -> T) -> T {
    let started = Instant::now();
    let output = work();
    BUSY_US.fetch_add(started.elapsed().as_micros() as u64, Ordering::Relaxed);
    output
}

pub fn processors() -> usize {
    std::thread::available_parallelism().map_or(1, NonZero::get)
}

fn has_threads() -> bool {
    Handle::try_current().is_ok_and(|now| now.runtime_flavor() == RuntimeFlavor::MultiThread)
}

/// Polls `work` outside the threads that serve connections. A permit is held during each poll, but not while the work is pending. The first poll
/// happens even if the caller has stopped waiting.
pub async fn run<T: Send + 'static>(work: impl Future<Output = T> + Send + 'static) -> T {
    downcast(run_queued(None, erase(work)).await)
}

/// Like `run`, for a client's request. Applications take turns.
pub async fn run_for<T: Send + 'static>(
    application: Application,
    work: impl Future<Output = T> + Send + 'static,
) -> T {
    downcast(run_queued(Some(application), erase(work)).await)
}

/// Like `spawn_blocking`, for a client's request. One application cannot occupy the whole pool, which replication also needs.
pub async fn block_for<T: Send + 'static>(
    application: Application,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, JoinError> {
    static THREADS: Permits = Permits::new(16);
    let thread = THREADS.acquire(application).await;
    spawn_blocking(move || {
        let _thread = thread;
        timed(work)
    })
    .await
}

/// Erasing the types lets all callers share one copy of the task. The allocations cost far less than the change of threads.
type AnyFuture = Pin<Box<dyn Future<Output = AnyOutput> + Send>>;

fn erase<T: Send + 'static>(work: impl Future<Output = T> + Send + 'static) -> AnyFuture {
    Box::pin(async move {
        let output: AnyOutput = Box::new(work.await);
        output
    })
}

fn run_queued(application: Option<Application>, work: AnyFuture) -> AnyFuture {
    Box::pin(async move {
        if !has_threads() {
            return work.await;
        }
        let (wanted, _waiting) = oneshot::channel();
        // Use a separate task, because a connection may stop polling a request, which would tie up a permit.
        match tokio::spawn(run_with_permit(application, work, wanted)).await {
            Ok(Some(outcome)) => outcome,
            Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
            // The runtime is shutting down.
            Ok(None) | Err(_) => std::future::pending().await,
        }
    })
}

async fn run_with_permit(
    application: Option<Application>,
    mut work: AnyFuture,
    mut wanted: oneshot::Sender<()>,
) -> Option<AnyOutput> {
    loop {
        if let Poll::Ready(outcome) = step(application, &mut work).await {
            return Some(outcome);
        }
        let mut has_waited = false;
        let continues = poll_fn(|cx| match wanted.poll_closed(cx) {
            Poll::Ready(()) => Poll::Ready(false),
            Poll::Pending if std::mem::replace(&mut has_waited, true) => Poll::Ready(true),
            // The work wakes this task when it can continue.
            Poll::Pending => Poll::Pending,
        });
        if !continues.await {
            return None;
        }
    }
}

async fn step(application: Option<Application>, work: &mut AnyFuture) -> Poll<AnyOutput> {
    static QUEUED: Permits = Permits::new(1);
    let queued = match application {
        Some(application) => Some(QUEUED.acquire(application).await),
        None => None,
    };
    let _turn = TURNS.acquire(Application::ALL).await;
    drop(queued);
    poll_fn(|cx| Poll::Ready(block_in_place(|| timed(|| work.as_mut().poll(cx))))).await
}

/// Waits until fewer requests than there are processors are compressing or decompressing. Applications take turns. Hold the permit during
/// `run_immediately`.
pub async fn codec_turn(application: Application) -> Permit {
    static QUEUED: Permits = Permits::new(1);
    static RUNNING: LazyLock<Permits> = LazyLock::new(|| Permits::new(processors().max(2)));
    let _queued = QUEUED.acquire(application).await;
    RUNNING.acquire(Application::ALL).await
}

/// Like `run_immediately`, for codec work that has turned out to be long when it could no longer await `codec_turn`. It blocks until a processor is
/// free, because each codec has megabytes of tables.
pub fn run_unforeseen_codec<T>(work: impl FnOnce() -> T) -> T {
    static SLOTS: LazyLock<Vec<Mutex<()>>> =
        LazyLock::new(|| (0..processors()).map(|_| Mutex::new(())).collect());
    static NEXT: AtomicUsize = AtomicUsize::new(0);
    run_immediately(|| {
        let next = NEXT.fetch_add(1, Ordering::Relaxed);
        let _slot = SLOTS.get(next % SLOTS.len()).map(|slot| slot.lock());
        work()
    })
}

/// Runs long work immediately. Use it for work that cannot wait for a permit because it must stay in order with other work.
pub fn run_immediately<T>(work: impl FnOnce() -> T) -> T {
    for_partitions(usize::MAX, work)
}

fn run_on_spare_thread(work: &mut dyn FnMut()) {
    wakeups::run_delayed();
    match has_threads().then(|| SPARE_THREADS.try_acquire()) {
        Some(Ok(_thread)) => block_in_place(|| timed(work)),
        _ => work(),
    }
}

/// Like `run_immediately`, for work on `count` partitions. A small count is not worth another thread, and its wake-ups are delayed until the end.
pub fn for_partitions<T>(count: usize, work: impl FnOnce() -> T) -> T {
    let (mut work, mut output) = (Some(work), None);
    run_by_count(count, &mut || output = work.take().map(|work| work()));
    match output {
        Some(output) => output,
        None => unreachable!("the work runs exactly once"),
    }
}

fn run_by_count(count: usize, work: &mut dyn FnMut()) {
    const MANY: usize = 256;
    if count < MANY {
        let _wakeups = (count > 1).then(wakeups::delay);
        work();
    } else {
        run_on_spare_thread(work);
    }
}

/// Acquires a lock that is usually held briefly, but may be held during an fsync or a long scan.
pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    let soon = mutex.try_lock_for(SHORT_WAIT);
    soon.unwrap_or_else(|| run_immediately(|| mutex.lock()))
}

/// Like `lock`, for a wait on a condition variable.
pub fn wait_while<T>(
    condvar: &Condvar,
    guard: &mut MutexGuard<'_, T>,
    must_wait: fn(&mut T) -> bool,
) {
    wakeups::run_delayed();
    if condvar
        .wait_while_for(guard, must_wait, SHORT_WAIT)
        .timed_out()
    {
        run_immediately(|| condvar.wait_while(guard, must_wait));
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::sync::mpsc::channel;

    use super::*;

    #[test]
    fn a_paused_runtime_does_not_block_another() {
        let [paused, running] = [(); 2].map(|()| {
            tokio::runtime::Builder::new_multi_thread()
                .worker_threads(1)
                .enable_time()
                .build()
                .unwrap()
        });
        let turns = (0..processors().max(2)).map(|_| TURNS.acquire(Application::ALL));
        let _held = paused.block_on(futures_util::future::join_all(turns));
        let work = async { tokio::time::timeout(Duration::from_secs(30), run(async {})).await };
        running.block_on(work).unwrap();
    }

    /// Blocks until a newly spawned task has run. With one worker, that requires another thread.
    fn others_are_served() -> bool {
        let (served, heard) = channel();
        tokio::spawn(async move { served.send(()) });
        heard.recv_timeout(Duration::from_secs(30)).is_ok()
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn others_are_served_beside_every_step() {
        let work = async {
            let first = others_are_served();
            tokio::time::sleep(Duration::from_millis(1)).await;
            first && others_are_served()
        };
        assert!(tokio::spawn(run(work)).await.unwrap());
        let appended = tokio::spawn(async { for_partitions(3_000, others_are_served) });
        assert!(appended.await.unwrap());
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn others_are_served_while_a_lock_is_waited_for() {
        let mutex = Arc::new(Mutex::new(7));
        let (holder, (held, is_held)) = (Arc::clone(&mutex), oneshot::channel());
        let (release, released) = channel();
        let holder = std::thread::spawn(move || {
            let _guard = holder.lock();
            held.send(()).unwrap();
            released.recv_timeout(Duration::from_secs(30)).is_ok()
        });
        is_held.await.unwrap();
        let waiter = tokio::spawn(async move {
            tokio::spawn(async move { release.send(()) });
            *lock(&mutex)
        });
        assert_eq!(waiter.await.unwrap(), 7);
        assert!(holder.join().unwrap());
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn long_work_is_limited_and_waiting_holds_no_permit() {
        let max = processors().max(2);
        let waiting: Vec<_> = (0..max)
            .map(|_| tokio::spawn(run(std::future::pending::<()>())))
            .collect();
        let busy = Arc::new(AtomicUsize::new(0));
        let works = (0..max * 4).map(|_| {
            let busy = Arc::clone(&busy);
            run(async move {
                let together = busy.fetch_add(1, Ordering::SeqCst) + 1;
                std::thread::sleep(Duration::from_millis(5));
                busy.fetch_sub(1, Ordering::SeqCst);
                together
            })
        });
        let together = futures_util::future::join_all(works).await;
        assert!(together.iter().all(|count| *count <= max), "{together:?}");
        waiting.iter().for_each(|task| task.abort());
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn work_that_is_given_up_takes_its_first_step_and_ends() {
        let (started, has_begun) = oneshot::channel();
        let (alive, has_ended) = oneshot::channel::<()>();
        let work = run(async move {
            let _alive = alive;
            started.send(()).unwrap();
            std::future::pending::<()>().await;
        });
        assert_eq!(futures_util::FutureExt::now_or_never(work), None);
        assert_eq!(has_begun.await, Ok(()));
        assert!(has_ended.await.is_err());
    }
}
