//! Opens this node's listeners at startup and keeps them in line with the configuration while the node runs.
//!
//! A single task owns all listeners and acts on the result of `changes`: it closes removed listeners with their connections,
//! opens new ones, and reports both to the controller so that clients learn of them. Failed steps are retried.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use socket2::Socket;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::{BoundListener, BrokerError, reason};
use crate::live_config::ESCAPE_OPTION;
use crate::registration::{endpoints, report_endpoints};
use crate::security::{self, Certificates, SecurityError};
use dohle_api::cluster::controller_port;
use dohle_base::backoff::Backoff;
use dohle_base::config::{BrokerConfig, HostPort, Listener as ListenerConfig, SecurityProtocol};
use dohle_base::metrics::{Collect as _, Samples};
use dohle_connections::listener::{ConnectionCounts, ConnectionSource, Listener, OwnConnections};
use dohle_data_plane::advertised_listener;
use dohle_host::listen::{listen, resolve};
use dohle_metadata_driver::zab_peer::MetadataHandle;
use dohle_net::listener_security::{ListenerSecurity, Secured};
use dohle_node::Node;
use dohle_node::monitoring::readiness::Readiness;
use dohle_partition_driver::storage::descriptor_budget::FileShares;
use dohle_service::{Context, Service, Stop};

/// The backoff for retrying a listener that failed to open.
const BACKOFF: Backoff = Backoff::new(50, 5_000);

/// A listener whose socket is bound.
pub(crate) struct Open {
    option: ListenerConfig,
    pub(crate) bound: BoundListener,
    socket: TcpListener,
    /// See `ConnectionSource::Own`.
    ipv6: Option<TcpListener>,
    pub(crate) security: Arc<ListenerSecurity>,
}

impl Open {
    fn try_clone(&self) -> std::io::Result<Self> {
        let clone = |socket: &TcpListener| {
            TcpListener::from_std(socket2::SockRef::from(socket).try_clone()?.into())
        };
        Ok(Self {
            option: self.option.clone(),
            bound: self.bound.clone(),
            socket: clone(&self.socket)?,
            ipv6: self.ipv6.as_ref().map(clone).transpose()?,
            security: Arc::clone(&self.security),
        })
    }

    fn secured(&self) -> (String, Arc<ListenerSecurity>) {
        (self.bound.name.clone(), Arc::clone(&self.security))
    }
}

/// Opens all listeners, before anything else is touched.
pub(crate) async fn open_all(config: &BrokerConfig) -> Result<Vec<Open>, BrokerError> {
    let mut secured = Vec::new();
    for listener in &config.listeners {
        secured.push((listener, secure(listener, config)?));
    }
    let mut open = Vec::new();
    for (listener, security) in secured {
        open.push(take(listener, security, config).await?);
    }
    Ok(open)
}

fn secure(
    listener: &ListenerConfig,
    config: &BrokerConfig,
) -> Result<Arc<ListenerSecurity>, SecurityError> {
    let security = ListenerSecurity::new(config, &listener.name)?;
    if let Some((tls, _)) = &security.tls {
        for note in tls.notes() {
            dohle_base::warn!(listener = %listener.name, "{note}");
        }
    }
    Ok(Arc::new(security))
}

async fn take(
    listener: &ListenerConfig,
    security: Arc<ListenerSecurity>,
    config: &BrokerConfig,
) -> Result<Open, BrokerError> {
    let failed = |error| address_error(listener, &error);
    let addresses = resolve(&listener.host, listener.port)
        .await
        .map_err(failed)?;
    let socket = bind_one(&addresses, config).map_err(failed)?;
    let address = socket.local_addr().map_err(failed)?;
    let ipv6 = ipv6_twin(address, &addresses).and_then(|twin| bind_one(&[twin], config).ok());
    let advertised = advertised(listener, address, config);
    let name = listener.name.clone();
    Ok(Open {
        option: listener.clone(),
        bound: BoundListener {
            name,
            address,
            advertised,
        },
        socket,
        ipv6,
        security,
    })
}

