//! A client connection: reads frames, starts requests in order, and sends the responses in the same order.
//!
//! Each connection has its own task. As in Kafka, a waiting request blocks the next one, unless its API allows overlap
//! (`pipeline.rs`). Invalid input closes the connection and logs one line with the reason.

mod acks_zero;
mod sending;
mod sharing;

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Poll;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::watch;

use crate::broker_slots::BrokerSlot;
use crate::inbox::{Frame, Inbox};
use crate::outbox::Outbox;
use crate::pipeline::Pipeline;
use crate::request_memory::RequestMemory;
use crate::request_timer::RequestTimer;
use crate::throttle::throttle;
use crate::transport::Transport;
use acks_zero::{AcksZero, BACKGROUND_APIS};
use dohle_audit_events::Actor;
use dohle_base::config::BrokerConfig;
use dohle_base::memory::budget;
use dohle_base::metrics::Stages;
use dohle_coordinator_driver::share_partitions::ShareConnection;
use dohle_data_plane::{BrokerHosts, RefusedBatches, RequestContext, Unsettled};
use dohle_host::task::wait_for_rare;
use dohle_host::{monotonic_clock, step_clock};
use dohle_net::closed::Closed;
use dohle_net::login::{FrameOutcome, Login};
use dohle_net::login_audit;
use dohle_node::Node;
use dohle_node::clients::client_activity::Activity;
use dohle_node::clients::client_quotas::Used;
use dohle_partition_logic::pace::Pace;
use dohle_protocol::durable_offsets::{FlushReport, REPORT_KEY};
use dohle_protocol::header::RequestHeader;
use dohle_protocol::produce;
use dohle_security::Principal;
use dohle_security::quota::QuotaKey;
use sharing::ThreadTime;

const API_VERSIONS: i16 = 18;
/// Fetch and ShareFetch, which can wait for records that are written after the connection's login was revoked.
const RECORD_APIS: [i16; 2] = [1, 78];
/// How often a connection without requests checks whether its login was revoked.
const REVOCATION_CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// How long a producer has to read its last response before the broker closes the socket.
const PRODUCER_LINGER: Duration = Duration::from_secs(1);

/// Limits that are fixed for the connection's lifetime.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Limits {
    pub(crate) request_bytes: i32,
    pub(crate) pipelined_requests: usize,
    pub(crate) idle: Duration,
}

impl Limits {
    pub(crate) fn of(config: &BrokerConfig) -> Self {
        Self {
            request_bytes: config.socket_request_max_bytes,
            pipelined_requests: usize::try_from(config.max_pipelined_requests_per_connection)
                .unwrap_or(1)
                .max(1),
            idle: Duration::from_millis(
                u64::try_from(config.connections_max_idle_ms).unwrap_or(u64::MAX / 4000),
            ),
        }
    }
}

pub(crate) struct Connection {
    node: Arc<Node>,
    transport: Transport,
    listener: Arc<str>,
    broker_hosts: BrokerHosts,
    principal: Principal,
    limits: Limits,
    inbox: Inbox,
    outbox: Outbox,
    memory: RequestMemory,
    /// Set while the connection is above a limit, and may only log in as a broker.
    broker_slot: Option<BrokerSlot>,
    pipeline: Pipeline,
    acks_zero: AcksZero,
    unsettled: Unsettled,
    refused_batches: RefusedBatches,
    shares: ShareConnection,
    /// The last frame was invalid, so nothing after it is processed.
    refused: Option<Closed>,
    last_client_id: Option<Arc<str>>,
    activity: Arc<Activity>,
    pace: Arc<Mutex<Pace>>,
    login: Login,
    /// The client has logged in with a certificate, and that is not audited yet. Nodes also present a certificate first, so the event waits until the client is
    /// known not to be a node.
    has_unaudited_certificate: bool,
    /// The client exceeded a quota. None of its requests start before this time.
    muted_until: Option<Instant>,
    last_produce_response: Option<Instant>,
    thread_time: ThreadTime,
    timer: Option<Box<RequestTimer>>,
}

async fn rest(until: Option<Instant>) {
    if let Some(until) = until {
        tokio::time::sleep_until(until.into()).await;
    }
}

