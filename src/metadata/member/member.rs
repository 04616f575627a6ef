//! The member's state, and its rounds: it takes the ZAB peer's output, reacts to elections, and answers the requests that have become due.
//!
//! A committed change is replayed into the image and published. Only then is it acknowledged, and only then does a lease that depends on it begin.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;

use crate::addresses::Dialing;
use crate::apply::ClusterIdentity;
use crate::connections::Connections;
use crate::interface::{Event, Failure, Host, Now, Output, RequestError};
use crate::leader_requests::{LeaderRequest, LeaderResponse, Scratch};
use crate::leadership::Leadership;
use crate::outage::{Outage, OutageChange};
use crate::recovery::MemberOptions;
use crate::requests::Requests;
use crate::snapshots::Snapshots;
use crate::syncs::Syncs;
use crate::waiting::Waiting;
use dohle_base::state_machine::Tick;
use dohle_base::types::{NodeId, Zxid};
use dohle_controller::MetadataImage;
use dohle_controller::image::BrokerRegistration;
use dohle_controller::lease::{self, Lease};
use dohle_controller::sessions::Sessions;
use dohle_security::token_bucket::Buckets;
use dohle_zab::{self as zab, Input, Message, Peer, Receipt};

/// A request fails if no leader has responded within this time. Clients that specify a shorter timeout get their response sooner.
const RESPONSE_TIMEOUT_MS: i64 = 30_000;

pub struct Member<H: Host> {
    pub(crate) options: MemberOptions,
    pub(crate) host: H,
    pub(crate) now: Now,
    pub(crate) peer: Peer,
    /// Everything that is committed and applied.
    pub(crate) image: MetadataImage,
    pub(crate) cluster: ClusterIdentity,
    /// The leader with which this node is up to date.
    pub(crate) leader: Option<NodeId>,
    /// Set exactly while that leader is this node.
    pub(crate) leadership: Option<Leadership>,
    /// The remaining controller mutation quota of each client. It outlives a leadership.
    pub(crate) buckets: Buckets,
    pub(crate) connections: Connections,
    pub(crate) dialing: Dialing,
    pub(crate) sessions: Sessions,
    pub(crate) lease: Lease,
    pub(crate) requests: Requests<H::Waiter>,
    pub(crate) syncs: Syncs<H::Waiter>,
    pub(crate) snapshots: Snapshots,
    pub(crate) outage: Outage,
    pub(crate) scratch: Scratch,
    pub(crate) outputs: VecDeque<Output<H::Waiter>>,
}

impl<H: Host> Member<H> {
    /// The first input. Pass it exactly once.
    pub fn start(&mut self, now: Now) {
        assert_eq!(self.peer.attempt, 0, "the member has already started");
        self.step(Input::Start, now);
    }

    /// Whether `submit` and `sync` accept another request.
    pub fn has_room(&self) -> bool {
        self.requests.has_room() && self.syncs.len() < self.options.open.requests
    }

    /// Sends a request to the leader, which may be this node. The response follows once this node has applied its result.
    pub fn submit(&mut self, request: LeaderRequest, waiter: H::Waiter, now: Now) {
        assert!(self.has_room(), "too many open requests");
        let payload = request.to_payload(
            self.options.incarnation,
            self.image.format(),
            &mut self.scratch,
        );
        let deadline = now.tick.plus_ms(RESPONSE_TIMEOUT_MS);
        if let Err(waiter) = self.requests.enqueue(request, payload, waiter, deadline) {
            self.fail([waiter], RequestError::TooLarge);
        }
    }

    /// The response follows once this node has applied everything that was committed anywhere before this call.
    pub fn sync(&mut self, waiter: H::Waiter, now: Now) {
        assert!(self.has_room(), "too many open requests");
        let seq = (self.syncs).enqueue(waiter, now.tick.plus_ms(RESPONSE_TIMEOUT_MS));
        // Without a leader, the request is sent after the next election.
        let _ = self.peer.sync(seq);
    }

