//! The metadata thread: drives the ZAB peer, executes its actions, and decides commands while this node is the leader.
//!
//! A command is decided against the speculative image (everything proposed so far), so commands do not wait for each other's flush or quorum. A
//! committed change is replayed into the committed image, passed to the listener (the broker's partitions), published, and only then acknowledged. A
//! response without records of its own still waits until the state that it was based on is committed. Command sequence numbers are replayed too, so a
//! new leader recognizes a resent command and does not decide it twice.
//!
//! The driver makes no decisions about the ensemble. It stops permanently if the disk fails or a record contradicts the image.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use arc_swap::{ArcSwap, ArcSwapOption};
use tokio::runtime::Runtime;
use tokio::sync::{mpsc, oneshot, watch};
use uuid::Uuid;

use super::decisions::{Scratch, encode_request};
use super::disconnected::LostServers;
use super::leader_requests::{LeaderResponse, Relayed};
use super::log_writer::{LogWriter, Written};
use super::outage::Outage;
use super::peer_formats::PeerFormats;
use super::requests::Requests;
use super::snapshots::Snapshots;
use super::{
    DriverRequest, Message, MetadataListener, RESPONSE_TIMEOUT_MS, Shown, SubmitError, Waiter,
    Waiting, ZabPeerError, ZabPeerOptions,
};
use crate::lease::HeldLease;
use crate::wakeup_relay::WakeupRelay;
use crate::zab_link::{Outbound, ZabLink};
use dohle_base::metrics::events::Event as MetricEvent;
use dohle_base::small_map::SmallMap;
use dohle_base::state_machine::Tick;
use dohle_base::types::{NodeId, PartitionId, TopicId, Zxid};
use dohle_controller::command::Reply;
use dohle_controller::configs::quorum::is_enabled_anywhere;
use dohle_controller::lease::Lease;
use dohle_controller::records::{Record, RequestRecord};
use dohle_controller::sessions::Sessions;
use dohle_controller::snapshot::decode_records;
use dohle_controller::{MetadataDelta, MetadataImage};
use dohle_host::clock::clock_with_sleep;
use dohle_host::log_limit::LogLimit;
use dohle_host::supervisor::Supervisor;
use dohle_security::token_bucket::Buckets;
use dohle_zab::{Event, Hello, Input, Peer, Proposal, ProposalKind, Ready};
use dohle_zab_log::ZabLogError;

/// The limits on the input that one round of the driver processes. The round's output is written and sent together, so it needs only one flush on
/// each node.
const ROUND_MESSAGES: usize = 4096;
const STATUS_INTERVAL_MS: i64 = 100;
/// How long a stopping node waits for replies to its pending requests.
const CLOSE_TIMEOUT_MS: i64 = 1000;

