//! Starts a node and wires its components together.
//!
//! Startup order: bind the addresses (so that a port conflict is reported immediately), acquire the log directories, join the
//! ensemble (which holds the cluster metadata), open the logs, apply the committed metadata to them, register the broker, and
//! accept clients. Shutdown runs in reverse; see `stop`.

mod access_warnings;
pub mod stop;

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::net::TcpListener;
use tokio::sync::watch;

use dohle_api::APIS;
use dohle_base::config::broker::absolute;
use dohle_base::config::{BrokerConfig, Listener as ListenerConfig, PAGES, ReplicaSelector};
use dohle_base::disk::storage::{RealStorage, Storage};
use dohle_base::logging::LogLevels;
use dohle_base::metrics::Metrics;
use dohle_base::rate_windows::Windows;
use dohle_base::types::{NodeId, TopicId};
use dohle_controller::MetadataDelta;
use dohle_controller::image::MetadataImage;
use dohle_controller::records::{ConfigResourceType, DirectoryId};
use dohle_controller::schema::OptionsTables;
use dohle_log::{Admitted, LogConfig, LogManager, OpenError, ZAB_DIR};
use dohle_net::http::HttpState;
use dohle_net::http_access::{Access, NodeUsers};
use dohle_net::listener_security::Secured;
use dohle_runtime::clients::listen::{listen, resolve};
use dohle_runtime::coordinators::group_coordinator::GroupCoordinators;
use dohle_runtime::coordinators::share_coordinator::ShareCoordinators;
use dohle_runtime::coordinators::share_partitions::SharePartitions;
use dohle_runtime::coordinators::txn_coordinator::TxnCoordinators;
use dohle_runtime::coordinators::{group_lag, txn_markers};
use dohle_runtime::ensemble::metadata_repair;
use dohle_runtime::ensemble::zab_link::{LinkOptions, own_subject};
use dohle_runtime::ensemble::zab_peer::{
    self, MetadataHandle, SubmitError, ZabPeerError, ZabPeerOptions,
};
use dohle_runtime::ensemble::zab_settings;
use dohle_runtime::ensemble::{balancer, cluster_events};
use dohle_runtime::links::{self, Links};
use dohle_runtime::monitoring::collectors::NodeCollector;
use dohle_runtime::monitoring::rates;
use dohle_runtime::monitoring::readiness::{Phase, Readiness};
use dohle_runtime::replicas::partitions::{Partitions, TopicConfigs};
use dohle_runtime::replicas::replica_fetcher::{FetcherParts, ReplicaFetchers};
use dohle_runtime::replicas::replication_quotas::ReplicationQuotas;
use dohle_runtime::replicas::{handover, isolation, isr_changes};
use dohle_runtime::storage::descriptor_budget::FileShares;
use dohle_runtime::storage::log_cleaner::LogCleaner;
use dohle_runtime::storage::maintenance::{self, MaintenanceStop};
use dohle_runtime::storage::repairs;
use dohle_runtime::storage::{directory_assignments, disk_monitor, log_dirs, space_watch};
use dohle_runtime::{CheckListeners, Node, NodeParts, authorizer, wall_clock};
use dohle_zab::founding::Conflict;

mod certificate_names;
mod check;
pub mod import;
mod kill;
mod link_client;
mod listeners;
mod registration;
mod security;
pub mod supervisor;
mod voters;
mod weak_collector;

pub use access_warnings::doubts;
pub use check::{Findings, examine};
use listeners::{Listeners, Open};
use registration::Directories;
use security::SecurityError;

