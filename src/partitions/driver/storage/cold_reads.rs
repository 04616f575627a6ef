//! A thread pool for reads that miss the page cache, so that network threads never block on the disk.
//!
//! Owned by the node. At most `num.io.threads` threads each read one chunk at a time, which bounds concurrent reads. Threads start on
//! demand and exit when idle. Reads that a connection is waiting for run first, and applications take turns.
//! Read-ahead has lower priority, and is limited to a short queue and to half of the threads.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use parking_lot::{Condvar, Mutex};
use tokio::sync::oneshot;

use dohle_base::config::BrokerConfig;
use dohle_base::disk::background::{self, Work};
use dohle_base::metrics::Metrics;
use dohle_host::sharing::{Application, RoundRobin};
use dohle_log::NotCached;

/// The maximum number of queued read-ahead ranges. Further ranges are dropped.
const READ_AHEAD_PIECES: usize = 256;
/// A thread exits after being idle for this long.
const IDLE: Duration = Duration::from_secs(10);
/// When the processors are busy, verification gets a third of a network thread's time.
const NICENESS: i32 = 5;
const STACK_BYTES: usize = 128 * 1024;

#[derive(Debug)]
struct PendingRead {
    piece: NotCached,
    work: Work,
    /// Signals, by a send or a drop, that the range has been read into the page cache as far as possible.
    done: oneshot::Sender<()>,
}

#[derive(Debug, Default)]
struct Queue {
    wanted: RoundRobin<PendingRead>,
    ahead: VecDeque<(NotCached, Work)>,
    threads: usize,
    /// The threads that are reading ahead.
    reading_ahead: usize,
    /// The threads that are waiting for work.
    idle: usize,
    stopping: bool,
}

enum Job {
    Queued(PendingRead),
    Ahead(NotCached, Work),
}

impl Queue {
    /// The number of jobs that may start, if the pool has at most `limit` threads.
    fn startable(&self, limit: usize) -> usize {
        let allowed = limit.div_ceil(2).saturating_sub(self.reading_ahead);
        self.wanted.len() + self.ahead.len().min(allowed)
    }

    fn take(&mut self, limit: usize) -> Option<Job> {
        if self.startable(limit) == 0 {
            return None;
        }
        if let Some(wanted) = self.wanted.pop() {
            return Some(Job::Queued(wanted));
        }
        let (piece, work) = self.ahead.pop_front()?;
        self.reading_ahead += 1;
        Some(Job::Ahead(piece, work))
    }
}

#[derive(Debug)]
struct Shared {
    queue: Mutex<Queue>,
    filled: Condvar,
    config: Arc<ArcSwap<BrokerConfig>>,
}

/// Clones share the threads, which exit when the last clone is dropped.
#[derive(Debug, Clone)]
pub struct ColdReads {
    shared: Arc<Shared>,
    metrics: Arc<Metrics>,
    _stop: Arc<StopOnDrop>,
}

#[derive(Debug)]
struct StopOnDrop(Arc<Shared>);

impl ColdReads {
    pub fn new(config: Arc<ArcSwap<BrokerConfig>>, metrics: Arc<Metrics>) -> Self {
        let shared = Arc::new(Shared {
            queue: Mutex::default(),
            filled: Condvar::new(),
            config,
        });
        Self {
            _stop: Arc::new(StopOnDrop(Arc::clone(&shared))),
            shared,
            metrics,
        }
    }

    /// Queues the range immediately. The future resolves once it has been read into the page cache. Any error is left for the following read to report.
    pub fn read_in(&self, piece: NotCached) -> impl Future<Output = ()> + Send + use<> {
        self.read_in_as(piece, Work::Read)
    }

    /// Like `read_in`. The disk's scheduler treats the read as `work`.
    pub(crate) fn read_in_as(
        &self,
        piece: NotCached,
        work: Work,
    ) -> impl Future<Output = ()> + Send + use<> {
        let started = Instant::now();
        let bytes = piece.len();
        let (done, read) = oneshot::channel();
        {
            let mut queue = self.shared.queue.lock();
            queue
                .wanted
                .push(Application::current(), PendingRead { piece, work, done });
            self.wake_worker(&mut queue);
        }
        let metrics = Arc::clone(&self.metrics);
        async move {
            // An error means that the thread is gone. The reader then blocks on the disk itself.
            let _ = read.await;
            metrics.cold_read(started.elapsed(), bytes);
        }
    }

