//! Delays the wake-ups of other threads and tasks until the current thread has finished a short step.
//!
//! A thread that is woken too early waits for its waker's lock, or sees only the first partition of a request and needs a second round for the others.
//! During a delay, a thread must not wait for the work that it has triggered.

use std::cell::{Cell, RefCell};
use std::marker::PhantomData;

use crate::monotonic_clock;
use dohle_base::state_machine::Tick;

/// Older wake-ups run when any nested delay ends, so that a slow step does not hold them until its end.
const MAX_DELAY_MS: i64 = 1;

type Wakeup = Box<dyn FnOnce()>;

thread_local! {
    static DEPTH: Cell<usize> = const { Cell::new(0) };
    /// The time of the first entry in `DELAYED`.
    static OLDEST: Cell<Option<Tick>> = const { Cell::new(None) };
    static DELAYED: RefCell<Vec<Wakeup>> = const { RefCell::new(Vec::new()) };
}

/// Delays this thread's calls of [`wake`] until its last `Delay` is dropped.
#[derive(Debug)]
#[must_use]
pub struct Delay(PhantomData<*const ()>);

#[inline]
pub fn delay() -> Delay {
    DEPTH.set(DEPTH.get() + 1);
    Delay(PhantomData)
}

impl Drop for Delay {
    #[inline]
    fn drop(&mut self) {
        let is_last = DEPTH.replace(DEPTH.get() - 1) == 1;
        if let Some(oldest) = OLDEST.get()
            && (is_last || monotonic_clock() > oldest.plus_ms(MAX_DELAY_MS))
        {
            run_delayed();
        }
    }
}

/// Runs `wakeup` now, or at the end of the current delay. It may run while this thread holds locks.
pub fn wake(wakeup: impl FnOnce() + 'static) {
    if DEPTH.get() == 0 {
        return wakeup();
    }
    OLDEST.set(Some(OLDEST.get().unwrap_or_else(monotonic_clock)));
    DELAYED.with_borrow_mut(|delayed| delayed.push(Box::new(wakeup)));
}

/// Call this before an operation that may block, such as a write to a disk that could hang.
pub fn run_delayed() {
    if OLDEST.take().is_some() {
        DELAYED.take().into_iter().for_each(|wakeup| wakeup());
    }
}

#[cfg(test)]
mod tests {
    use std::rc::Rc;

    use super::*;
    use crate::clock::testing::SIMULATED;
    use crate::long_work::{for_partitions, run_immediately};

    /// Requests a wake-up in a nested delay, and returns how often it has run.
    fn request_at(ms: u64) -> Rc<Cell<u32>> {
        SIMULATED.set(Some(Tick(ms)));
        let (_delay, runs) = (delay(), Rc::new(Cell::new(0)));
        let counter = Rc::clone(&runs);
        wake(move || counter.set(counter.get() + 1));
        assert_eq!(runs.get(), 0);
        runs
    }

    #[test]
    fn wakeups_run_once_after_the_last_partition() {
        let all = for_partitions(2, || {
            let all = [request_at(0), request_at(1)];
            assert!(all.iter().all(|runs| runs.get() == 0));
            all
        });
        assert_eq!(request_at(1).get(), 1);
        assert!(all.iter().all(|runs| runs.get() == 1));
    }

    #[test]
    fn slow_and_blocking_steps_release_their_wakeups() {
        let _delay = delay();
        let all = [request_at(0), request_at(1), request_at(2)];
        assert!(all.iter().all(|runs| runs.get() == 1));
        let runs = request_at(2);
        run_immediately(|| assert_eq!(runs.get(), 1));
    }
}