pub(super) struct Driver {
    pub(super) peer: Peer,
    pub(super) options: ZabPeerOptions,
    pub(super) supervisor: Supervisor,
    pub(super) incarnation: Uuid,
    pub(super) log: LogWriter,
    pub(super) links: Option<ZabLink>,
    /// The connections that have been reported to this thread.
    pub(super) outbound: SmallMap<NodeId, Outbound>,
    pub(super) lost: Arc<LostServers>,
    pub(super) tools: mpsc::Sender<std::net::TcpStream>,
    pub(super) handovers: mpsc::Sender<Relayed>,
    pub(super) started: Instant,
    pub(super) committed: MetadataImage,
    /// On the leader: the image with all its proposals applied.
    pub(super) speculative: MetadataImage,
    /// On the leader: the remaining controller mutation quota of each client.
    pub(super) buckets: Buckets,
    /// Local proposals that are not committed yet. Kept to avoid decoding them.
    pub(super) proposed: VecDeque<(Zxid, Vec<Record>, Instant)>,
    pub(super) requests: Requests<Waiter>,
    pub(super) syncs: Syncs,
    pub(super) sessions: Sessions,
    /// The lease on the partitions that this node leads, and the view of it that other threads read.
    pub(super) lease: Lease,
    pub(super) held: Arc<HeldLease>,
    /// The identities of the connected processes. A command is valid only for the process that sent it.
    pub(super) hellos: SmallMap<NodeId, Hello>,
    pub(super) formats: PeerFormats,
    /// Whether the connections have been checked since this node learned its cluster id.
    pub(super) are_links_checked: bool,
    pub(super) leader: Option<NodeId>,
    pub(super) published: Arc<ArcSwap<MetadataImage>>,
    pub(super) shown: watch::Sender<Shown>,
    pub(super) listener: Option<Box<dyn MetadataListener>>,
    pub(super) snapshots: Snapshots,
    pub(super) cluster_known: bool,
    /// The cluster mark from the log, available before the log is applied.
    pub(super) founding: Option<u64>,
    /// This leader has not issued producer ids yet, and did not bootstrap the cluster.
    pub(super) must_skip_producer_ids: bool,
    /// Set while the leader's snapshot is replacing a local history that diverged. Holds that leader's id.
    pub(super) diverged_from: Option<NodeId>,
    /// This node has joined at least once, so its other components have seen the metadata image.
    pub(super) has_ever_joined: bool,
    /// Unclean elections since this node joined, until the listener is attached. Registering a broker can cause them.
    pub(super) early_unclean: BTreeSet<(TopicId, PartitionId)>,
    /// Since when there has been no leader.
    pub(super) looking_since: Option<Instant>,
    pub(super) outage: Outage,
    /// The status that other threads read. It is updated only periodically, because building it has a cost.
    pub(super) status: Arc<super::published_state::Watched>,
    pub(super) status_due: Tick,
    pub(super) waiting: Arc<ArcSwapOption<Waiting>>,
    /// The last known reason why each node is not connected.
    pub(super) refusals: SmallMap<NodeId, String>,
    pub(super) violations: LogLimit,
    /// Covers the history and the image's entries. The listener charges the topics.
    pub(super) memory: dohle_base::memory::Lease,
    pub(super) scratch: Scratch,
    /// Responses that have not been sent yet.
    pub(super) unsent_responses: Vec<Response>,
    pub(super) relay: WakeupRelay<Response>,
    /// The deadline for closing, even if requests are still pending.
    pub(super) closing: Option<Tick>,
}

/// Callers that wait for reads to be up to date. Their requests are resent to each new leader.
#[derive(Default)]
pub(super) struct Syncs {
    last: u64,
    waiting: BTreeMap<u64, (SyncWaiter, Option<Zxid>, Tick)>,
}

impl Syncs {
    fn take(&mut self, due: impl Fn(Option<Zxid>, Tick) -> bool) -> Vec<SyncWaiter> {
        let waiting = std::mem::take(&mut self.waiting);
        let (taken, left): (BTreeMap<_, _>, _) = waiting
            .into_iter()
            .partition(|(_, (_, after, by))| due(*after, *by));
        self.waiting = left;
        taken.into_values().map(|(waiter, ..)| waiter).collect()
    }
}

type SyncWaiter = oneshot::Sender<Result<(), SubmitError>>;

/// The response to a request.
pub(super) enum Response {
    Answer(Waiter, Result<LeaderResponse, SubmitError>),
    Synced(SyncWaiter, Result<(), SubmitError>),
}

impl Response {
    pub(super) fn send_reply(self) {
        // The caller may have stopped waiting.
        match self {
            Response::Answer(waiter, answer) => drop(waiter.send(answer)),
            Response::Synced(waiter, synced) => drop(waiter.send(synced)),
        }
    }
}

/// A runtime whose tasks run only on this thread.
pub(super) fn runtime() -> std::io::Result<Runtime> {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
}

impl Driver {
    /// Runs until an error, or until the peer is closed and earlier requests have completed.
    pub(super) async fn run(
        &mut self,
        mut queue: mpsc::Receiver<Message>,
        mut incoming: mpsc::Receiver<DriverRequest>,
    ) -> Result<(), ZabPeerError> {
        self.peer.step(Input::Start, self.now());
        self.dial();
        self.advance()?;
        let alarm = tokio::time::sleep(Duration::ZERO);
        tokio::pin!(alarm);
        loop {
            if let Some(by) = self.closing
                && (self.requests.is_empty() && incoming.is_empty() || self.now() >= by)
            {
                return Ok(());
            }
            let due = self.started + Duration::from_millis(self.next_deadline().0);
            // A timer that fires early is harmless, so avoid resetting it on every iteration.
            if alarm.is_elapsed() || alarm.deadline() > due.into() {
                alarm.as_mut().reset(due.into());
            }
            tokio::select! {
                message = queue.recv() => match message {
                    Some(message) => self.handle(message)?,
                    None => return Ok(()),
                },
                Some(request) = incoming.recv(), if self.has_room() => self.on_driver_request(request),
                () = &mut alarm => {}
            }
            for _ in 0..ROUND_MESSAGES {
                match queue.try_recv() {
                    Ok(message) => self.handle(message)?,
                    Err(_) => break,
                }
            }
            while self.has_room()
                && let Ok(request) = incoming.try_recv()
            {
                self.on_driver_request(request);
            }
            self.advance()?;
        }
    }

