//! A client connection: reads frames, starts requests in order, and sends the responses in the same order.
//!
//! Each connection has its own task. As in Kafka, a waiting request blocks the next one, unless its API allows overlap
//! (`pipeline.rs`). Invalid input closes the connection and logs one line with the reason.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::{Buf, Bytes, BytesMut};
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::failed_login::FailedLogin;
use crate::login::{FrameOutcome, Login};
use crate::login_audit;
use crate::outbox::Outbox;
use crate::pipeline::Pipeline;
use crate::throttle::throttle;
use crate::transport::Transport;
use dohle_api::{
    self as api, BrokerHosts, RefusedBatches, RequestContext, RequestError, Unsettled,
};
use dohle_audit_events::Actor;
use dohle_base::config::BrokerConfig;
use dohle_base::metrics::Stages;
use dohle_protocol::durable_offsets::{FlushReport, REPORT_KEY};
use dohle_protocol::header::{HeaderError, RequestHeader};
use dohle_protocol::{frame, produce};
use dohle_replication::pace::Pace;
use dohle_runtime::clients::client_activity::Activity;
use dohle_runtime::clients::client_quotas::Used;
use dohle_runtime::coordinators::share_partitions::ShareConnection;
use dohle_runtime::{Node, monotonic_clock};
use dohle_security::Principal;
use dohle_security::quota::QuotaKey;

const API_VERSIONS: i16 = 18;
/// The read buffer size of an idle connection.
const IDLE_BUFFER_BYTES: usize = 4 * 1024;
/// The buffer grows to this size while reads fill it, for clients that send many small requests at once. It shrinks as soon as reads stop filling it.
const BUSY_BUFFER_BYTES: usize = 16 * 1024;
/// The read-ahead limit while a request blocks the next one.
const READ_AHEAD_BYTES: usize = 64 * 1024;
/// How long a response may stall during shutdown.
const UNREAD_AT_SHUTDOWN: Duration = Duration::from_millis(500);
/// How long a producer has to read its last response before the broker closes the socket.
const PRODUCER_LINGER: Duration = Duration::from_secs(1);
/// The buffer of a large frame grows in steps of this size as its bytes arrive. A declared length reserves no memory.
const GROWTH_BYTES: usize = 1024 * 1024;

/// Why a connection ended.
#[derive(Debug, thiserror::Error)]
pub enum Closed {
    #[error("closed by the client")]
    ByClient,
    #[error("the broker is shutting down")]
    Shutdown,
    #[error("idle for longer than connections.max.idle.ms")]
    Idle,
    #[error("the TLS session key reached its usage limit")]
    KeySpent,
    #[error(
        "this broker is isolated from the cluster; the client should connect to another broker"
    )]
    Isolated,
    #[error("socket error: {0}")]
    Socket(#[from] io::Error),
    #[error("cannot read log data for a response: {0}")]
    Disk(io::Error),
    /// `sent` names the protocol that the bytes resemble, if any.
    #[error("a request size of {len} bytes is {problem}{}", .sent.map(|s| format!(" (the data looks like {s})")).unwrap_or_default())]
    Frame {
        len: i32,
        problem: &'static str,
        sent: Option<&'static str>,
    },
    #[error("invalid request header: {0}")]
    Header(#[from] HeaderError),
    #[error("{0}")]
    Request(#[from] RequestError),
    #[error("{0}")]
    Login(Box<FailedLogin>),
    #[error("TLS handshake failed: {0}")]
    Handshake(io::Error),
}

impl Closed {
    /// The metric's label.
    pub(crate) fn reason(&self) -> &'static str {
        match self {
            Closed::ByClient => "client",
            Closed::Shutdown => "shutdown",
            Closed::Idle => "idle",
            Closed::KeySpent => "key_spent",
            Closed::Isolated => "isolated",
            Closed::Socket(_) => "socket",
            Closed::Disk(_) => "disk",
            Closed::Frame { .. } => "frame",
            Closed::Header(_) => "header",
            Closed::Request(_) => "request",
            Closed::Login(_) => "login",
            Closed::Handshake(_) => "handshake",
        }
    }

    /// The details of a failed login, for the log.
    pub(crate) fn login_failure(&self) -> Option<&FailedLogin> {
        match self {
            Closed::Login(kept_out) => Some(kept_out),
            _ => None,
        }
    }

    /// Whether the broker was at fault, because of a disk failure or a bug.
    pub(crate) fn is_own_fault(&self) -> bool {
        matches!(
            self,
            Closed::Disk(_) | Closed::Request(RequestError::Encode { .. })
        )
    }

    /// Whether the client sent invalid input.
    pub(crate) fn is_bad_input(&self) -> bool {
        matches!(
            self,
            Closed::Frame { .. }
                | Closed::Header(_)
                | Closed::Request(_)
                | Closed::Login(_)
                | Closed::Handshake(_)
        ) && !self.is_own_fault()
    }
}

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
    inbox: BytesMut,
    outbox: Outbox,
    /// The read size, unless more data is known to be coming.
    room: usize,
    pipeline: Pipeline,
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
}

