//! Reads the metadata from disk, and starts the metadata thread and its log writer.

use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot, watch};
use uuid::Uuid;

use super::driver::{self, Clock, Driver, Io};
use super::handovers::QUEUED_HANDOVERS;
use super::host::NodeHost;
use super::log_writer::LogWriter;
use super::published_state::Watched;
use super::publisher::Publisher;
use super::reporter::Reporter;
use super::snapshots::SnapshotThreads;
use super::{Message, MetadataHandle, State, Waiter, ZabPeerError, ZabPeerOptions, thread};
use crate::lease::HeldLease;
use crate::wakeup_relay::WakeupRelay;
use dohle_base::cluster_format::ClusterFormat;
use dohle_base::small_map::SmallMap;
use dohle_host::supervisor::Supervisor;
use dohle_member::leader_requests::Relayed;
use dohle_member::{Member, MemberOptions, Response, Stored};
use dohle_zab::{Peer, founding};
use dohle_zab_log::{Opened, ZabLog};

/// The capacity of the thread's queue. Senders wait when it is full.
const QUEUED_MESSAGES: usize = 4096;
/// The number of commands that can queue while the limit on open requests is reached.
const MAX_QUEUED_REQUESTS: usize = 64;
const QUEUED_TOOLS: usize = 128;

/// Stops the thread if `start` is cancelled. The driver holds senders of its own queue, so the queue never closes.
struct CloseOnCancel<'a>(Option<&'a mpsc::Sender<Message>>);

impl Drop for CloseOnCancel<'_> {
    fn drop(&mut self) {
        if let Some(queue) = self.0 {
            let _ = queue.try_send(Message::Close);
        }
    }
}

fn warn_of_other_voters(peer: &Peer, options: &ZabPeerOptions) {
    let voters = peer.voters();
    // Without `ensemble.voters`, the list contains only this node, with no address.
    let has_addresses = options.voters.iter().all(|(_, it)| !it.host.is_empty());
    if options.links.is_some() && has_addresses && founding::are_strangers(&options.voters, voters)
    {
        dohle_base::warn!(
            "ensemble.voters lists {}, but this node's disk belongs to a cluster{} with the voters {voters}. The node stays in the cluster recorded on its disk, unless the nodes in ensemble.voters belong to a different cluster. If this is the wrong disk, stop the node and attach the right one \
             (set cluster.id to reject disks from other clusters). If the voters have changed, update ensemble.voters",
            options.voters,
            peer.cluster_id()
                .map(|id| format!(" ({id})"))
                .unwrap_or_default(),
        );
    }
}

fn recover(
    options: &ZabPeerOptions,
    incarnation: Uuid,
    status: Arc<Watched>,
) -> Result<(Member<NodeHost>, ZabLog), ZabPeerError> {
    let Opened {
        mut log,
        recovered,
        snapshot,
    } = ZabLog::open(options.storage.clone(), &options.dir, rand::random())?;
    let stored = Stored {
        suspected_loss: log.track_extent(&recovered)?,
        earlier_digests: log.take_earlier_digests(),
        recovered,
        snapshot,
    };
    let listener = options.links.as_ref().and_then(|it| it.listener.as_ref());
    let own = listener.zip(options.voters.get(options.node));
    let member_options = MemberOptions {
        node: options.node,
        incarnation,
        voters: options.voters.clone(),
        directory: options.directory,
        wanted_cluster: options.wanted_cluster.clone(),
        cluster_id: options.cluster_id.clone(),
        has_peers: options.links.is_some(),
        listens_as_named: own.is_some_and(|(at, own)| at.host == own.host && at.port == own.port),
        settings: options.settings.clone(),
        zab: options.zab.clone(),
        open: options.open,
        mutation_windows: options.mutation_windows,
        snapshot_after_bytes: options.snapshot_after_bytes,
        first_format: ClusterFormat::Current,
    };
    let host = NodeHost {
        schema: Arc::clone(&options.schema),
        status,
        metrics: Arc::clone(&options.metrics),
    };
    let member = Member::recover(member_options, stored, host)
        .map_err(|failure| ZabPeerError::of(failure, &options.dir))?;
    warn_of_other_voters(member.peer(), options);
    Ok((member, log))
}

