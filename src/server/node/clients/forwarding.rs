//! The zone service's state for one connection.

use std::any::Any;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

#[derive(Debug, Default)]
pub struct ConnectionState {
    pub session: OnceLock<Arc<dyn Any + Send + Sync>>,
    /// The number of produce requests whose batches have not reached their logs yet.
    pub forwarding: AtomicUsize,
    /// The last of those requests has exceeded a quota, or still holds its frame because memory is short. No request starts until it has finished.
    pub must_drain: AtomicBool,
    /// The client has closed its side, so it will read no more responses.
    pub is_closed: Arc<AtomicBool>,
}

impl ConnectionState {
    pub fn is_forwarding(&self) -> bool {
        self.forwarding.load(Ordering::Relaxed) > 0
    }
}