    fn has_room(&self) -> bool {
        self.requests.has_room() && self.syncs.waiting.len() < self.options.open.requests
    }

    fn on_driver_request(&mut self, request: DriverRequest) {
        let deadline = self.now().plus_ms(RESPONSE_TIMEOUT_MS);
        match request {
            DriverRequest::Leader(leader_request, waiter) => {
                let payload = encode_request(self.incarnation, &leader_request, &mut self.scratch);
                if let Err(waiter) =
                    self.requests
                        .enqueue(*leader_request, payload, waiter, deadline)
                {
                    self.unsent_responses
                        .push(Response::Answer(waiter, Err(SubmitError::TooLarge)));
                }
            }
            DriverRequest::Sync(waiter) => {
                self.syncs.last += 1;
                let seq = self.syncs.last;
                self.syncs.waiting.insert(seq, (waiter, None, deadline));
                self.request_syncs(seq);
            }
        }
    }

    pub(super) fn now(&self) -> Tick {
        let since = self.started.elapsed().as_millis();
        Tick(u64::try_from(since).unwrap_or(u64::MAX))
    }

    fn next_deadline(&self) -> Tick {
        let deadlines = [
            self.next_lease_renewal(),
            self.requests.next_deadline(),
            self.sessions.next_deadline(self.now()),
            self.syncs.waiting.values().map(|(.., by)| *by).min(),
            self.closing,
        ];
        deadlines
            .into_iter()
            .flatten()
            .fold(self.peer.next_deadline(), Tick::min)
    }

    /// When to renew the lease. A node without peer connections needs no lease.
    fn next_lease_renewal(&self) -> Option<Tick> {
        self.links.as_ref()?;
        let left = self.lease.due().0.saturating_sub(clock_with_sleep().0);
        Some(Tick(self.now().0.saturating_add(left)))
    }

    fn request_lease(&mut self) {
        let now = clock_with_sleep();
        if self.links.is_none() || self.lease.due() > now {
            return;
        }
        self.syncs.last += 1;
        let sent = self.peer.sync(self.syncs.last);
        let number = sent.is_ok().then_some(self.syncs.last);
        self.lease.on_renewal_due(number, now);
    }

    fn handle(&mut self, message: Message) -> Result<(), ZabPeerError> {
        let now = self.now();
        match message {
            Message::Link(event) => return self.on_link(event),
            Message::Written(Written::Durable(receipt, log_bytes)) => {
                self.snapshots.log_bytes = log_bytes;
                self.peer.step(Input::Durable(receipt), now);
            }
            Message::Written(Written::Shortened(log_bytes)) => {
                self.snapshots.on_log_shortened(log_bytes);
            }
            Message::Written(Written::Failed(error)) => return Err(error.into()),
            Message::SnapshotWritten(zxid, written) => {
                if let Ok(bytes) = written {
                    self.options.metrics.zab_snapshot_written(bytes);
                }
                if self.snapshots.on_written(&written) {
                    self.log.after_snapshot(zxid);
                }
            }
            Message::SnapshotTaken(zxid, body) => {
                let body = body.into();
                self.peer.step(Input::SnapshotTaken { zxid, body }, now);
            }
            Message::Attach(mut listener, attached) => {
                let image = Arc::new(self.committed.clone());
                let mut delta = MetadataDelta::whole(&image);
                delta.unclean = std::mem::take(&mut self.early_unclean);
                listener.on_change(&image, &delta);
                self.listener = Some(listener);
                self.charge_memory();
                // The caller may have stopped waiting.
                let _ = attached.send(());
            }
            Message::Status(reply) => {
                let _ = reply.send(self.peer.status());
            }
            Message::Close => self.closing = Some(now.plus_ms(CLOSE_TIMEOUT_MS)),
        }
        Ok(())
    }

