//! This node's membership in the ensemble. One thread owns the ZAB peer, the peer connections and the metadata images, and accepts commands
//! from the rest of the node.
//!
//! The peer connections run as tasks on the same thread, so handling a message and sending the result wakes no other thread.
//!
//! Any node accepts any command. The thread sends it to the leader, which may be this node, and responds once the decision has been applied
//! locally, so clients read their own writes. `driver` is the thread, `decisions` is its leader role, `requests` holds the commands
//! awaiting the leader, `log_writer` persists the log, and `snapshots` bounds its size.
//!
//! If the disk fails or a record contradicts the image, the thread stops permanently, and `MetadataHandle::stopped` returns the reason.

pub mod balance_status;
mod decisions;
mod disconnected;
mod driver;
mod handovers;
mod leader_requests;
mod log_writer;
mod outage;
mod peer_connections;
mod peer_formats;
mod preview;
mod published_state;
mod requests;
mod snapshots;
mod thread;
pub mod view;
mod waiting;

use std::collections::VecDeque;
use std::path::PathBuf;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Instant;

use arc_swap::{ArcSwap, ArcSwapOption};
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot, watch};
use uuid::Uuid;

use self::disconnected::LostServers;
use self::driver::{Driver, Response};
pub use self::handovers::HandoverRequest;
pub use self::leader_requests::{AddVoter, Quorum, QuorumMember, RemoveVoter};
use self::leader_requests::{LeaderRequest, LeaderResponse, Relayed};
use self::log_writer::{LogWriter, Written};
use self::outage::Outage;
use self::requests::Requests;
use self::snapshots::Snapshots;
pub use self::waiting::{Contact, Waiting};
use crate::lease::HeldLease;
use crate::wakeup_relay::WakeupRelay;
use crate::zab_link::{LinkError, LinkEvent, LinkOptions};
use dohle_base::disk::storage::Storage;
use dohle_base::error::ErrorCode;
use dohle_base::memory::{Purpose, budget};
use dohle_base::metrics::Metrics;
use dohle_base::rate_windows::Windows;
use dohle_base::small_map::SmallMap;
use dohle_base::types::{NodeId, Zxid};
use dohle_controller::command::ApiError;
use dohle_controller::lease::Lease;
use dohle_controller::records::Record;
use dohle_controller::sessions::Sessions;
use dohle_controller::snapshot::{RecordsError, decode_records};
use dohle_controller::{Command, ConfigSchema, MetadataDelta, MetadataImage, Reply, Settings};
use dohle_host::monotonic_clock;
use dohle_host::supervisor::Supervisor;
use dohle_security::token_bucket::Buckets;
use dohle_zab::founding::{self, Conflict};
use dohle_zab::{self as zab, EnsembleError, Peer, PeerOptions, Status, Voters};
use dohle_zab_log::{Opened, ZabLog, ZabLogError};

/// The capacity of the thread's queue. Senders wait when it is full.
const QUEUED_MESSAGES: usize = 4096;
/// The number of commands that can queue while the limit on open requests is reached.
const MAX_QUEUED_REQUESTS: usize = 64;
const QUEUED_TOOLS: usize = 128;
/// A command fails if no leader has replied within this time. Clients that specify a shorter timeout get their response sooner.
const RESPONSE_TIMEOUT_MS: i64 = 30_000;

/// The configuration of the metadata thread.
pub struct ZabPeerOptions {
    pub node: NodeId,
    /// The initial voters of a new ensemble.
    pub voters: Voters,
    /// The directory id of this node's data.
    pub directory: Option<Uuid>,
    /// `cluster.id`.
    pub wanted_cluster: Option<String>,
    /// The cluster id recorded in any of the node's log directories.
    pub cluster_id: Option<String>,
    /// `<first log directory>/zab`.
    pub dir: PathBuf,
    pub storage: Arc<dyn Storage>,
    pub schema: Arc<dyn ConfigSchema + Send + Sync>,
    pub settings: Settings,
    pub zab: zab::Settings,
    /// `None` for a single-node ensemble that no other node will join.
    pub links: Option<LinkOptions>,
    /// Limits on this node's pending requests.
    pub open: OpenLimits,
    /// The windows of the quota on partition creations and deletions.
    pub mutation_windows: Windows,
    /// A log shorter than this is not worth a snapshot.
    pub snapshot_after_bytes: u64,
    pub metrics: Arc<Metrics>,
}

