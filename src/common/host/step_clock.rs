//! Shares one reading of the monotonic clock among the steps of a request.
//!
//! Within one poll of a `shared` future, `recent` returns the thread's last reading. That suits statistics and timeouts. Leases and the progress of
//! replicas must use `monotonic_clock`.

use std::cell::Cell;
use std::future::poll_fn;
use std::pin::Pin;
use std::time::Instant;

use crate::clock::tick_of;
use dohle_base::state_machine::Tick;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Reading {
    NotShared,
    Unread,
    At(Instant),
}

thread_local! {
    static READING: Cell<Reading> = const { Cell::new(Reading::NotShared) };
}

/// Ends the sharing on drop, also after a panic.
struct Sharing;

impl Drop for Sharing {
    fn drop(&mut self) {
        READING.set(Reading::NotShared);
    }
}

/// Each poll of `work` starts without a reading.
pub fn shared<F: Future>(mut work: Pin<&mut F>) -> impl Future<Output = F::Output> {
    poll_fn(move |cx| {
        READING.set(Reading::Unread);
        let _sharing = Sharing;
        work.as_mut().poll(cx)
    })
}

/// Reads the clock. Call this after a step that may have been long.
#[inline]
pub fn fresh() -> Instant {
    let now = Instant::now();
    if READING.get() != Reading::NotShared {
        READING.set(Reading::At(now));
    }
    now
}

#[inline]
pub fn recent() -> Instant {
    match READING.get() {
        Reading::At(instant) => instant,
        Reading::NotShared | Reading::Unread => fresh(),
    }
}

/// Like `recent`, on the scale of `monotonic_clock`.
pub fn recent_tick() -> Tick {
    tick_of(recent())
}

/// Like `recent`, for tokio's timers, whose clock a test can pause.
pub fn recent_for_timer() -> tokio::time::Instant {
    match READING.get() {
        Reading::NotShared => tokio::time::Instant::now(),
        Reading::Unread | Reading::At(_) => recent().into(),
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::thread::sleep;
    use std::time::Duration;

    use super::*;

    #[tokio::test]
    async fn a_reading_lasts_until_the_next_reading_or_the_end_of_the_poll() {
        let after_a_pause = |read: fn() -> Instant| {
            sleep(Duration::from_millis(1));
            read()
        };
        let work = async {
            let first = recent();
            assert_eq!(after_a_pause(recent), first);
            let second = after_a_pause(fresh);
            assert!(second > first && after_a_pause(recent) == second);
            tokio::task::yield_now().await;
            assert!(recent() > second);
            recent()
        };
        let last = shared(pin!(work)).await;
        assert!(after_a_pause(recent) > last);
    }
}
