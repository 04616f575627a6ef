//! Kafka's metrics, under the names that Strimzi's and Confluent's dashboards query (`config/jmx-metrics.md`).
//!
//! State is read at scrape time. Everything else is counted from `metrics::events`, which the core emits only if this crate has connected a sink.
//! That must happen before the node exists, so the crate is not a `Service`.
//!
//! Invariants: a name has Kafka's definition unless that file lists a difference, and no value is a placeholder. A lock that events need is never held while one of
//! the core's is taken.

mod aliases;
mod broker;
mod connections;
mod controller;
pub mod options;
mod page;
mod partitions;
mod quotas;
mod replication;
mod requests;
mod statistics;
mod threads;
mod topics;

use std::sync::{Arc, OnceLock, Weak};
use std::time::Instant;

use parking_lot::Mutex;

use dohle_base::config::BrokerConfig;
use dohle_base::memory::{Purpose, budget};
use dohle_base::metrics::Samples;
use dohle_base::metrics::events::{Event, EventSink};
use dohle_host::log_limit::LogLimit;
use dohle_metadata_driver::zab_peer::MetadataHandle;
use dohle_net::http::HttpState;
use dohle_node::Node;
use dohle_node::monitoring::readiness::Readiness;
use page::Page;
use statistics::TICK;

/// Adds the metrics to `/metrics` if `config` enables them. Call this on the node's runtime, before the node joins its cluster.
pub fn install(config: &BrokerConfig, http: &HttpState) {
    if !options::JmxOptions::of(config).metrics_jmx_names_enable {
        return;
    }
    let metrics = Arc::new(KafkaMetrics {
        is_broker: config.process_roles != ["controller"],
        node: Arc::downgrade(&http.node),
        ensemble: Arc::downgrade(&http.ensemble),
        readiness: Arc::downgrade(&http.readiness),
        requests: Default::default(),
        topics: Default::default(),
        connections: Default::default(),
        quotas: Default::default(),
        replication: Default::default(),
        controller: Default::default(),
        threads: Default::default(),
        omissions: LogLimit::seldom(),
    });
    let updating = update_rates(Arc::downgrade(&metrics));
    tokio::spawn(
        http.readiness
            .supervisor()
            .until_done("jmx-rates", updating),
    );
    http.metrics.events().connect(metrics);
}

/// The references are weak, because the node owns its metrics.
struct KafkaMetrics {
    is_broker: bool,
    node: Weak<OnceLock<Arc<Node>>>,
    ensemble: Weak<OnceLock<MetadataHandle>>,
    readiness: Weak<Readiness>,
    requests: requests::Requests,
    topics: topics::Topics,
    connections: Mutex<connections::Connections>,
    quotas: Mutex<quotas::Quotas>,
    replication: Mutex<replication::Replication>,
    controller: Mutex<controller::Controller>,
    threads: Mutex<threads::Threads>,
    omissions: LogLimit,
}

async fn update_rates(metrics: Weak<KafkaMetrics>) {
    let mut memory = budget().charge(Purpose::ClientMetrics, 0);
    let runtime = tokio::runtime::Handle::current().metrics();
    let mut ticks = tokio::time::interval(TICK);
    loop {
        ticks.tick().await;
        let Some(metrics) = metrics.upgrade() else {
            return;
        };
        let workers = runtime.num_workers();
        let busy =
            (0..workers).map(|worker| runtime.worker_total_busy_duration(worker).as_secs_f64());
        let [busy, long] = [busy.sum(), dohle_host::long_work::busy_time().as_secs_f64()]
            .map(|seconds| seconds / workers as f64);
        metrics.threads.lock().tick(Instant::now(), busy, long);
        memory.resize(metrics.tick());
    }
}

impl KafkaMetrics {
    fn node(&self) -> Option<Arc<Node>> {
        self.node.upgrade()?.get().cloned()
    }

    /// Returns the memory in use.
    fn tick(&self) -> usize {
        if let Some(node) = self.node() {
            self.topics.synchronize(|| node.partitions.counters());
        }
        self.replication.lock().tick();
        self.controller.lock().tick();
        let mut bytes = self.requests.tick() + self.topics.tick();
        bytes += self.connections.lock().tick();
        bytes + self.quotas.lock().tick()
    }

    /// Unhealthy partitions come first, so that alerts work even if the page is full.
    fn render_broker(&self, node: &Node, samples: &Samples, page: &mut Page) {
        broker::render(node, page);
        self.replication.lock().render(page);
        let replicas = partitions::Replicas::of(node);
        replicas.render_totals(page);
        replicas.render_each(page, false);
        self.topics.synchronize(|| node.partitions.counters());
        self.topics.render(page);
        self.quotas.lock().render(page);
        aliases::render(samples, page);
        replicas.render_each(page, true);
    }
}

impl EventSink for KafkaMetrics {
    fn record(&self, event: Event<'_>) {
        match event {
            Event::Request(..)
            | Event::QueuedRequests(_)
            | Event::UnsentResponses(_)
            | Event::ResponseCode(..) => self.requests.record(event),
            Event::AcceptorBlocked(..)
            | Event::ConnectionOpened(_)
            | Event::ConnectionClosed(_)
            | Event::ClientSoftware { .. } => {
                self.connections.lock().record(event);
            }
            Event::Append { .. }
            | Event::ReceivedExcess { .. }
            | Event::Read { .. }
            | Event::ProduceConversion(_)
            | Event::FetchConversion(_) => self.topics.record(event),
            Event::QuotaUsed { .. } => self.quotas.lock().record(event),
            Event::IsrChanged { .. }
            | Event::FetcherLag(..)
            | Event::FetcherResponse(_)
            | Event::LogFlushed(_) => {
                self.replication.lock().record(event);
            }
            Event::CommandDecided(_)
            | Event::MetadataRecords { .. }
            | Event::MetadataCommitted(_)
            | Event::MetadataDamaged
            | Event::EnsembleElected(_)
            | Event::PeerBytesSent(_)
            | Event::PeerBytesReceived(_) => self.controller.lock().record(event),
        }
    }

    fn render(&self, samples: &Samples, out: &mut String) {
        let limit_bytes = budget().max_monitoring_bytes();
        let mut page = Page::new(limit_bytes);
        let node = self.node();
        if self.is_broker
            && let Some(readiness) = self.readiness.upgrade()
        {
            broker::render_state(&readiness, &mut page);
        }
        if self.is_broker
            && let Some(node) = &node
        {
            self.render_broker(node, samples, &mut page);
        }
        if let Some(status) = self
            .ensemble
            .upgrade()
            .and_then(|handle| handle.get()?.last_status())
        {
            self.controller.lock().render(&status, &mut page);
            if let Some(node) = &node {
                controller::render_cluster(node, &status, &mut page);
            }
        }
        self.requests.render(&mut page);
        self.connections.lock().render(&mut page);
        self.threads.lock().render(&mut page);
        broker::render_disk_io(&mut page);
        let omitted = page.omitted();
        if omitted > 0 && self.omissions.admit(Instant::now()).is_some() {
            dohle_base::warn!(
                omitted,
                limit_bytes,
                "Kafka metrics omit some topics or partitions; raise memory.budget.bytes"
            );
        }
        page.write(out);
    }
}