/// A name such as `localhost` has a loopback address in both families. librdkafka tries either, and reports an error if that one refuses it.
fn ipv6_twin(bound: SocketAddr, resolved: &[SocketAddr]) -> Option<SocketAddr> {
    let twin = resolved
        .iter()
        .find(|address| address.is_ipv6() && address.ip().is_loopback())?;
    (bound.is_ipv4() && bound.ip().is_loopback()).then(|| SocketAddr::new(twin.ip(), bound.port()))
}

fn bind_one(addresses: &[SocketAddr], config: &BrokerConfig) -> std::io::Result<TcpListener> {
    // -1 leaves the buffers to the kernel, which grows them as needed.
    let set = |bytes: i32| usize::try_from(bytes).ok().filter(|bytes| *bytes > 0);
    let prepare = |socket: &Socket| {
        if let Some(bytes) = set(config.socket_receive_buffer_bytes) {
            socket.set_recv_buffer_size(bytes)?;
        }
        if let Some(bytes) = set(config.socket_send_buffer_bytes) {
            socket.set_send_buffer_size(bytes)?;
        }
        Ok(())
    };
    let backlog = config.socket_listen_backlog_size;
    listen(addresses, backlog, prepare)
}

fn address_error(listener: &ListenerConfig, error: &std::io::Error) -> BrokerError {
    BrokerError::Address {
        key: "listeners",
        address: HostPort::new(&listener.host, listener.port).to_string(),
        reason: reason(error),
    }
}

/// The address given to clients: the advertised one, or else the bound one. Port 0 is replaced by the actual port.
fn advertised(
    listener: &ListenerConfig,
    bound: SocketAddr,
    config: &BrokerConfig,
) -> ListenerConfig {
    let mut address = advertised_listener(config, &listener.name)
        .unwrap_or(listener)
        .clone();
    if address.port == 0 {
        address.port = bound.port();
    }
    address.host = registered_host(config, &listener.name);
    address
}

/// The host at which other brokers reach this listener. Clients use it too, unless they are given another.
pub(crate) fn registered_host(config: &BrokerConfig, listener: &str) -> String {
    if let Some(named) =
        advertised_listener(config, listener).filter(|address| address.names_a_host())
    {
        return named.host.clone();
    }
    // In a container, other machines often cannot resolve the host name.
    let published = config.advertised_published_host.as_ref();
    let known = published.and_then(|_| config.host_among_voters());
    known.map_or_else(hostname, str::to_owned)
}

fn hostname() -> String {
    let name = rustix::system::uname();
    let name = name.nodename().to_string_lossy();
    if name.is_empty() {
        "localhost".to_owned()
    } else {
        name.into_owned()
    }
}

/// A listener and its security protocol.
type ListenerProtocol = (ListenerConfig, SecurityProtocol);

fn wanted(config: &BrokerConfig) -> Vec<ListenerProtocol> {
    let listeners = config.listeners.iter().filter_map(|listener| {
        let protocol = config.listener_security_protocol_map.get(&listener.name)?;
        Some((listener.clone(), protocol))
    });
    listeners.collect()
}

/// Returns the indexes of the open listeners to close, and the listeners to open.
fn changes(
    open: &[ListenerProtocol],
    wanted: &[ListenerProtocol],
) -> (Vec<usize>, Vec<ListenerConfig>) {
    let ended = open.iter().enumerate();
    let ended = ended.filter(|(_, open)| !wanted.contains(open));
    let begun = wanted.iter().filter(|wanted| !open.contains(wanted));
    (
        ended.map(|(at, _)| at).collect(),
        begun.map(|(listener, _)| listener.clone()).collect(),
    )
}

/// Whether the broker cannot serve: no listener is open, or the one for other brokers is closed.
fn lacks_listener(config: &BrokerConfig, open: &[&str]) -> bool {
    let wanted = wanted(config)
        .into_iter()
        .map(|(listener, _)| listener.name);
    let closed = Vec::from_iter(wanted.filter(|name| !open.contains(&name.as_str())));
    closed
        .iter()
        .any(|name| open.is_empty() || config.is_for_brokers(name))
}

