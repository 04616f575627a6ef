//! Accepts clients on one address, enforces the connection limits, and starts a task for each connection.

use std::collections::{BTreeMap, HashMap};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use tokio::net::{TcpListener, TcpStream, lookup_host};
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::kernel_tls;
use crate::connection::{Authentication, Closed, Connection, Limits};
use crate::listener_security::ListenerSecurity;
use crate::login::Login;
use crate::login_audit;
use crate::transport::Transport;
use dohle_api::{BrokerHosts, ConnectionEndpoint};
use dohle_base::config::BrokerConfig;
use dohle_runtime::clients::networks::Networks;
use dohle_runtime::ensemble::zab_peer::MetadataHandle;
use dohle_runtime::monitoring::log_limit::{LogLimit, Repeated};
use dohle_runtime::storage::descriptor_budget::FileShares;
use dohle_runtime::{Node, monotonic_clock};
use dohle_security::quota::Meter;
use dohle_security::{Principal, peer_login};

/// The pause in accepting when the process runs out of file descriptors or memory.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);

/// Above this many connections, a client that exceeds its connection rate is disconnected immediately instead of after a delay.
const MAX_DELAYED_REJECTIONS: usize = 5000;

/// The connection counts, in total and by address. Shared by all listeners.
#[derive(Debug)]
pub struct ConnectionCounts {
    files: FileShares,
    total: AtomicUsize,
    by_ip: Mutex<HashMap<IpAddr, usize>>,
    overrides: ArcSwap<Overrides>,
    /// Limits log messages about invalid client input.
    bad_input: Repeated,
    refused: Repeated,
    not_accepted: LogLimit,
}

/// The limit that a connection exceeded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Exceeded {
    limit: &'static str,
    at_most: usize,
}

/// `max.connections.per.ip.overrides`, and the addresses of the hosts that it names.
#[derive(Debug, Default)]
struct Overrides {
    of_hosts: BTreeMap<String, i32>,
    by_ip: HashMap<IpAddr, i32>,
}

/// A connection's slot, which is released on drop.
struct Admission {
    counts: Arc<ConnectionCounts>,
    of_listener: Arc<AtomicUsize>,
    ip: IpAddr,
}

async fn addresses(host: String) -> Vec<IpAddr> {
    let found = tokio::time::timeout(LOOKUP_TIMEOUT, lookup_host((host, 0))).await;
    let found = found.ok().and_then(Result::ok).into_iter().flatten();
    found.map(|at| at.ip().to_canonical()).collect()
}

impl ConnectionCounts {
    pub fn new(files: FileShares) -> Self {
        Self {
            files,
            total: AtomicUsize::default(),
            by_ip: Mutex::default(),
            overrides: ArcSwap::default(),
            bad_input: Repeated::default(),
            refused: Repeated::default(),
            not_accepted: LogLimit::seldom(),
        }
    }

    fn total(&self) -> usize {
        self.total.load(Ordering::Relaxed)
    }

    /// Resolves the hosts if the option has changed.
    async fn resolve_hosts(&self, of_hosts: &BTreeMap<String, i32>) {
        if self.overrides.load().of_hosts == *of_hosts {
            return;
        }
        // Resolve concurrently, because no connection is accepted meanwhile.
        let looks: Vec<_> = of_hosts
            .iter()
            .map(|(host, limit)| (host, limit, tokio::spawn(addresses(host.clone()))))
            .collect();
        let mut by_ip = HashMap::new();
        for (host, limit, found) in looks {
            let found = found.await.unwrap_or_default();
            if found.is_empty() {
                dohle_base::warn!(%host, "cannot resolve a host in max.connections.per.ip.overrides");
            }
            by_ip.extend(found.into_iter().map(|ip| (ip, *limit)));
        }
        let of_hosts = of_hosts.clone();
        self.overrides
            .store(Arc::new(Overrides { of_hosts, by_ip }));
    }

    /// Takes the listener's name and its count of open connections.
    fn admit(
        self: &Arc<Self>,
        ip: IpAddr,
        config: &BrokerConfig,
        listener: &str,
        open: &Arc<AtomicUsize>,
    ) -> Result<Admission, Exceeded> {
        let exceeded = |limit, at_most| Err(Exceeded { limit, at_most });
        let limit = usize::try_from(config.max_connections).unwrap_or(0);
        let per_ip = self.overrides.load().by_ip.get(&ip).copied();
        let per_ip = per_ip.unwrap_or(config.max_connections_per_ip);
        let own = config.connection_limits_of(listener).connections;
        let own = own.map(|own| usize::try_from(own).unwrap_or(0));
        let mut by_ip = self.by_ip.lock();
        let counts = !config.is_kept_free(listener);
        if counts && self.total() >= limit {
            return exceeded("max.connections", limit);
        }
        if let Some(own) = own.filter(|own| open.load(Ordering::Relaxed) >= *own) {
            return exceeded("max.connections", own);
        }
        if counts && self.total() >= self.files.connections() {
            return exceeded("ulimit -n", self.files.connections());
        }
        let here = by_ip.entry(ip).or_default();
        let per_ip = usize::try_from(per_ip).unwrap_or(0);
        if *here >= per_ip {
            return exceeded("max.connections.per.ip", per_ip);
        }
        *here += 1;
        self.total.fetch_add(1, Ordering::Relaxed);
        open.fetch_add(1, Ordering::Relaxed);
        Ok(Admission {
            counts: Arc::clone(self),
            of_listener: Arc::clone(open),
            ip,
        })
    }
}

