//! The state of one connection whose batches a `ProduceHook` forwards.

use std::any::Any;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

#[derive(Debug, Default)]
pub struct ConnectionState {
    /// Belongs to the hook.
    pub session: OnceLock<Arc<dyn Any + Send + Sync>>,
    /// The number of produce requests whose batches have not reached their logs yet.
    pub requests: AtomicUsize,
    /// The last of those requests has exceeded a quota, or still holds its frame because memory is short. No request starts until it has finished.
    pub must_drain: AtomicBool,
    /// The client has closed its side, so it will read no more responses.
    pub is_closed: Arc<AtomicBool>,
}

impl ConnectionState {
    pub fn is_active(&self) -> bool {
        self.requests.load(Ordering::Relaxed) > 0
    }
}
