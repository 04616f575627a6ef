//! The interface through which a follower gets the batches that have arrived through the bucket. The zone service implements it.

use std::fmt::Debug;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;

pub trait StubResolver: Debug + Send + Sync {
    /// Replaces the stubs in fetched records with their batches. The result ends before the first batch that this broker does not have. Never blocks.
    fn restore_batches(&self, records: Bytes) -> Bytes;
}

/// Empty until the service has started, and on a broker without a rack.
pub type StubResolverSlot = OnceLock<Arc<dyn StubResolver>>;