impl Drop for Admission {
    fn drop(&mut self) {
        let mut by_ip = self.counts.by_ip.lock();
        self.counts.total.fetch_sub(1, Ordering::Relaxed);
        self.of_listener.fetch_sub(1, Ordering::Relaxed);
        if let Some(here) = by_ip.get_mut(&self.ip) {
            *here -= 1;
            if *here == 0 {
                by_ip.remove(&self.ip);
            }
        }
    }
}

/// One listener: accepts until shutdown, then waits for its connections to finish.
pub struct Listener {
    /// The name in `listeners`.
    pub name: Arc<str>,
    pub socket: ConnectionSource,
    pub node: Arc<Node>,
    pub counts: Arc<ConnectionCounts>,
    pub security: Arc<ListenerSecurity>,
    pub own: OwnConnections,
}

/// The source of a listener's connections.
pub enum ConnectionSource {
    Own(TcpListener),
    /// The ensemble's port, which passes on connections that use the Kafka protocol.
    Ensemble(Box<MetadataHandle>),
}

impl ConnectionSource {
    async fn accept(&self) -> std::io::Result<(TcpStream, SocketAddr)> {
        let metadata = match self {
            Self::Own(socket) => return socket.accept().await,
            Self::Ensemble(metadata) => metadata,
        };
        while let Some(stream) = metadata.next_tool().await {
            // A socket without a peer address has already disconnected.
            if let Ok(peer) = stream.peer_addr() {
                return Ok((TcpStream::from_std(stream)?, peer));
            }
        }
        std::future::pending().await
    }
}

/// The connections of one listener, for its own limits.
#[derive(Debug, Default)]
pub struct OwnConnections {
    open: Arc<AtomicUsize>,
    creation_meter: Mutex<Meter>,
}

impl Listener {
    /// Returns once `shutdown` is true and all connections have closed. Any that remain after `drain` are aborted.
    pub async fn run(self, mut shutdown: watch::Receiver<bool>, drain: Duration) {
        let mut connections = JoinSet::new();
        let metrics = &self.node.metrics;
        if matches!(self.socket, ConnectionSource::Own(_)) {
            metrics.show_listener(&self.name, &self.own.open);
        }
        loop {
            tokio::select! {
                accepted = self.socket.accept() => match accepted {
                    Ok((stream, peer)) => {
                        let config = self.node.config();
                        let overrides = &config.max_connections_per_ip_overrides;
                        self.counts.resolve_hosts(overrides).await;
                        // Further clients wait in the socket's backlog.
                        let wait_ms = self.count(1.0);
                        if wait_ms > 0 {
                            tokio::time::sleep(Duration::from_millis(wait_ms)).await;
                        }
                        self.welcome(stream, peer, &shutdown, &mut connections);
                    }
                    Err(error) => {
                        if let Some(unlogged) = self.counts.not_accepted.admit(Instant::now()) {
                            let files = self.counts.files.limit;
                            dohle_base::warn!(%error, files, unlogged, "cannot accept connections");
                        }
                        tokio::time::sleep(ACCEPT_BACKOFF).await;
                    }
                },
                Some(_) = connections.join_next(), if !connections.is_empty() => {}
                _ = shutdown.changed() => break,
            }
        }
        drop(self.socket);
        let finish = async { while connections.join_next().await.is_some() {} };
        if tokio::time::timeout(drain, finish).await.is_err() {
            dohle_base::warn!(
                connections = connections.len(),
                "closed connections at shutdown: the clients did not read their responses in time"
            );
        }
    }

    /// Counts `connections` against this listener's rate limit and, unless the listener is exempt, the broker's. -1 takes back a rejected connection. Returns
    /// the delay before the next connection, in milliseconds.
    fn count(&self, connections: f64) -> u64 {
        let config = self.node.config();
        let now = monotonic_clock();
        let limit = config.max_connection_creation_rate;
        let of_all = match limit == i32::MAX || config.is_kept_free(&self.name) {
            true => 0,
            false if connections > 0.0 => self.node.quotas.connected(now, limit),
            false => {
                self.node.quotas.turned_away(now, limit);
                0
            }
        };
        let own = config.connection_limits_of(&self.name).creation_rate;
        let own = own.map_or(0, |limit| {
            let mut made = self.own.creation_meter.lock();
            let quotas = &self.node.quotas;
            quotas.measure(&mut made, now, connections, f64::from(limit))
        });
        of_all.max(own)
    }

