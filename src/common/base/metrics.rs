//! Prometheus metrics: one table of definitions, handles that callers look up once, and collectors for short-lived series.
//!
//! Updating a metric on the hot path is one atomic addition. There is no global registry: each component holds the `Metrics` it updates.

pub mod events;
mod memory;
mod process;
mod samples;
pub mod service_metrics;
mod stages;
pub mod table;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use metrics::{Counter, Gauge, Histogram, Key, Label, Level, Metadata, Recorder};
use metrics_exporter_prometheus::{
    BuildError, Matcher, PrometheusBuilder, PrometheusHandle, PrometheusRecorder,
};
use parking_lot::{Mutex, RwLock};

use events::{Event, Events};
pub use process::Process;
pub use samples::{Collect, Samples, escape};
use stages::StageTimes;
pub use stages::Stages;
pub use table::MetricSpec;

use crate::cold::ColdSort;
use crate::error::ErrorCode;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MetricKind {
    Counter,
    Gauge,
    Histogram,
}

impl MetricKind {
    pub fn name(self) -> &'static str {
        match self {
            MetricKind::Counter => "counter",
            MetricKind::Gauge => "gauge",
            MetricKind::Histogram => "histogram",
        }
    }
}

/// One API's handles.
#[derive(Debug)]
struct ApiHandles {
    key: i16,
    name: &'static str,
    requests: Counter,
    duration: Histogram,
    errors: RwLock<BTreeMap<ErrorCode, Counter>>,
    stages: StageTimes,
}

/// The API key of Fetch, whose requests are counted separately for consumers and followers.
const FETCH: i16 = 1;
const FETCH_CONSUMER: &str = "FetchConsumer";
const FETCH_FOLLOWER: &str = "FetchFollower";

/// Fetch metrics, for consumers first and then for followers.
#[derive(Debug)]
struct FetchHandles {
    durations: [Histogram; 2],
    of_followers: StageTimes,
}

pub struct Metrics {
    recorder: PrometheusRecorder,
    handle: PrometheusHandle,
    apis: Vec<ApiHandles>,
    fetches: FetchHandles,
    /// The open connections of each listener, for as long as the listener exists.
    listeners: Mutex<Vec<(String, Weak<AtomicUsize>)>>,
    fetches_paced: Counter,
    network_in: Counter,
    network_out: Counter,
    connections: Gauge,
    accepted: Counter,
    log_flush: Histogram,
    journal_flush: Histogram,
    journal_bytes: Counter,
    /// The number and total microseconds of log and journal flushes.
    flushes: [AtomicU64; 2],
    cold_reads: Counter,
    cold_read_bytes: Counter,
    cold_read_wait: Histogram,
    metadata_proposals: Counter,
    metadata_persist: Histogram,
    zab_election: Histogram,
    zab_commit: Histogram,
    zab_snapshot: Gauge,
    metadata_log: Gauge,
    zab_links: Gauge,
    zab_link_sent: Counter,
    zab_link_received: Counter,
    labelled: Mutex<BTreeMap<(&'static str, &'static str), Counter>>,
    collectors: RwLock<Vec<Arc<dyn Collect>>>,
    unclean_elections: AtomicU64,
    events: Events,
}

impl std::fmt::Debug for Metrics {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Metrics").finish_non_exhaustive()
    }
}

const METADATA: Metadata<'static> = Metadata::new("dohle", Level::INFO, None);

