//! The caches that shrink when the budget runs short.

use std::sync::{Arc, Weak};

use parking_lot::Mutex;

/// Memory that can be released at any time.
pub trait Cache: Send + Sync {
    /// Releases about `bytes`, or as much as possible, by dropping or resizing leases.
    ///
    /// The budget calls this on its own thread and holds no lock, so a cache may use the budget while it holds its own lock.
    fn shrink(&self, bytes: usize);
}

#[derive(Debug, Default)]
pub(super) struct Caches(Mutex<Vec<Weak<dyn Cache>>>);

impl Caches {
    pub fn add(&self, cache: Weak<dyn Cache>) {
        let mut caches = self.0.lock();
        caches.retain(|cache| cache.strong_count() > 0);
        caches.push(cache);
    }

    /// Each call starts with another cache, so that all of them shrink in turn.
    pub fn in_turn(&self) -> Vec<Arc<dyn Cache>> {
        let mut caches = self.0.lock();
        if !caches.is_empty() {
            caches.rotate_left(1);
        }
        caches.iter().filter_map(Weak::upgrade).collect()
    }
}