    /// `log_bytes` is the size of the log that a restart would read.
    pub fn on_durable(&mut self, receipt: Receipt, log_bytes: u64, now: Now) {
        self.snapshots.on_log_size(log_bytes);
        self.step(Input::Durable(receipt), now);
    }

    /// `bytes` is the size of the snapshot, or `None` if it could not be written.
    pub fn on_snapshot_written(&mut self, bytes: Option<u64>) {
        let written = self.snapshots.on_written(bytes);
        self.outputs.extend(written.map(Output::ShortenLog));
    }

    pub fn on_log_shortened(&mut self, log_bytes: u64) {
        self.snapshots.on_log_shortened(log_bytes);
    }

    pub fn on_snapshot_taken(&mut self, zxid: Zxid, body: Bytes, now: Now) {
        self.step(Input::SnapshotTaken { zxid, body }, now);
    }

    /// Does all work that is due, and passes each output to `perform`. That may take long, so `clock` is read again after it.
    pub fn advance(
        &mut self,
        clock: impl Fn() -> Now,
        mut perform: impl FnMut(Output<H::Waiter>),
    ) -> Result<(), Failure> {
        self.step(Input::Tick, clock());
        self.join_unconfirmed_leader();
        self.renew_lease();
        loop {
            let was_idle = self.flush(&mut perform)?;
            self.now = clock();
            if !self.decide_own()? && was_idle {
                break;
            }
        }
        if let Some(leadership) = &self.leadership {
            leadership.check_invariants(self.image.applied());
        }
        let expired = self.requests.expired(self.now.tick);
        self.fail(expired, RequestError::TimedOut);
        let expired = self.syncs.expired(self.now.tick);
        self.fail(expired, RequestError::TimedOut);
        self.snapshot_if_due();
        self.update_connections();
        self.outputs.drain(..).for_each(perform);
        Ok(())
    }

    /// Passes on the outputs of the earlier inputs, even after a failure, and starts no new work. Returns whether the peer had none.
    pub fn flush(&mut self, perform: impl FnMut(Output<H::Waiter>)) -> Result<bool, Failure> {
        let taken = self.take_ready();
        self.outputs.drain(..).for_each(perform);
        taken
    }

    /// The time of `Now::tick` at which `advance` is due.
    pub fn next_deadline(&self) -> Tick {
        let Now { tick, lease, .. } = self.now;
        let renewal = Tick(tick.0 + self.lease.due().0.saturating_sub(lease.0));
        let deadlines = [
            self.options.has_peers.then_some(renewal),
            self.requests.next_deadline(),
            self.syncs.next_deadline(),
            self.sessions.next_deadline(tick),
        ];
        (deadlines.into_iter().flatten()).fold(self.peer.next_deadline(), Tick::min)
    }

    pub fn peer(&self) -> &Peer {
        &self.peer
    }

    #[cfg(any(test, feature = "test-hooks"))]
    pub fn mutate(&mut self, mutation: zab::mutation::Mutation) {
        self.peer.mutation = mutation;
    }

    pub fn image(&self) -> &MetadataImage {
        &self.image
    }

    pub fn leader(&self) -> Option<NodeId> {
        self.leader
    }

    /// Whether this node is up to date with the leader of a formatted cluster.
    pub fn has_joined(&self) -> bool {
        self.peer.is_current() && !self.image.cluster_id().is_empty()
    }

    /// This process's registration as a broker.
    pub fn registration(&self) -> Option<&BrokerRegistration> {
        let broker = self.image.broker(self.options.node).map(Arc::as_ref);
        broker.filter(|broker| broker.incarnation == self.options.incarnation)
    }

    pub fn has_open_requests(&self) -> bool {
        !self.requests.is_empty()
    }

    /// When the lease would expire if this node had applied all committed proposals.
    pub fn heard_until(&self) -> Tick {
        self.lease.heard_until()
    }