/// Applies stored dynamic config changes to the listeners that were opened from the config file, before the first client connects.
fn settle(open: Vec<Open>, file: &BrokerConfig, config: &BrokerConfig) -> Vec<Open> {
    if !file.differs_in_listeners(config) {
        return open;
    }
    let wanted = wanted(config);
    let mut settled = Vec::new();
    for mut open in open {
        let listener_protocol = (open.option.clone(), open.security.protocol);
        if !wanted.contains(&listener_protocol) {
            dohle_base::info!(listener = %open.option, "not opening a listener from the configuration file: it was removed by a \
                dynamic config change");
            continue;
        }
        match secure(&open.option, config) {
            Ok(security) => open.security = security,
            Err(error) => {
                dohle_base::error!(listener = %open.option, %error, "cannot apply dynamic configs to listener; using the options \
                    from the configuration file")
            }
        }
        settled.push(open);
    }
    settled
}

/// The service that accepts Kafka clients and reloads the listeners' keys and certificates.
pub(crate) struct ClientListeners {
    /// Bound, but not accepting yet. Empty once the service has started.
    open: Mutex<Vec<Open>>,
    certificates: Certificates,
    files: FileShares,
    readiness: Arc<Readiness>,
}

impl ClientListeners {
    /// `http` is the TLS configuration of the HTTP port, whose certificate is reloaded with those of the listeners.
    pub(crate) fn new(
        open: Vec<Open>,
        http: Option<Arc<ListenerSecurity>>,
        files: FileShares,
        readiness: Arc<Readiness>,
    ) -> Self {
        let http = http.map(|security| (dohle_base::config::PAGES.to_owned(), security));
        let secured: Secured = open.iter().map(Open::secured).chain(http).collect();
        Self {
            open: Mutex::new(open),
            certificates: Certificates {
                listeners: Arc::new(ArcSwap::from_pointee(secured)),
                of_ensemble: std::sync::OnceLock::new(),
            },
            files,
            readiness,
        }
    }

    /// Reloads the ensemble's certificates with those of the listeners, and reports their expiry.
    pub(crate) fn watch_ensemble(&self, tls: &dohle_metadata_driver::zab_link::tls::Tls) {
        self.certificates.of_ensemble.get_or_init(|| tls.clone());
    }

    pub(crate) fn ensemble_tls(&self) -> Option<dohle_metadata_driver::zab_link::tls::Tls> {
        self.certificates.of_ensemble.get().cloned()
    }

    /// The current security settings of each listener.
    pub(crate) fn secured(&self) -> &Arc<ArcSwap<Secured>> {
        &self.certificates.listeners
    }

    /// Accepts clients before the service has started, and does not register the broker. The returned future closes their connections.
    pub(crate) fn serve_temporarily(
        &self,
        node: &Arc<Node>,
        stopping: watch::Receiver<bool>,
    ) -> std::io::Result<impl Future<Output = ()> + use<>> {
        let open: std::io::Result<Vec<Open>> =
            self.open.lock().iter().map(Open::try_clone).collect();
        let (metadata, secured) = (node.metadata.clone(), Arc::clone(self.secured()));
        let listeners = Listeners::new(
            Arc::clone(node),
            metadata,
            open?,
            Arc::clone(&secured),
            self.files,
        );
        let (config_changes, changed) = watch::channel(());
        let refresh = security::refresh(
            Arc::clone(node),
            secured,
            self.certificates.of_ensemble.get().cloned(),
            changed,
            stopping,
        );
        tokio::spawn(node.supervisor().until_done("certificates", refresh));
        Ok(async move {
            listeners.close().await;
            drop(config_changes);
        })
    }

    pub(crate) fn files(&self) -> FileShares {
        self.files
    }