    /// Does all work that is currently due.
    fn advance(&mut self) -> Result<(), ZabPeerError> {
        let now = self.now();
        self.peer.step(Input::Tick, now);
        self.request_lease();
        loop {
            let idle = self.take_ready()?;
            let has_decided = self.decide_own()?;
            if idle && !has_decided {
                break;
            }
        }
        let expired = self.requests.expired(now).into_iter();
        self.unsent_responses
            .extend(expired.map(|waiter| Response::Answer(waiter, Err(SubmitError::TimedOut))));
        let expired = self.syncs.take(|_, by| by <= now).into_iter();
        self.unsent_responses
            .extend(expired.map(|waiter| Response::Synced(waiter, Err(SubmitError::TimedOut))));
        self.relay.send_all(&mut self.unsent_responses);
        let (image, schema) = (&self.committed, &self.options.schema);
        let has_quorum_acks =
            || is_enabled_anywhere(image, &schema.broker_config().unwrap_or_default());
        if self.snapshots.is_due(has_quorum_acks) && self.diverged_from.is_none() {
            let image = self.published.load_full();
            let voters = self.peer.voters_at(image.applied()).clone();
            let writer = self.log.before_snapshot();
            self.snapshots.begin(image, voters, writer);
        }
        self.show();
        Ok(())
    }

    /// Processes the peer's output. Returns true if there was none.
    pub(super) fn take_ready(&mut self) -> Result<bool, ZabPeerError> {
        self.recheck_connections();
        let ready = self.peer.ready();
        let idle = ready.is_empty();
        self.take(ready)?;
        Ok(idle)
    }

    fn take(&mut self, ready: Ready) -> Result<(), ZabPeerError> {
        for (to, message) in ready.send {
            if let Some(outbound) = self.outbound.get(&to) {
                outbound.send(&message);
            }
        }
        if let Some(leader) = self.peer.take_divergence() {
            self.diverged_from = Some(leader);
            self.options.metrics.metadata_damaged("diverged");
            self.log.quarantine(leader);
        }
        if let Some(persist) = ready.persist {
            self.log.persist(persist);
        }
        if let Some(snapshot) = ready.restore {
            self.restore(snapshot.zxid, &snapshot.body)?;
        }
        self.apply(ready.apply)?;
        for event in ready.events {
            if let Event::Refused(conflict) = event {
                return Err(conflict.into());
            }
            self.on_event(event);
        }
        for request in ready.requests {
            self.on_request(&request)?;
        }
        for (seq, zxid) in ready.synced {
            self.lease.on_answer(seq, zxid);
            if let Some((_, after, _)) = self.syncs.waiting.get_mut(&seq) {
                *after = Some(zxid);
            }
        }
        for answer in ready.answers {
            match minicbor::decode(&answer.payload) {
                Ok(reply) => self.on_answer(answer.seq, answer.after, reply),
                Err(error) => {
                    dohle_base::warn!("cannot decode a response from the ensemble leader: {error}")
                }
            }
        }
        if ready.wants_snapshot {
            self.snapshots.take(self.published.load_full());
        }
        self.release();
        Ok(())
    }

    fn on_event(&mut self, event: Event) {
        let now = self.now();
        match event {
            Event::Looking => {
                self.leader = None;
                self.looking_since.get_or_insert_with(Instant::now);
                self.forget_leader();
                self.sessions.on_led_by_another();
            }
            Event::Leading { epoch } => {
                dohle_base::info!(epoch, "this node is now the ensemble leader");
                self.leader = Some(self.options.node);
                self.on_elected();
                // Start from the committed image, which already includes the epoch's whole initial history.
                self.speculative = self.committed.clone();
                self.must_skip_producer_ids = !self.committed.cluster_id().is_empty();
                let missed = i64::try_from(self.options.zab.timeout_ms).unwrap_or(i64::MAX);
                let timeout = self.patience_ms();
                self.sessions
                    .on_leading(self.options.node, now, timeout, missed);
                self.request_syncs(0);
            }
            Event::Following { leader, epoch } => {
                dohle_base::info!(
                    leader = leader.0,
                    epoch,
                    "this node is now following the ensemble leader"
                );
                self.leader = Some(leader);
                self.on_elected();
                self.sessions.on_following(leader);
                self.request_syncs(0);
            }
            Event::LearnerConnected(node) => {
                if let Some(hello) = self.hellos.get(&node) {
                    self.sessions.on_learner(node, hello.incarnation);
                }
            }
            // The connection's own event has already reported this, including which side closed it.
            Event::LearnerClosed(_) => {}
            Event::LearnerSilent(node) => {
                dohle_base::warn!(
                    node = node.0,
                    "node session expired: no contact for broker.session.timeout.ms"
                );
                let left_ms = self.patience_ms() - self.session_timeout_ms();
                self.sessions.on_closed(node, now.plus_ms(left_ms));
            }
            Event::VotersChanged => {
                self.identify();
                self.dial();
            }
            // The caller has already turned this event into an error.
            Event::Refused(_) => {}
            Event::Violation { by, what } => {
                if let Some(unlogged) = self.violations.admit(Instant::now()) {
                    let node = by.0;
                    dohle_base::error!(
                        node,
                        unlogged,
                        "a peer violated the ensemble protocol: {what}"
                    );
                }
            }
        }
    }