/// Waits until a request has finished, or no longer blocks the next one.
async fn progress(pipeline: &mut Pipeline, unsettled: &Unsettled) {
    let (was_blocked, mut finish) = (unsettled.is_any(), pin!(pipeline.finish()));
    poll_fn(|cx| match finish.as_mut().poll(cx) {
        Poll::Pending if was_blocked && !unsettled.is_any() => Poll::Ready(()),
        polled => polled,
    })
    .await;
}

/// The authentication state of a new connection, after its TLS handshake if it has one.
pub(crate) struct Authentication {
    pub principal: Principal,
    pub login: Login,
}

impl Connection {
    pub(crate) fn new(
        node: Arc<Node>,
        transport: Transport,
        listener: Arc<str>,
        broker_hosts: BrokerHosts,
        limits: Limits,
        Authentication { principal, login }: Authentication,
    ) -> Self {
        let activity = node.clients.open(transport.peer);
        if let Some(socket) = transport.socket() {
            activity.set_socket(socket);
        }
        Self {
            has_unaudited_certificate: node.hooks.wants_events()
                && principal != Principal::anonymous(),
            activity,
            timer: RequestTimer::new(&node.metrics, &listener),
            node,
            outbox: Outbox::default(),
            transport,
            // A copy, because every request changes the reference count, and other connections run on other cores.
            listener: Arc::from(&*listener),
            broker_hosts,
            principal,
            login,
            muted_until: None,
            last_produce_response: None,
            thread_time: ThreadTime::default(),
            limits,
            inbox: Inbox::new(budget()),
            memory: RequestMemory {
                budget: budget().clone(),
                responses: Arc::default(),
            },
            broker_slot: None,
            pipeline: Pipeline::new(limits.pipelined_requests, budget()),
            acks_zero: AcksZero::default(),
            unsettled: Unsettled::default(),
            refused_batches: RefusedBatches::default(),
            shares: ShareConnection::default(),
            pace: Arc::default(),
            refused: None,
            last_client_id: None,
        }
    }

    pub(crate) fn with_broker_slot(self, broker_slot: Option<BrokerSlot>) -> Self {
        Self {
            broker_slot,
            ..self
        }
    }

    /// Serves the connection until it closes. Once `shutdown` becomes true, in-flight requests get their responses and no new ones start.
    pub(crate) async fn serve(mut self, mut shutdown: watch::Receiver<bool>) -> Closed {
        let application = self.transport.application();
        let (Ok(closed) | Err(closed)) = {
            let run = pin!(application.scope(self.run(&mut shutdown)));
            step_clock::shared(run).await
        };
        let closed = self.finish_requests(closed).await;
        self.audit_certificate();
        // A client that resets its connection must not hide a failed login.
        let cause = self.refused.as_ref().unwrap_or(&closed);
        login_audit::closed(&self.node.hooks, || self.actor(), cause);
        if matches!(
            closed,
            Closed::Shutdown | Closed::KeySpent | Closed::Isolated | Closed::Revoked
        ) {
            self.linger().await;
        }
        if matches!(closed, Closed::Unread | Closed::SlowReader) {
            self.transport.discard_unsent();
        }
        closed
    }

    fn actor(&self) -> Actor {
        let client_id = self.last_client_id.as_deref();
        Actor::kafka(self.transport.peer, &self.listener, client_id)
    }

    fn audit_login(&self, mechanism: &str) {
        login_audit::succeeded(
            &self.node.hooks,
            || self.actor(),
            &self.principal,
            mechanism,
            self.login.kerberos_principal(),
        );
    }

    fn audit_certificate(&mut self) {
        if std::mem::take(&mut self.has_unaudited_certificate) {
            self.audit_login(login_audit::CERTIFICATE);
        }
    }

    /// Gives a producer time to read its last response. A closed socket responds to further requests with a TCP reset. The producer would then lose
    /// the responses that it has not read, and send those records again.
    async fn linger(&mut self) {
        let until = self.last_produce_response.map(|at| at + PRODUCER_LINGER);
        if let Some(until) = until.filter(|until| *until > Instant::now()) {
            // The socket is closed in any case.
            let _ = tokio::time::timeout_at(until.into(), self.transport.close_gracefully()).await;
        }
    }