    /// Applies the dynamic configs to the listeners of the configuration file, and returns the listeners that remain.
    pub(crate) fn settle(&self, file: &BrokerConfig, config: &BrokerConfig) -> Vec<BoundListener> {
        let mut open = self.open.lock();
        *open = settle(std::mem::take(&mut *open), file, config);
        let names = Vec::from_iter(open.iter().map(|open| open.bound.name.as_str()));
        self.readiness
            .wait_for_listener(lacks_listener(config, &names));
        open.iter().map(|open| open.bound.clone()).collect()
    }
}

impl Service for ClientListeners {
    fn start(&self, context: &Context) -> std::io::Result<Stop> {
        let (node, open) = (&context.node, std::mem::take(&mut *self.open.lock()));
        let (metadata, secured) = (node.metadata.clone(), Arc::clone(self.secured()));
        let listeners = Listeners::new(Arc::clone(node), metadata, open, secured, self.files);
        let (changed, shutdown) = (context.config_changed.clone(), context.shutdown.clone());
        let (supervisor, secured) = (node.supervisor(), Arc::clone(self.secured()));
        let refresh = security::refresh(
            Arc::clone(node),
            secured,
            self.certificates.of_ensemble.get().cloned(),
            changed.clone(),
            shutdown.clone(),
        );
        tokio::spawn(supervisor.until_shutdown("certificates", refresh));
        security::wait_for_first_keys(self.secured(), &self.readiness, shutdown.clone());
        let listening = listeners.run(Arc::clone(&self.readiness), changed, shutdown);
        let task = tokio::spawn(supervisor.until_shutdown("listeners", listening));
        // The supervisor has reported a panic.
        Ok(Stop::new(async move { drop(task.await) }))
    }

    fn collect(&self, _: &Node, samples: &mut Samples) {
        self.certificates.collect(samples);
    }
}

/// A listener that accepts clients.
struct Running {
    listener_protocol: ListenerProtocol,
    bound: BoundListener,
    security: Arc<ListenerSecurity>,
    stop: watch::Sender<bool>,
}

/// The listeners of a running node.
struct Listeners {
    node: Arc<Node>,
    metadata: MetadataHandle,
    counts: Arc<ConnectionCounts>,
    running: Vec<Running>,
    /// Includes closed listeners that are still serving requests.
    tasks: JoinSet<()>,
    /// The listeners whose keys and certificates are refreshed, by name. Includes the HTTP listener.
    maintained: Arc<ArcSwap<Secured>>,
    /// Ignored options that have already been logged.
    logged_ignored: BTreeSet<String>,
}

impl Listeners {
    fn new(
        node: Arc<Node>,
        metadata: MetadataHandle,
        open: Vec<Open>,
        looked_after: Arc<ArcSwap<Secured>>,
        files: FileShares,
    ) -> Self {
        let mut listeners = Self {
            node,
            metadata,
            counts: Arc::new(ConnectionCounts::new(files)),
            running: Vec::new(),
            tasks: JoinSet::new(),
            maintained: looked_after,
            logged_ignored: BTreeSet::new(),
        };
        open.into_iter().for_each(|open| listeners.begin(open));
        listeners.maintain();
        listeners
    }

    /// Runs until the node stops and all connections are closed. `options` signals config changes.
    async fn run(
        mut self,
        readiness: Arc<Readiness>,
        mut options: watch::Receiver<()>,
        mut shutdown: watch::Receiver<bool>,
    ) {
        self.serve_tools(shutdown.clone());
        let in_process =
            dohle_connections::in_process::serve(Arc::clone(&self.node), shutdown.clone());
        self.tasks.spawn(
            self.node
                .supervisor()
                .until_shutdown("in-process-listener", in_process),
        );
        let mut retries: u32 = 0;
        loop {
            let is_settled = tokio::select! {
                is_settled = self.follow_options(&readiness) => is_settled,
                _ = shutdown.changed() => break,
            };
            let retry = async {
                match is_settled {
                    true => std::future::pending().await,
                    false => tokio::time::sleep(BACKOFF.delay(retries)).await,
                }
            };
            tokio::select! {
                changed = options.changed() => match changed {
                    Ok(()) => retries = 0,
                    Err(_) => break,
                },
                () = retry => retries = retries.saturating_add(1),
                _ = shutdown.changed() => break,
            }
        }
        self.close().await;
    }