/// Also returns the receivers of `Io::tools` and `Io::handovers`.
fn start_io(
    log: ZabLog,
    publisher: Publisher,
    reporter: Reporter,
    queue: &mpsc::Sender<Message>,
) -> std::io::Result<(
    Io,
    mpsc::Receiver<std::net::TcpStream>,
    mpsc::Receiver<Relayed>,
)> {
    let (supervisor, written) = (Supervisor::default(), queue.clone());
    // A closed peer no longer needs the notification.
    let on_written = move |news| drop(written.blocking_send(Message::Written(news)));
    // The caller may have stopped waiting.
    let respond = |(waiter, response): (Waiter, Response)| drop(waiter.send(response));
    let (tools, tool_receiver) = mpsc::channel(QUEUED_TOOLS);
    let (handovers, handover_receiver) = mpsc::channel(QUEUED_HANDOVERS);
    let metrics = Arc::clone(&reporter.metrics);
    let io = Io {
        log: LogWriter::start(log, metrics, supervisor.clone(), on_written)?,
        snapshots: SnapshotThreads {
            queue: queue.downgrade(),
            supervisor: supervisor.clone(),
        },
        links: None,
        outbound: SmallMap::new(),
        tools,
        handovers,
        publisher,
        reporter,
        responses: Vec::new(),
        relay: WakeupRelay::start(&supervisor, respond)?,
        supervisor,
    };
    Ok((io, tool_receiver, handover_receiver))
}

/// Reads the metadata from disk, connects to the peers, and starts taking part in the ensemble. Blocks on disk I/O, for a few milliseconds if
/// there is little to read. A new ensemble bootstraps a new cluster.
pub async fn start(options: ZabPeerOptions) -> Result<MetadataHandle, ZabPeerError> {
    let (incarnation, status) = (Uuid::new_v4(), Arc::<Watched>::default());
    let (member, log) = recover(&options, incarnation, Arc::clone(&status))?;
    let lease = match options.links {
        Some(_) => HeldLease::none(),
        None => HeldLease::default(),
    };
    let publisher = Publisher::new(member.image().clone(), lease, Arc::clone(&status));
    let (queue, messages) = mpsc::channel(QUEUED_MESSAGES);
    let (io, tools, handovers) = start_io(log, publisher, Reporter::new(options.metrics), &queue)
        .map_err(ZabPeerError::Thread)?;
    let runtime = driver::runtime().map_err(ZabPeerError::Thread)?;
    let (driver_requests, incoming) = mpsc::channel(MAX_QUEUED_REQUESTS);
    let (state_sender, state) = watch::channel(State::Running);
    let handle = MetadataHandle {
        runtime: runtime.handle().clone(),
        supervisor: io.supervisor.clone(),
        image: Arc::clone(&io.publisher.image),
        queue: queue.clone(),
        driver_requests,
        state,
        shown: io.publisher.shown.subscribe(),
        status,
        lost: Arc::clone(&io.publisher.lost),
        tools: Arc::new(tokio::sync::Mutex::new(tools)),
        handovers: Arc::new(tokio::sync::Mutex::new(handovers)),
        lease: Arc::clone(&io.publisher.lease),
        thread: Arc::new(Mutex::new(None)),
        incarnation,
    };
    let driver = Driver {
        member,
        io,
        clock: Clock(Instant::now()),
        dir: options.dir,
        closing: None,
    };
    let (linked_sender, linked) = oneshot::channel();
    let channels = thread::Channels {
        links: options.links,
        events: queue.clone(),
        messages,
        incoming,
        linked_sender,
        state_sender,
    };
    let thread = thread::start(runtime, driver, channels).map_err(ZabPeerError::Thread)?;
    *handle.thread.lock() = Some(thread);
    // A thread that panicked is reported as stopped.
    let mut guard = CloseOnCancel(Some(&queue));
    if let Ok(linked) = linked.await {
        linked?;
    }
    guard.0 = None;
    Ok(handle)
}