/// `ensemble.open.requests` and `ensemble.request.max.bytes`. Callers wait while the number of open requests is at its limit. A command that exceeds
/// the size limit is rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OpenLimits {
    pub requests: usize,
    pub request_bytes: usize,
}

impl Default for OpenLimits {
    fn default() -> Self {
        Self {
            requests: 4096,
            request_bytes: 8 << 20,
        }
    }
}

/// Receives every change in order, before the requesters get their replies. It is called on the metadata thread, so slow work must be done elsewhere.
pub trait MetadataListener: Send {
    fn on_change(&mut self, image: &Arc<MetadataImage>, delta: &MetadataDelta);
}

impl<F: FnMut(&Arc<MetadataImage>, &MetadataDelta) + Send> MetadataListener for F {
    fn on_change(&mut self, image: &Arc<MetadataImage>, delta: &MetadataDelta) {
        self(image, delta);
    }
}

#[derive(Debug, thiserror::Error)]
pub enum ZabPeerError {
    #[error(transparent)]
    Log(#[from] ZabLogError),
    #[error(transparent)]
    Ensemble(#[from] EnsembleError),
    #[error(transparent)]
    Link(#[from] LinkError),
    #[error(transparent)]
    Conflict(#[from] Conflict),
    /// The log is intact, but its records are invalid.
    #[error("the metadata at zxid {0:#x} cannot be applied: {1}")]
    Records(Zxid, RecordsError),
    #[error("cannot start the metadata thread: {0}")]
    Thread(std::io::Error),
}

/// Why a command got no reply. Unless noted otherwise, the command may still have taken effect.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SubmitError {
    #[error("the node is shutting down")]
    Closed,
    #[error("timed out waiting for the ensemble leader")]
    TimedOut,
    #[error("the ensemble leader runs an incompatible release")]
    Misunderstood,
    /// The command had no effect.
    #[error("Unable to perform excessively large batch operation.")]
    TooLarge,
    /// The command had no effect.
    #[error(
        "Node {0} was last seen running an older release that does not support this operation. Upgrade or unregister the node."
    )]
    TooOld(NodeId),
    #[error("the metadata can no longer be changed: {0}")]
    Failed(Arc<str>),
}

impl From<SubmitError> for ApiError {
    /// A closing node will not stay the controller, so NOT_CONTROLLER sends the client to another node.
    fn from(error: SubmitError) -> Self {
        let code = match &error {
            SubmitError::Closed => ErrorCode::NotController,
            SubmitError::TimedOut => ErrorCode::RequestTimedOut,
            SubmitError::Misunderstood => ErrorCode::UnknownServerError,
            SubmitError::TooLarge => ErrorCode::PolicyViolation,
            SubmitError::TooOld(_) => ErrorCode::UnsupportedVersion,
            SubmitError::Failed(_) => ErrorCode::KafkaStorageError,
        };
        ApiError::new(code, error.to_string())
    }
}

/// The ensemble state that is published to other threads.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Shown {
    pub leader: Option<NodeId>,
    pub epoch: u32,
    /// This node has caught up with a leader at least once.
    pub joined: bool,
}