    fn on_elected(&mut self) {
        self.lease.on_leader();
        if let Some(since) = self.looking_since.take() {
            self.options.metrics.zab_elected(since.elapsed());
        }
        self.forget_leader();
    }

    /// Discards the uncommitted decisions of a former leader. The pending requests are sent to the next leader.
    fn forget_leader(&mut self) {
        self.requests.on_leader_gone();
        self.proposed.clear();
        self.speculative = MetadataImage::default();
        for (_, after, _) in self.syncs.waiting.values_mut() {
            *after = None;
        }
    }

    /// Sends the sync requests from sequence number `from` onward.
    fn request_syncs(&mut self, from: u64) {
        for (seq, _) in self.syncs.waiting.range(from..) {
            // Without a leader, the requests are sent after the next election.
            let _ = self.peer.sync(*seq);
        }
    }

    fn apply(&mut self, proposals: Vec<Proposal>) -> Result<(), ZabPeerError> {
        if proposals.is_empty() {
            return Ok(());
        }
        let mut delta = MetadataDelta::default();
        self.snapshots.on_image(&self.committed);
        let mut answered = Vec::new();
        for proposal in &proposals {
            let zxid = proposal.zxid;
            let failed = |error| ZabPeerError::Records(zxid, error);
            let own = self.proposed.pop_front_if(|(own, ..)| *own == zxid);
            let records = match (own, proposal.kind) {
                (Some((_, records, since)), _) => {
                    self.options.metrics.zab_committed(since.elapsed());
                    records
                }
                (None, ProposalKind::Data) => decode_records(&proposal.payload).map_err(failed)?,
                (None, ProposalKind::Reconfig) => Vec::new(),
            };
            self.options
                .metrics
                .events()
                .emit(|| MetricEvent::MetadataRecords {
                    count: records.len(),
                    is_leader: self.peer.is_leading(),
                });
            self.committed
                .replay_all(zxid, &records, &mut delta)
                .map_err(|error| failed(error.into()))?;
            self.snapshots.on_image(&self.committed);
            answered.extend(records.into_iter().filter_map(|record| match record {
                Record::Request(request) => self.answer_of(request),
                _ => None,
            }));
        }
        if self.proposed.is_empty() && self.peer.is_leading() {
            // The images are equal, so let them share memory.
            self.speculative = self.committed.clone();
        }
        self.publish(&delta);
        self.learn_cluster();
        let answered = answered.into_iter();
        self.unsent_responses.extend(
            answered
                .map(|(waiter, reply)| Response::Answer(waiter, Ok(LeaderResponse::Reply(reply)))),
        );
        Ok(())
    }

    fn answer_of(&mut self, request: RequestRecord) -> Option<(Waiter, Reply)> {
        let own = request.node == self.options.node && request.incarnation == self.incarnation;
        let waiter = own.then(|| self.requests.on_committed(request.seq))??;
        Some((waiter, request.reply?))
    }

    fn charge_memory(&mut self) {
        self.memory
            .resize(self.peer.history_bytes() + self.committed.entry_bytes());
    }

    /// Every node counts the elections, because the new leader may fail before it is scraped.
    fn report_unclean(&mut self, elections: &BTreeSet<(TopicId, PartitionId)>) {
        self.options
            .metrics
            .count_unclean_elections(elections.len());
        if self.listener.is_none() {
            self.early_unclean.extend(elections);
        }
        if self.peer.is_leading() {
            let mut partitions = dohle_controller::cluster_events::Partitions::default();
            for (id, index) in elections {
                if let Some(topic) = self.committed.topic_by_id(*id) {
                    partitions.add(&topic.name, *index);
                }
            }
            dohle_base::warn!(%partitions, "unclean election; acknowledged records may be lost");
        }
    }

