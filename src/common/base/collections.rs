//! Collections for the path of a request.

pub use smallvec::SmallVec;

/// A map with a faster hash function than the standard one. Its seed is random, but it does not resist a client that can insert many keys of its choice.
pub type FastMap<K, V> = foldhash::HashMap<K, V>;
