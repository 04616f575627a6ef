//! The thread-safe driver of the ledger: leases, waiting, and the thread that shrinks caches.
//!
//! Each operation takes one short lock. Wakers and caches are called without it.

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, Thread};
use std::time::Duration;

use parking_lot::Mutex;

use super::Purpose;
use super::caches::{Cache, Caches};
use super::ledger::{Ledger, Snapshot, Ticket, Usage};

/// The minimum time between two rounds of shrinking.
const SHRINK_INTERVAL: Duration = Duration::from_millis(50);

/// A memory budget. Clones refer to the same budget.
#[derive(Clone)]
pub struct Budget(Arc<Shared>);

struct Shared {
    state: Mutex<State>,
    caches: Caches,
    /// Wakes the thread that shrinks caches. The thread exits when this is dropped.
    shrinker: OnceLock<SyncSender<()>>,
}

struct State {
    ledger: Ledger,
    wakers: BTreeMap<Ticket, Waker>,
}

impl std::fmt::Debug for Budget {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Budget").finish_non_exhaustive()
    }
}

impl Budget {
    pub fn new(limit_bytes: usize) -> Self {
        Self(Arc::new(Shared {
            state: Mutex::new(State {
                ledger: Ledger::new(limit_bytes),
                wakers: BTreeMap::new(),
            }),
            caches: Caches::default(),
            shrinker: OnceLock::new(),
        }))
    }

    pub fn limit_bytes(&self) -> usize {
        self.0.state.lock().ledger.limit()
    }

    /// Also resets all shares to their defaults. Existing leases stay valid.
    pub fn set_limit(&self, bytes: usize) {
        self.update(|state| state.ledger.set_limit(bytes));
    }

    /// Sets the most that a purpose may lease.
    pub fn set_share(&self, purpose: Purpose, bytes: usize) {
        self.update(|state| state.ledger.set_share(purpose, bytes));
    }

    /// The largest size for which `try_acquire` would succeed now.
    pub fn available_bytes(&self, purpose: Purpose) -> usize {
        self.0.state.lock().ledger.available(purpose)
    }

    /// The bytes that a cache can add without being shrunk at once.
    pub fn cache_room_bytes(&self) -> usize {
        self.0.state.lock().ledger.cache_room()
    }

    /// Counts stored entries that were deleted for lack of memory. Logs the first ones, and then each doubling of their number.
    pub fn on_expired_early(&self, purpose: Purpose, count: usize) {
        let count = count as u64;
        let total = self
            .0
            .state
            .lock()
            .ledger
            .count_early_expiries(purpose, count);
        if total.leading_zeros() < (total - count).leading_zeros() {
            crate::warn!(
                state = purpose.name(),
                total,
                "idle producers or transactional ids expired early for lack of memory; see `dohle explain memory`"
            );
        }
    }

    pub fn usage(&self, purpose: Purpose) -> Usage {
        self.0.state.lock().ledger.usage(purpose)
    }

    pub fn snapshot(&self) -> Snapshot {
        self.0.state.lock().ledger.snapshot()
    }

    /// Waits for memory. Leases that can never fit are granted one at a time, so the caller must refuse sizes that the process cannot afford.
    pub fn acquire(&self, purpose: Purpose, bytes: usize) -> Acquire {
        let (ticket, is_granted) = self.update(|state| state.ledger.request(purpose, bytes));
        Acquire {
            budget: self.clone(),
            ticket: Some(ticket),
            bytes,
            is_granted,
        }
    }

    /// Like `acquire`, for threads that may block.
    pub fn acquire_blocking(&self, purpose: Purpose, bytes: usize) -> Lease {
        let mut acquire = self.acquire(purpose, bytes);
        let waker = Waker::from(Arc::new(Unpark(thread::current())));
        loop {
            match Pin::new(&mut acquire).poll(&mut Context::from_waker(&waker)) {
                Poll::Ready(lease) => return lease,
                Poll::Pending => thread::park(),
            }
        }
    }

