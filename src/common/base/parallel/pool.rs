//! Threads that stay between calls, for work that recurs many times per second.
//!
//! The pool starts a thread whenever none is idle, so blocked work delays no other work. Callers limit their own concurrency.

use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::{Arc, mpsc};
use std::time::Duration;

use parking_lot::{Condvar, Mutex, MutexGuard};

/// A thread exits after being idle for this long.
const IDLE: Duration = Duration::from_secs(10);

type Job = Arc<dyn Fn() + Send + Sync>;

#[derive(Default)]
struct Queue {
    jobs: VecDeque<Job>,
    idle_threads: usize,
    running_jobs: usize,
    is_closed: bool,
}

#[derive(Default)]
struct Shared {
    queue: Mutex<Queue>,
    filled: Condvar,
    finished: Condvar,
}

/// Idle threads exit when the pool is dropped.
pub struct Pool {
    name: &'static str,
    shared: Arc<Shared>,
}

impl Pool {
    /// Starts no thread yet.
    pub fn new(thread_name: &'static str) -> Self {
        Self {
            name: thread_name,
            shared: Arc::default(),
        }
    }

    /// Applies `work` to each item on at most `threads` threads, including the caller's, and returns the results in order.
    ///
    /// The caller waits only for items that another thread has started, so a machine without idle cores loses little.
    pub fn map<T: Send + 'static, R: Send + 'static>(
        &self,
        items: Vec<T>,
        threads: usize,
        work: impl Fn(T) -> R + Send + Sync + 'static,
    ) -> Vec<R> {
        let (count, threads) = (items.len(), threads.min(items.len()));
        if threads <= 1 {
            return items.into_iter().map(work).collect();
        }
        let (items, (sender, receiver)) = (Mutex::new((0..).zip(items)), mpsc::channel());
        let job: Job = Arc::new(move || {
            while let Some((at, item)) = { items.lock().next() } {
                let _ = sender.send((at, catch_unwind(AssertUnwindSafe(|| work(item)))));
            }
        });
        for _ in 1..threads {
            self.submit(&job);
        }
        job();
        self.withdraw(&job);
        let mut results: Vec<(usize, _)> = receiver.iter().take(count).collect();
        results.sort_unstable_by_key(|(at, _)| *at);
        let results = results.into_iter();
        results
            .map(|(_, result)| result.unwrap_or_else(|panic| resume_unwind(panic)))
            .collect()
    }

    /// Runs `work` once in the background, or at once if no thread can be started.
    pub fn spawn(&self, work: impl Fn() + Send + Sync + 'static) {
        let job: Job = Arc::new(work);
        if !self.submit(&job) && self.withdraw(&job) {
            job();
        }
    }

    /// Waits for all work from `spawn`.
    pub fn wait(&self) {
        let mut queue = self.shared.queue.lock();
        while queue.running_jobs + queue.jobs.len() > 0 {
            self.shared.finished.wait(&mut queue);
        }
    }

    /// Returns false if no thread is available for the job.
    fn submit(&self, job: &Job) -> bool {
        let mut queue = self.shared.queue.lock();
        queue.jobs.push_back(Arc::clone(job));
        let has_thread = queue.jobs.len() <= queue.idle_threads;
        drop(queue);
        if has_thread {
            self.shared.filled.notify_one();
            return true;
        }
        let shared = Arc::clone(&self.shared);
        let thread = std::thread::Builder::new().name(self.name.to_owned());
        thread.spawn(move || shared.serve()).is_ok()
    }

    /// Returns whether the job was still waiting for a thread.
    fn withdraw(&self, job: &Job) -> bool {
        let jobs = &mut self.shared.queue.lock().jobs;
        let before = jobs.len();
        jobs.retain(|queued| !Arc::ptr_eq(queued, job));
        jobs.len() < before
    }
}

impl Shared {
    fn serve(&self) {
        let (mut queue, mut has_timed_out) = (self.queue.lock(), false);
        loop {
            if let Some(job) = queue.jobs.pop_front() {
                queue.running_jobs += 1;
                // The panic hook has reported the cause.
                let run = move || _ = catch_unwind(AssertUnwindSafe(|| job()));
                MutexGuard::unlocked(&mut queue, run);
                queue.running_jobs -= 1;
                self.finished.notify_all();
                has_timed_out = false;
            } else if has_timed_out || queue.is_closed {
                return;
            } else {
                queue.idle_threads += 1;
                has_timed_out = self.filled.wait_for(&mut queue, IDLE).timed_out();
                queue.idle_threads -= 1;
            }
        }
    }
}

impl Drop for Pool {
    fn drop(&mut self) {
        self.shared.queue.lock().is_closed = true;
        self.shared.filled.notify_all();
    }
}

impl std::fmt::Debug for Pool {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.name)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;
    use std::sync::Barrier;
    use std::sync::atomic::{AtomicBool, Ordering};

    use super::*;

    #[test]
    fn items_run_concurrently_on_reused_threads_and_return_in_order() {
        let (pool, mut threads) = (Pool::new("test"), HashSet::new());
        for _ in 0..20 {
            let barrier = Barrier::new(3);
            let results = pool.map(vec![1, 2, 3], 8, move |item| {
                barrier.wait();
                (item, std::thread::current().id())
            });
            assert!(results.iter().map(|(item, _)| *item).eq(1..=3));
            threads.extend(results.into_iter().map(|(_, thread)| thread));
            pool.wait();
        }
        assert_eq!(threads.len(), 3);
    }

    #[test]
    fn a_panic_on_any_thread_reaches_the_caller() {
        let (pool, barrier) = (Pool::new("test"), Barrier::new(2));
        let work = move |_| {
            barrier.wait();
            assert_ne!(std::thread::current().name(), Some("test"));
        };
        assert!(catch_unwind(AssertUnwindSafe(|| pool.map(vec![1, 2], 2, work))).is_err());
    }

    #[test]
    fn blocked_work_delays_no_other_work() {
        let (pool, barrier) = (Pool::new("test"), Arc::new(Barrier::new(2)));
        let is_done = Arc::new(AtomicBool::new(false));
        let (first, done) = (Arc::clone(&barrier), Arc::clone(&is_done));
        pool.spawn(move || {
            first.wait();
            done.store(true, Ordering::SeqCst);
        });
        pool.spawn(move || _ = barrier.wait());
        pool.wait();
        assert!(is_done.load(Ordering::SeqCst));
    }
}
