//! Follows a connection's requests from their turn until their responses are written. It exists only if the metrics have an event sink.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use dohle_api::Api;
use dohle_base::metrics::events::{Event, EventSink, TimedRequest};
use dohle_base::metrics::{Metrics, Stages};
use dohle_data_plane::Response;
use dohle_host::step_clock;

/// The client chooses its software name.
const MAX_SOFTWARE_CHARS: usize = 96;
/// Further responses in one write are reported at once, without a send time.
const MAX_UNSENT: usize = 64;
/// The capacity that the lists keep while the connection is idle.
const IDLE_CAPACITY: usize = 4;

pub(crate) struct RequestTimer {
    sink: Arc<dyn EventSink>,
    listener: Arc<str>,
    software: String,
    turn: Instant,
    is_queued: bool,
    /// The queue time of each request in the pipeline.
    queued: VecDeque<Duration>,
    unsent: Vec<(TimedRequest, Instant)>,
}

impl RequestTimer {
    pub(crate) fn new(metrics: &Metrics, listener: &Arc<str>) -> Option<Box<Self>> {
        let timer = Box::new(Self {
            sink: Arc::clone(metrics.events().sink()?),
            listener: Arc::clone(listener),
            software: String::new(),
            turn: Instant::now(),
            is_queued: false,
            queued: VecDeque::new(),
            unsent: Vec::new(),
        });
        timer.sink.record(Event::ConnectionOpened(listener));
        timer.count_software(1);
        Some(timer)
    }

    fn count_software(&self, change: i64) {
        self.sink.record(Event::ClientSoftware {
            listener: &self.listener,
            software: &self.software,
            change,
        });
    }

    pub(crate) fn set_software(&mut self, software: &str) {
        self.count_software(-1);
        self.software = software.chars().take(MAX_SOFTWARE_CHARS).collect();
        self.count_software(1);
    }

    /// Kafka reads a request only when the previous one is complete, so the wait before this call is part of no stage.
    pub(crate) fn on_turn(&mut self) {
        self.turn = step_clock::recent();
        self.set_queued(true);
    }

    pub(crate) fn set_queued(&mut self, is_queued: bool) {
        if std::mem::replace(&mut self.is_queued, is_queued) != is_queued {
            self.sink
                .record(Event::QueuedRequests(if is_queued { 1 } else { -1 }));
        }
    }

    pub(crate) fn on_started(&mut self) {
        self.queued.push_back(step_clock::recent() - self.turn);
    }

    pub(crate) fn on_finished(
        &mut self,
        api: &'static Api,
        version: i16,
        stages: Stages,
        response: &Response,
    ) {
        let request = TimedRequest {
            api: api.name,
            // ApiVersions accepts any version. Like Kafka, count an unknown one as 0, which also bounds the number of series.
            version: if (0..=api.max_version).contains(&version) {
                version
            } else {
                0
            },
            is_deprecated: (0..api.min_version).contains(&version),
            from_follower: response.to_follower,
            queued: self.queued.pop_front().unwrap_or_default(),
            stages,
            sending: Duration::ZERO,
        };
        if self.queued.is_empty() {
            self.queued.shrink_to(IDLE_CAPACITY);
        }
        if response.parts.is_empty() || self.unsent.len() >= MAX_UNSENT {
            return self.sink.record(Event::Request(request, &self.software));
        }
        self.sink.record(Event::UnsentResponses(1));
        self.unsent.push((request, step_clock::recent()));
    }

    pub(crate) fn on_sent(&mut self) {
        let now = step_clock::fresh();
        for (mut request, finished) in self.unsent.drain(..) {
            request.sending = now - finished;
            self.sink.record(Event::UnsentResponses(-1));
            self.sink.record(Event::Request(request, &self.software));
        }
        self.unsent.shrink_to(IDLE_CAPACITY);
    }
}

impl Drop for RequestTimer {
    fn drop(&mut self) {
        self.set_queued(false);
        self.on_sent();
        self.count_software(-1);
        self.sink.record(Event::ConnectionClosed(&self.listener));
    }
}
