//! The in-flight requests of a connection, in order of arrival.
//!
//! Each API defines which requests may start while it waits (`api::Overlap`). A request's result is delivered only after the
//! results of all earlier requests, except for those that are set aside because they have no response.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::future::poll_fn;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use crate::outbox::heap_bytes;
use crate::request_memory::SMALL_RESPONSE_BYTES;
use dohle_api::{Api, Overlap};
use dohle_base::memory::{Budget, Lease, Purpose};
use dohle_base::metrics::Stages;
use dohle_data_plane::{RequestError, Response, ServedRequest};
use dohle_host::step_clock;

/// The limit on the total size of overlapping requests of one API. A single request may exceed it.
const ALIKE_BYTES: usize = 1024 * 1024;
/// This many requests may always overlap. It is the Java producer's default.
const MIN_DEPTH: usize = 5;
/// Forwarded produce requests wait for an object store, so this many times more of them may overlap.
const FORWARDED_DEPTH_FACTOR: usize = 128;
/// The lease for each further request.
const REQUEST_BYTES: usize = 2048;

pub(crate) struct Pipeline {
    in_flight: VecDeque<InFlight>,
    /// Produce requests with `acks=0` whose batches are being forwarded.
    set_aside: VecDeque<InFlight>,
    most: usize,
    memory: Lease,
    /// Whether the thread time of requests is measured.
    measures: bool,
}

/// A request that has started, and whose response has not been sent yet.
struct InFlight {
    api: &'static Api,
    version: i16,
    len: usize,
    started: Instant,
    /// The elapsed time after the first poll.
    first_polled: Duration,
    /// The elapsed time when the request finished, possibly long before its response can be sent.
    finished: Duration,
    busy: Option<Duration>,
    state: State,
}

enum State {
    Waiting(ServedRequest),
    Finished(Result<Option<Response>, RequestError>),
}

/// A completed request, and its response if it has one.
#[derive(Debug)]
pub(crate) struct CompletedRequest {
    pub(crate) api: &'static Api,
    pub(crate) version: i16,
    pub(crate) elapsed: Duration,
    pub(crate) stages: Stages,
    /// The thread time used, if it is measured.
    pub(crate) busy: Option<Duration>,
    pub(crate) response: Option<Response>,
}

impl Pipeline {
    pub(crate) fn new(most: usize, budget: &Budget) -> Self {
        Self {
            in_flight: VecDeque::new(),
            set_aside: VecDeque::new(),
            most,
            memory: budget.charge(Purpose::DecodedRequests, 0),
            measures: false,
        }
    }