    /// Prefetches a range that will be needed soon.
    pub fn read_ahead(&self, piece: NotCached) {
        self.read_ahead_as(piece, Work::Read);
    }

    pub(crate) fn read_ahead_as(&self, piece: NotCached, work: Work) {
        let mut queue = self.shared.queue.lock();
        if queue.ahead.len() < READ_AHEAD_PIECES {
            queue.ahead.push_back((piece, work));
            self.wake_worker(&mut queue);
        }
    }

    fn wake_worker(&self, queue: &mut Queue) {
        let limit = self.shared.limit();
        if queue.startable(limit) <= queue.idle || queue.threads >= limit {
            self.shared.filled.notify_one();
            return;
        }
        queue.threads += 1;
        let shared = Arc::clone(&self.shared);
        let thread = std::thread::Builder::new()
            .name("cold-read".into())
            .stack_size(STACK_BYTES)
            .spawn(move || {
                // Without the lower priority, reads only compete more with network threads.
                let _ = dohle_platform::set_thread_niceness(NICENESS);
                shared.run();
            });
        if let Err(error) = thread {
            queue.threads -= 1;
            if queue.threads == 0 {
                // No thread is left to do the reads, so release the waiters.
                dohle_base::warn!(%error, "failed to start a disk read thread; network threads will block on disk reads");
                queue.wanted = RoundRobin::default();
                queue.ahead.clear();
            }
        }
    }

    #[cfg(any(test, feature = "test-hooks"))]
    #[allow(clippy::unwrap_used, reason = "test code")]
    pub fn for_tests(threads: i32) -> Self {
        let mut config = BrokerConfig::default();
        let origin = dohle_base::config::broker::Origin::File;
        let set = config.set_static("num.io.threads", &threads.to_string(), origin);
        set.unwrap();
        let metrics = Metrics::new([]).unwrap();
        Self::new(Arc::new(ArcSwap::from_pointee(config)), Arc::new(metrics))
    }

    #[cfg(test)]
    fn threads(&self) -> usize {
        self.shared.queue.lock().threads
    }
}

impl Drop for StopOnDrop {
    fn drop(&mut self) {
        self.0.queue.lock().stopping = true;
        self.0.filled.notify_all();
    }
}

impl Shared {
    fn limit(&self) -> usize {
        usize::try_from(self.config.load().num_io_threads)
            .unwrap_or(1)
            .max(1)
    }

    /// The main loop of a read thread.
    fn run(&self) {
        let _counted = Counted(self);
        while let Some(job) = self.next() {
            match job {
                Job::Queued(PendingRead { piece, work, done }) => {
                    // The reader may have stopped waiting.
                    if !done.is_closed() {
                        background::run_as(work, || piece.read_in());
                    }
                    let _ = done.send(());
                }
                Job::Ahead(piece, work) => {
                    let _counted = ReadingAhead(self);
                    background::run_as(work, || piece.read_ahead());
                }
            }
        }
    }

    /// Returns `None` if the thread should exit. It has then been removed from the count.
    fn next(&self) -> Option<Job> {
        let mut queue = self.queue.lock();
        let mut is_idle = false;
        loop {
            let limit = self.limit();
            if queue.stopping || queue.threads > limit || (is_idle && queue.startable(limit) == 0) {
                queue.threads -= 1;
                // This thread may have consumed a wakeup, so pass it on.
                self.filled.notify_one();
                return None;
            }
            if let Some(job) = queue.take(limit) {
                return Some(job);
            }
            queue.idle += 1;
            is_idle = self.filled.wait_for(&mut queue, IDLE).timed_out();
            queue.idle -= 1;
        }
    }
}

/// Removes a thread from the count if it panics.
struct Counted<'a>(&'a Shared);

impl Drop for Counted<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.0.queue.lock().threads -= 1;
        }
    }
}

/// Ends a thread's read-ahead on drop.
struct ReadingAhead<'a>(&'a Shared);

impl Drop for ReadingAhead<'_> {
    fn drop(&mut self) {
        self.0.queue.lock().reading_ahead -= 1;
    }
}

#[cfg(test)]
mod tests;