async fn rest(until: Option<Instant>) {
    if let Some(until) = until {
        tokio::time::sleep_until(until.into()).await;
    }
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
            node,
            outbox: Outbox::default(),
            transport,
            listener,
            broker_hosts,
            principal,
            login,
            muted_until: None,
            last_produce_response: None,
            limits,
            inbox: BytesMut::new(),
            room: IDLE_BUFFER_BYTES,
            pipeline: Pipeline::new(limits.pipelined_requests),
            unsettled: Unsettled::default(),
            refused_batches: RefusedBatches::default(),
            shares: ShareConnection::default(),
            pace: Arc::default(),
            refused: None,
            last_client_id: None,
        }
    }

    /// Serves the connection until it closes. Once `shutdown` becomes true, in-flight requests get their responses and no new ones start.
    pub(crate) async fn serve(mut self, mut shutdown: watch::Receiver<bool>) -> Closed {
        let (Ok(closed) | Err(closed)) = self.run(&mut shutdown).await;
        self.audit_certificate();
        // A client that resets its connection must not hide a failed login.
        let cause = self.refused.as_ref().unwrap_or(&closed);
        login_audit::closed(&self.node.hooks, || self.actor(), cause);
        if matches!(
            closed,
            Closed::Shutdown | Closed::KeySpent | Closed::Isolated
        ) {
            self.linger().await;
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
        let mut last_read = opened;
        let first_look = self.login.due().unwrap_or(self.limits.idle);
        let idle = tokio::time::sleep(first_look.min(self.limits.idle));
        tokio::pin!(idle);
        loop {
            let stopping = *shutdown.borrow_and_update();
            let ending = self.ending();
            if !stopping && ending.is_none() {
                self.start_buffered_requests().await;
            }
            if let Err(closed) = self.take_finished() {
                // Send the responses to earlier requests first.
                while !self.outbox.is_empty() {
                    self.send(shutdown).await?;
                }
                return Err(closed);
            }
            if !self.outbox.is_empty() {
                self.send(shutdown).await?;
                continue;
            }
            let continues = !stopping && ending.is_none() && self.refused.is_none();
            if continues && self.may_start() && self.holds_whole_frame() {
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
            let may_read = self.refused.is_none() && self.prepare_to_read();
            tokio::select! {
                () = self.pipeline.finish(), if !self.pipeline.is_empty() => {}
                read = self.transport.read(&mut self.inbox), if may_read => {
                    let read = read?;
                    if read == 0 {
                        return self.finish_after_client_closed().await;
                    }
                    self.node.metrics.network_bytes_in(read);
                    last_read = Instant::now();
                    self.adapt_room();
                }
                _ = shutdown.changed(), if !stopping => {}
                () = rest(self.muted_until), if self.muted_until.is_some() => {
                    self.muted_until = None;
                }
                () = &mut idle => {
                    if self.login.due().is_some_and(|due| opened + due <= Instant::now()) {
                        return Err(self.login.login_failure("authentication did not complete within login.timeout.ms"));
                    }
                    let deadline = last_read + self.limits.idle;
                    if self.pipeline.is_empty() && deadline <= Instant::now() {
                        return Err(Closed::Idle);
                    }
                    // A connection with a waiting request is not idle, so check again soon.
                    let soonest = Instant::now() + Duration::from_secs(1);
                    idle.as_mut().reset(deadline.max(soonest).into());
                }
            }
        }
    }

    /// If the broker is closing this connection, the reason why no further request starts.
    fn ending(&self) -> Option<Closed> {
        match self.transport.is_spent() {
            true => Some(Closed::KeySpent),
            false => self.activity.is_dismissed().then_some(Closed::Isolated),
        }
    }

    /// A client that does not read cannot delay shutdown.
    async fn send(&mut self, shutdown: &mut watch::Receiver<bool>) -> Result<(), Closed> {
        let unread = async {
            // A dropped sender also means shutdown.
            let _ = shutdown.wait_for(|stopping| *stopping).await;
            tokio::time::sleep(UNREAD_AT_SHUTDOWN).await;
        };
        tokio::select! {
            biased;
            sent = self.send_some() => sent,
            () = unread => Err(Closed::Shutdown),
        }
    }

    /// Sends as much as possible with at most one wait for the disk.
    async fn send_some(&mut self) -> Result<(), Closed> {
        let prepared = self.outbox.prepare(&self.node.cold_reads).await;
        prepared.map_err(Closed::Disk)?;
        let sending = self.transport.send(&mut self.outbox, &self.node.cold_reads);
        let sent = sending.await?;
        self.node.metrics.network_bytes_out(sent);
        Ok(())
    }

    /// The client has closed its side. Its complete requests are still executed, which is all that `acks=0` needs, but get no responses.
    async fn finish_after_client_closed(&mut self) -> Result<Closed, Closed> {
        self.muted_until = None;
        loop {
            self.start_buffered_requests().await;
            if let Some(refused) = self.refused.take() {
                return Err(refused);
            }
            if self.pipeline.is_empty() || !self.holds_whole_frame() {
                return Ok(Closed::ByClient);
            }
            self.pipeline.finish().await;
            while let Some(outcome) = self.pipeline.pop() {
                outcome?;
            }
        }
    }

    /// Whether the next request may start, judging by the bytes received so far.
    fn may_start(&self) -> bool {
        if self.muted_until.is_some() {
            return false;
        }
        let key = self.inbox.get(4..).and_then(|rest| rest.first_chunk());
        let key = key.map_or(-1, |key| i16::from_be_bytes(*key));
        // A flush report overtakes the follower's waiting fetch, because producers are waiting for the report.
        key == REPORT_KEY || (!self.unsettled.is_any() && self.pipeline.admits(key))
    }

    async fn start_buffered_requests(&mut self) {
        while self.refused.is_none() && self.may_start() {
            match self.start_next().await {
                Ok(true) => {}
                Ok(false) => break,
                Err(refused) => self.refused = Some(refused),
            }
        }
    }

    /// Returns whether a complete frame was available.
    async fn start_next(&mut self) -> Result<bool, Closed> {
        let Some(frame) = self.next_frame()? else {
            return Ok(false);
        };
        let len = frame.len();
        let frame = match self
            .login
            .on_frame(&self.node, self.transport.peer, frame)?
        {
            FrameOutcome::Request(frame) => frame,
            FrameOutcome::Answered(answered) => {
                if let Some(is) = answered.is {
                    self.principal = is;
                    self.has_unaudited_certificate = false;
                    self.audit_login(self.login.mechanism().unwrap_or_default());
                    let client_id = self.last_client_id.as_ref();
                    self.activity.is(client_id, &self.principal);
                }
                let (api, version) = (answered.api, answered.version);
                self.pipeline
                    .start(api, version, len, answered.served)
                    .await;
                return answered.refused.map_or(Ok(true), Err);
            }
        };
        if FlushReport::is_in(&frame) {
            api::apply_flush_report(&self.context_of(0, 0), &frame)?;
            return Ok(true);
        }
        let (header, body) = RequestHeader::parse(frame)?;
        let version = header.api_version;
        let ctx = self.context(&header);
        if header.api_key != API_VERSIONS {
            self.audit_certificate();
        }
        let limits_time = self.node.metadata().security().quotas().limits_time();
        self.pipeline.measure(limits_time);
        let (api, served) = api::start(header.api_key, ctx, body)?;
        self.pipeline.start(api, version, len, served).await;
        Ok(true)
    }

    fn context(&mut self, header: &RequestHeader) -> RequestContext {
        let client_id = header.client_id.as_deref();
        if self.last_client_id.as_deref() != client_id {
            self.last_client_id = client_id.map(Arc::from);
            let client_id = self.last_client_id.as_ref();
            self.activity.is(client_id, &self.principal);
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
            if response.rest_ms > 0 {
                self.activity.rested(response.rest_ms);
                let until = Instant::now() + Duration::from_millis(response.rest_ms);
                self.muted_until = self.muted_until.max(Some(until));
            }
            if !response.parts.is_empty() {
                if done.api.key == produce::KEY {
                    self.last_produce_response = Some(Instant::now());
                }
                self.outbox.push(response.parts).map_err(Closed::Disk)?;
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

    fn holds_whole_frame(&self) -> bool {
        self.frame_len()
            .and_then(|len| usize::try_from(len).ok())
            .is_some_and(|len| self.inbox.len() >= 4 + len)
    }

    fn frame_len(&self) -> Option<i32> {
        self.inbox.first_chunk().map(|len| i32::from_be_bytes(*len))
    }

    /// The next complete frame, if any, without its length prefix.
    fn next_frame(&mut self) -> Result<Option<Bytes>, Closed> {
        let Some(len) = self.frame_len() else {
            return Ok(None);
        };
        let max = self.login.limit().unwrap_or(self.limits.request_bytes);
        if len < 0 || len > max {
            return Err(Closed::Frame {
                len,
                problem: if len < 0 {
                    "invalid"
                } else {
                    "larger than socket.request.max.bytes (or sasl.server.max.receive.size, before authentication)"
                },
                sent: frame::sniff(&self.inbox),
            });
        }
        let len = len as usize;
        if self.inbox.len() < 4 + len {
            return Ok(None);
        }
        self.inbox.advance(4);
        Ok(Some(self.inbox.split_to(len).freeze()))
    }

    /// Reserves buffer space for the next read. Returns false while the read-ahead behind a waiting request is full.
    fn prepare_to_read(&mut self) -> bool {
        if !self.may_start() && self.inbox.len() >= READ_AHEAD_BYTES {
            return false;
        }
        let missing = match self.frame_len() {
            Some(len) => (4 + len.max(0) as usize).saturating_sub(self.inbox.len()),
            None => 0,
        };
        // Do not reserve space past the end of a large frame, because the reallocation would copy the whole frame.
        let room = match missing > 0 && self.inbox.len() > BUSY_BUFFER_BYTES {
            true => missing.min(GROWTH_BYTES),
            false => missing.clamp(self.room, GROWTH_BYTES),
        };
        if self.inbox.capacity() - self.inbox.len() < room {
            self.inbox.reserve(room);
        }
        true
    }

    /// Adjusts the read size after a read.
    fn adapt_room(&mut self) {
        let small_ones = self.inbox.len() == self.inbox.capacity() && self.holds_whole_frame();
        self.room = if small_ones {
            (2 * self.room).min(BUSY_BUFFER_BYTES)
        } else {
            (self.room / 2).max(IDLE_BUFFER_BYTES)
        };
    }
}

#[cfg(test)]
mod tests;
