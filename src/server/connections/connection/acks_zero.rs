//! Executes the produce requests with `acks=0` that a client has sent before it disconnected.
//!
//! Such a producer exits as soon as its kernel has accepted the requests. A response to a closed socket causes a TCP reset, with which that kernel discards
//! the bytes that it has not sent yet. Responses to a client's background requests are therefore held while more such requests arrive. The bytes that
//! have arrived before a reset are still read.

use std::io;
use std::time::{Duration, Instant};

use bytes::Buf as _;

use super::Connection;
use crate::request_memory::SMALL_RESPONSE_BYTES;
use dohle_base::memory::{Lease, Purpose};
use dohle_data_plane::RequestError;
use dohle_net::closed::Closed;
use dohle_protocol::frame::LENGTH_BYTES;
use dohle_protocol::produce;

/// Metadata, GetTelemetrySubscriptions and PushTelemetry. Producers send them on their own schedule, and no record affects their results.
pub(super) const BACKGROUND_APIS: [i16; 3] = [3, 71, 72];
const MAX_HOLD: Duration = Duration::from_secs(1);
/// A quota delays the reads. This limit is below the default request timeouts of clients.
const MAX_THROTTLED_HOLD: Duration = Duration::from_secs(20);

#[derive(Default)]
pub(super) struct AcksZero {
    /// The last produce request had `acks=0`.
    is_in_use: bool,
    /// That request is the newest one in the pipeline, and has not been set aside.
    is_newest: bool,
    /// When the outbox got its first response, if it may be held.
    held_since: Option<Instant>,
    /// The end of the last throttle time, which may have passed.
    pub(super) throttled_until: Option<Instant>,
}

impl AcksZero {
    /// `frame` has no length prefix.
    pub(super) fn on_request(&mut self, frame: &[u8]) {
        let acks = acks_of(frame);
        self.is_newest = acks == Some(0);
        self.is_in_use = acks.map_or(self.is_in_use, |acks| acks == 0);
    }

    pub(super) fn on_response(&mut self, key: i16, is_first_in_outbox: bool) {
        if !BACKGROUND_APIS.contains(&key) {
            self.held_since = None;
        } else if is_first_in_outbox {
            self.held_since = Some(Instant::now());
        }
    }

    /// When the outbox must be sent, if it may be held.
    pub(super) fn held_until(&self) -> Option<Instant> {
        let since = self.held_since?;
        let reads_resume = self.throttled_until.map_or(since, |until| until.max(since));
        Some((reads_resume + MAX_HOLD).min(since + MAX_THROTTLED_HOLD))
    }
}

/// Reads `acks` from the start of a frame. Returns `None` for another API, for a transactional request, and for a header with tagged fields.
fn acks_of(mut frame: &[u8]) -> Option<i16> {
    frame
        .try_get_i16()
        .ok()
        .filter(|key| *key == produce::KEY)?;
    let version = frame.try_get_i16().ok()?;
    let _correlation_id = frame.try_get_i32().ok()?;
    let client_id_bytes = usize::try_from(frame.try_get_i16().ok()?).unwrap_or(0);
    match (version, frame.get(client_id_bytes..)?) {
        // The transactional id is null or empty, if the version has one. In flexible versions, the number of tagged fields precedes it.
        (..3, [high, low, ..])
        | (9.., [0, 0 | 1, high, low, ..])
        | (3..9, [0xff, 0xff, high, low, ..] | [0, 0, high, low, ..]) => {
            Some(i16::from_be_bytes([*high, *low]))
        }
        _ => None,
    }
}

impl Connection {
    fn is_next_acks_zero(&self) -> bool {
        self.inbox.buffered().get(LENGTH_BYTES..).and_then(acks_of) == Some(0)
    }

    /// Keeps a request that waits only for its forwarded batches from delaying later responses.
    pub(super) fn set_forwarded_aside(&mut self) {
        if self.acks_zero.is_newest && !self.unsettled.is_any() {
            self.acks_zero.is_newest = false;
            self.pipeline.set_last_aside();
        }
    }

