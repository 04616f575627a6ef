//! Request time by stage, using Kafka's stage names. The metrics are sums: divide their rate by the request rate to get the mean.
//!
//! As in Kafka, consumer and follower fetches are measured separately, because a follower's wait for records says nothing about
//! consumer latency.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use super::{Samples, table};

/// The time per stage of one completed request.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Stages {
    /// The time until the request first had to wait.
    pub local: Duration,
    /// Waiting for the disk, for replicas, or for new records.
    pub remote: Duration,
    /// Waiting for earlier responses on the connection.
    pub response_queue: Duration,
    /// The time for which the client's connection is muted.
    pub throttle: Duration,
}

const NAMES: [&str; 4] = ["local", "remote", "response_queue", "throttle"];

#[derive(Debug, Default)]
pub(super) struct StageTimes {
    requests: AtomicU64,
    throttled: AtomicU64,
    nanos_by_stage: [AtomicU64; NAMES.len()],
}

impl StageTimes {
    pub(super) fn add(&self, stages: Stages) {
        let Stages {
            local,
            remote,
            response_queue,
            throttle,
        } = stages;
        self.requests.fetch_add(1, Ordering::Relaxed);
        if !throttle.is_zero() {
            self.throttled.fetch_add(1, Ordering::Relaxed);
        }
        let times = [local, remote, response_queue, throttle];
        for (sum, time) in self.nanos_by_stage.iter().zip(times) {
            let nanos = u64::try_from(time.as_nanos()).unwrap_or(u64::MAX);
            if nanos > 0 {
                sum.fetch_add(nanos, Ordering::Relaxed);
            }
        }
    }

    pub(super) fn requests(&self) -> u64 {
        self.requests.load(Ordering::Relaxed)
    }

    /// Excludes throttle time.
    pub(super) fn busy_seconds(&self) -> f64 {
        let stages = self.nanos_by_stage.iter().take(NAMES.len() - 1);
        let nanos: u64 = stages.map(|nanos| nanos.load(Ordering::Relaxed)).sum();
        nanos as f64 / 1e9
    }

    pub(super) fn sums(&self) -> Stages {
        let sums = self.nanos_by_stage.each_ref();
        let [local, remote, response_queue, throttle] =
            sums.map(|nanos| Duration::from_nanos(nanos.load(Ordering::Relaxed)));
        Stages {
            local,
            remote,
            response_queue,
            throttle,
        }
    }

    /// Emits nothing for an API without requests.
    pub(super) fn collect(&self, api: &str, samples: &mut Samples) {
        let requests = self.requests.load(Ordering::Relaxed);
        if requests == 0 {
            return;
        }
        samples.push(table::STAGED_REQUESTS, &[api], requests as f64);
        let throttled = self.throttled.load(Ordering::Relaxed);
        samples.push(table::THROTTLED_REQUESTS, &[api], throttled as f64);
        for (stage, nanos) in NAMES.iter().zip(&self.nanos_by_stage) {
            let seconds = nanos.load(Ordering::Relaxed) as f64 / 1e9;
            samples.push(table::REQUEST_STAGES, &[api, stage], seconds);
        }
    }
}