    async fn close(mut self) {
        for listener in &self.running {
            listener.stop.send_replace(true);
        }
        while self.tasks.join_next().await.is_some() {}
    }

    /// Returns whether the listeners now match the config.
    async fn follow_options(&mut self, readiness: &Readiness) -> bool {
        let config = self.node.config();
        let open: Vec<ListenerProtocol> = self
            .running
            .iter()
            .map(|l| l.listener_protocol.clone())
            .collect();
        let (ended, begun) = changes(&open, &wanted(&config));
        let mut is_settled = true;
        for at in ended.into_iter().rev() {
            let listener = self.running.remove(at);
            dohle_base::info!(listener = %listener.listener_protocol.0, "closed listener that is no longer configured");
            listener.stop.send_replace(true);
        }
        for listener in begun {
            let opened = match secure(&listener, &config) {
                Ok(security) => take(&listener, security, &config).await,
                Err(error) => Err(error.into()),
            };
            match opened {
                Ok(open) => {
                    dohle_base::info!(%listener, "opened new listener");
                    self.begin(open);
                }
                Err(error) => {
                    dohle_base::warn!(
                        %listener,
                        %error,
                        "cannot open new listener; retrying. A dynamic config names it; to use this node's own options instead, restart with {ESCAPE_OPTION}=false"
                    );
                    is_settled = false;
                }
            }
        }
        let names = Vec::from_iter(self.running.iter().map(|open| open.bound.name.as_str()));
        readiness.wait_for_listener(lacks_listener(&config, &names));
        self.warn_of_mechanisms(&config);
        self.warn_of_ignored(&config);
        self.maintain();
        let bound = self.running.iter().map(|listener| &listener.bound);
        let endpoints = endpoints(&config, bound);
        match report_endpoints(&self.metadata, &config, &self.node.own_keys, endpoints).await {
            Ok(()) => is_settled,
            Err(error) => {
                dohle_base::warn!(%error, "cannot register the new listeners with the controller; retrying");
                false
            }
        }
    }

    /// Warns if `sasl.enabled.mechanisms` has changed. As in Kafka, a listener keeps the mechanisms with which it was opened, so an operator who
    /// changes them may be locked out only after the next restart.
    fn warn_of_mechanisms(&self, config: &BrokerConfig) {
        for Running {
            security, bound, ..
        } in &self.running
        {
            if security.has_other_mechanisms(config, &bound.name) {
                let listener = &bound.name;
                dohle_base::warn!(%listener, "sasl.enabled.mechanisms changed for listener; the change takes effect after a restart");
            }
        }
    }

    /// Warns about options that are ignored because their listener or mechanism name is not lowercase. A
    /// certificate that was renewed through such an option is not presented.
    fn warn_of_ignored(&mut self, config: &BrokerConfig) {
        let unheard: BTreeSet<String> = config.unheard_changes().map(str::to_owned).collect();
        for option in unheard.difference(&self.logged_ignored) {
            let meant = option.to_ascii_lowercase();
            dohle_base::warn!(%option, %meant, "option ignored: listener and mechanism names in option names must be lowercase");
        }
        self.logged_ignored = unheard;
    }

    fn begin(&mut self, open: Open) {
        let (stop, stopping) = watch::channel(false);
        let (socket, security) = (
            ConnectionSource::Own(open.socket, open.ipv6),
            Arc::clone(&open.security),
        );
        self.accept(&open.bound.name, socket, security, stopping);
        self.running.push(Running {
            listener_protocol: (open.option, open.security.protocol),
            bound: open.bound,
            security: open.security,
            stop,
        });
    }