    /// Fails if the lease would exceed the purpose's share or the budget.
    pub fn try_acquire(&self, purpose: Purpose, bytes: usize) -> Option<Lease> {
        let mut lease = self.charge(purpose, 0);
        lease.try_resize(bytes).then_some(lease)
    }

    /// Accounts for memory that is already in use, even above the budget.
    pub fn charge(&self, purpose: Purpose, bytes: usize) -> Lease {
        let mut lease = Lease {
            budget: self.clone(),
            purpose,
            ticket: None,
            bytes: 0,
        };
        lease.resize(bytes);
        lease
    }

    /// Shrinks the cache whenever memory is short. The budget does not keep the cache alive.
    pub fn register_cache<C: Cache + 'static>(&self, cache: &Arc<C>) {
        self.0.caches.add(Arc::<C>::downgrade(cache));
        self.0.shrinker.get_or_init(|| self.start_shrinker());
    }

    /// Runs one round of shrinking on this thread, which must not hold the lock of any cache.
    pub fn shrink_caches(&self) {
        for cache in self.0.caches.in_turn() {
            let excess = self.0.state.lock().ledger.excess();
            if excess > 0 {
                // One thread serves every node of the process, and has no state that a panic could damage. Requests would wait forever without it.
                if catch_unwind(AssertUnwindSafe(|| cache.shrink(excess))).is_err() {
                    crate::error!("shrinking a cache panicked (this is a bug)");
                }
            }
        }
    }

    fn start_shrinker(&self) -> SyncSender<()> {
        let (wake, woken) = sync_channel(1);
        let shared = Arc::downgrade(&self.0);
        let spawned = thread::Builder::new()
            .name("cache-shrinker".to_owned())
            .spawn(move || {
                for () in woken {
                    if let Some(shared) = shared.upgrade() {
                        Self(shared).shrink_caches();
                    }
                    thread::sleep(SHRINK_INTERVAL);
                }
            });
        if let Err(error) = spawned {
            crate::error!(%error, "cannot start the thread that shrinks caches");
        }
        wake
    }

    /// Applies a change, and wakes the waiters that it lets through.
    fn update<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let mut state = self.0.state.lock();
        let result = change(&mut state);
        let mut granted = Vec::new();
        while let Some(ticket) = state.ledger.grant_next() {
            granted.extend(state.wakers.remove(&ticket));
        }
        let is_short = state.ledger.excess() > 0;
        drop(state);
        granted.into_iter().for_each(Waker::wake);
        if is_short && let Some(shrinker) = self.0.shrinker.get() {
            // A full channel means that a round is already due.
            let _ = shrinker.try_send(());
        }
        result
    }
}

struct Unpark(Thread);

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}

/// A place in the queue for a lease. Dropping it cancels the wait.
#[derive(Debug)]
#[must_use]
pub struct Acquire {
    budget: Budget,
    /// `None` after completion.
    ticket: Option<Ticket>,
    bytes: usize,
    is_granted: bool,
}

impl Acquire {
    /// Whether the lease was granted without waiting.
    pub fn is_immediate(&self) -> bool {
        self.is_granted
    }
}

impl Future for Acquire {
    type Output = Lease;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Lease> {
        let Some(ticket) = self.ticket else {
            return Poll::Pending;
        };
        if !self.is_granted {
            let mut state = self.budget.0.state.lock();
            if state.ledger.is_waiting(ticket) {
                let previous = state.wakers.insert(ticket, cx.waker().clone());
                // Dropping a waker can drop a task and its leases, which takes the lock.
                drop(state);
                drop(previous);
                return Poll::Pending;
            }
        }
        Poll::Ready(Lease {
            budget: self.budget.clone(),
            purpose: ticket.purpose,
            ticket: self.ticket.take(),
            bytes: self.bytes,
        })
    }
}