    /// Why this node has no leader, and whether an outage has begun or ended since the last call.
    pub fn waiting(&mut self) -> (Option<Waiting>, Option<OutageChange>) {
        let referred = self.dialing.unreachable_leader(&self.peer);
        let mut waiting = Waiting::of(&self.peer, &self.connections.refusals, referred);
        let patience_ms = self.session_timeout_ms();
        let change = (self.outage).track(waiting.as_mut(), self.now.tick, patience_ms);
        (waiting, change)
    }

    pub(crate) fn step(&mut self, input: Input, now: Now) {
        assert!(now.tick >= self.now.tick, "the monotonic clock went back");
        self.now = now;
        self.peer.step(input, now.tick);
    }

    pub(crate) fn report(&mut self, event: Event) {
        self.outputs.push_back(Output::Event(event));
    }

    pub(crate) fn fail(&mut self, all: impl IntoIterator<Item = H::Waiter>, error: RequestError) {
        let failed = all.into_iter().map(|to| Output::Respond(to, Err(error)));
        self.outputs.extend(failed);
    }

    pub(crate) fn timeout_ms(&self) -> i64 {
        i64::try_from(self.options.zab.timeout_ms).unwrap_or(i64::MAX)
    }

    fn session_timeout_ms(&self) -> i64 {
        i64::try_from(self.options.zab.session_timeout_ms).unwrap_or(i64::MAX)
    }

    /// After this long without contact with the ensemble, no broker holds a lease.
    pub(crate) fn patience_ms(&self) -> i64 {
        lease::patience_ms(&self.image, self.session_timeout_ms())
    }

    fn renew_lease(&mut self) {
        if self.options.has_peers && self.lease.due() <= self.now.lease {
            let seq = self.syncs.next_seq();
            let sent = self.peer.sync(seq).is_ok().then_some(seq);
            self.lease.on_renewal_due(sent, self.now.lease);
        }
    }

    pub(crate) fn give_up_lease(&mut self) {
        if self.options.has_peers {
            self.lease.give_up();
            self.outputs.push_back(Output::Lease(Tick(0)));
        }
    }

    fn take_ready(&mut self) -> Result<bool, Failure> {
        self.recheck_connections();
        let ready = self.peer.ready();
        let is_idle = ready.is_empty();
        for (to, mut message) in ready.send {
            if let (Message::Synced { zxid, .. }, Some(leadership)) =
                (&mut message, &self.leadership)
                && !mutated!(self, LeaseIgnoresProposedFencing)
            {
                *zxid = leadership.lease_zxid(to, *zxid);
            }
            if self.connections.is_open(to) {
                self.outputs.push_back(Output::Send(to, message));
            }
        }
        if let Some(leader) = self.peer.take_divergence() {
            self.cluster.has_diverged = true;
            self.outputs.push_back(Output::Quarantine(leader));
        }
        self.outputs.extend(ready.persist.map(Output::Persist));
        if let Some(snapshot) = ready.restore {
            self.restore(snapshot)?;
        }
        self.apply(ready.apply)?;
        for event in ready.events {
            self.on_peer_event(event)?;
        }
        for request in ready.requests {
            self.on_request(&request)?;
        }
        for (seq, zxid) in ready.synced {
            self.lease.on_answer(seq, zxid);
            self.syncs.on_answer(seq, zxid);
        }
        for answer in ready.answers {
            let response = minicbor::decode(&answer.payload).unwrap_or_else(|_| {
                self.report(Event::Undecodable(None));
                LeaderResponse::Unsupported
            });
            self.on_answer(answer.seq, answer.after, response);
        }
        if ready.wants_snapshot {
            let image = Arc::new(self.image.clone());
            self.outputs.push_back(Output::TakeSnapshot(image));
        }
        self.release();
        Ok(is_idle)
    }

