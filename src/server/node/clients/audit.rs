//! Remembers the topics that a connection has used, so that only its first access to each causes an audit event.

use std::hash::{BuildHasher as _, RandomState};
use std::sync::atomic::{AtomicU32, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use dohle_security::Operation;

/// Once a connection has used this many topics, it reports every access to further topics, and the audit queue summarizes the events.
const MAX_SEEN_TOPICS: usize = 20_000;

/// The topics that one connection has read or written. Looking up a known topic needs neither a lock nor an allocation.
///
/// The set is a trie over the hash of the name, in which each slot is written once.
#[derive(Debug, Default)]
pub struct SeenTopics {
    root: Slot,
    len: AtomicUsize,
    hasher: RandomState,
}

#[derive(Debug, Default)]
struct Slot {
    topic: OnceLock<Arc<str>>,
    /// One bit per `Operation` code.
    operations: AtomicU32,
    children: OnceLock<Box<[Slot; 4]>>,
}

impl SeenTopics {
    /// Returns whether this is the first such operation on the topic.
    pub fn insert(&self, topic: &Arc<str>, operation: Operation) -> bool {
        let bit = 1u32 << operation.code().unsigned_abs();
        let (mut slot, mut path) = (&self.root, None);
        for _ in 0..u64::BITS / 2 {
            if slot.topic.get().is_none()
                && self.len.fetch_add(1, Ordering::Relaxed) >= MAX_SEEN_TOPICS
            {
                break;
            }
            if slot.topic.get_or_init(|| Arc::clone(topic)) == topic {
                return slot.operations.load(Ordering::Relaxed) & bit == 0
                    && slot.operations.fetch_or(bit, Ordering::Relaxed) & bit == 0;
            }
            let bits: u64 = path.unwrap_or_else(|| self.hasher.hash_one(topic));
            path = Some(bits >> 2);
            let children = slot.children.get_or_init(Box::default);
            let Some(child) = children.get((bits & 3) as usize) else {
                break;
            };
            slot = child;
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_operation_on_a_topic_is_new_once_until_the_set_is_full() {
        let seen = SeenTopics::default();
        let topics = (0..MAX_SEEN_TOPICS + 5).map(|n| Arc::<str>::from(n.to_string()));
        let topics: Vec<_> = topics.collect();
        let count_new = |operation: Operation| {
            let new = topics.iter().filter(|topic| seen.insert(topic, operation));
            new.count()
        };
        let rounds = [Operation::Read, Operation::Read, Operation::Write].map(count_new);
        assert_eq!(rounds, [topics.len(), 5, topics.len()]);
    }
}
