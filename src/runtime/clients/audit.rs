//! The handle through which requests reach the audit log. It only queues events; the service in `audit/` writes them.

use std::hash::{BuildHasher as _, RandomState};
use std::sync::atomic::{AtomicU32, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;

use crate::clock::wall_clock;
use dohle_audit_events::{Event, Queue};
use dohle_base::config::BrokerConfig;
use dohle_security::{Operation, ResourceType, audit_topic};

/// Beyond this many topics, a connection reports every access, and the queue summarizes them.
const MAX_SEEN_TOPICS: usize = 20_000;

/// The lock is never held during I/O.
pub type SharedQueue = Arc<Mutex<Queue>>;

/// Each destination has its own queue, so that a stalled one does not delay the other. The default is a disabled log.
#[derive(Debug, Clone, Default)]
pub struct Audit {
    pub file: Option<SharedQueue>,
    pub topic: Option<SharedQueue>,
    is_topic_enabled: bool,
}

impl Audit {
    pub fn new(config: &BrokerConfig) -> Self {
        let window_ms = config.audit_log_summary_interval_ms.unsigned_abs();
        let queue = || {
            let queue = Queue::new(config.node_id, window_ms, wall_clock());
            Arc::new(Mutex::new(queue))
        };
        // A controller that is not a broker protects the topic, but cannot produce to it.
        let is_broker = config.process_roles != ["controller"];
        Self {
            file: config.audit_log_file.is_some().then(queue),
            topic: (config.audit_log_topic_enable && is_broker).then(queue),
            is_topic_enabled: config.audit_log_topic_enable,
        }
    }

    pub fn is_on(&self) -> bool {
        self.file.is_some() || self.topic.is_some()
    }

    /// Calls `event` only if the log is enabled.
    pub fn record(&self, event: impl FnOnce() -> Event) {
        if !self.is_on() {
            return;
        }
        let (event, now) = (event(), wall_clock());
        for queue in self.file.iter().chain(&self.topic) {
            queue.lock().record(&event, now);
        }
    }

    /// Whether the protection of the audit topic forbids this operation to all clients.
    pub fn forbids(&self, operation: Operation, resource: (ResourceType, &str)) -> bool {
        self.is_topic_enabled && audit_topic::is_forbidden(operation, resource)
    }

    /// Whether the protection of the audit topic overrides `allow.everyone.if.no.acl.found` for this operation.
    pub fn requires_acl(&self, operation: Operation, resource: (ResourceType, &str)) -> bool {
        self.is_topic_enabled && audit_topic::requires_acl(operation, resource)
    }
}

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
