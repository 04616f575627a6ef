//! Slots that can be taken away from their holders: connections, handshakes and large socket buffers.
//!
//! Eviction prefers the application with the most slots, and its slot that has been idle longest. Waiting slots come after idle ones.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::Mutex;
use tokio::sync::Notify;

use super::Application;
use crate::task::wait_for_rare;
use crate::{monotonic_clock, step_clock};

/// An eviction compares at most this many slots.
const SAMPLE: usize = 256;
/// Scatters the ids, so that neighboring ids are a uniform sample. An odd step never repeats an id.
const ID_STEP: u64 = 0x9e37_79b9_7f4a_7c15;

#[derive(Debug, Default)]
pub struct Slots(Arc<Mutex<Table>>);

#[derive(Debug, Default)]
struct Table {
    slots: BTreeMap<u64, (Application, Arc<Status>)>,
    counts: HashMap<Application, usize>,
    last_id: u64,
}

#[derive(Debug)]
struct Status {
    idle_since_ms: AtomicU64,
    is_waiting: AtomicBool,
    is_evicted: AtomicBool,
    eviction: Notify,
}

/// Released on drop.
#[derive(Debug)]
pub struct Slot {
    table: Arc<Mutex<Table>>,
    id: u64,
    status: Arc<Status>,
}

/// A slot that could be evicted.
#[derive(Debug, Clone, Copy)]
pub struct Candidate {
    pub idle_ms: u64,
    /// The holder has been waiting for the broker during `idle_ms`.
    pub is_waiting: bool,
    /// The number of slots of its application.
    pub held: usize,
    /// The largest `held` of all candidates.
    pub max_held: usize,
}

impl Table {
    fn next_id(&mut self) -> u64 {
        self.last_id = self.last_id.wrapping_add(ID_STEP);
        self.last_id
    }

    fn held_by(&self, application: Application) -> usize {
        self.counts.get(&application).copied().unwrap_or(0)
    }

    fn insert(&mut self, id: u64, application: Application, status: Arc<Status>) {
        self.slots.insert(id, (application, status));
        *self.counts.entry(application).or_default() += 1;
    }

    fn remove(&mut self, id: u64) -> Option<Arc<Status>> {
        let (application, status) = self.slots.remove(&id)?;
        match self.held_by(application) {
            0 | 1 => self.counts.remove(&application),
            held => self.counts.insert(application, held - 1),
        };
        Some(status)
    }

    fn evict(&mut self, may_evict: impl Fn(Candidate) -> bool) -> Option<()> {
        let (start, now) = (self.next_id(), monotonic_clock());
        let sample = self.slots.range(start..).chain(self.slots.range(..start));
        let sample = sample
            .take(SAMPLE)
            .map(|(id, (application, status))| (*id, self.held_by(*application), status));
        let max_held = sample.clone().map(|(_, held, _)| held).max()?;
        let scores = sample.filter_map(|(id, held, status)| {
            let idle_ms = now
                .0
                .saturating_sub(status.idle_since_ms.load(Ordering::Relaxed));
            let is_waiting = status.is_waiting.load(Ordering::Relaxed);
            // Applications of about the same size rank equally.
            may_evict(Candidate {
                idle_ms,
                is_waiting,
                held,
                max_held,
            })
            .then_some((held * 4 > max_held, !is_waiting, idle_ms, held, id))
        });
        let (.., id) = scores.max()?;
        let status = self.remove(id)?;
        status.is_evicted.store(true, Ordering::Release);
        status.eviction.notify_waiters();
        Some(())
    }
}

impl Slots {
    /// Adds a slot. The caller enforces the limit.
    pub fn add(&self, application: Application) -> Slot {
        self.add_to(&mut self.0.lock(), application)
    }

    /// Returns whether a slot was evicted.
    pub fn evict(&self, may_evict: impl Fn(Candidate) -> bool) -> bool {
        self.0.lock().evict(may_evict).is_some()
    }

