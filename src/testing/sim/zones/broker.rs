//! A broker's produce path, which follows `services/zones/service/hook.rs` and `services/zones/service/session.rs`.

use std::collections::{BTreeMap, BTreeSet};

use super::mutation::Mutation;
use super::partition::{PARTITIONS, key};
use super::producer::Kind;
use super::world::{Event, Faults, NETWORK_MS, TIMEOUT_MS, World, zone_of};
use crate::runner::trace;
use dohle_base::error::ErrorCode;
use dohle_base::state_machine::Tick;
use dohle_base::types::NodeId;
use dohle_zones_logic::admission::{PointerResolver, UnknownProducers};
use dohle_zones_logic::cache::BatchCache;
use dohle_zones_logic::forwarder::{Action, Batch, Forwarder, Path, UNRESOLVED};
use dohle_zones_logic::pointer::{ObjectId, Pointer};
use dohle_zones_logic::routing::{TopicUpdate, View};
use dohle_zones_logic::sweep::{ForeignSweeper, Sweeper};
use dohle_zones_logic::uploader::{Fallback, Limits, Uploader};
use dohle_zones_logic::{PartitionKey, proxy};

const REQUEST_TIMEOUT_MS: u64 = 1_000;
const CACHE_MS: u64 = 3 * TIMEOUT_MS;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Metadata {
    pub(super) leaders: [NodeId; PARTITIONS],
    pub(super) out_of_sync: [Option<NodeId>; PARTITIONS],
    /// A broker that is shutting down, and therefore is no proxy.
    pub(super) inactive: Option<NodeId>,
    pub(super) uses_bucket: bool,
}

/// The state that a crash destroys.
pub(super) struct Broker {
    pub(super) metadata: Metadata,
    pub(super) uploader: Uploader,
    /// The connections that have batches in each unsettled object.
    pub(super) sessions: BTreeMap<ObjectId, BTreeSet<usize>>,
    pub(super) cache: BatchCache,
    pub(super) sweeper: Sweeper,
    pub(super) foreign_sweeper: ForeignSweeper,
    pub(super) unknown_producers: UnknownProducers,
    pub(super) exempt: proxy::ExemptClients,
    pub(super) was_in_use: bool,
}

impl Broker {
    pub(super) fn new(node: NodeId, limits: Limits, metadata: Metadata, first_id: u64) -> Self {
        Self {
            metadata,
            uploader: Uploader::new(node, limits, first_id),
            sessions: BTreeMap::new(),
            cache: BatchCache::default(),
            sweeper: Sweeper::default(),
            foreign_sweeper: ForeignSweeper::default(),
            unknown_producers: UnknownProducers::default(),
            exempt: proxy::ExemptClients::default(),
            was_in_use: metadata.uses_bucket,
        }
    }
}

/// The broker's end of a producer's connection.
pub(super) struct Connection {
    pub(super) node: NodeId,
    /// `None` after the broker has crashed.
    pub(super) forwarder: Option<Forwarder<Request>>,
    pub(super) is_closed: bool,
}

/// A Produce request with one batch.
#[derive(Debug, Clone, Copy)]
pub(super) struct Request {
    pub(super) connection: usize,
    pub(super) partition: usize,
    /// An index into `History::batches`.
    pub(super) batch: usize,
}

pub(super) struct Round {
    connection: usize,
    leader: NodeId,
    batches: Vec<Batch<Request>>,
    responses: Vec<Option<ErrorCode>>,
    resolver: PointerResolver,
}

/// The recipient of a leader's response.
#[derive(Debug, Clone, Copy)]
pub(super) enum Caller {
    Producer(Request),
    Proxy { round: u64, index: usize },
}

impl World {
    pub(super) fn step_broker(&mut self, node: NodeId) {
        let (now, metadata) = (self.now, self.metadata);
        if self.broker(node).metadata != metadata && self.chance.permille(150) {
            self.update_metadata(node);
        }
        if self.mutation != Mutation::NoExpiry {
            self.broker(node)
                .cache
                .expire(Tick(now.saturating_sub(CACHE_MS)));
        }
        if self
            .broker(node)
            .uploader
            .next_deadline()
            .is_some_and(|deadline| deadline.0 <= now)
        {
            self.poll_uploader(node);
        }
    }

    pub(super) fn update_metadata(&mut self, node: NodeId) {
        self.commit_metadata();
        let new = self.metadata;
        trace(self.now, || format!("broker {node} receives {new:?}"));
        let broker = self.broker(node);
        let old = std::mem::replace(&mut broker.metadata, new);
        broker.was_in_use |= old.uses_bucket != new.uses_bucket;
        let update = TopicUpdate {
            uses_bucket: new.uses_bucket,
            changes_partitions: (old.leaders, old.out_of_sync) != (new.leaders, new.out_of_sync),
            changes_brokers: old.inactive != new.inactive,
        };
        let sessions: BTreeSet<usize> = broker.sessions.values().flatten().copied().collect();
        for connection in sessions {
            if update.may_move_clients() && self.mutation != Mutation::NoExpedite {
                self.update_session(connection, |forwarder| forwarder.expedite(|_| true));
            }
            self.check_staged(connection);
        }
    }

