//! This node's throughput over the last hour, for charts that need no external monitoring system. Kept in memory only.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use serde::Serialize;
use tokio::sync::watch;

use super::topic_rates::{Sample, Samples};
use crate::node::Node;
use dohle_explain::diagnostics::Stages;
use dohle_explain::traffic::{Interval, Throughput};
use dohle_partition_logic::quota::Side;

const SAMPLE_INTERVAL: Duration = Duration::from_secs(10);
/// One hour of samples, plus the preceding one.
const MAX_SAMPLES: usize = 361;
/// The API key of Produce.
const PRODUCE: i16 = 0;

/// One sample of the totals since startup.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
struct CounterSample {
    at_ms: i64,
    records_in: f64,
    bytes_in: f64,
    records_out: f64,
    bytes_out: f64,
    replicated: f64,
    requests: f64,
    produces: f64,
    produce_seconds: f64,
    produce_stages: Stages,
}

/// Per-second rates, oldest first. The exception is `produce_ms`, the mean latency of a produce request.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
pub struct Past {
    /// The time of the last sample, in milliseconds since the Unix epoch.
    pub until: i64,
    pub every_seconds: u64,
    pub records_in: Vec<f64>,
    pub bytes_in: Vec<f64>,
    pub bytes_out: Vec<f64>,
    pub replicated: Vec<f64>,
    pub requests: Vec<f64>,
    pub produce_ms: Vec<f64>,
}

#[derive(Debug, Default)]
pub struct Rates {
    samples: Mutex<VecDeque<CounterSample>>,
    topics: Mutex<Samples>,
}

impl Rates {
    fn add(&self, sample: CounterSample) {
        let mut samples = self.samples.lock();
        if samples.len() == MAX_SAMPLES {
            samples.pop_front();
        }
        samples.push_back(sample);
    }

    pub fn past(&self) -> Past {
        let samples = self.samples.lock();
        let mut past = Past {
            until: samples.back().map_or(0, |sample| sample.at_ms),
            every_seconds: SAMPLE_INTERVAL.as_secs(),
            ..Past::default()
        };
        for (before, now) in samples.iter().zip(samples.iter().skip(1)) {
            let seconds = ((now.at_ms - before.at_ms) as f64 / 1000.0).max(0.001);
            let rate = |field: fn(&CounterSample) -> f64| {
                ((field(now) - field(before)) / seconds).max(0.0)
            };
            past.records_in.push(rate(|sample| sample.records_in));
            past.bytes_in.push(rate(|sample| sample.bytes_in));
            past.bytes_out.push(rate(|sample| sample.bytes_out));
            past.replicated.push(rate(|sample| sample.replicated));
            past.requests.push(rate(|sample| sample.requests));
            let produces = now.produces - before.produces;
            let mean = (now.produce_seconds - before.produce_seconds) / produces.max(1.0);
            past.produce_ms.push(mean.max(0.0) * 1000.0);
        }
        past
    }

    pub fn intervals(&self, now_ms: i64) -> Vec<Interval> {
        let samples = self.samples.lock();
        let intervals = samples
            .iter()
            .zip(samples.iter().skip(1))
            .map(|(start, end)| {
                let seconds = ((end.at_ms - start.at_ms) as f64 / 1000.0).max(0.001);
                let rate = |field: fn(&CounterSample) -> f64| {
                    ((field(end) - field(start)) / seconds).max(0.0)
                };
                Interval {
                    start_age_ms: now_ms - start.at_ms,
                    end_age_ms: now_ms - end.at_ms,
                    throughput: Throughput {
                        records_in: rate(|sample| sample.records_in),
                        bytes_in: rate(|sample| sample.bytes_in),
                        records_out: rate(|sample| sample.records_out),
                        bytes_out: rate(|sample| sample.bytes_out),
                    },
                    replicated_bytes: rate(|sample| sample.replicated),
                    requests: rate(|sample| sample.requests),
                    produce_requests: rate(|sample| sample.produces),
                    produce_ms: rate(|sample| sample.produce_seconds) * 1000.0,
                }
            });
        intervals.collect()
    }
}

/// The throughput of the last 10 to 20 seconds. Idle topics are omitted.
pub fn of_topics(node: &Node) -> BTreeMap<Arc<str>, Throughput> {
    let baseline = node.rates.topics.lock().baseline();
    baseline.map_or_else(BTreeMap::new, |baseline| {
        baseline.rates_until(&Sample::take(&node.partitions))
    })
}

/// The time that produce requests spent in each stage since the second-to-last sample.
pub fn recent_produces(node: &Node) -> Stages {
    let samples = node.rates.samples.lock();
    let before = samples
        .iter()
        .nth_back(1)
        .map(|sample| sample.produce_stages);
    produce_stages(node).since(before.unwrap_or_default())
}

/// The totals since startup.
fn produce_stages(node: &Node) -> Stages {
    let ms = |time: Duration| time.as_secs_f64() * 1000.0;
    let (sums, (flushes, flushing)) = (node.metrics.stages(PRODUCE), node.metrics.flushes());
    Stages {
        requests: node.metrics.staged(PRODUCE).0,
        local_ms: ms(sums.local),
        remote_ms: ms(sums.remote),
        queue_ms: ms(sums.response_queue),
        throttle_ms: ms(sums.throttle),
        flush_ms: ms(flushing),
        flushes,
    }
}

fn take_sample(node: &Node) -> CounterSample {
    let (produces, produce_seconds) = node.metrics.staged(PRODUCE);
    let sample = Sample::take(&node.partitions);
    let totals = node.rates.topics.lock().add(sample);
    let [records_in, bytes_in, records_out, bytes_out] = totals.map(|total| total as f64);
    CounterSample {
        at_ms: node.now().0,
        records_in,
        bytes_in,
        records_out,
        bytes_out,
        replicated: node.replication_quotas.replicated_bytes(Side::Follower) as f64,
        requests: node.metrics.all_staged() as f64,
        produces: produces as f64,
        produce_seconds,
        produce_stages: produce_stages(node),
    }
}

/// Samples the counters until the node shuts down.
pub async fn run(node: Arc<Node>, mut shutdown: watch::Receiver<bool>) {
    loop {
        let topic_count = node.metadata().topic_count();
        let sample = dohle_host::long_work::for_partitions(topic_count, || take_sample(&node));
        node.rates.add(sample);
        tokio::select! {
            () = tokio::time::sleep(SAMPLE_INTERVAL) => {}
            // A dropped sender also means shutdown.
            _ = shutdown.wait_for(|stopping| *stopping) => return,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rates_are_between_two_looks() {
        let rates = Rates::default();
        assert!(rates.past().records_in.is_empty());
        for (at_ms, records_in, produces, produce_seconds) in [
            (0, 0.0, 0.0, 0.0),
            (10_000, 50.0, 5.0, 0.01),
            (20_000, 50.0, 5.0, 0.01),
        ] {
            rates.add(CounterSample {
                at_ms,
                records_in,
                produces,
                produce_seconds,
                ..CounterSample::default()
            });
        }
        let past = rates.past();
        assert_eq!((past.until, past.every_seconds), (20_000, 10));
        assert_eq!(past.records_in, [5.0, 0.0]);
        assert_eq!(past.produce_ms, [2.0, 0.0]);
    }
}