    async fn run(&mut self, shutdown: &mut watch::Receiver<bool>) -> Result<Closed, Closed> {
        let opened = Instant::now();
        let mut last_active = opened;
        let due = self.login.due();
        let first_look = due.map_or(self.limits.idle, |due| due.min(REVOCATION_CHECK_INTERVAL));
        let idle = tokio::time::sleep(first_look.min(self.limits.idle));
        tokio::pin!(idle);
        // Registered once, because all connections share the channel's locks.
        let (mut signal, seen) = (shutdown.clone(), shutdown.clone());
        let stopped = async move { _ = signal.wait_for(|stopping| *stopping).await };
        let mut stopped = pin!(wait_for_rare(stopped, move || seen
            .has_changed()
            .unwrap_or(true)));
        let mut stopping = *shutdown.borrow_and_update();
        loop {
            stopping |= shutdown.has_changed().unwrap_or(true) && *shutdown.borrow();
            self.login.check_revocation(&self.node);
            if !stopping && !self.inbox.buffered().is_empty() && self.ending().is_none() {
                self.start_buffered_requests().await;
            }
            self.login.check_revocation(&self.node);
            // One of these requests may have dismissed the connection without a response, so nothing else would wake this task.
            let ending = self.ending();
            if let Err(closed) = self.take_finished() {
                // Send the responses to earlier requests first.
                self.flush(shutdown).await?;
                return Err(closed);
            }
            let continues = !stopping && ending.is_none() && self.refused.is_none();
            if !(self.outbox.is_empty() || (continues && self.holds_responses())) {
                if !self.try_flush()? {
                    self.flush(shutdown).await?;
                }
                last_active = step_clock::recent();
                continue;
            }
            if continues
                && self.may_start()
                && (self.inbox.holds_whole_frame() || self.check_length().is_err())
            {
                // Requests that need no response have finished, so the next buffered request can start. Do not wait, because no more data may arrive
                // to wake this task.
                tokio::task::consume_budget().await;
                continue;
            }
            if self.pipeline.is_empty() {
                if let Some(refused) = self.refused.take() {
                    return Err(refused);
                }
                if stopping {
                    return Err(Closed::Shutdown);
                }
                if let Some(ending) = ending {
                    return Err(ending);
                }
            }
            self.identify_first_request();
            self.update_slot();
            let may_lease = continues && self.may_start();
            tokio::select! {
                () = progress(&mut self.pipeline, &self.unsettled), if !self.pipeline.is_empty() => {}
                read = self.inbox.read(&mut self.transport, may_lease), if self.refused.is_none() => {
                    let read = read?;
                    if read == 0 {
                        return self.flush(shutdown).await.map(|()| Closed::ByClient);
                    }
                    self.node.metrics.network_bytes_in(read);
                    last_active = step_clock::fresh();
                }
                () = &mut stopped, if !stopping => stopping = true,
                () = rest(self.muted_until), if self.muted_until.is_some() => self.muted_until = None,
                () = rest(self.acks_zero.held_until()), if !self.outbox.is_empty() => {}
                () = &mut idle => {
                    if self.login.due().is_some_and(|due| opened + due <= Instant::now()) {
                        return Err(self.login.login_failure("authentication did not complete within login.timeout.ms"));
                    }
                    let deadline = last_active + self.limits.idle;
                    if self.pipeline.is_empty() && !self.inbox.waits_for_memory() && deadline <= Instant::now() {
                        return Err(Closed::Idle);
                    }
                    // A connection with a waiting request is not idle, so check again soon.
                    let soonest = Instant::now() + Duration::from_secs(1);
                    idle.as_mut().reset(self.next_check(opened, deadline.max(soonest)).into());
                }
            }
        }
    }

    /// When to check a connection without requests again. Its login may be overdue or revoked before it becomes idle at `idle_at`.
    fn next_check(&self, opened: Instant, idle_at: Instant) -> Instant {
        let soon = idle_at.min(Instant::now() + REVOCATION_CHECK_INTERVAL);
        match self.login.due() {
            Some(due) => soon.min(opened + due),
            None if self.login.is_revocable() => soon,
            None => idle_at,
        }
    }