impl Drop for Acquire {
    fn drop(&mut self) {
        if let Some(ticket) = self.ticket {
            self.budget.update(|state| {
                if !state.ledger.dequeue(ticket) {
                    state
                        .ledger
                        .resize(ticket.purpose, Some(ticket), self.bytes, 0);
                }
                state.wakers.remove(&ticket)
            });
        }
    }
}

/// A part of the budget, which is returned on drop.
#[derive(Debug)]
#[must_use]
pub struct Lease {
    budget: Budget,
    purpose: Purpose,
    ticket: Option<Ticket>,
    bytes: usize,
}

impl Lease {
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn purpose(&self) -> Purpose {
        self.purpose
    }

    /// Always succeeds, like [`Budget::charge`]. An unchanged size takes no lock.
    pub fn resize(&mut self, bytes: usize) {
        let from = std::mem::replace(&mut self.bytes, bytes);
        if from != bytes {
            self.budget
                .update(|state| state.ledger.resize(self.purpose, self.ticket, from, bytes));
        }
    }

    /// Returns false, and keeps the size, if the growth would exceed the purpose's share or the budget.
    #[must_use]
    pub fn try_resize(&mut self, bytes: usize) -> bool {
        self.budget.update(|State { ledger, .. }| {
            let fits = bytes.saturating_sub(self.bytes) <= ledger.available(self.purpose);
            if fits {
                ledger.resize(self.purpose, self.ticket, self.bytes, bytes);
                self.bytes = bytes;
            }
            fits
        })
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        self.resize(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_canceled_wait_returns_its_place_or_its_grant() {
        let budget = Budget::new(8000);
        let held = budget.acquire_blocking(Purpose::Requests, 1000);
        let [first, second] = [900, 800].map(|bytes| budget.acquire(Purpose::Requests, bytes));
        assert!(budget.try_acquire(Purpose::Requests, 1).is_none());
        drop((first, held));
        assert_eq!(budget.snapshot().used_bytes, 800);
        drop(second);
        assert_eq!(budget.snapshot().used_bytes, 0);
    }

    #[test]
    fn contending_threads_stay_within_the_share() {
        let budget = Budget::new(8000);
        thread::scope(|scope| {
            for _ in 0..4 {
                scope.spawn(|| {
                    for _ in 0..100 {
                        let _lease = budget.acquire_blocking(Purpose::Requests, 400);
                        thread::yield_now();
                        assert!(budget.snapshot().used_bytes <= 800);
                    }
                });
            }
        });
    }

    impl Cache for Mutex<Lease> {
        fn shrink(&self, bytes: usize) {
            let mut lease = self.lock();
            let remaining = lease.bytes().saturating_sub(bytes);
            lease.resize(remaining);
        }
    }

    struct Panics;

    impl Cache for Panics {
        fn shrink(&self, _: usize) {
            panic!("on purpose");
        }
    }

    #[test]
    fn a_cache_that_panics_does_not_stop_the_others_from_shrinking() {
        let budget = Budget::new(8000);
        let cache = Arc::new(Mutex::new(budget.charge(Purpose::Indexes, 9000)));
        let panics = Arc::new(Panics);
        // The first round starts with the second cache.
        budget.0.caches.add(Arc::<Mutex<Lease>>::downgrade(&cache));
        budget.0.caches.add(Arc::<Panics>::downgrade(&panics));
        budget.shrink_caches();
        assert!(cache.lock().bytes() < 9000);
    }

    #[test]
    fn a_cache_shrinks_for_a_waiter() {
        let budget = Budget::new(8000);
        let cache = Arc::new(Mutex::new(budget.charge(Purpose::Indexes, 7000)));
        budget.register_cache(&cache);
        let _leases = [500, 500].map(|bytes| budget.acquire_blocking(Purpose::Requests, bytes));
        assert!((5000..=5500).contains(&cache.lock().bytes()));
    }
}
