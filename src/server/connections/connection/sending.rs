//! Sends a connection's responses, and closes the connection if the client does not read them.
//!
//! A response is charged to the memory budget only while it waits for the socket or the disk. The number of threads bounds all others.

use std::pin::pin;
use std::time::{Duration, Instant};

use futures_util::future::poll_immediate;
use tokio::sync::watch;

use super::Connection;
use crate::request_memory::SMALL_RESPONSE_BYTES;
use dohle_base::memory::{Budget, Lease, Purpose};
use dohle_net::closed::Closed;

/// How long a response may stall during shutdown.
const UNREAD_AT_SHUTDOWN: Duration = Duration::from_millis(500);
/// While memory is short, a client that holds some must read `MIN_PROGRESS_BYTES` in `STALLED_AFTER_CHECKS` intervals.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const STALLED_AFTER_CHECKS: u32 = 3;
const MIN_PROGRESS_BYTES: usize = 64 * 1024;

/// The time that a client has left its socket full, since it last read `MIN_PROGRESS_BYTES`.
#[derive(Default)]
struct Stall {
    sent_bytes: usize,
    waited: Duration,
}

impl Connection {
    /// Sends a response that is a single buffer, without waiting. Returns whether that has emptied the outbox.
    pub(super) fn try_flush(&mut self) -> Result<bool, Closed> {
        let Some(bytes) = self.outbox.only_buffer() else {
            return Ok(false);
        };
        let sent = self.transport.try_send(bytes)?;
        self.node.metrics.network_bytes_out(sent);
        self.outbox.advance(sent);
        if self.outbox.is_empty() {
            self.on_flushed();
        }
        Ok(self.outbox.is_empty())
    }

    /// Empties the outbox. No request starts meanwhile. A client that does not read cannot delay shutdown.
    pub(super) async fn flush(
        &mut self,
        shutdown: &mut watch::Receiver<bool>,
    ) -> Result<(), Closed> {
        let (mut stall, mut charge) = (Stall::default(), None);
        while !self.outbox.is_empty() {
            let unread = async {
                // A dropped sender also means shutdown.
                // The clone leaves the change unseen for the connection's loop.
                let _ = shutdown.clone().wait_for(|stopping| *stopping).await;
                tokio::time::sleep(UNREAD_AT_SHUTDOWN).await;
            };
            let sent = tokio::select! {
                biased;
                sent = self.send_some(&mut stall, &mut charge) => sent?,
                () = unread => return Err(Closed::Shutdown),
            };
            self.node.metrics.network_bytes_out(sent);
            stall.sent_bytes += sent;
            if stall.sent_bytes >= MIN_PROGRESS_BYTES {
                stall = Stall::default();
            }
        }
        self.on_flushed();
        Ok(())
    }

    fn on_flushed(&mut self) {
        self.outbox.release();
        if let Some(timer) = &mut self.timer {
            timer.on_sent();
        }
        self.memory.responses.lock().clear();
    }

    /// Waits at most once for the disk, and once for the socket.
    async fn send_some(
        &mut self,
        stall: &mut Stall,
        charge: &mut Option<Lease>,
    ) -> Result<usize, Closed> {
        let (memory, cold) = (&self.memory, &self.node.cold_reads);
        let is_client = !self.principal.is_server();
        let mut charge_for = |bytes: usize| {
            let purpose = if is_client {
                Purpose::Responses
            } else {
                Purpose::Replication
            };
            let leased = memory.responses.lock().iter().map(Lease::bytes).sum();
            charge
                .get_or_insert_with(|| memory.budget.charge(purpose, 0))
                .resize(bytes.saturating_sub(leased));
        };
        let batch_bytes = self.outbox.batch_bytes(&memory.budget, is_client);
        if !self.transport.copies_output() {
            self.outbox
                .copy_short_ranges(batch_bytes)
                .map_err(Closed::Disk)?;
        }
        if !self.outbox.can_send() {
            charge_for(self.outbox.heap_bytes());
            self.inbox.stop_waiting();
            self.transport.set_waiting();
            self.outbox.prepare(cold).await.map_err(Closed::Disk)?;
        }
        let held_bytes = self.outbox.heap_bytes()
            + if self.transport.copies_output() {
                batch_bytes
            } else {
                0
            };
        let mut sending = pin!(self.transport.send(&mut self.outbox, cold, batch_bytes));
        if let Some(sent) = poll_immediate(&mut sending).await {
            return sent;
        }
        charge_for(held_bytes);
        self.inbox.stop_waiting();
        let holds_requests = self.inbox.holds_lease() || !self.pipeline.is_empty();
        let mut sending = pin!(async {
            tokio::select! {
                sent = sending => sent,
                never = self.pipeline.keep_running() => match never {},
            }
        });
        let blocked_since = Instant::now();
        loop {
            if is_client
                && stall.waited >= CHECK_INTERVAL * STALLED_AFTER_CHECKS
                && blocks_others(&memory.budget, held_bytes, holds_requests)
            {
                return Err(Closed::SlowReader);
            }
            let started = Instant::now();
            let sent =
                tokio::time::timeout(CHECK_INTERVAL.min(self.limits.idle), &mut sending).await;
            // A pause of the broker itself counts as one interval.
            stall.waited += started.elapsed().min(CHECK_INTERVAL);
            match sent {
                Ok(sent) => return sent,
                Err(_) if blocked_since.elapsed() >= self.limits.idle => {
                    return Err(Closed::Unread);
                }
                Err(_) => {}
            }
        }
    }
}

/// Whether a connection holds memory that others need.
fn blocks_others(budget: &Budget, response_bytes: usize, holds_requests: bool) -> bool {
    let is_short = |purpose| {
        let usage = budget.usage(purpose);
        usage.waiters > 0 || usage.used_bytes > usage.share_bytes
    };
    let of_requests = [
        Purpose::Requests,
        Purpose::DecodedRequests,
        Purpose::Conversion,
        Purpose::Decompression,
        Purpose::Responses,
    ];
    (response_bytes > SMALL_RESPONSE_BYTES
        && (is_short(Purpose::Responses) || is_short(Purpose::Conversion)))
        || (holds_requests && of_requests.into_iter().any(is_short))
}