/// Why a node cannot start. One line, naming the option where one is to blame.
#[derive(Debug, thiserror::Error)]
pub enum BrokerError {
    #[error("{key}: {address} {reason}")]
    Address {
        key: &'static str,
        address: String,
        reason: String,
    },
    #[error(transparent)]
    Logs(#[from] OpenError),
    #[error(transparent)]
    Zab(#[from] ZabPeerError),
    #[error("the broker could not join its cluster: {0}")]
    Registration(String),
    #[error("cannot initialize metrics: {0}")]
    Metrics(String),
    #[error("cannot start a thread: {0}")]
    Thread(std::io::Error),
    #[error(transparent)]
    Security(#[from] SecurityError),
}

/// A listener as it came to be: its option, with the port it really has.
#[derive(Debug, Clone)]
pub struct BoundListener {
    pub name: String,
    pub address: SocketAddr,
    pub advertised: ListenerConfig,
}

/// A node that serves.
pub struct Broker {
    pub node: Arc<Node>,
    pub listeners: Vec<BoundListener>,
    /// Where HTTP is served, if it is.
    pub http: Option<SocketAddr>,
    pub readiness: Arc<Readiness>,
    metadata: MetadataHandle,
    shutdown: watch::Sender<bool>,
    accepting: tokio::task::JoinHandle<()>,
    maintenance: Arc<MaintenanceStop>,
    cleaner: Arc<LogCleaner>,
    fetchers: Arc<ReplicaFetchers>,
    threads: Vec<JoinHandle<()>>,
}

/// Clients of the pages that wait to be let in.
const HTTP_BACKLOG: i32 = 128;

/// The HTTP socket, if there is to be one.
async fn bind_http(config: &BrokerConfig) -> Result<Option<TcpListener>, BrokerError> {
    let address = &config.http_listen;
    if address.is_empty() {
        return Ok(None);
    }
    let failed = |error: std::io::Error| BrokerError::Address {
        key: "http.listen",
        address: address.clone(),
        reason: reason(&error),
    };
    let (host, port) = address.rsplit_once(':').unwrap_or((address, ""));
    let port = port.parse().map_err(|_| {
        let why = "the port is missing or is not a number";
        failed(std::io::Error::new(std::io::ErrorKind::InvalidInput, why))
    })?;
    let host = host.trim_start_matches('[').trim_end_matches(']');
    let addresses = resolve(host, port).await.map_err(failed)?;
    let socket = listen(&addresses, HTTP_BACKLOG, |_| Ok(()));
    socket.map(Some).map_err(failed)
}

/// Why an address cannot be listened on, in words that fit behind it.
pub fn reason(error: &std::io::Error) -> String {
    match error.kind() {
        std::io::ErrorKind::AddrInUse => "is in use: stop the program that is using the port, or choose another port".to_owned(),
        std::io::ErrorKind::PermissionDenied => "cannot be bound by this user (permission denied): choose port 1024 or higher".to_owned(),
        std::io::ErrorKind::AddrNotAvailable => {
            "is not an address of this machine: omit the host to listen on all interfaces, and put the address that clients use \
             in advertised.listeners".to_owned()
        }
        _ => format!("cannot be bound: {error}"),
    }
}

/// What would keep a node with these options from starting, as far as it is known before it is tried.
pub fn check(config: &BrokerConfig) -> Result<(), BrokerError> {
    check::faults(config).into_iter().next().map_or(Ok(()), Err)
}

/// Starts a node. Blocks on the disk.
pub async fn start(
    config: BrokerConfig,
    log_levels: Arc<LogLevels>,
) -> Result<Broker, BrokerError> {
    let config = voters::find(config).await?;
    security::check_first_users(&config)?;
    let pages = security::pages(&config)?;
    let open = listeners::open_all(&config).await?;
    let http = bind_http(&config).await?;
    // Not earlier: a port that is taken is told in one line.
    dohle_base::info!(
        release = env!("CARGO_PKG_VERSION"),
        node = config.node_id,
        "starting dohle"
    );
    let metrics = Metrics::new(APIS.iter().map(|api| (api.key, api.name)));
    let shown = HttpState {
        access: Arc::new(Access::new(&config)),
        node: Arc::default(),
        metrics: Arc::new(metrics.map_err(|error| BrokerError::Metrics(error.to_string()))?),
        readiness: Arc::default(),
        log_levels,
        ensemble: Arc::default(),
        spreads: config.auto_rebalance_enable,
    };
    let readiness = Arc::clone(&shown.readiness);
    shown.metrics.register_collector(readiness);
    let (shutdown, _) = watch::channel(false);
    let http = http.map(|socket| {
        let address = socket.local_addr().ok();
        tokio::spawn(dohle_net::http::serve(
            (socket, pages.clone()),
            shown.clone(),
            dohle_console::routes_for(&shown),
            shutdown.subscribe(),
        ));
        address
    });
    let pages = pages.map(|security| (PAGES.to_owned(), security));
    let pages = pages.into_iter().collect();
    let mut broker = start_node(config, (open, pages), &shown, shutdown).await?;
    broker.http = http.flatten();
    // A process is one node for its life.
    let _ = shown.node.set(Arc::clone(&broker.node));
    shown.readiness.enter(Phase::Ready);
    Ok(broker)
}

async fn start_node(
    config: BrokerConfig,
    (open, pages): (Vec<Open>, Secured),
    shown: &HttpState,
    shutdown: watch::Sender<bool>,
) -> Result<Broker, BrokerError> {
    let me = NodeId(config.node_id);
    let storage: Arc<dyn Storage> = Arc::new(RealStorage);
    // As Kafka shows and takes them: absolute.
    let log_dirs = config.log_dirs.iter().map(|dir| absolute(dir));
    let mut voters = config.ensemble_voters.iter();
    let has_others = voters.any(|voter| voter.node != me.0);
    let logs = LogManager::open(storage, log_dirs.collect())?.admitting(Admitted {
        other_files: config.log_dirs_allow_other_files,
        lost_metadata: has_others,
    });
    let files = share_files(&config);
    logs.limit_open_files(files.segments_beside(0));
    metadata_repair::run::<BrokerError>(&logs, &RealStorage, me, has_others, &shown.metrics)?;
    if has_others {
        logs.forget_lost_vote()?;
    }
    // The directory that a voter votes with has its id before there is a cluster.
    let directories = logs.claim(me, None)?;
    logs.copy_identities(&RealStorage);
    let mut options = peer_options(&config, me, &logs, &directories, &shown.metrics)?;
    let shared_config = Arc::new(ArcSwap::from_pointee(config.clone()));
    options.schema = Arc::new(zab_settings::LiveOptions(Arc::clone(&shared_config)));
    let metadata = zab_peer::start(options).await?;
    // A node has one ensemble for its life.
    let _ = shown.ensemble.set(metadata.clone());
    shown.readiness.show_contact(&metadata);
    let image = join(&metadata, shown).await?;
    is_wanted(&config, image.cluster_id())?;
    let directories = logs.claim(me, Some(image.cluster_id()))?;
    logs.copy_identities(&RealStorage);
    shared_config.store(Arc::new(dynamic(&config, &image, me)));
    let broker_config = shared_config.load_full();
    let configs = TopicConfigs::new(&image, &broker_config);
    let config_of = |topic: &str| LogConfig::from(&*configs.of(topic));
    let threads = usize::try_from(config.num_recovery_threads_per_data_dir).unwrap_or(1);
    let ended_cleanly = logs.ended_cleanly();
    let found = logs.load(&config_of, threads, &shown.readiness.recovery)?;
    let journal_bytes = u64::try_from(config.log_durable_journal_bytes).unwrap_or(0);
    let partitions = Partitions::new(me, Arc::new(logs), found, journal_bytes);
    let followers_serve = config.replica_selector_class == ReplicaSelector::RackAware;
    let lag_ms = config.replica_lag_time_max_ms;
    let partitions = partitions
        .with_replica_lag(lag_ms, followers_serve, metadata.lease())
        .observing(config.observer_topics.clone());
    let partitions = Arc::new(partitions);
    partitions.compare_stops(&image, ended_cleanly);
    shown.readiness.show_log_dirs(&partitions);
    partitions.cordon(&shared_config.load());
    let groups = GroupCoordinators::new(me, Arc::clone(&shared_config), Arc::clone(&partitions));
    let transactions =
        TxnCoordinators::new(me, Arc::clone(&shared_config), Arc::clone(&partitions));
    let share_coordinators =
        ShareCoordinators::new(me, Arc::clone(&shared_config), Arc::clone(&partitions));
    let shares = SharePartitions::new(me);

    let cleaner = Arc::new(LogCleaner::new(
        Arc::clone(&partitions),
        Arc::clone(&shared_config),
    ));
    let replication_quotas = Arc::new(ReplicationQuotas::new(Arc::clone(&shared_config)));
    let secured = open.iter().map(Open::secured).chain(pages);
    let looked_after = Arc::new(ArcSwap::from_pointee(secured.collect::<Secured>()));
    let own_keys = security::own_keys(&looked_after).with_ensemble_subject(own_subject(&config));
    let users = Arc::new(NodeUsers {
        authorizer: authorizer(&config),
        metadata: metadata.clone(),
        listeners: Arc::clone(&looked_after),
    });
    let first = partitions.logs().dirs().first();
    if let Some(Err(error)) = first.map(|dir| shown.access.begin(dir.path(), users)) {
        dohle_base::warn!(%error, "cannot write the local access token; dohle commands on this machine will need http.token or a \
            login to make changes");
    }
    let fetchers = Arc::new(ReplicaFetchers::new(FetcherParts {
        me,
        config: Arc::clone(&shared_config),
        metadata: metadata.clone(),
        partitions: Arc::clone(&partitions),
        quotas: Arc::clone(&replication_quotas),
        own_keys: own_keys.clone(),
    }));
    let (options, changed) = watch::channel(());
    let apply = {
        let fetchers = Arc::clone(&fetchers);
        let cleaner = Arc::clone(&cleaner);
        let (partitions, groups) = (Arc::clone(&partitions), Arc::clone(&groups));
        let transactions = Arc::clone(&transactions);
        let (share_coordinators, shares) = (Arc::clone(&share_coordinators), Arc::clone(&shares));
        let (statics, shared) = (config.clone(), Arc::clone(&shared_config));
        move |image: &Arc<MetadataImage>, delta: &MetadataDelta| {
            if delta
                .configs
                .iter()
                .any(|resource| resource.kind == ConfigResourceType::Broker)
            {
                shared.store(Arc::new(dynamic(&statics, image, me)));
                partitions.cordon(&shared.load());
                cleaner.options_changed();
                options.send_replace(());
            }
            partitions.apply(image, delta, &shared.load(), wall_clock());
            fetchers.apply(image, delta);
            groups.apply(image, delta);
            transactions.apply(image, delta);
            share_coordinators.apply(image, delta);
            shares.apply(image, delta);
        }
    };
    let open = listeners::settle(open, &config, &shared_config.load());
    let listeners: Vec<BoundListener> = open.iter().map(|open| open.bound.clone()).collect();
    let directories = Directories {
        online: directories.iter().map(|id| DirectoryId(id.0)).collect(),
        cordoned: Some(partitions.log_dirs().cordoned()),
        ended_cleanly,
    };
    // Before partitions hear of metadata: by that of its last life this node may lead some, and coordinate with a log that has
    // lost its end.
    if registration::is_broker(&config) {
        let endpoints = registration::endpoints(&shared_config.load(), listeners.iter());
        partitions.compare_disks(&metadata.image());
        registration::register(&metadata, &config, &own_keys, endpoints, directories).await?;
    }
    metadata
        .attach(apply)
        .await
        .map_err(|error| BrokerError::Registration(error.to_string()))?;
    partitions.put_strays_aside(wall_clock());
    security::begin(&metadata, &config).await?;
    certificate_names::warn(metadata.image().security(), &config);
    if let Some(doubt) =
        access_warnings::acls_without_authorizer(&config, metadata.image().security().acls())
    {
        dohle_base::warn!("{doubt}");
    }

    let node = Arc::new(Node::new(NodeParts {
        id: me,
        config: shared_config,
        metadata: metadata.clone(),
        partitions,
        groups,
        transactions,
        share_coordinators,
        shares,
        replication_quotas,
        metrics: Arc::clone(&shown.metrics),
        log_levels: Arc::clone(&shown.log_levels),
        check_listeners: CheckListeners::new({
            let served = Arc::clone(&looked_after);
            move |wanted| {
                let checked = security::check_listeners(&served.load(), wanted);
                checked.map_err(|error| error.to_string())
            }
        }),
        own_keys,
        links: Links::new(Arc::new(link_client::connect)),
    }));
    node.metrics.register_collector(Arc::new(NodeCollector {
        node: Arc::downgrade(&node),
    }));
    // Before the first produce, not after it.
    space_watch::look(&node.partitions, &node.config(), Duration::ZERO);
    node.metrics
        .register_collector(weak_collector::of(&cleaner));
    node.metrics
        .register_collector(Arc::new(security::Certificates {
            listeners: Arc::clone(&looked_after),
            of_ensemble: config.ensemble_tls_certificate_file.clone(),
        }));
    let maintenance = Arc::new(MaintenanceStop::default());
    let mut threads = start_threads(&node, &maintenance)?;
    threads.push(start_cleaner(&cleaner)?);
    threads.push(start_repairs(&node, &fetchers)?);
    threads.push(repairs::jobs::start(&node).map_err(BrokerError::Thread)?);
    tokio::spawn(directory_assignments::run(
        Arc::clone(&node),
        shutdown.subscribe(),
    ));
    tokio::spawn(registration::keep(
        metadata.clone(),
        Arc::clone(&node),
        shutdown.subscribe(),
    ));
    tokio::spawn(balancer::run(Arc::clone(&node), shutdown.subscribe()));
    tokio::spawn(cluster_events::run(Arc::clone(&node), shutdown.subscribe()));
    tokio::spawn(group_lag::run(Arc::clone(&node), shutdown.subscribe()));
    tokio::spawn(rates::run(Arc::clone(&node), shutdown.subscribe()));
    tokio::spawn(isr_changes::run(Arc::clone(&node), shutdown.subscribe()));
    tokio::spawn(isolation::run(Arc::clone(&node), shutdown.subscribe()));
    tokio::spawn(handover::run(Arc::clone(&node), shutdown.subscribe()));
    tokio::spawn(links::run(Arc::clone(&node), shutdown.subscribe()));
    tokio::spawn(txn_markers::run(Arc::clone(&node), shutdown.subscribe()));
    let accepting = Listeners::new(
        Arc::clone(&node),
        metadata.clone(),
        open,
        Arc::clone(&looked_after),
        files,
    );
    tokio::spawn(security::refresh(
        Arc::clone(&node),
        looked_after,
        (changed.clone(), shutdown.subscribe()),
    ));
    let accepting = tokio::spawn(accepting.run(changed, shutdown.subscribe()));
    Ok(Broker {
        node,
        listeners,
        http: None,
        readiness: Arc::clone(&shown.readiness),
        metadata,
        shutdown,
        accepting,
        maintenance,
        cleaner,
        fetchers,
        threads,
    })
}

/// The process takes all the files it may have.
fn share_files(config: &BrokerConfig) -> FileShares {
    let mut files = getrlimit(Resource::Nofile);
    if files.current != files.maximum {
        let raised = Rlimit {
            current: files.maximum,
            ..files
        };
        match setrlimit(Resource::Nofile, raised) {
            Ok(()) => files = raised,
            Err(error) => dohle_base::warn!(%error, "cannot raise the open file limit"),
        }
    }
    FileShares::new(files.current, config.log_max_open_files)
}

fn start_cleaner(cleaner: &Arc<LogCleaner>) -> Result<JoinHandle<()>, BrokerError> {
    let cleaner = Arc::clone(cleaner);
    let thread = std::thread::Builder::new().name("log-cleaner".into());
    thread
        .spawn(move || cleaner.run())
        .map_err(BrokerError::Thread)
}

/// Of two servers that found a cluster under different ids one is wrong, and learns it here.
fn is_wanted(config: &BrokerConfig, found: &str) -> Result<(), BrokerError> {
    match &config.cluster_id {
        Some(wanted) if wanted != found => Err(ZabPeerError::from(Conflict::OtherId {
            wanted: wanted.clone(),
            found: found.to_owned(),
        })
        .into()),
        _ => Ok(()),
    }
}

/// Waits for a leader, and says every now and then that it does.
async fn join(
    metadata: &MetadataHandle,
    shown: &HttpState,
) -> Result<Arc<MetadataImage>, BrokerError> {
    const SAY_EVERY: Duration = Duration::from_secs(5);
    /// Where nothing has changed.
    const SAY_AGAIN: Duration = Duration::from_secs(300);
    let mut said: Option<(String, Instant)> = None;
    let joined = metadata.joined();
    tokio::pin!(joined);
    shown.readiness.enter(Phase::Joining);
    loop {
        match tokio::time::timeout(SAY_EVERY, &mut joined).await {
            Ok(joined) => {
                shown.readiness.enter(Phase::Starting);
                return joined.map_err(|error| {
                    BrokerError::Registration(match error {
                        SubmitError::Failed(why) => why.to_string(),
                        other => other.to_string(),
                    })
                });
            }
            Err(_) => match metadata.waiting() {
                Some(waiting) => {
                    let text = waiting.to_string();
                    let is_new = |(before, at): &(String, Instant)| {
                        *before != text || at.elapsed() >= SAY_AGAIN
                    };
                    if said.as_ref().is_none_or(is_new) {
                        dohle_base::warn!("waiting to join the cluster: {text}");
                        said = Some((text, Instant::now()));
                    }
                    // Who starts servers one after the other would wait for ever.
                    supervisor::started(&format!("waiting: {waiting}"));
                }
                None => dohle_base::info!("found the ensemble leader; synchronizing metadata"),
            },
        }
    }
}

fn peer_options(
    config: &BrokerConfig,
    me: NodeId,
    logs: &LogManager,
    directories: &[TopicId],
    metrics: &Arc<Metrics>,
) -> Result<ZabPeerOptions, BrokerError> {
    let first = logs.dirs().first();
    let dir = first.map(|dir| dir.path()).unwrap_or(Path::new(""));
    let links = LinkOptions::of(config).map_err(ZabPeerError::from)?;
    let alone = config.ensemble_voters.is_empty();
    Ok(ZabPeerOptions {
        node: me,
        voters: zab_settings::voters(config),
        directory: directories.first().map(|id| id.0),
        cluster_id: logs.known_cluster()?,
        wanted_cluster: config.cluster_id.clone(),
        dir: dir.join(ZAB_DIR),
        storage: Arc::clone(logs.storage()),
        zab: zab_settings::settings(config),
        links: (!alone || links.listener.is_some()).then_some(links),
        schema: Arc::new(OptionsTables),
        settings: zab_settings::controller_settings(config),
        open: zab_settings::open_limits(config),
        mutation_windows: Windows::of(
            config.controller_quota_window_num,
            config.controller_quota_window_size_seconds,
        ),
        snapshot_after_bytes: u64::try_from(config.metadata_log_max_record_bytes_between_snapshots)
            .unwrap_or(u64::MAX),
        metrics: Arc::clone(metrics),
    })
}

/// The options with what metadata says was changed while running.
fn dynamic(config: &BrokerConfig, image: &MetadataImage, me: NodeId) -> BrokerConfig {
    config.with_dynamic(
        image.configs(ConfigResourceType::Broker, ""),
        image.configs(ConfigResourceType::Broker, &me.to_string()),
    )
}

fn start_repairs(
    node: &Arc<Node>,
    fetchers: &Arc<ReplicaFetchers>,
) -> Result<JoinHandle<()>, BrokerError> {
    let (node, fetchers, runtime) = (
        Arc::clone(node),
        Arc::clone(fetchers),
        tokio::runtime::Handle::current(),
    );
    let thread = std::thread::Builder::new().name("log-repairs".into());
    let spawned = thread.spawn(move || repairs::run(&node, &fetchers, &runtime));
    spawned.map_err(BrokerError::Thread)
}

/// The flushers of each directory, and the maintenance of all; the one that acts on failures of directories.
fn start_threads(
    node: &Arc<Node>,
    stop: &Arc<MaintenanceStop>,
) -> Result<Vec<JoinHandle<()>>, BrokerError> {
    let mut threads = Vec::new();
    let mut spawn = |name: &str, life: Box<dyn FnOnce() + Send>| -> Result<(), BrokerError> {
        let thread = std::thread::Builder::new().name(name.into());
        threads.push(thread.spawn(life).map_err(BrokerError::Thread)?);
        Ok(())
    };
    for place in node.partitions.log_dirs().places() {
        let (flusher, metrics) = (Arc::clone(&place.flusher), Arc::clone(&node.metrics));
        spawn("log-flusher", Box::new(move || flusher.run(&metrics)))?;
        let (node, place, stop) = (Arc::clone(node), place.clone(), Arc::clone(stop));
        let probes = move || disk_monitor::run_probes(&node, &place, &stop);
        spawn("log-dir-probe", Box::new(probes))?;
    }
    let partitions = Arc::clone(&node.partitions);
    spawn("log-maker", Box::new(move || partitions.maker().run()))?;
    let partitions = Arc::clone(&node.partitions);
    spawn(
        "log-dir-failures",
        Box::new(move || log_dirs::handle_failures(&partitions)),
    )?;
    let threads_of_mover = node.config().num_replica_alter_log_dirs_threads;
    let threads_of_mover = threads_of_mover.and_then(|count| usize::try_from(count).ok());
    let runtime = tokio::runtime::Handle::current();
    for _ in 0..threads_of_mover.unwrap_or(node.partitions.log_dirs().places().len()) {
        let (node, runtime) = (Arc::clone(node), runtime.clone());
        spawn(
            "log-mover",
            Box::new(move || node.partitions.mover().run(&node, &runtime)),
        )?;
    }
    let (watched, stopping) = (Arc::clone(node), Arc::clone(stop));
    let watchdog = move || disk_monitor::run(&watched, &runtime, &stopping);
    spawn("log-dir-health", Box::new(watchdog))?;
    let (watched, stopping) = (Arc::clone(node), Arc::clone(stop));
    spawn(
        "log-dir-space",
        Box::new(move || space_watch::run(&watched, &stopping)),
    )?;
    let (node, stop) = (Arc::clone(node), Arc::clone(stop));
    spawn(
        "log-maintenance",
        Box::new(move || maintenance::run(&node, &stop)),
    )?;
    Ok(threads)
}

impl Broker {
    /// Resolves when the metadata or the logs cannot go on (their disk failed): the node must stop.
    pub async fn failed(&self) -> String {
        tokio::select! {
            biased;
            why = self.node.partitions.log_dirs().failed() => why,
            stopped = self.metadata.stopped() => match stopped {
                Some(error) => error.to_string(),
                None => "the metadata service has stopped".to_owned(),
            },
        }
    }
}