    /// Applies to requests that start from now on.
    pub(crate) fn measure(&mut self, measures: bool) {
        self.measures = measures;
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    fn len(&self) -> usize {
        self.in_flight.len() + self.set_aside.len()
    }

    /// Lets later responses overtake the newest request, which must have no response.
    pub(crate) fn set_last_aside(&mut self) {
        let is_waiting = |last: &mut InFlight| matches!(last.state, State::Waiting(_));
        self.set_aside
            .extend(self.in_flight.pop_back_if(is_waiting));
    }

    pub(crate) fn has_set_aside(&self) -> bool {
        !self.set_aside.is_empty()
    }

    fn leased_depth(&self) -> usize {
        MIN_DEPTH + self.memory.bytes() / REQUEST_BYTES
    }

    pub(crate) fn contains(&self, key: i16) -> bool {
        self.set_aside
            .iter()
            .chain(&self.in_flight)
            .any(|request| request.api.key == key)
    }

    pub(crate) fn ends_with(&self, key: i16) -> bool {
        self.in_flight
            .back()
            .is_some_and(|last| last.api.key == key)
    }

    /// Whether a request of this API may start now. Large responses must be sent first.
    pub(crate) fn admits(&self, key: i16) -> bool {
        let (mut alike, mut unsent) = (0, 0);
        self.in_flight.len() < self.most
            && self.len() < self.leased_depth()
            && self.in_flight.iter().all(|earlier| match &earlier.state {
                State::Finished(Ok(Some(response))) => {
                    unsent += heap_bytes(&response.parts);
                    unsent <= SMALL_RESPONSE_BYTES
                }
                State::Finished(outcome) => outcome.is_ok(),
                State::Waiting(_) => match earlier.api.overlap {
                    Overlap::Nothing => false,
                    Overlap::Anything => true,
                    Overlap::Alike => {
                        alike += earlier.len;
                        earlier.api.key == key && alike < ALIKE_BYTES
                    }
                },
            })
    }

    /// Like `admits`, for a produce request behind a forwarded one. The leases of produce requests cover their responses.
    pub(crate) fn admits_behind_forwarded(&self) -> bool {
        let admits_next = |last: &InFlight| match &last.state {
            State::Finished(outcome) => outcome.is_ok(),
            State::Waiting(_) => last.api.overlap == Overlap::Anything,
        };
        self.most > 1
            && self.len() < (self.most * FORWARDED_DEPTH_FACTOR).min(self.leased_depth())
            && self.in_flight.back().is_none_or(admits_next)
    }

    /// Polls the request once, which orders its effects relative to the connection's other requests.
    pub(crate) async fn start(
        &mut self,
        api: &'static Api,
        version: i16,
        len: usize,
        served: ServedRequest,
    ) {
        let mut in_flight = InFlight {
            api,
            version,
            len,
            started: step_clock::recent(),
            first_polled: Duration::ZERO,
            finished: Duration::ZERO,
            busy: self.measures.then_some(Duration::ZERO),
            state: State::Waiting(served),
        };
        poll_fn(|cx| {
            in_flight.poll(cx);
            Poll::Ready(())
        })
        .await;
        in_flight.first_polled = match in_flight.state {
            State::Finished(_) => in_flight.finished,
            State::Waiting(_) => step_clock::fresh() - in_flight.started,
        };
        self.in_flight.push_back(in_flight);
        if self.len() == self.leased_depth() {
            // If memory is short, the next request waits for an earlier one.
            let _ = self
                .memory
                .try_resize((2 * self.leased_depth() - MIN_DEPTH) * REQUEST_BYTES);
        }
    }

    /// Waits for the oldest request, which must exist. Later requests that are ready finish too, so that one socket write sends all their responses.
    pub(crate) async fn finish(&mut self) {
        poll_fn(|cx| self.poll(cx)).await;
    }

    /// Runs the requests while their responses cannot be sent. A request that is not polled would keep its place in a shared queue.
    pub(crate) async fn keep_running(&mut self) -> Infallible {
        poll_fn(|cx| {
            let _ = self.poll(cx);
            Poll::Pending
        })
        .await
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let mut outcome = Poll::Pending;
        for queue in [&mut self.set_aside, &mut self.in_flight] {
            for request in queue {
                if !request.poll(cx) {
                    break;
                }
                outcome = Poll::Ready(());
            }
        }
        // The newest produce request may not have appended yet. It must not hold its memory until earlier requests are replicated.
        if self.in_flight.len() > 1
            && let Some(last) = self.in_flight.back_mut()
            && last.api.overlap == Overlap::Anything
        {
            last.poll(cx);
        }
        outcome
    }

    /// Removes the oldest request if it is finished. No request follows an error.
    pub(crate) fn pop(&mut self) -> Option<Result<CompletedRequest, RequestError>> {
        let is_finished = |in_flight: &mut InFlight| matches!(in_flight.state, State::Finished(_));
        let done = self
            .in_flight
            .pop_front_if(is_finished)
            .or_else(|| self.set_aside.pop_front_if(is_finished))?;
        if self.is_empty() {
            self.set_aside.shrink_to_fit();
            self.in_flight.shrink_to(MIN_DEPTH.next_power_of_two());
            self.memory.resize(0);
        }
        let State::Finished(outcome) = done.state else {
            return None;
        };
        let elapsed = step_clock::recent() - done.started;
        Some(outcome.map(|response| CompletedRequest {
            api: done.api,
            version: done.version,
            elapsed,
            stages: Stages {
                local: done.first_polled,
                remote: done.finished.saturating_sub(done.first_polled),
                response_queue: elapsed.saturating_sub(done.finished),
                throttle: Duration::ZERO,
            },
            busy: done.busy,
            response,
        }))
    }
}

impl InFlight {
    /// Returns whether the request is finished.
    fn poll(&mut self, cx: &mut Context<'_>) -> bool {
        if let State::Waiting(served) = &mut self.state {
            let started = self.busy.map(|_| Instant::now());
            let polled = served.as_mut().poll(cx);
            if let (Some(busy), Some(started)) = (&mut self.busy, started) {
                *busy += started.elapsed();
            }
            match polled {
                Poll::Ready(outcome) => {
                    self.finished = step_clock::fresh() - self.started;
                    self.state = State::Finished(outcome);
                }
                Poll::Pending => return false,
            }
        }
        true
    }
}

#[cfg(test)]
mod tests;