    fn on_peer_event(&mut self, event: zab::Event) -> Result<(), Failure> {
        let (me, now) = (self.options.node, self.now.tick);
        match event {
            zab::Event::Looking => {
                // The next leader waits only briefly for its predecessor.
                if self.leadership.take().is_some() {
                    self.give_up_lease();
                }
                self.set_leader(None);
                self.sessions.on_led_by_another();
                self.report(Event::Looking);
            }
            zab::Event::Leading { epoch } => {
                self.set_leader(Some(me));
                // The image already includes the epoch's whole initial history.
                self.leadership = Some(Leadership::new(&self.image));
                let missed_ms = self.connections.leader_silence_ms(now);
                let missed_ms = missed_ms.min(self.timeout_ms());
                (self.sessions).on_leading(me, now, self.patience_ms(), missed_ms);
                self.report(Event::Leading { epoch });
            }
            zab::Event::Following { leader, epoch } => {
                self.set_leader(Some(leader));
                self.sessions.on_following(leader);
                self.report_moves_to(leader);
                self.report(Event::Following { leader, epoch });
            }
            zab::Event::LearnerConnected(node) => {
                if let Some(incarnation) = self.connections.incarnation_of(node) {
                    self.sessions.on_learner(node, incarnation);
                }
            }
            // `on_disconnected` has handled this, and knows which side has closed the connection.
            zab::Event::LearnerClosed(_) => {}
            zab::Event::LearnerSilent(node) => {
                let left_ms = self.patience_ms() - self.session_timeout_ms();
                self.sessions.on_lost(node, now.plus_ms(left_ms));
                self.report(Event::SessionExpired(node));
            }
            zab::Event::VotersChanged => self.connections.is_stale = true,
            zab::Event::Refused(conflict) => return Err(conflict.into()),
            zab::Event::Violation { by, what } => self.report(Event::Violation { by, what }),
        }
        Ok(())
    }

    /// The open requests are sent again, because the former leader's decisions may be lost.
    fn set_leader(&mut self, leader: Option<NodeId>) {
        assert!(
            leader.is_none() || self.leader.is_none() && self.leadership.is_none(),
            "a leader was replaced without an election"
        );
        self.leader = leader;
        self.connections.is_stale = true;
        self.dialing.on_leader(leader.is_some(), self.now.tick);
        self.requests.on_leader_gone();
        if leader.is_some() {
            self.lease.on_leader();
        }
        for seq in self.syncs.on_leader_gone() {
            // Without a leader, the request is sent after the next election.
            let _ = self.peer.sync(seq);
        }
    }

    pub(crate) fn on_answer(&mut self, seq: u64, after: Zxid, response: LeaderResponse) {
        match response {
            LeaderResponse::Handover(relayed) => self.outputs.push_back(Output::Handover(relayed)),
            response => self.requests.on_answer(seq, after, response),
        }
    }

    /// Completes the requests that have waited for this node to apply a zxid.
    fn release(&mut self) {
        let applied = self.image.applied();
        let until = self.lease.on_applied(applied);
        self.outputs.extend(until.map(Output::Lease));
        for (waiter, response) in self.requests.on_applied(applied) {
            let response = match response {
                LeaderResponse::Overtaken => Err(RequestError::Interrupted),
                response => Ok(Some(response)),
            };
            self.outputs.push_back(Output::Respond(waiter, response));
        }
        let synced = self.syncs.on_applied(applied).into_iter();
        (self.outputs).extend(synced.map(|waiter| Output::Respond(waiter, Ok(None))));
        if let Some(last) = self.last_applied_request()
            && !mutated!(self, OvertakenRequestsDropped)
        {
            let (incarnation, scratch) = (self.options.incarnation, &mut self.scratch);
            (self.requests).renumber_overtaken(last, |it| {
                it.to_payload(incarnation, self.image.format(), scratch)
            });
        }
    }

    fn snapshot_if_due(&mut self) {
        let image = &self.image;
        if !self.cluster.has_diverged && self.snapshots.begin_if_due(image) {
            let voters = self.peer.voters_at(image.applied()).clone();
            (self.outputs).push_back(Output::WriteSnapshot(Arc::new(image.clone()), voters));
        }
    }
}