    fn publish(&mut self, delta: &MetadataDelta) {
        self.snapshots.on_delta(delta);
        // Earlier elections are history that a restart replays.
        if self.has_ever_joined && !delta.unclean.is_empty() {
            self.report_unclean(&delta.unclean);
        }
        self.charge_memory();
        let image = Arc::new(self.committed.clone());
        if let Some(listener) = self.listener.as_mut().filter(|_| !delta.is_empty()) {
            listener.on_change(&image, delta);
        }
        self.published.store(image);
    }

    /// Replaces all applied state with the leader's snapshot.
    fn restore(&mut self, zxid: Zxid, body: &[u8]) -> Result<(), ZabPeerError> {
        if self.diverged_from.take().is_some() && self.has_ever_joined {
            // Require a restart: partitions and coordinators have already acted on the discarded history, and their epochs cannot go backward.
            let reason = "this node's metadata history differed from the leader's and was replaced. Restart this node";
            let (path, source) = (self.options.dir.clone(), std::io::Error::other(reason));
            return Err(ZabLogError::Io { path, source }.into());
        }
        let image = MetadataImage::from_snapshot(body, zxid)
            .map_err(|error| ZabPeerError::Records(zxid, error))?;
        let delta = MetadataDelta::between(&self.committed, &image);
        self.committed = image;
        self.snapshots.on_image(&self.committed);
        self.publish(&delta);
        self.learn_cluster();
        let mine = self.committed.last_request(self.options.node);
        if let Some(last) = mine.filter(|last| last.incarnation == self.incarnation) {
            let skipped = self.requests.on_skipped(last.seq).into_iter();
            self.unsent_responses
                .extend(skipped.map(|waiter| Response::Answer(waiter, Err(SubmitError::TimedOut))));
        }
        Ok(())
    }

    /// A new node learns its cluster from the first records that it applies.
    fn learn_cluster(&mut self) {
        if self.committed.founding().is_some() && self.founding != self.committed.founding() {
            self.founding = self.committed.founding();
            self.identify();
        }
        let cluster_id = self.committed.cluster_id();
        if self.cluster_known || cluster_id.is_empty() {
            return;
        }
        self.peer.set_cluster_id(cluster_id.to_owned());
        self.cluster_known = true;
        self.identify();
    }

    /// Completes the requests that waited for this node to apply their zxid.
    fn release(&mut self) {
        let applied = self.committed.applied();
        if let Some(until) = self.lease.on_applied(applied) {
            self.held.set(until);
        }
        let due = self.requests.on_applied(applied).into_iter();
        self.unsent_responses
            .extend(due.map(|(waiter, reply)| Response::Answer(waiter, Ok(reply))));
        let due = self
            .syncs
            .take(|after, _| after.is_some_and(|z| z <= applied));
        self.unsent_responses.extend(
            due.into_iter()
                .map(|waiter| Response::Synced(waiter, Ok(()))),
        );
    }

    fn show(&mut self) {
        let tick = self.now();
        if tick >= self.status_due {
            self.status_due = tick.plus_ms(STATUS_INTERVAL_MS);
            self.status.show(self.peer.status());
            let obstacle = self.release_obstacle();
            *self.status.release_obstacle.lock() = obstacle;
            self.show_preview();
            self.show_waiting();
        }
        let now = Shown {
            leader: self.leader,
            epoch: self.peer.current_epoch(),
            joined: self.has_joined(),
        };
        self.has_ever_joined |= now.joined;
        if *self.shown.borrow() != now {
            self.show_waiting();
            self.identify();
            self.shown.send_replace(now);
        }
    }

    pub(super) fn has_joined(&self) -> bool {
        self.peer.is_current() && !self.committed.cluster_id().is_empty()
    }

    fn show_waiting(&mut self) {
        let waiting = Waiting::of(&self.peer, &self.refusals);
        let (now, patience_ms) = (self.now(), self.session_timeout_ms());
        let waiting = self
            .outage
            .track_outage(waiting, now, patience_ms, self.leader);
        self.waiting.store(waiting.map(Arc::new));
    }
}