    /// Serves the tools that connect to the ensemble's port. If that port uses a secret or TLS, it forwards no connections here.
    fn serve_tools(&mut self, stopping: watch::Receiver<bool>) {
        let (name, config) = (controller_port::NAME, self.node.config());
        match ListenerSecurity::with_protocol(&config, name, SecurityProtocol::Plaintext) {
            Ok(security) => {
                let socket = ConnectionSource::Ensemble(Box::new(self.metadata.clone()));
                self.accept(name, socket, Arc::new(security), stopping);
            }
            Err(error) => {
                dohle_base::warn!(%error, "admin tools cannot connect to the ensemble port (--bootstrap-controller)")
            }
        }
    }

    fn accept(
        &mut self,
        name: &str,
        socket: ConnectionSource,
        security: Arc<ListenerSecurity>,
        stopping: watch::Receiver<bool>,
    ) {
        let listener = Listener {
            security,
            name: name.into(),
            socket,
            node: Arc::clone(&self.node),
            counts: Arc::clone(&self.counts),
            own: OwnConnections::default(),
        };
        let drain = u64::try_from(self.node.config().shutdown_timeout_ms / 2).unwrap_or(0);
        let drain = Duration::from_millis(drain);
        // A change of the options can close a listener.
        self.tasks.spawn(
            self.node
                .supervisor()
                .until_done("listener", listener.run(stopping, drain)),
        );
    }

    fn maintain(&self) {
        let before = self.maintained.load();
        let others = before
            .iter()
            .filter(|(name, _)| name == dohle_base::config::PAGES);
        let own = self.running.iter();
        let own = own.map(|l| (l.bound.name.clone(), Arc::clone(&l.security)));
        self.maintained
            .store(Arc::new(own.chain(others.cloned()).collect()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_differs_ends_and_begins() {
        let spoken = |text: &str| -> Vec<ListenerProtocol> {
            let listeners = text.split_whitespace().map(|item| {
                let (name, port) = item.split_once(':').unwrap();
                let protocol = match name.starts_with('S') {
                    true => SecurityProtocol::Ssl,
                    false => SecurityProtocol::Plaintext,
                };
                let listener = ListenerConfig {
                    name: name.trim_start_matches('S').to_owned(),
                    host: "h".to_owned(),
                    port: port.parse().unwrap(),
                };
                (listener, protocol)
            });
            listeners.collect()
        };
        let table = [
            ("A:1 B:2", "A:1 B:2", "", ""),
            ("A:1 B:2", "B:2 A:1", "", ""),
            ("A:1 B:2", "A:1 C:3", "1", "C://h:3"),
            ("A:1 B:2", "A:2 B:1", "0 1", "A://h:2 B://h:1"),
            ("A:1", "SA:1", "0", "A://h:1"),
            ("A:1", "", "0", ""),
        ];
        for (open, wanted, ended, begun) in table {
            let (closed_listeners, opened_listeners) = changes(&spoken(open), &spoken(wanted));
            let closed_listeners: Vec<String> =
                closed_listeners.iter().map(usize::to_string).collect();
            let opened_listeners: Vec<String> =
                opened_listeners.iter().map(|l| l.to_string()).collect();
            let actual = (closed_listeners.join(" "), opened_listeners.join(" "));
            assert_eq!(
                actual,
                (ended.to_owned(), begun.to_owned()),
                "{open} {wanted}"
            );
        }
    }

    #[test]
    fn a_broker_is_ready_while_its_inter_broker_listener_is_open() {
        let set = ["listeners=PLAINTEXT://h:1,SSL://h:2".to_owned()];
        let config = dohle_base::config::load(None, &set).unwrap();
        assert!(!lacks_listener(&config, &["PLAINTEXT", "SSL"]));
        assert!(!lacks_listener(&config, &["PLAINTEXT"]));
        assert!(lacks_listener(&config, &["SSL"]));
        assert!(lacks_listener(&config, &[]));
    }
}