    fn welcome(
        &self,
        stream: TcpStream,
        peer: SocketAddr,
        shutdown: &watch::Receiver<bool>,
        connections: &mut JoinSet<()>,
    ) {
        // Convert the IPv4-mapped addresses of a dual-stack socket to plain IPv4.
        let peer = SocketAddr::new(peer.ip().to_canonical(), peer.port());
        let config = self.node.config();
        let now = monotonic_clock();
        let (quotas, image) = (&self.node.quotas, self.node.metadata());
        if let Err(wait_ms) = quotas.admit_connection(&image, now, peer.ip()) {
            self.node
                .metrics
                .connection_refused("connection_creation_rate");
            self.count(-1.0);
            if connections.len() < MAX_DELAYED_REJECTIONS {
                // Delay the close, or the client would reconnect immediately.
                connections.spawn(async move {
                    tokio::time::sleep(Duration::from_millis(wait_ms)).await;
                    drop(stream);
                });
            }
            return;
        }
        let admission = match self
            .counts
            .admit(peer.ip(), &config, &self.name, &self.own.open)
        {
            Ok(admission) => admission,
            Err(Exceeded { limit, at_most }) => {
                self.node.metrics.connection_refused(limit);
                if let Some(unlogged) = self.counts.refused.admit(limit, Instant::now()) {
                    dohle_base::warn!(client = %peer, limit, at_most, unlogged, "connection rejected: limit reached");
                }
                return;
            }
        };
        let segments = self.counts.files.segments_beside(self.counts.total());
        self.node.partitions.logs().limit_open_files(segments);
        // Responses are sent whole, so waiting to fill packets only adds latency.
        if let Err(error) = stream.set_nodelay(true) {
            dohle_base::debug!(client = %peer, %error, "cannot set TCP_NODELAY");
        }
        let limits = Limits::of(&config);
        let here = stream
            .local_addr()
            .map(|local_ip| local_ip.ip().to_canonical());
        let meeting = ConnectionEndpoint {
            listener: &self.name,
            client: peer.ip(),
            // The local address is unavailable only if the client has disconnected.
            here: here.unwrap_or(peer.ip()),
        };
        let broker_hosts = match BrokerHosts::for_connection(&config, meeting, Networks::now) {
            // The ensemble port is not part of any broker registration, so use the address that the client reached.
            BrokerHosts::Registered if matches!(self.socket, ConnectionSource::Ensemble(_)) => {
                BrokerHosts::Reached(self.node.id, meeting.here)
            }
            hosts => hosts,
        };
        let node = Arc::clone(&self.node);
        let (listener, security) = (Arc::clone(&self.name), Arc::clone(&self.security));
        let shutdown = shutdown.clone();
        node.metrics.connection_opened();
        connections.spawn(async move {
            let closed = match enter(stream, peer, security).await {
                Ok((transport, authentication)) => {
                    let listener = Arc::clone(&listener);
                    Connection::new(
                        Arc::clone(&node),
                        transport,
                        listener,
                        broker_hosts,
                        limits,
                        authentication,
                    )
                    .serve(shutdown)
                    .await
                }
                Err(closed) => login_audit::rejected(&node.hooks, &listener, peer, closed),
            };
            report(&node, &listener, peer, &closed, &admission.counts.bad_input);
            drop(admission);
        });
    }
}

/// Performs the TLS handshake, if any, and determines the client's principal.
async fn enter(
    stream: TcpStream,
    peer: SocketAddr,
    security: Arc<ListenerSecurity>,
) -> Result<(Transport, Authentication), Closed> {
    if security.tls.is_none() {
        let authentication = Authentication {
            principal: Principal::anonymous(),
            login: Login::new(security, Vec::new()),
        };
        return Ok((Transport::new(stream, peer), authentication));
    }
    let (stream, by_kernel) = security
        .tls_handshake(stream, true)
        .await
        .map_err(Closed::Handshake)?;
    let principal = security.principal(&stream)?;
    let binding = peer_login::binding(|binding, label| {
        let (_, session) = stream.get_ref();
        let exported = session.export_keying_material(binding, label, None);
        exported.map(drop).map_err(std::io::Error::other)
    });
    let binding = binding.map_err(Closed::Handshake)?;
    let authentication = Authentication {
        principal,
        login: Login::new(security, binding),
    };
    let by_kernel = by_kernel.then_some(kernel_tls::MOST_BYTES);
    Ok((
        Transport::encrypted(stream, by_kernel, peer),
        authentication,
    ))
}

pub(crate) fn report(
    node: &Node,
    listener: &str,
    peer: SocketAddr,
    closed: &Closed,
    limit: &Repeated,
) {
    node.metrics.connection_closed(closed.reason());
    if closed.is_own_fault() {
        dohle_base::error!(client = %peer, listener, reason = %closed, "connection closed");
    } else if closed.is_bad_input() {
        let who = format!("{} {closed}", peer.ip());
        let Some(unlogged) = limit.admit(&who, Instant::now()) else {
            return;
        };
        let who = closed.login_failure();
        dohle_base::warn!(
            client = %peer, listener,
            user = who.and_then(|who| who.user.as_deref()),
            mechanism = who.and_then(|who| who.mechanism.as_deref()),
            certificate = who.and_then(|who| who.certificate.as_deref()),
            reason = %closed, unlogged, "connection closed"
        );
    } else {
        dohle_base::debug!(client = %peer, listener, reason = %closed, "connection closed");
    }
}