    /// The leader in a Metadata response to this producer.
    pub(super) fn shown_leader(&self, metadata: Metadata, partition: usize, id: usize) -> NodeId {
        let producer = &self.producers[id];
        self.proxy(metadata, partition, producer.zone)
            .filter(|_| !producer.is_exempt)
            .unwrap_or(metadata.leaders[partition])
    }

    pub(super) fn proxy(&self, metadata: Metadata, partition: usize, zone: i32) -> Option<NodeId> {
        if !metadata.uses_bucket || self.mutation == Mutation::NoProxies {
            return None;
        }
        let replicas = &self.partitions[partition].replicas;
        let isr = self.isr(metadata, partition);
        proxy::choose(metadata.leaders[partition], replicas, &isr, |node| {
            zone_of(node) == zone && metadata.inactive != Some(node)
        })
    }

    /// Returns the batch's receivers if the batch must pass through the forwarder.
    fn route(&mut self, node: NodeId, request: Request) -> Option<Vec<NodeId>> {
        let (metadata, partition, now) = (
            self.broker(node).metadata,
            request.partition,
            Tick(self.now),
        );
        let forwarder = self.connections[request.connection].forwarder.as_ref()?;
        let is_ordering =
            forwarder.is_ordering(key(partition)) && self.mutation != Mutation::BypassForwarder;
        let produced = &self.history.batches[request.batch];
        let (bytes, producer) = (produced.records.len(), &self.producers[produced.producer]);
        let isr = self.isr(metadata, partition);
        let mut view = View {
            me: node,
            leader: metadata.leaders[partition],
            is_leading: self.metadata.leaders[partition] == node,
            isr: &isr,
            spans_zones: true,
            uses_bucket: metadata.uses_bucket,
            proxy: self.proxy(metadata, partition, producer.zone),
            is_exempt: producer.is_exempt,
            is_ordering,
        };
        match self.mutation {
            Mutation::AlwaysDelay if view.leader == node => view.proxy = None,
            Mutation::UploadWithoutLeader if view.proxy == Some(node) => view.leader = node,
            _ => {}
        }
        let route = view.route(bytes, || match self.injects(Faults::Store, 50) {
            true => Err(Fallback::Memory),
            false => self
                .broker(node)
                .uploader
                .choose_path(now, bytes, &isr, REQUEST_TIMEOUT_MS),
        });
        route.receivers
    }

    pub(super) fn on_produce(&mut self, request: Request) {
        let connection = &self.connections[request.connection];
        if connection.forwarder.is_none() {
            return;
        }
        let (node, now, partition) = (connection.node, Tick(self.now), key(request.partition));
        let produced = &self.history.batches[request.batch];
        let (records, kind) = (
            produced.records.clone(),
            self.producers[produced.producer].kind,
        );
        let Some(receivers) = self.route(node, request) else {
            return self.append(node, request, &records, Caller::Producer(request));
        };
        if self.mutation == Mutation::AcknowledgeEarly && kind == Kind::Plain {
            self.respond(Caller::Producer(request), ErrorCode::None);
        }
        let mut path = Path::Direct;
        if !receivers.is_empty() {
            let broker = self.broker(node);
            let pointer = broker
                .uploader
                .stage(now, partition, receivers.clone(), records.clone());
            broker
                .sessions
                .entry(pointer.object)
                .or_default()
                .insert(request.connection);
            path = Path::Staged(pointer, receivers);
        }
        trace(self.now, || {
            format!("broker {node} queues batch {}: {path:?}", request.batch)
        });
        let batch = Batch {
            partition,
            records,
            path,
            expires: Tick(now.0 + REQUEST_TIMEOUT_MS),
            request,
        };
        self.update_session(request.connection, |forwarder| forwarder.push(batch));
        self.check_staged(request.connection);
        self.poll_uploader(node);
    }