/// The shared handle to the metadata.
#[derive(Debug, Clone)]
pub struct MetadataHandle {
    image: Arc<ArcSwap<MetadataImage>>,
    queue: mpsc::Sender<Message>,
    driver_requests: mpsc::Sender<DriverRequest>,
    state: watch::Receiver<State>,
    shown: watch::Receiver<Shown>,
    status: Arc<published_state::Watched>,
    waiting: Arc<ArcSwapOption<Waiting>>,
    lost: Arc<LostServers>,
    tools: Arc<tokio::sync::Mutex<mpsc::Receiver<std::net::TcpStream>>>,
    handovers: Arc<tokio::sync::Mutex<mpsc::Receiver<Relayed>>>,
    lease: Arc<HeldLease>,
    thread: Arc<Mutex<Option<JoinHandle<()>>>>,
    /// The runtime of the metadata thread.
    pub runtime: tokio::runtime::Handle,
    supervisor: Supervisor,
    incarnation: Uuid,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum State {
    Running,
    Closed,
    Failed(Arc<str>),
}

type Waiter = oneshot::Sender<Result<LeaderResponse, SubmitError>>;

/// A request that the thread accepts only while it is below its limit on open requests.
enum DriverRequest {
    Leader(Box<LeaderRequest>, Waiter),
    /// After the reply, reads reflect everything that was committed before this request.
    Sync(oneshot::Sender<Result<(), SubmitError>>),
}

/// A message to the metadata thread.
enum Message {
    Link(LinkEvent),
    Written(Written),
    SnapshotWritten(Zxid, std::io::Result<u64>),
    /// A snapshot that was taken for a learner that is far behind.
    SnapshotTaken(Zxid, Vec<u8>),
    Attach(Box<dyn MetadataListener>, oneshot::Sender<()>),
    Status(oneshot::Sender<Status>),
    Close,
}

impl MetadataHandle {
    /// An immutable snapshot of everything that is committed and locally applied.
    pub fn image(&self) -> Arc<MetadataImage> {
        self.image.load_full()
    }

    /// Like `image`, without a change of the reference count.
    pub fn peek_image(&self) -> arc_swap::Guard<Arc<MetadataImage>> {
        self.image.load()
    }

    /// The ZAB leader, as far as this node knows.
    pub fn leader(&self) -> Option<NodeId> {
        self.shown.borrow().leader
    }

    /// Whether a node has just disconnected, which the metadata may not reflect yet.
    pub fn has_lost(&self, node: NodeId) -> bool {
        self.lost.is_lost(node, monotonic_clock)
    }

    /// All nodes for which `has_lost` is true.
    pub fn lost_servers(&self) -> Vec<NodeId> {
        self.lost.all(monotonic_clock)
    }

    /// The next Kafka client that connects to the ensemble's port, or `None` once the peer has stopped.
    pub async fn next_tool(&self) -> Option<std::net::TcpStream> {
        self.tools.lock().await.recv().await
    }

    /// The total number of times that any node was lost, however briefly.
    pub fn losses(&self) -> u64 {
        self.lost.losses()
    }

    #[cfg(any(test, feature = "test-hooks"))]
    pub fn drop_connection(&self, node: NodeId) {
        self.lost.lose(node, monotonic_clock());
        self.lost.find(node);
    }

    /// The lease on which responses about locally led partitions depend.
    pub fn lease(&self) -> &Arc<HeldLease> {
        &self.lease
    }

    /// The epoch of the leader that this node knows.
    pub fn epoch(&self) -> u32 {
        self.shown.borrow().epoch
    }

    /// The peer's most recently published status.
    pub fn last_status(&self) -> Option<Arc<Status>> {
        self.status.last()
    }

    /// Whether `node` has been a voter at any time since this node started.
    pub fn has_seen_vote(&self, node: NodeId) -> bool {
        self.status.has_seen_vote(node)
    }

    /// Why this node has no leader, and which voters it waits for. `None` while it has a leader.
    pub fn waiting(&self) -> Option<Arc<Waiting>> {
        self.waiting.load_full()
    }

    /// Whether the cluster considers this node alive.
    pub fn contact(&self) -> Contact {
        if self.waiting().is_some_and(|waiting| waiting.is_cut_off) {
            return Contact::Lost;
        }
        let image = self.image();
        let mut brokers = image.brokers();
        let own = brokers.find(|broker| broker.incarnation == self.incarnation);
        match own.is_some_and(|broker| broker.fenced) {
            true => Contact::Fenced,
            false => Contact::Kept,
        }
    }

    /// The incarnation id with which this process registers as a broker.
    pub fn incarnation(&self) -> Uuid {
        self.incarnation
    }

    /// Waits until this node is up to date with a leader for the first time.
    pub async fn joined(&self) -> Result<Arc<MetadataImage>, SubmitError> {
        let mut shown = self.shown.clone();
        let joined = shown.wait_for(|shown| shown.joined).await.is_ok();
        if joined {
            Ok(self.image())
        } else {
            Err(self.why_stopped().await)
        }
    }

    /// Subscribes the listener to all changes. Its first call covers the whole current image.
    pub async fn attach(
        &self,
        listener: impl MetadataListener + 'static,
    ) -> Result<(), SubmitError> {
        let message = |reply| Message::Attach(Box::new(listener), reply);
        self.call(&self.queue, message).await
    }