    /// If the broker is closing this connection, the reason why no further request starts.
    fn ending(&self) -> Option<Closed> {
        match self.transport.is_spent() {
            true => Some(Closed::KeySpent),
            false if self.login.is_revoked() => Some(Closed::Revoked),
            false => self.activity.is_dismissed().then_some(Closed::Isolated),
        }
    }

    /// Whether the next request may start, judging by the bytes received so far.
    fn may_start(&self) -> bool {
        // A throttled client must not hold memory while it waits.
        if self.muted_until.is_some() && !self.inbox.holds_lease() {
            return false;
        }
        let key = self.inbox.next_key();
        if self.activity.forwarding.is_active() {
            let must_wait = self.unsettled.is_any()
                || self.activity.forwarding.must_drain.load(Ordering::Relaxed);
            return !must_wait
                && match key {
                    produce::KEY => self.pipeline.admits_behind_forwarded(),
                    _ => BACKGROUND_APIS.contains(&key) && self.pipeline.admits(key),
                };
        }
        // A flush report overtakes the follower's waiting fetch, because producers are waiting for the report.
        key == REPORT_KEY || (!self.unsettled.is_any() && self.pipeline.admits(key))
    }

    async fn start_buffered_requests(&mut self) {
        while self.refused.is_none() && !self.activity.is_dismissed() && self.may_start() {
            if let Some(timer) = &mut self.timer
                && self.inbox.holds_whole_frame()
            {
                timer.on_turn();
            }
            self.share_thread().await;
            let mut started = step_clock::recent();
            match self.start_next(&mut started).await {
                Ok(true) => self.thread_time.add(step_clock::recent() - started),
                Ok(false) => break,
                Err(refused) => self.refused = Some(refused),
            }
        }
    }

    /// Returns whether a complete frame was available. Advances `started` if a login has to wait, because that is not thread time.
    async fn start_next(&mut self, started: &mut Instant) -> Result<bool, Closed> {
        if let Some(timer) = &mut self.timer {
            timer.set_queued(false);
        }
        self.check_length()?;
        let Some(Frame {
            bytes: mut frame,
            lease,
        }) = self.inbox.next_frame()
        else {
            return Ok(false);
        };
        if self.broker_slot.is_some() && !self.login.is_broker_login(&frame) {
            return Err(Closed::OverLimit);
        }
        self.set_forwarded_aside();
        self.acks_zero.on_request(&frame);
        let len = frame.len();
        let frame = loop {
            match self
                .login
                .on_frame(&self.node, self.transport.peer, frame)?
            {
                FrameOutcome::Request(frame) => break frame,
                FrameOutcome::Postponed(wait) => {
                    frame = wait.await;
                    *started = step_clock::fresh();
                }
                FrameOutcome::Answered(answered) => {
                    if let Some(is) = answered.is {
                        self.on_login(is);
                    }
                    let (api, version) = (answered.api, answered.version);
                    self.pipeline
                        .start(api, version, len, answered.served)
                        .await;
                    return answered.refused.map_or(Ok(true), Err);
                }
            }
        };
        if FlushReport::is_in(&frame) {
            dohle_data_plane::apply_flush_report(&self.context_of(0, 0), &frame)?;
            return Ok(true);
        }
        let (header, body) = RequestHeader::parse(frame)?;
        let version = header.api_version;
        let ctx = self.context(&header);
        if header.api_key != API_VERSIONS {
            self.audit_certificate();
        }
        let limits_time = self.node.peek_metadata().security().quotas().limits_time();
        if let Some(timer) = &mut self.timer {
            timer.on_started();
        }
        self.pipeline.measure(limits_time);
        let (api, served) = self.memory.start(header.api_key, ctx, body, lease)?;
        self.pipeline.start(api, version, len, served).await;
        Ok(true)
    }

