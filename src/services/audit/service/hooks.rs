//! The audit log's part in requests: it queues their events, and protects the audit topic. Neither waits for a writer.

use std::sync::Arc;

use parking_lot::Mutex;

use crate::options::AuditOptions;
use dohle_audit_events::{Event, Queue};
use dohle_base::config::BrokerConfig;
use dohle_host::wall_clock;
use dohle_node::hooks::{AccessHook, EventHook};
use dohle_security::{Operation, ResourceType, audit_topic};

/// The lock is never held during I/O.
pub(crate) type SharedQueue = Arc<Mutex<Queue>>;

/// Each destination has its own queue, so that a stalled one does not delay the other.
pub(crate) struct Queues {
    pub(crate) file: Option<SharedQueue>,
    pub(crate) topic: Option<SharedQueue>,
}

impl Queues {
    pub(crate) fn new(config: &BrokerConfig, options: &AuditOptions) -> Self {
        let window_ms = options.audit_log_summary_interval_ms.unsigned_abs();
        let queue = || {
            let queue = Queue::new(config.node_id, window_ms, wall_clock());
            Arc::new(Mutex::new(queue))
        };
        // A controller that is not a broker enforces the protection of the audit topic, but cannot produce to the topic.
        let is_broker = config.process_roles != ["controller"];
        Self {
            file: options.audit_log_file.is_some().then(queue),
            topic: (options.audit_log_topic_enable && is_broker).then(queue),
        }
    }

    pub(crate) fn has_destination(&self) -> bool {
        self.file.is_some() || self.topic.is_some()
    }
}

impl EventHook for Queues {
    fn on_event(&self, event: &Event) {
        let now = wall_clock();
        for queue in self.file.iter().chain(&self.topic) {
            queue.lock().record(event, now);
        }
    }
}

pub(crate) struct TopicProtection;

impl AccessHook for TopicProtection {
    fn forbids(&self, operation: Operation, kind: ResourceType, name: &str) -> bool {
        audit_topic::is_forbidden(operation, kind, name)
    }

    fn requires_acl(&self, operation: Operation, kind: ResourceType, name: &str) -> bool {
        audit_topic::requires_acl(operation, kind, name)
    }
}