fn key(spec: MetricSpec, labels: &[&'static str]) -> Key {
    let labels: Vec<Label> = spec
        .labels
        .iter()
        .zip(labels)
        .map(|(name, value)| Label::from_static_parts(name, value))
        .collect();
    Key::from_parts(spec.name, labels)
}

impl Metrics {
    /// `apis` has the key and name of each supported API.
    pub fn new(apis: impl IntoIterator<Item = (i16, &'static str)>) -> Result<Self, BuildError> {
        let mut builder = PrometheusBuilder::new();
        for spec in table::CORE_METRICS
            .iter()
            .filter(|s| s.kind == MetricKind::Histogram)
        {
            builder = builder.set_buckets_for_metric(
                Matcher::Full(spec.name.to_owned()),
                table::LATENCY_BUCKETS,
            )?;
        }
        let recorder = builder.build_recorder();
        for spec in table::CORE_METRICS {
            match spec.kind {
                MetricKind::Counter => {
                    recorder.describe_counter(spec.name.into(), None, spec.help.into());
                }
                MetricKind::Gauge => {
                    recorder.describe_gauge(spec.name.into(), None, spec.help.into());
                }
                MetricKind::Histogram => {
                    recorder.describe_histogram(spec.name.into(), None, spec.help.into());
                }
            }
        }
        let counter = |spec, labels: &[&'static str]| {
            recorder.register_counter(&key(spec, labels), &METADATA)
        };
        let histogram = |spec, labels: &[&'static str]| {
            recorder.register_histogram(&key(spec, labels), &METADATA)
        };
        let gauge =
            |spec, labels: &[&'static str]| recorder.register_gauge(&key(spec, labels), &METADATA);
        gauge(
            table::BUILD_INFO,
            &[env!("CARGO_PKG_VERSION"), crate::KAFKA_VERSION],
        )
        .set(1.0);
        let mut apis: Vec<ApiHandles> = apis
            .into_iter()
            .map(|(key, name)| ApiHandles {
                key,
                name,
                requests: counter(table::REQUESTS, &[name]),
                duration: histogram(table::REQUEST_DURATION, &[name]),
                errors: RwLock::default(),
                stages: StageTimes::default(),
            })
            .collect();
        apis.cold_sort_by_key(|api| api.key);
        Ok(Self {
            apis,
            fetches: FetchHandles {
                durations: ["consumer", "follower"]
                    .map(|by| histogram(table::FETCH_DURATION, &[by])),
                of_followers: StageTimes::default(),
            },
            listeners: Mutex::default(),
            fetches_paced: counter(table::FETCHES_PACED, &[]),
            network_in: counter(table::NETWORK_IN, &[]),
            network_out: counter(table::NETWORK_OUT, &[]),
            connections: gauge(table::CONNECTIONS, &[]),
            accepted: counter(table::CONNECTIONS_ACCEPTED, &[]),
            log_flush: histogram(table::LOG_FLUSH_DURATION, &[]),
            journal_flush: histogram(table::JOURNAL_FLUSH_DURATION, &[]),
            journal_bytes: counter(table::JOURNAL_BYTES, &[]),
            flushes: Default::default(),
            cold_reads: counter(table::COLD_READS, &[]),
            cold_read_bytes: counter(table::COLD_READ_BYTES, &[]),
            cold_read_wait: histogram(table::COLD_READ_WAIT, &[]),
            metadata_proposals: counter(table::METADATA_PROPOSALS, &[]),
            metadata_persist: histogram(table::METADATA_PERSIST_DURATION, &[]),
            zab_election: histogram(table::ZAB_ELECTION_DURATION, &[]),
            zab_commit: histogram(table::ZAB_COMMIT_DURATION, &[]),
            zab_snapshot: gauge(table::ZAB_SNAPSHOT_BYTES, &[]),
            metadata_log: gauge(table::METADATA_LOG_BYTES, &[]),
            zab_links: gauge(table::ZAB_LINKS, &[]),
            zab_link_sent: counter(table::ZAB_LINK_SENT, &[]),
            zab_link_received: counter(table::ZAB_LINK_RECEIVED, &[]),
            labelled: Mutex::default(),
            collectors: RwLock::new(vec![
                Arc::new(Process),
                Arc::new(crate::memory::budget().clone()),
            ]),
            unclean_elections: AtomicU64::new(0),
            events: Events::default(),
            handle: recorder.handle(),
            recorder,
        })
    }

    /// Calls the collector at every scrape.
    pub fn register_collector(&self, collector: Arc<dyn Collect>) {
        self.collectors.write().push(collector);
    }

    #[inline]
    pub fn events(&self) -> &Events {
        &self.events
    }

    pub fn count_unclean_elections(&self, count: usize) {
        self.unclean_elections
            .fetch_add(count as u64, Ordering::Relaxed);
    }

    /// The unclean elections in the cluster since this node joined it.
    pub fn unclean_elections(&self) -> u64 {
        self.unclean_elections.load(Ordering::Relaxed)
    }

    pub fn fetch_paced(&self) {
        self.fetches_paced.increment(1);
    }

    pub fn network_bytes_in(&self, bytes: usize) {
        self.network_in.increment(bytes as u64);
    }

    pub fn network_bytes_out(&self, bytes: usize) {
        self.network_out.increment(bytes as u64);
    }

    fn api(&self, key: i16) -> Option<&ApiHandles> {
        let at = self.apis.binary_search_by_key(&key, |api| api.key).ok()?;
        self.apis.get(at)
    }

    pub fn request_served(&self, api_key: i16, elapsed: Duration) {
        if let Some(api) = self.api(api_key) {
            api.requests.increment(1);
            api.duration.record(elapsed.as_secs_f64());
        }
    }

    /// Records a request's time per stage. `by_follower` is set for a replica's fetch.
    pub fn request_staged(&self, api_key: i16, by_follower: bool, stages: Stages) {
        let Some(api) = self.api(api_key) else {
            return;
        };
        if api_key != FETCH {
            return api.stages.add(stages);
        }
        let [of_consumers, of_followers] = &self.fetches.durations;
        let took = stages.local + stages.remote + stages.response_queue;
        match by_follower {
            false => {
                of_consumers.record(took.as_secs_f64());
                api.stages.add(stages);
            }
            true => {
                of_followers.record(took.as_secs_f64());
                self.fetches.of_followers.add(stages);
            }
        }
    }

    /// The number of requests of an API since startup, and their total seconds.
    pub fn staged(&self, api_key: i16) -> (u64, f64) {
        let found = self.api(api_key).map(|api| &api.stages);
        found.map_or((0, 0.0), |stages| {
            (stages.requests(), stages.busy_seconds())
        })
    }

    /// An API's total time per stage.
    pub fn stages(&self, api_key: i16) -> Stages {
        let found = self.api(api_key).map(|api| api.stages.sums());
        found.unwrap_or_default()
    }

    /// The number of requests of all APIs since startup, excluding followers' fetches.
    pub fn all_staged(&self) -> u64 {
        self.apis.iter().map(|api| api.stages.requests()).sum()
    }

    /// Reports a listener's connection count for as long as the listener exists.
    pub fn show_listener(&self, name: &str, open: &Arc<AtomicUsize>) {
        let mut listeners = self.listeners.lock();
        listeners.retain(|(_, open)| open.strong_count() > 0);
        listeners.push((name.to_owned(), Arc::downgrade(open)));
    }

    fn collect_own(&self, samples: &mut Samples) {
        samples.push(
            table::CLUSTER_UNCLEAN_ELECTIONS,
            &[],
            self.unclean_elections() as f64,
        );
        for api in &self.apis {
            let name = match api.key {
                FETCH => FETCH_CONSUMER,
                _ => api.name,
            };
            api.stages.collect(name, samples);
        }
        self.fetches.of_followers.collect(FETCH_FOLLOWER, samples);
        let mut by_listener: BTreeMap<String, usize> = BTreeMap::new();
        for (name, open) in &*self.listeners.lock() {
            // Add up listeners with the same name, because a replaced listener still serves its existing connections.
            if let Some(open) = open.upgrade() {
                *by_listener.entry(name.clone()).or_default() += open.load(Ordering::Relaxed);
            }
        }
        for (listener, open) in by_listener {
            samples.push(table::LISTENER_CONNECTIONS, &[&listener], open as f64);
        }
    }

    /// Counts one occurrence of an error code in a response.
    pub fn replied_error(&self, api_key: i16, code: ErrorCode) {
        if let Some(sink) = self.events.sink()
            && let Some(api) = self.api(api_key)
        {
            sink.record(Event::ResponseCode(api.name, code));
        }
        let Some(api) = self.api(api_key).filter(|_| code.is_error()) else {
            return;
        };
        if let Some(counter) = api.errors.read().get(&code) {
            counter.increment(1);
            return;
        }
        let labels = key(table::REQUEST_ERRORS, &[api.name, code.name()]);
        let counter = self.recorder.register_counter(&labels, &METADATA);
        counter.increment(1);
        api.errors.write().insert(code, counter);
    }

    pub fn connection_opened(&self) {
        self.accepted.increment(1);
        self.connections.increment(1.0);
    }

    pub fn connection_closed(&self, reason: &'static str) {
        self.connections.decrement(1.0);
        self.count(table::CONNECTIONS_CLOSED, reason);
    }

    pub fn connection_refused(&self, limit: &'static str) {
        self.count(table::CONNECTIONS_REFUSED, limit);
    }

    fn count(&self, spec: MetricSpec, label: &'static str) {
        self.labelled
            .lock()
            .entry((spec.name, label))
            .or_insert_with(|| {
                self.recorder
                    .register_counter(&key(spec, &[label]), &METADATA)
            })
            .increment(1);
    }

    pub fn log_flushed(&self, elapsed: Duration) {
        self.log_flush.record(elapsed.as_secs_f64());
        self.flushed(elapsed);
    }

    pub fn journal_flushed(&self, elapsed: Duration, bytes: usize) {
        self.journal_flush.record(elapsed.as_secs_f64());
        self.journal_bytes.increment(bytes as u64);
        self.flushed(elapsed);
    }

    fn flushed(&self, elapsed: Duration) {
        self.events.emit(|| Event::LogFlushed(elapsed));
        let [count, micros] = &self.flushes;
        count.fetch_add(1, Ordering::Relaxed);
        let elapsed = u64::try_from(elapsed.as_micros()).unwrap_or(0);
        micros.fetch_add(elapsed, Ordering::Relaxed);
    }

    /// The number of log and journal flushes since startup, and their total time.
    pub fn flushes(&self) -> (u64, Duration) {
        let [count, micros] = self
            .flushes
            .each_ref()
            .map(|sum| sum.load(Ordering::Relaxed));
        (count, Duration::from_micros(micros))
    }

    pub fn cold_read(&self, waited: Duration, bytes: u64) {
        self.cold_reads.increment(1);
        self.cold_read_bytes.increment(bytes);
        self.cold_read_wait.record(waited.as_secs_f64());
    }

    pub fn metadata_proposed(&self) {
        self.metadata_proposals.increment(1);
    }

    pub fn metadata_persisted(&self, elapsed: Duration) {
        self.metadata_persist.record(elapsed.as_secs_f64());
    }

    pub fn zab_elected(&self, elapsed: Duration) {
        self.zab_election.record(elapsed.as_secs_f64());
        self.events.emit(|| Event::EnsembleElected(elapsed));
    }

    pub fn zab_committed(&self, elapsed: Duration) {
        self.zab_commit.record(elapsed.as_secs_f64());
        self.events.emit(|| Event::MetadataCommitted(elapsed));
    }

    pub fn zab_snapshot_written(&self, bytes: u64) {
        self.zab_snapshot.set(bytes as f64);
    }

    pub fn metadata_log_bytes(&self, bytes: u64) {
        self.metadata_log.set(bytes as f64);
    }

    pub fn metadata_rewritten(&self, kind: &'static str) {
        self.count(table::METADATA_REWRITES, kind);
    }

    pub fn metadata_damaged(&self, kind: &'static str) {
        self.count(table::METADATA_DAMAGE, kind);
        self.events.emit(|| Event::MetadataDamaged);
    }

    pub fn zab_link_up(&self) {
        self.zab_links.increment(1.0);
    }

    pub fn zab_link_down(&self) {
        self.zab_links.decrement(1.0);
    }

    pub fn zab_link_closed(&self, reason: &'static str) {
        self.count(table::ZAB_LINK_CLOSED, reason);
    }

    pub fn zab_link_refused(&self, reason: &'static str) {
        self.count(table::ZAB_LINK_REFUSED, reason);
    }

    pub fn zab_link_sent(&self, bytes: usize) {
        self.zab_link_sent.increment(bytes as u64);
        self.events.emit(|| Event::PeerBytesSent(bytes));
    }

    pub fn zab_link_received(&self, bytes: usize) {
        self.zab_link_received.increment(bytes as u64);
        self.events.emit(|| Event::PeerBytesReceived(bytes));
    }

    /// Moves recorded durations into their buckets. Must be called periodically, because they accumulate in a list until then.
    pub fn run_upkeep(&self) {
        self.handle.run_upkeep();
    }

    /// The body of the `/metrics` response.
    pub fn render(&self) -> String {
        let mut text = self.handle.render();
        let mut samples = Samples::default();
        self.collect_own(&mut samples);
        for collector in self.collectors.read().iter() {
            collector.collect(&mut samples);
        }
        // These counters can rise during startup. Prometheus sees that as an increase only if it has scraped a zero first.
        for spec in [table::UNCLEAN_ELECTIONS, table::LOG_DAMAGE_FOUND] {
            if samples.lines(spec).next().is_none() {
                samples.push(spec, &[], 0.0);
            }
        }
        if let Some(sink) = self.events.sink() {
            sink.render(&samples, &mut text);
        }
        samples.write(&mut text);
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_was_counted_is_shown() {
        let metrics = Metrics::new([(3, "Metadata"), (0, "Produce"), (1, "Fetch")]).unwrap();
        metrics.request_served(3, Duration::from_millis(2));
        metrics.request_served(99, Duration::from_millis(2));
        metrics.replied_error(0, ErrorCode::CorruptMessage);
        metrics.replied_error(0, ErrorCode::CorruptMessage);
        metrics.replied_error(0, ErrorCode::None);
        metrics.connection_opened();
        metrics.connection_opened();
        metrics.connection_closed("client");
        metrics.metadata_proposed();
        metrics.metadata_persisted(Duration::from_millis(2));
        metrics.metadata_log_bytes(512);
        metrics.metadata_rewritten("truncate");
        metrics.metadata_damaged("files");
        metrics.zab_link_up();
        let ms = Duration::from_millis;
        let stages = Stages {
            local: ms(1),
            remote: ms(500),
            throttle: ms(250),
            ..Stages::default()
        };
        metrics.request_staged(0, false, stages);
        metrics.request_staged(1, true, stages);
        let open = Arc::new(AtomicUsize::new(3));
        metrics.show_listener("PLAINTEXT", &open);
        metrics.show_listener("GONE", &Arc::default());
        let text = metrics.render();
        assert!(!text.contains("GONE"));
        for line in [
            "dohle_request_stage_seconds_total{api=\"Produce\",stage=\"remote\"} 0.5",
            "dohle_request_stage_seconds_total{api=\"FetchFollower\",stage=\"local\"} 0.001",
            "dohle_throttled_requests_total{api=\"Produce\"} 1",
            "dohle_fetch_duration_seconds_count{by=\"follower\"} 1",
            "dohle_fetch_duration_seconds_count{by=\"consumer\"} 0",
            "dohle_listener_connections{listener=\"PLAINTEXT\"} 3",
            "dohle_requests_total{api=\"Metadata\"} 1",
            "dohle_requests_total{api=\"Produce\"} 0",
            "dohle_request_duration_seconds_bucket{api=\"Metadata\",le=\"0.0025\"} 1",
            "dohle_request_errors_total{api=\"Produce\",error=\"CORRUPT_MESSAGE\"} 2",
            "dohle_connections 1",
            "dohle_unclean_elections_total 0",
            "dohle_metadata_proposals_total 1",
            "dohle_metadata_persist_duration_seconds_count 1",
            "dohle_metadata_log_bytes 512",
            "dohle_metadata_log_rewrites_total{kind=\"truncate\"} 1",
            "dohle_zab_links 1",
            "dohle_connections_closed_total{reason=\"client\"} 1",
            "# TYPE process_open_fds gauge",
        ] {
            assert!(text.lines().any(|found| found == line), "{line}\n{text}");
        }
    }
}