    /// Returns once this node has applied the result, or knows that the command changed nothing.
    pub fn submit(&self, command: Command) -> BoxFuture<'_, Result<Reply, SubmitError>> {
        Box::pin(async move {
            if let Some(node) = self.image().too_old_for(&command) {
                return Err(SubmitError::TooOld(node));
            }
            match self
                .call_leader(LeaderRequest::Command(command, None))
                .await?
            {
                LeaderResponse::Reply(reply) => Ok(reply),
                _ => Err(SubmitError::Misunderstood),
            }
        })
    }

    /// The ensemble, as its leader sees it.
    pub async fn describe_quorum(&self) -> Result<Quorum, SubmitError> {
        Ok(self.quorum_and_clock().await?.0)
    }

    /// Returns once the change is committed.
    pub async fn add_voter(&self, voter: AddVoter) -> Result<(), ApiError> {
        self.change_voters(LeaderRequest::AddVoter(voter)).await
    }

    pub async fn remove_voter(&self, voter: RemoveVoter) -> Result<(), ApiError> {
        self.change_voters(LeaderRequest::RemoveVoter(voter)).await
    }

    async fn change_voters(&self, request: LeaderRequest) -> Result<(), ApiError> {
        match self.call_leader(request).await? {
            LeaderResponse::VotersChanged(changed) => changed,
            _ => Err(SubmitError::Misunderstood.into()),
        }
    }

    async fn call_leader(&self, request: LeaderRequest) -> Result<LeaderResponse, SubmitError> {
        self.call(&self.driver_requests, |answer| {
            DriverRequest::Leader(Box::new(request), answer)
        })
        .await?
    }

    /// Returns once this node has applied everything that was committed anywhere before the call.
    pub fn sync(&self) -> BoxFuture<'_, Result<(), SubmitError>> {
        Box::pin(async move {
            self.call(&self.driver_requests, DriverRequest::Sync)
                .await?
        })
    }

    pub async fn status(&self) -> Result<Status, SubmitError> {
        self.call(&self.queue, Message::Status).await
    }

    async fn call<M, T>(
        &self,
        queue: &mpsc::Sender<M>,
        message: impl FnOnce(oneshot::Sender<T>) -> M,
    ) -> Result<T, SubmitError> {
        let (to, answered) = oneshot::channel();
        // Enqueue on the first poll, regardless of the task's tokio budget. Commands that are submitted in sequence without waiting are then
        // decided in that order.
        let sent = tokio::task::unconstrained(queue.send(message(to))).await;
        if sent.is_err() {
            return Err(self.why_stopped().await);
        }
        match answered.await {
            Ok(answer) => Ok(answer),
            Err(_) => Err(self.why_stopped().await),
        }
    }

    /// Call only when the thread has exited or is about to.
    fn why_stopped(&self) -> BoxFuture<'_, SubmitError> {
        Box::pin(async move { self.stopped().await.unwrap_or(SubmitError::Closed) })
    }

    /// Waits until the metadata thread stops. Returns its error, or `None` if it was closed.
    pub async fn stopped(&self) -> Option<SubmitError> {
        let mut state = self.state.clone();
        let state = state.wait_for(|state| *state != State::Running).await;
        match state.as_deref() {
            Ok(State::Failed(reason)) => Some(SubmitError::Failed(reason.clone())),
            _ => None,
        }
    }

    /// Supervises the tasks and threads of this node.
    pub fn supervisor(&self) -> &Supervisor {
        &self.supervisor
    }

    /// Stops the thread and waits for it. If there is a leader, earlier commands complete first.
    pub async fn close(&self) {
        if self.queue.send(Message::Close).await.is_ok() {
            self.stopped().await;
        }
        let thread = self.thread.lock().take();
        if let Some(thread) = thread {
            // The thread has reported that it is done, so the join is immediate.
            let _ = thread.join();
        }
    }

    /// Starts to close the metadata service without waiting, for callers that cannot await.
    pub fn begin_close(&self) {
        let _ = self.queue.try_send(Message::Close);
    }
}

/// Stops the thread if `start` is cancelled. The driver holds senders of its own queue, so the queue never closes.
struct CloseOnCancel<'a>(Option<&'a mpsc::Sender<Message>>);

