//! The audit log service: writes the queued events to a file, to a topic, or to both.
//!
//! Requests queue their events through `hooks`, and never wait for a writer. `dohle-audit-events` decides what is queued.

mod backlog;
mod file;
mod hooks;
pub mod metrics;
pub mod options;
mod stream;
mod topic;

use std::io;
use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::oneshot;

use backlog::Backlog;
use dohle_audit_events::Event;
use dohle_base::config::BrokerConfig;
use dohle_base::metrics::Samples;
use dohle_host::supervisor::Supervisor;
use dohle_node::Node;
use dohle_node::hooks::{EventHook as _, Hooks};
use dohle_service::{Context, Service, Stop};
use file::FileWriter;
use hooks::{Queues, TopicProtection};
use options::AuditOptions;

/// Whether this value of `audit.log.file` means standard output or standard error.
pub fn is_standard_stream(path: &Path) -> bool {
    stream::Stream::from_path(path).is_some()
}

pub struct AuditLog {
    queues: Arc<Queues>,
    /// `Service::start` moves the writer into the service's `Stop`.
    file_writer: Mutex<Option<FileWriter>>,
    supervisor: Supervisor,
}

impl AuditLog {
    /// Opens the file and starts writing to it. This is called before `Service::start`, because a node already serves HTTP requests while it waits
    /// for its cluster.
    pub fn open(config: &BrokerConfig) -> io::Result<Self> {
        let options = AuditOptions::of(config);
        let queues = Arc::new(Queues::new(config, &options));
        queues.on_event(&Event::lifecycle("started"));
        let supervisor = Supervisor::default();
        let file_writer = match (&options.audit_log_file, &queues.file) {
            (Some(path), Some(queue)) => {
                let limits = file::Limits {
                    max_bytes: u64::try_from(options.audit_log_file_max_bytes).ok(),
                    max_backups: options.audit_log_file_max_backups.unsigned_abs(),
                };
                Some(FileWriter::start(
                    path,
                    limits,
                    Backlog::new("file", queue),
                    supervisor.clone(),
                )?)
            }
            _ => None,
        };
        Ok(Self {
            queues,
            file_writer: Mutex::new(file_writer),
            supervisor,
        })
    }
}

impl Service for AuditLog {
    fn hooks(&self, config: &BrokerConfig, hooks: &mut Hooks) {
        if self.queues.has_destination() {
            hooks.on_event(Arc::<Queues>::clone(&self.queues));
        }
        if AuditOptions::of(config).audit_log_topic_enable {
            hooks.on_access(Arc::new(TopicProtection));
        }
    }

    fn start(&self, context: &Context) -> io::Result<Stop> {
        self.supervisor.report_to(context.node.supervisor());
        let file_writer = self.file_writer.lock().take();
        let stop_file = Stop::threads(move || drop(file_writer));
        let Some(queue) = &self.queues.topic else {
            return Ok(stop_file);
        };
        // Do not use `Context::shutdown`, because requests cause events until the listeners have stopped.
        let (stop, stopping) = oneshot::channel::<()>();
        let (node, backlog) = (Arc::clone(&context.node), Backlog::new("topic", queue));
        let task = tokio::spawn(
            self.supervisor
                .until_shutdown("audit-topic", topic::run(node, backlog, stopping)),
        );
        let stop_topic = Stop::new(async move {
            let _ = stop.send(());
            // The supervisor has reported a panic.
            let _ = task.await;
        });
        Ok(stop_topic.then(stop_file))
    }

    fn collect(&self, _: &Node, samples: &mut Samples) {
        for (destination, queue) in [("file", &self.queues.file), ("topic", &self.queues.topic)] {
            let Some(queue) = queue else {
                continue;
            };
            let statistics = queue.lock().statistics();
            for (spec, value) in [
                (metrics::AUDIT_WRITTEN, statistics.written_lines as f64),
                (metrics::AUDIT_DROPPED, statistics.dropped_events as f64),
                (metrics::AUDIT_WRITE_ERRORS, statistics.write_errors as f64),
                (metrics::AUDIT_QUEUED_BYTES, statistics.queued_bytes as f64),
            ] {
                samples.push(spec, &[destination], value);
            }
        }
    }
}