    fn on_login(&mut self, principal: Principal) {
        self.principal = principal;
        self.has_unaudited_certificate = false;
        self.audit_login(self.login.mechanism().unwrap_or_default());
        self.identify();
        if self.principal.is_server() {
            self.inbox.set_from_broker();
            self.transport.lift_limits();
            if let Some(slot) = self.broker_slot.take() {
                slot.confirm();
            }
        }
    }

    fn identify(&mut self) {
        let client_id = self.last_client_id.as_ref();
        self.activity.is(client_id, &self.principal);
        let application = self.application(client_id.map_or("", |id| id));
        self.transport.set_application(application);
        application.set_current();
    }

    fn context(&mut self, header: &RequestHeader) -> RequestContext {
        let client_id = header.client_id.as_deref();
        if self.last_client_id.as_deref() != client_id {
            self.last_client_id = client_id.map(Arc::from);
            self.identify();
        }
        self.context_of(header.api_version, header.correlation_id)
    }

    fn context_of(&self, version: i16, correlation_id: i32) -> RequestContext {
        RequestContext {
            node: Arc::clone(&self.node),
            version,
            correlation_id,
            client_id: self.last_client_id.clone(),
            client: self.transport.peer,
            principal: self.principal.clone(),
            may_have_tokens: self.login.may_have_tokens(&self.principal),
            listener: Arc::clone(&self.listener),
            broker_hosts: self.broker_hosts.clone(),
            unsettled: self.unsettled.clone(),
            refused: self.refused_batches.clone(),
            shares: self.shares.clone(),
            activity: Arc::clone(&self.activity),
            pace: Arc::clone(&self.pace),
        }
    }

    /// Moves finished responses to the outbox, up to the first unfinished request. A returned error belongs to the request that follows the moved
    /// responses.
    fn take_finished(&mut self) -> Result<(), Closed> {
        while let Some(outcome) = self.pipeline.pop() {
            let done = outcome?;
            // Other responses are sent, such as the one to a change of the client's own password.
            if self.login.is_revoked() && RECORD_APIS.contains(&done.api.key) {
                return Err(Closed::Revoked);
            }
            dohle_base::debug!(
                client = %self.transport.peer,
                api = done.api.name,
                version = done.version,
                micros = done.elapsed.as_micros() as u64,
                "answered"
            );
            self.node.metrics.request_served(done.api.key, done.elapsed);
            let rest_ms = done.busy.map_or(0, |busy| self.used_time(busy));
            let mut response = done.response.unwrap_or_default();
            throttle(done.api, done.version, &mut response, rest_ms);
            let stages = Stages {
                throttle: Duration::from_millis(response.rest_ms),
                ..done.stages
            };
            let metrics = &self.node.metrics;
            metrics.request_staged(done.api.key, response.to_follower, stages);
            if let Some(timer) = &mut self.timer {
                if done.api.key == API_VERSIONS {
                    timer.set_software(&self.activity.software());
                }
                timer.on_finished(done.api, done.version, stages, &response);
            }
            if response.rest_ms > 0 {
                self.activity.rested(response.rest_ms);
                let until = Instant::now() + Duration::from_millis(response.rest_ms);
                self.muted_until = self.muted_until.max(Some(until));
                self.acks_zero.throttled_until = self.muted_until;
            }
            if !response.parts.is_empty() {
                if done.api.key == produce::KEY {
                    self.last_produce_response = Some(step_clock::recent());
                }
                self.acks_zero
                    .on_response(done.api.key, self.outbox.is_empty());
                self.outbox.push(response.parts);
            }
        }
        Ok(())
    }

    /// Charges thread time to the client's request quota. Returns the throttle time in milliseconds.
    fn used_time(&self, busy: Duration) -> u64 {
        let used = Used {
            by: &self.principal,
            client_id: self.last_client_id.as_deref().unwrap_or(""),
            key: QuotaKey::RequestPercentage,
            // The quota is measured in percent of one second of thread time.
            amount: busy.as_secs_f64() * 100.0,
        };
        let image = self.node.metadata();
        self.node.quotas.record(&image, monotonic_clock(), used)
    }

    fn check_length(&self) -> Result<(), Closed> {
        self.inbox
            .check_length(self.login.limit().unwrap_or(self.limits.request_bytes))
    }
}

#[cfg(test)]
mod tests;