    /// At the limit, replaces any slot.
    pub fn take(&self, application: Application, limit: usize) -> Slot {
        let mut table = self.0.lock();
        if table.slots.len() >= limit {
            table.evict(|_| true);
        }
        self.add_to(&mut table, application)
    }

    /// At the limit, replaces only a slot that has been idle for `min_idle_ms`, or that belongs to an application with more slots.
    pub fn try_take(
        &self,
        application: Application,
        limit: usize,
        min_idle_ms: u64,
    ) -> Option<Slot> {
        let mut table = self.0.lock();
        if table.slots.len() >= limit {
            let own = table.held_by(application) + 1;
            table.evict(|slot| slot.idle_ms >= min_idle_ms || slot.held > own)?;
        }
        Some(self.add_to(&mut table, application))
    }

    fn add_to(&self, table: &mut Table, application: Application) -> Slot {
        let status = Arc::new(Status {
            idle_since_ms: monotonic_clock().0.into(),
            is_waiting: false.into(),
            is_evicted: false.into(),
            eviction: Notify::new(),
        });
        let id = table.next_id();
        table.insert(id, application, Arc::clone(&status));
        Slot {
            table: Arc::clone(&self.0),
            id,
            status,
        }
    }
}

impl Slot {
    /// Restarts the idle time.
    pub fn touch(&self) {
        self.set_status(step_clock::recent_tick().0, false);
    }

    /// Like `touch`, for a holder that now waits for the broker.
    pub fn set_waiting(&self) {
        self.set_status(step_clock::recent_tick().0, true);
    }

    /// Keeps the idle time at zero until the next `touch`.
    pub fn set_busy(&self) {
        self.set_status(u64::MAX, false);
    }

    fn set_status(&self, idle_since_ms: u64, is_waiting: bool) {
        self.status
            .idle_since_ms
            .store(idle_since_ms, Ordering::Relaxed);
        self.status.is_waiting.store(is_waiting, Ordering::Relaxed);
    }

    pub fn set_application(&self, application: Application) {
        let mut table = self.table.lock();
        if let Some(status) = table.remove(self.id) {
            table.insert(self.id, application, status);
        }
    }

    pub fn is_evicted(&self) -> bool {
        self.status.is_evicted.load(Ordering::Acquire)
    }

    /// Completes when the holder must free the resource.
    pub fn evicted(&self) -> impl Future<Output = ()> + Send + use<> {
        let status = Arc::clone(&self.status);
        async move {
            let eviction = status.eviction.notified();
            let is_evicted = || status.is_evicted.load(Ordering::Acquire);
            if !is_evicted() {
                wait_for_rare(eviction, is_evicted).await;
            }
        }
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.table.lock().remove(self.id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_evicts_only_its_own_slots() {
        let slots = Slots::default();
        let small = slots.take(Application(1), 300);
        let flood: Vec<_> = (0..400).map(|_| slots.take(Application(2), 300)).collect();
        assert!(!small.is_evicted());
        assert_eq!(flood.into_iter().filter(Slot::is_evicted).count(), 101);
        assert_eq!(slots.0.lock().counts.len(), 1);
    }

    #[test]
    fn busy_applications_end_up_with_equal_shares() {
        let slots = Slots::default();
        let fill = |id| {
            Vec::from_iter(std::iter::from_fn(|| {
                slots.try_take(Application(id), 10, u64::MAX)
            }))
        };
        assert_eq!([1, 2, 1].map(fill).map(|taken| taken.len()), [10, 5, 0]);
    }

    #[test]
    fn an_idle_slot_is_evicted_before_one_that_has_waited_longer() {
        let slots = Slots::default();
        let [waiting, idle] = [(); 2].map(|()| slots.add(Application(1)));
        waiting.set_status(0, true);
        assert!(slots.evict(|_| true) && idle.is_evicted());
        assert!(slots.evict(|_| true) && waiting.is_evicted());
    }
}