impl Drop for CloseOnCancel<'_> {
    fn drop(&mut self) {
        if let Some(queue) = self.0 {
            let _ = queue.try_send(Message::Close);
        }
    }
}

/// Compares the stored voters with the configured ones.
fn compare_voters(peer: &Peer, options: &ZabPeerOptions) -> Result<(), Conflict> {
    let voters = peer.voters();
    if options.links.is_none() {
        return founding::can_be_alone(options.node, voters);
    }
    // Without `ensemble.voters`, the list contains only this node, with no address.
    let names_places = options
        .voters
        .iter()
        .all(|(_, named)| !named.host.is_empty());
    if names_places && founding::are_strangers(&options.voters, voters) {
        dohle_base::warn!(
            "ensemble.voters lists {}, but this node's disk belongs to a cluster{} with the voters {voters}. The node stays in the cluster recorded on its disk, unless the nodes in ensemble.voters belong to a different cluster. If this is the wrong disk, stop the node and attach the right one \
             (set cluster.id to reject disks from other clusters). If the voters have changed, update ensemble.voters",
            options.voters,
            peer.cluster_id()
                .map(|id| format!(" ({id})"))
                .unwrap_or_default(),
        );
    }
    Ok(())
}

/// The cluster mark, if the log has it. Only the first proposals and short ones are searched: a new cluster writes the mark at the start, and an upgraded
/// cluster writes it in a proposal of its own.
fn founding_in(proposals: &[zab::Proposal]) -> Option<u64> {
    const FIRST: usize = 8;
    const SHORT_BYTES: usize = 128;
    let changes = proposals
        .iter()
        .filter(|proposal| proposal.kind == zab::ProposalKind::Data);
    let mut records = changes
        .enumerate()
        .filter(|(index, entry)| *index < FIRST || entry.payload.len() <= SHORT_BYTES)
        .flat_map(|(_, entry)| decode_records(&entry.payload).unwrap_or_default());
    records.find_map(|record| match record {
        Record::Cluster(cluster) => cluster.founding,
        _ => None,
    })
}

