//! Identifies a connection's application, and shares connection slots and network threads with other applications.

use std::sync::LazyLock;
use std::time::Duration;

use super::Connection;
use dohle_host::long_work::processors;
use dohle_host::sharing::{Application, Permits};
use dohle_protocol::produce;

/// After this much work, a connection lets the others on its thread run. Tokio counts only reads, and one read can hold hundreds of requests.
const TIME_SLICE: Duration = Duration::from_millis(1);
/// After a request that takes this long, such as a large append or a compressed batch, the next one waits for its application's turn.
const EXPENSIVE_REQUEST: Duration = Duration::from_micros(250);

/// Limits each application's expensive requests in the scheduler's queues, which other applications wait behind.
static TURNS: LazyLock<Permits> = LazyLock::new(|| Permits::new(processors()));

#[derive(Default)]
pub(super) struct ThreadTime {
    since_yield: Duration,
    last_request: Duration,
}

impl ThreadTime {
    pub(super) fn add(&mut self, request: Duration) {
        self.since_yield += request;
        self.last_request = request;
    }
}

impl Connection {
    pub(super) fn application(&self, client_id: &str) -> Application {
        Application::new(self.transport.peer.ip(), self.principal.name(), client_id)
    }

    /// A large first request queues for memory before it is complete. Clients that skip ApiVersions would otherwise share their address's turn.
    pub(super) fn identify_first_request(&mut self) {
        if self.last_client_id.is_none()
            && self.login.limit().is_none()
            && let Some(client_id) = self.inbox.next_client_id()
        {
            let application = self.application(&client_id);
            self.transport.set_application(application);
        }
    }

    /// Records whether a new connection may replace this one.
    pub(super) fn update_slot(&self) {
        let is_busy = self.muted_until.is_some() || self.pipeline.contains(produce::KEY);
        match is_busy || self.pipeline.is_empty() {
            true => self.transport.set_busy(is_busy),
            false => self.transport.set_waiting(),
        }
    }

    /// Lets other connections run before the next request, if this one has used its time.
    pub(super) async fn share_thread(&mut self) {
        let needs_turn = self.thread_time.last_request >= EXPENSIVE_REQUEST
            && self.inbox.holds_whole_frame()
            && !self.principal.is_server();
        // The turn ends before the request starts, because the request may block on a stalled disk.
        let _turn = if needs_turn {
            self.transport.set_busy(true);
            Some(TURNS.acquire(self.transport.application()).await)
        } else {
            None
        };
        if needs_turn || self.thread_time.since_yield >= TIME_SLICE {
            self.thread_time.since_yield = Duration::ZERO;
            tokio::task::yield_now().await;
        }
    }
}