    pub(super) fn holds_responses(&self) -> bool {
        let has_input = || !self.inbox.buffered().is_empty() || self.transport.is_readable();
        let leased_bytes = || {
            self.memory
                .responses
                .lock()
                .iter()
                .map(Lease::bytes)
                .sum::<usize>()
        };
        self.acks_zero
            .held_until()
            .is_some_and(|until| Instant::now() < until)
            && (self.is_next_acks_zero() || (self.acks_zero.is_in_use && has_input()))
            && self.outbox.heap_bytes() <= SMALL_RESPONSE_BYTES + leased_bytes()
            && self.memory.budget.usage(Purpose::Responses).waiters == 0
    }

    /// Executes the remaining requests if the client has disconnected. Returns the final reason why the connection ends.
    pub(super) async fn finish_requests(&mut self, closed: Closed) -> Closed {
        let has_disconnected = match &closed {
            Closed::ByClient => true,
            Closed::Socket(error) if error.kind() == io::ErrorKind::BrokenPipe => true,
            Closed::Socket(_) | Closed::Request(RequestError::UnansweredProduce(_)) => {
                self.transport.is_closed_by_client()
            }
            _ => false,
        };
        if !has_disconnected || self.refused.is_some() {
            return closed;
        }
        (self.muted_until, self.outbox) = Default::default();
        if let Some(hook) = self.node.hooks.produce() {
            hook.on_closed(&self.node, &self.activity.forwarding);
        }
        // Boxed, so that idle connections need no memory for this future.
        let drained = Box::pin(self.drain(matches!(closed, Closed::ByClient))).await;
        drained.err().unwrap_or(closed)
    }

    /// After an orderly close, all complete requests are executed. After an error, only those with `acks=0` are, because the client retries the others.
    async fn drain(&mut self, is_orderly: bool) -> Result<(), Closed> {
        let (mut has_input, mut result) = (!is_orderly, Ok(()));
        loop {
            tokio::task::consume_budget().await;
            self.set_forwarded_aside();
            while let Some(outcome) = self.pipeline.pop() {
                match outcome {
                    Ok(_) => {}
                    // The later requests may be for other partitions.
                    Err(error @ RequestError::UnansweredProduce(_)) => result = Err(error.into()),
                    Err(error) => return Err(error.into()),
                }
            }
            self.memory.responses.lock().clear();
            self.check_length()?;
            let (has_frame, may_start) = (self.inbox.holds_whole_frame(), self.may_start());
            if has_frame && !is_orderly && !self.is_next_acks_zero() {
                self.inbox.next_frame();
                continue;
            }
            if has_frame && may_start {
                self.start_next(&mut Instant::now()).await?;
                continue;
            }
            let has_unappended = self.unsettled.is_any()
                && self.pipeline.ends_with(produce::KEY)
                && (is_orderly || self.acks_zero.is_newest);
            if !(has_input || has_frame || has_unappended || self.pipeline.has_set_aside()) {
                return result;
            }
            tokio::select! {
                biased;
                read = self.inbox.read(&mut self.transport, may_start), if has_input => {
                    let bytes = read.unwrap_or(0);
                    self.node.metrics.network_bytes_in(bytes);
                    has_input = bytes > 0;
                }
                () = self.pipeline.finish(), if !self.pipeline.is_empty() => {}
                else => return result,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn acks_is_read_with_and_without_a_transactional_id() {
        let acks = |version: u8, body: &[u8]| {
            acks_of(&[&[0, 0, 0, version, 0, 0, 0, 1, 0, 0][..], body].concat())
        };
        assert_eq!(acks(2, &[0xff, 0xff, 0, 0]), Some(-1));
        assert_eq!(acks(3, &[0xff, 0xff, 0, 0]), Some(0));
    }

    #[test]
    fn throttling_extends_a_hold_up_to_a_limit() {
        let mut state = AcksZero::default();
        state.on_response(3, true);
        let since = state.held_since.unwrap();
        let after = |seconds| Some(since + Duration::from_secs(seconds));
        for (throttled_until, held_until) in [(None, 1), (after(5), 6), (after(60), 20)] {
            state.throttled_until = throttled_until;
            assert_eq!(state.held_until(), after(held_until));
        }
        state.on_response(produce::KEY, false);
        assert_eq!(state.held_until(), None);
    }
}
