//! `RequestMetrics` and `RequestChannel`: the counts, errors and times of requests.

use std::sync::atomic::{AtomicI64, Ordering};

use parking_lot::{Mutex, RwLock};

use crate::connections::{known_software, split_software};
use crate::page::Page;
use crate::statistics::{Rates, Sample, millis};
use dohle_base::error::ErrorCode;
use dohle_base::memory::{Purpose, budget};
use dohle_base::metrics::events::{Event, TimedRequest};
use dohle_base::small_map::SmallMap;

const STAGES: [&str; 7] = [
    "requestqueue",
    "local",
    "remote",
    "responsequeue",
    "responsesend",
    "throttle",
    "total",
];
/// Dashboards have panels for these. Other APIs appear with their first request.
const ALWAYS_REPORTED: [&str; 5] = [
    "Produce",
    "Fetch",
    "FetchConsumer",
    "FetchFollower",
    "Metadata",
];
/// Per API. Further clients with deprecated versions are reported as unknown.
const MAX_DEPRECATED_CLIENTS: usize = 32;
const ENTRY_BYTES: usize = 256;

#[derive(Clone, Default)]
struct Api {
    versions: SmallMap<i16, u64>,
    codes: SmallMap<ErrorCode, u64>,
    times_ms: Sample<[f32; STAGES.len()]>,
    deprecated: SmallMap<(i16, String), (u64, Rates)>,
}

pub(crate) struct Requests {
    apis: RwLock<SmallMap<&'static str, Mutex<Api>>>,
    queued_requests: AtomicI64,
    unsent_responses: AtomicI64,
}

impl Default for Requests {
    fn default() -> Self {
        let apis = SmallMap::from(ALWAYS_REPORTED.map(|name| (name, Mutex::default())));
        Self {
            apis: RwLock::new(apis),
            queued_requests: AtomicI64::new(0),
            unsent_responses: AtomicI64::new(0),
        }
    }
}

impl Requests {
    fn update(&self, name: &'static str, update: impl FnOnce(&mut Api)) {
        if let Some(api) = self.apis.read().get(name) {
            return update(&mut api.lock());
        }
        update(self.apis.write().entry(name).or_default().get_mut());
    }

    pub(crate) fn record(&self, event: Event<'_>) {
        match event {
            Event::Request(request, software) => {
                self.update(request.api, |api| api.add(&request, software));
                if request.api == "Fetch" {
                    let name = if request.from_follower {
                        "FetchFollower"
                    } else {
                        "FetchConsumer"
                    };
                    self.update(name, |api| api.add(&request, software));
                }
            }
            Event::ResponseCode(name, code) => {
                self.update(name, |api| *api.codes.entry(code).or_default() += 1)
            }
            Event::QueuedRequests(change) => {
                self.queued_requests.fetch_add(change, Ordering::Relaxed);
            }
            Event::UnsentResponses(change) => {
                self.unsent_responses.fetch_add(change, Ordering::Relaxed);
            }
            _ => {}
        }
    }

    /// Returns the memory in use.
    pub(crate) fn tick(&self) -> usize {
        self.apis.read().values().map(|api| api.lock().tick()).sum()
    }

    pub(crate) fn render(&self, page: &mut Page) {
        let names: Vec<&str> = self.apis.read().keys().copied().collect();
        for name in names {
            // Requests must not wait while the samples are sorted.
            let copy = self.apis.read().get(name).map(|api| api.lock().clone());
            copy.unwrap_or_default().render(name, page);
        }
        let purposes = [
            Purpose::Requests,
            Purpose::DecodedRequests,
            Purpose::Decompression,
        ];
        let waiting = purposes.map(|purpose| budget().usage(purpose).waiters as f64);
        page.gauge(
            "network_requestchannel_requestqueuesize",
            &[],
            waiting.iter().sum::<f64>() + self.queued_requests.load(Ordering::Relaxed) as f64,
        );
        let unsent = self.unsent_responses.load(Ordering::Relaxed);
        page.gauge(
            "network_requestchannel_responsequeuesize",
            &[],
            unsent as f64,
        );
    }
}

impl Api {
    fn add(&mut self, request: &TimedRequest, software: &str) {
        *self.versions.entry(request.version).or_default() += 1;
        let TimedRequest {
            queued,
            stages,
            sending,
            ..
        } = *request;
        let total = queued + stages.local + stages.remote + stages.response_queue + sending;
        let times = [
            queued,
            stages.local,
            stages.remote,
            stages.response_queue,
            sending,
            stages.throttle,
            total,
        ];
        self.times_ms.add(times.map(|time| millis(time).round()));
        if request.is_deprecated {
            let mut key = (request.version, known_software(software).to_owned());
            if self.deprecated.len() >= MAX_DEPRECATED_CLIENTS
                && !self.deprecated.contains_key(&key)
            {
                key.1.clear();
            }
            self.deprecated.entry(key).or_default().0 += 1;
        }
    }

    fn tick(&mut self) -> usize {
        for (count, rates) in self.deprecated.values_mut() {
            rates.tick(*count);
        }
        self.times_ms.tick()
            + ENTRY_BYTES * (self.versions.len() + self.codes.len() + self.deprecated.len())
    }

    fn render(&self, name: &str, page: &mut Page) {
        let request = ("request", name);
        for (version, count) in &self.versions {
            page.meter(
                "network_requestmetrics_requests",
                &[request, ("version", &version.to_string())],
                *count,
            );
        }
        for (code, count) in &self.codes {
            page.meter(
                "network_requestmetrics_errors",
                &[request, ("error", code.name())],
                *count,
            );
        }
        for (at, stage) in STAGES.iter().enumerate() {
            let times = self
                .times_ms
                .values
                .iter()
                .filter_map(|times| times.get(at).copied());
            page.histogram(
                &format!("network_requestmetrics_{stage}timems"),
                &[request],
                self.times_ms.count,
                times,
            );
        }
        for ((version, software), (count, rates)) in &self.deprecated {
            let (version, (client, release)) = (version.to_string(), split_software(software));
            let labels = [
                ("api_name", name),
                ("api_version", version.as_str()),
                ("client_software_name", client),
                ("client_software_version", release),
            ];
            let prefix = "network_requestmetrics_deprecatedrequestspersec";
            page.counter(&format!("{prefix}_count_total"), &labels, *count);
            for (suffix, rate) in rates.named() {
                page.gauge(&format!("{prefix}_{suffix}"), &labels, rate);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::page::rendered;
    use dohle_base::metrics::Stages;

    #[test]
    fn a_fetch_counts_twice_and_its_total_excludes_throttling() {
        let (requests, ms) = (Requests::default(), Duration::from_millis);
        let stages = Stages {
            remote: ms(500),
            throttle: ms(70),
            ..Stages::default()
        };
        let fetch = TimedRequest {
            api: "Fetch",
            version: 3,
            is_deprecated: true,
            stages,
            sending: ms(2),
            ..TimedRequest::default()
        };
        for client in 0..100 {
            requests.record(Event::Request(fetch, &format!("client {client}")));
        }
        let text = rendered(0, |page| requests.render(page));
        for line in [
            r#"requests_total{request="Fetch",version="3"} 100"#,
            r#"requestspersec{request="FetchConsumer",version="3"} 100"#,
            r#"totaltimems{request="Fetch",quantile="0.50"} 502"#,
            r#"totaltimems{request="FetchFollower"} 0"#,
            r#"client_software_version="unknown"} 68"#,
        ] {
            assert!(
                text.lines().any(|found| found.ends_with(line)),
                "{line}\n{text}"
            );
        }
    }
}