/// Reads the metadata from disk, connects to the peers, and starts taking part in the ensemble. Blocks on disk I/O, for a few milliseconds if
/// there is little to read. A new ensemble bootstraps a new cluster.
pub async fn start(options: ZabPeerOptions) -> Result<MetadataHandle, ZabPeerError> {
    let Opened {
        mut log,
        recovered,
        snapshot,
    } = ZabLog::open(options.storage.clone(), &options.dir, rand::random())?;
    let committed = match &snapshot {
        Some(body) => MetadataImage::from_snapshot(body, recovered.snapshot)
            .map_err(|error| ZabPeerError::Records(recovered.snapshot, error))?,
        None => MetadataImage::default(),
    };
    let snapshot_bytes = snapshot.map_or(0, |body| body.len() as u64);
    let incarnation = Uuid::new_v4();
    let cluster_id = Some(committed.cluster_id()).filter(|id| !id.is_empty());
    let cluster_id = cluster_id.map(str::to_owned);
    // Use the log's cluster mark only if this node has joined before. Otherwise the first records of its log may not have been committed.
    let founding = options.cluster_id.as_ref().and_then(|_| {
        committed
            .founding()
            .or_else(|| founding_in(&recovered.proposals))
    });
    let peer_options = PeerOptions {
        directory: options.directory,
        cluster_id: cluster_id.clone().or_else(|| options.cluster_id.clone()),
        wanted_cluster: options.wanted_cluster.clone(),
        asks: true,
        settings: options.zab.clone(),
        seed: rand::random(),
        ..PeerOptions::new(options.node, options.voters.clone())
    };
    let suspected_loss = log.track_extent(&recovered)?;
    let mut peer = Peer::new(peer_options, recovered)?;
    peer.enable_checks(suspected_loss, log.take_earlier_digests());
    peer.announce_format(dohle_controller::releases::NEWEST);
    compare_voters(&peer, &options)?;

    let (queue, messages) = mpsc::channel(QUEUED_MESSAGES);
    let (driver_requests, incoming) = mpsc::channel(MAX_QUEUED_REQUESTS);
    let (state_sender, state) = watch::channel(State::Running);
    let (shown_sender, shown) = watch::channel(Shown::default());
    let lost = Arc::new(LostServers::default());
    let (tools_sender, tools) = mpsc::channel(QUEUED_TOOLS);
    let (handovers_sender, handovers) = mpsc::channel(handovers::QUEUED_HANDOVERS);
    let lease = Arc::new(match &options.links {
        Some(_) => HeldLease::none(),
        None => HeldLease::default(),
    });
    let session_timeout_ms = i64::try_from(options.zab.session_timeout_ms).unwrap_or(i64::MAX);
    let image: Arc<ArcSwap<MetadataImage>> = Arc::default();
    let status: Arc<published_state::Watched> = Arc::default();
    let waiting: Arc<ArcSwapOption<Waiting>> = Arc::default();
    image.store(Arc::new(committed.clone()));
    let on_written = {
        let queue = queue.clone();
        move |written| {
            // A closed peer no longer needs the notification.
            let _ = queue.blocking_send(Message::Written(written));
        }
    };
    let supervisor = Supervisor::default();
    let log = LogWriter::start(
        log,
        Arc::clone(&options.metrics),
        supervisor.clone(),
        on_written,
    )
    .map_err(ZabPeerError::Thread)?;
    let mut sessions = Sessions::default();
    sessions.on_connected(options.node, incarnation);
    let driver = Driver {
        peer,
        incarnation,
        log,
        links: None,
        outbound: SmallMap::new(),
        hellos: SmallMap::new(),
        formats: peer_formats::PeerFormats::default(),
        are_links_checked: false,
        violations: dohle_host::log_limit::LogLimit::seldom(),
        started: Instant::now(),
        speculative: MetadataImage::default(),
        buckets: Buckets::new(options.mutation_windows),
        committed,
        proposed: VecDeque::new(),
        requests: Requests::new(options.open),
        syncs: Default::default(),
        sessions,
        lease: Lease::of_session(session_timeout_ms),
        held: Arc::clone(&lease),
        leader: None,
        published: Arc::clone(&image),
        shown: shown_sender,
        lost: Arc::clone(&lost),
        tools: tools_sender,
        handovers: handovers_sender,
        listener: None,
        looking_since: Some(Instant::now()),
        outage: Outage::default(),
        status: Arc::clone(&status),
        waiting: Arc::clone(&waiting),
        refusals: SmallMap::new(),
        status_due: dohle_base::state_machine::Tick(0),
        snapshots: Snapshots::new(
            options.snapshot_after_bytes.max(snapshot_bytes),
            queue.downgrade(),
            supervisor.clone(),
        ),
        cluster_known: cluster_id.is_some(),
        founding,
        must_skip_producer_ids: false,
        diverged_from: None,
        has_ever_joined: false,
        early_unclean: Default::default(),
        memory: budget().charge(Purpose::Metadata, 0),
        scratch: Default::default(),
        unsent_responses: Vec::new(),
        relay: WakeupRelay::start(&supervisor, Response::send_reply)
            .map_err(ZabPeerError::Thread)?,
        closing: None,
        supervisor: supervisor.clone(),
        options,
    };
    let runtime = driver::runtime().map_err(ZabPeerError::Thread)?;
    let (events, handle) = (queue.clone(), runtime.handle().clone());
    let (linked_sender, linked) = oneshot::channel();
    let channels = thread::Channels {
        events,
        messages,
        incoming,
        linked_sender,
        state_sender,
    };
    let thread = thread::start(runtime, driver, channels).map_err(ZabPeerError::Thread)?;
    // A thread that panicked is reported as stopped.
    let mut guard = CloseOnCancel(Some(&queue));
    if let Ok(linked) = linked.await {
        linked?;
    }
    guard.0 = None;
    drop(guard);
    Ok(MetadataHandle {
        runtime: handle,
        supervisor,
        image,
        queue,
        driver_requests,
        state,
        shown,
        status,
        waiting,
        lost,
        tools: Arc::new(tokio::sync::Mutex::new(tools)),
        handovers: Arc::new(tokio::sync::Mutex::new(handovers)),
        lease,
        thread: Arc::new(Mutex::new(Some(thread))),
        incarnation,
    })
}

#[cfg(test)]
mod tests;