    pub(super) fn update_session(
        &mut self,
        connection: usize,
        input: impl FnOnce(&mut Forwarder<Request>),
    ) {
        let session = &mut self.connections[connection];
        let leaders = self.brokers[session.node.0 as usize].metadata.leaders;
        let is_abandoned = session.is_closed && self.mutation != Mutation::IgnoreDisconnects;
        let Some(forwarder) = session.forwarder.as_mut() else {
            return;
        };
        input(forwarder);
        let leader_of = |(_, index): PartitionKey| Some(leaders[index.0 as usize]);
        let actions = forwarder.poll(Tick(self.now), leader_of, |_| is_abandoned);
        for action in actions {
            match action {
                Action::Respond(request, error) => self.respond(Caller::Producer(request), error),
                Action::Send(leader, batches) => {
                    let (round, count) = (self.next_id(), batches.len());
                    for index in 0..count {
                        // Faults can occur between the requests of a round.
                        self.schedule(
                            NETWORK_MS + index.min(5) as u64,
                            Event::Forwarded { round, index },
                        );
                    }
                    self.rounds.insert(
                        round,
                        Round {
                            connection,
                            leader,
                            batches,
                            responses: vec![None; count],
                            resolver: PointerResolver::default(),
                        },
                    );
                }
            }
        }
    }

    pub(super) fn on_forwarded(&mut self, id: u64, index: usize) {
        if self.injects(Faults::All, 10) {
            self.break_round(id);
        }
        let is_evicted = self.injects(Faults::All, 40);
        let Some(round) = self.rounds.get_mut(&id) else {
            return;
        };
        let (leader, request) = (round.leader, round.batches[index].request);
        let mut records = round.batches[index].payload(leader);
        if zone_of(self.connections[round.connection].node) != zone_of(leader) {
            self.history.cross_zone_bytes += records.len();
        }
        let broker = &mut self.brokers[leader.0 as usize];
        if let Some(pointer) = Pointer::decode(&records).filter(|_| is_evicted) {
            broker.cache.remove(pointer);
        }
        if self.mutation == Mutation::ContinueAfterUnresolved {
            round.resolver = PointerResolver::default();
        }
        let caller = Caller::Proxy { round: id, index };
        if let Err(error) = round
            .resolver
            .resolve([&mut records], |pointer| broker.cache.get(pointer))
        {
            trace(self.now, || {
                format!("batch {} is unresolved on broker {leader}", request.batch)
            });
            return self.respond(caller, error);
        }
        if self.mutation == Mutation::UploadTwice {
            let replicas = self.partitions[request.partition].replicas.clone();
            broker.uploader.stage(
                Tick(self.now),
                key(request.partition),
                replicas,
                records.clone(),
            );
            self.poll_uploader(leader);
        }
        self.append(leader, request, &records, caller);
    }

    pub(super) fn respond(&mut self, caller: Caller, error: ErrorCode) {
        match caller {
            Caller::Producer(request) => self.schedule(NETWORK_MS, Event::Response(request, error)),
            Caller::Proxy { round: id, index } => {
                let Some(round) = self.rounds.get_mut(&id) else {
                    return;
                };
                round.responses[index] = Some(error);
                if round.responses.iter().all(Option::is_some) {
                    self.schedule(NETWORK_MS, Event::RoundCompleted(id));
                }
            }
        }
    }

    pub(super) fn on_round_completed(&mut self, id: u64) {
        match self.injects(Faults::All, 20) {
            true => self.break_round(id),
            false => self.end_round(id, usize::MAX),
        }
    }

    fn break_round(&mut self, id: u64) {
        trace(self.now, || format!("the connection of round {id} fails"));
        let received = self.chance.below(2) as usize;
        self.end_round(id, received);
    }

    /// The proxy has read at most `received` responses.
    fn end_round(&mut self, id: u64, received: usize) {
        let Some(Round {
            connection,
            leader,
            batches,
            responses,
            ..
        }) = self.rounds.remove(&id)
        else {
            return;
        };
        let failure = if self.mutation == Mutation::ResendAfterFailure {
            UNRESOLVED
        } else {
            ErrorCode::RequestTimedOut
        };
        let errors = responses
            .into_iter()
            .map_while(|response| response)
            .take(received)
            .chain(std::iter::repeat(failure));
        let results: Vec<_> = batches.into_iter().zip(errors).collect();
        self.update_session(connection, |forwarder| {
            forwarder.on_response(leader, results)
        });
    }

    /// The requests that the broker has already sent still arrive.
    pub(super) fn crash(&mut self, node: NodeId) {
        trace(self.now, || format!("broker {node} crashes"));
        self.consumers.last_loss = Some(self.now);
        self.commit_metadata();
        let limits = self.broker(node).uploader.limits;
        self.brokers[node.0 as usize] =
            Broker::new(node, limits, self.metadata, self.chance.next());
        for connection in self
            .connections
            .iter_mut()
            .filter(|connection| connection.node == node)
        {
            connection.forwarder = None;
        }
        (0..self.producers.len()).for_each(|producer| self.disconnect(producer, node));
        let incoming: Vec<u64> = self
            .rounds
            .iter()
            .filter(|(_, round)| round.leader == node)
            .map(|(id, _)| *id)
            .collect();
        for id in incoming {
            self.break_round(id);
        }
        for partition in 0..PARTITIONS {
            if self.metadata.leaders[partition] == node {
                self.elect(partition);
            }
        }
    }
}
