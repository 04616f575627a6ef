//! Delays the wake-ups of other threads and tasks until the current thread has finished a short step.
//!
//! A thread that is woken too early waits for its waker's lock, or sees only the first partition of a request and needs a second round for the others.
//! During a delay, a thread must not wait for the work that it has triggered.

use std::cell::{Cell, RefCell};
use std::marker::PhantomData;
use std::sync::Arc;
use std::task::Waker;

use tokio::sync::{Notify, oneshot};

use crate::clock::tick_of;
use crate::step_clock;
use dohle_base::error::ErrorCode;
use dohle_base::state_machine::Tick;

/// Older wake-ups run when any nested delay ends, so that a slow step does not hold them until its end.
const MAX_DELAY_MS: i64 = 1;

/// A thread keeps room for this many wake-ups.
const KEPT_CAPACITY: usize = 256;

/// An enum, because a closure would need an allocation for every batch.
pub enum Wakeup {
    Waker(Waker),
    Notify(Arc<Notify>),
    /// Sends `Ok`.
    Success(oneshot::Sender<Result<(), ErrorCode>>),
}

impl Wakeup {
    fn run(self) {
        match self {
            Self::Waker(waker) => waker.wake(),
            Self::Notify(notify) => notify.notify_one(),
            // The receiver may have stopped waiting.
            Self::Success(sender) => _ = sender.send(Ok(())),
        }
    }
}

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
            && (is_last || tick_of(step_clock::fresh()) > oldest.plus_ms(MAX_DELAY_MS))
        {
            run_delayed();
        }
    }
}

/// Runs `wakeup` now, or at the end of the current delay. It may run while this thread holds locks.
pub fn wake(wakeup: Wakeup) {
    if DEPTH.get() == 0 {
        return wakeup.run();
    }
    OLDEST.set(Some(OLDEST.get().unwrap_or_else(step_clock::recent_tick)));
    DELAYED.with_borrow_mut(|delayed| delayed.push(wakeup));
}

/// Call this before an operation that may block, such as a write to a disk that could hang.
pub fn run_delayed() {
    if OLDEST.take().is_some() {
        let mut delayed = DELAYED.take();
        delayed.drain(..).for_each(Wakeup::run);
        delayed.shrink_to(KEPT_CAPACITY);
        // A wake-up may have dropped a task that has added others.
        DELAYED.with_borrow_mut(|added| {
            delayed.append(added);
            *added = delayed;
        });
    }
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::clock::testing::SIMULATED;
    use crate::long_work::{for_partitions, run_immediately};

    type Receiver = oneshot::Receiver<Result<(), ErrorCode>>;

    /// Requests a wake-up in a nested delay.
    fn request_at(ms: u64) -> Receiver {
        SIMULATED.set(Some(Tick(ms)));
        let (_delay, (sender, receiver)) = (delay(), oneshot::channel());
        wake(Wakeup::Success(sender));
        assert!(receiver.is_empty());
        receiver
    }

    #[test]
    fn wakeups_run_once_after_the_last_partition() {
        let all = for_partitions(2, || {
            let all = [request_at(0), request_at(1)];
            assert!(all.iter().all(Receiver::is_empty));
            all
        });
        assert!(!request_at(1).is_empty());
        assert!(all.iter().all(|woken| !woken.is_empty()));
    }

    #[test]
    fn slow_and_blocking_steps_release_their_wakeups() {
        let _delay = delay();
        let all = [request_at(0), request_at(1), request_at(2)];
        assert!(all.iter().all(|woken| !woken.is_empty()));
        let woken = request_at(2);
        run_immediately(|| assert!(!woken.is_empty()));
    }
}
