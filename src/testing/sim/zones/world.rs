//! The simulation's participants, events and faults.

use std::collections::BTreeMap;

use super::broker::{Broker, Connection, Metadata, Request, Round};
use super::consumer::Consumers;
use super::epochs::Epochs;
use super::history::History;
use super::mutation::Mutation;
use super::partition::{PARTITIONS, Partition};
use super::producer::{Kind, Producer};
use super::transfers::{SWEEP_MS, Store, StoreEvent};
use crate::chance::Chance;
use crate::event_queue::EventQueue;
use crate::runner::trace;
use dohle_base::error::ErrorCode;
use dohle_base::types::NodeId;
use dohle_zones_logic::cache::BatchCache;
use dohle_zones_logic::uploader::Limits;

pub(super) const INTERVAL_MS: u64 = 20;
pub(super) const TIMEOUT_MS: u64 = 100;
/// Constant, so that each connection delivers in order.
pub(super) const NETWORK_MS: u64 = 2;
const STEP_MS: u64 = 5;
/// New batches and new faults stop at this time.
const ACTIVE_MS: u64 = 2_000;
const MAX_DRAIN_MS: u64 = 10_000;
pub(super) const ZONES: i32 = 3;

pub(super) fn zone_of(node: NodeId) -> i32 {
    node.0 % ZONES
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Faults {
    None,
    /// The store fails, and brokers are quiet or short of memory. Producers must notice only a delay.
    Store,
    All,
}

#[derive(Debug)]
pub(super) enum Event {
    Produce(Request),
    Response(Request, ErrorCode),
    /// A broker notices that a producer has closed this connection.
    Closed(usize),
    /// One request of a round reaches the leader.
    Forwarded {
        round: u64,
        index: usize,
    },
    RoundCompleted(u64),
    Store(StoreEvent),
}

pub(super) struct World {
    pub(super) chance: Chance,
    pub(super) now: u64,
    pub(super) faults: Faults,
    pub(super) mutation: Mutation,
    pub(super) nodes: Vec<NodeId>,
    pub(super) brokers: Vec<Broker>,
    /// The current metadata. Each broker has a copy, which can be stale.
    pub(super) metadata: Metadata,
    pub(super) epochs: Epochs,
    pub(super) partitions: [Partition; PARTITIONS],
    pub(super) producers: Vec<Producer>,
    pub(super) consumers: Consumers,
    pub(super) connections: Vec<Connection>,
    pub(super) rounds: BTreeMap<u64, Round>,
    pub(super) store: Store,
    pub(super) history: History,
    events: EventQueue<Event>,
    last_id: u64,
}

impl World {
    pub(super) fn new(seed: u64, faults: Faults, mutation: Mutation) -> Self {
        let mut chance = Chance::new(seed);
        let nodes: Vec<NodeId> = (0..3 + (seed % 4) as i32).map(NodeId).collect();
        let partitions: [Partition; PARTITIONS] = std::array::from_fn(|index| {
            let replicas = (0..ZONES).map(|zone| {
                let in_zone: Vec<NodeId> = nodes
                    .iter()
                    .copied()
                    .filter(|node| zone_of(*node) == zone)
                    .collect();
                chance.pick(&in_zone).unwrap()
            });
            Partition::new(replicas.collect(), index == 0)
        });
        let metadata = Metadata {
            leaders: std::array::from_fn(|index| partitions[index].replicas[index]),
            out_of_sync: [None; PARTITIONS],
            inactive: None,
            uses_bucket: true,
        };
        let starts_quiet = faults != Faults::None && chance.permille(300);
        let limits = Limits {
            interval_ms: INTERVAL_MS,
            object_bytes: chance.pick(&[300, 1 << 20]).unwrap(),
            timeout_ms: if mutation == Mutation::WaitForStore {
                4 * TIMEOUT_MS
            } else {
                TIMEOUT_MS
            },
            min_bytes_per_second: if starts_quiet { 2_000 } else { 0 },
        };
        let kinds = [Kind::Plain, Kind::Idempotent, Kind::Transactional];
        Self {
            brokers: nodes
                .iter()
                .map(|node| Broker::new(*node, limits, metadata, chance.next()))
                .collect(),
            producers: (0..5)
                .map(|id| Producer::new(id, kinds[id % 3], &mut chance))
                .collect(),
            chance,
            now: 0,
            faults,
            mutation,
            epochs: Epochs::new(&nodes),
            nodes,
            metadata,
            partitions,
            consumers: Consumers::new(seed),
            connections: Vec::new(),
            rounds: BTreeMap::new(),
            store: Store::default(),
            history: History::default(),
            events: EventQueue::new(),
            last_id: 0,
        }
    }

    pub(super) fn run(&mut self) -> Result<(), String> {
        self.commit_metadata();
        for node in self.nodes.clone() {
            let delay_ms = self.chance.below(SWEEP_MS);
            self.schedule(delay_ms, Event::Store(StoreEvent::Sweep(node)));
        }
        self.producers[0].is_exempt = self.injects(Faults::All, 300);
        let lost = "transport/lost-0000000000000001/0000000000000002.batches";
        self.store.foreign.push(lost.to_owned());
        while self.is_active() || !self.producers.iter().all(Producer::is_finished) {
            if self.now > ACTIVE_MS + MAX_DRAIN_MS {
                return Err(format!("a producer hangs: {:?}", self.producers));
            }
            self.inject_faults();
            self.step(STEP_MS)?;
        }
        self.metadata.uses_bucket = false;
        for node in self.nodes.clone() {
            self.update_metadata(node);
            self.broker(node).was_in_use = true;
        }
        for _ in 0..6 * SWEEP_MS / TIMEOUT_MS {
            self.step(TIMEOUT_MS)?;
        }
        self.check_end()
    }

    fn step(&mut self, duration_ms: u64) -> Result<(), String> {
        let end = self.now + duration_ms;
        while let Some((time, event)) = self.events.pop(end) {
            self.now = time;
            trace(self.now, || format!("{event:?}"));
            match event {
                Event::Produce(request) => self.on_produce(request),
                Event::Response(request, error) => self.on_response(request, error),
                Event::Closed(connection) => self.connections[connection].is_closed = true,
                Event::Forwarded { round, index } => self.on_forwarded(round, index),
                Event::RoundCompleted(round) => self.on_round_completed(round),
                Event::Store(event) => self.on_store_event(event),
            }
        }
        self.now = end;
        for node in self.nodes.clone() {
            self.step_broker(node);
        }
        (0..PARTITIONS).for_each(|partition| self.replicate(partition));
        (0..self.producers.len()).for_each(|producer| self.step_producer(producer));
        self.step_consumers();
        self.history.violation.take().map_or(Ok(()), Err)
    }

    fn inject_faults(&mut self) {
        let node = self.chance.pick(&self.nodes).unwrap();
        if self.injects(Faults::Store, 10) {
            self.start_store_fault(node);
        }
        if !self.injects(
            Faults::All,
            if self.metadata.uses_bucket { 50 } else { 100 },
        ) {
            return;
        }
        let partition = self.chance.below(PARTITIONS as u64) as usize;
        match self.chance.below(15) {
            0..=3 if !self.metadata.uses_bucket => self.switch_path(),
            0 => self.switch_path(),
            1 | 2 => self.crash(node),
            3 => {
                trace(self.now, || format!("broker {node} loses its cache"));
                self.broker(node).cache = BatchCache::default();
            }
            4 => {
                let until = self.now + self.chance.pick(&[50, 50, 200, 1_100]).unwrap();
                trace(self.now, || {
                    format!("replication of partition {partition} stalls until {until}")
                });
                self.partitions[partition].stalled_until = until;
            }
            5..=7 => self.elect(partition),
            8 | 9 => self.shrink_isr(partition),
            10 => self.metadata.inactive = self.metadata.inactive.xor(Some(node)),
            _ => {
                let producer = self.chance.below(self.producers.len() as u64) as usize;
                self.time_out(producer);
            }
        }
    }

    fn switch_path(&mut self) {
        let uses_bucket = !self.metadata.uses_bucket;
        trace(self.now, || {
            format!("the topic uses the bucket: {uses_bucket}")
        });
        self.metadata.uses_bucket = uses_bucket;
    }

    pub(super) fn is_active(&self) -> bool {
        self.now < ACTIVE_MS
    }

    /// Whether to inject a fault of this class now.
    pub(super) fn injects(&mut self, class: Faults, permille: u64) -> bool {
        self.faults >= class && self.is_active() && self.chance.permille(permille)
    }

    pub(super) fn broker(&mut self, node: NodeId) -> &mut Broker {
        &mut self.brokers[node.0 as usize]
    }

    pub(super) fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    pub(super) fn schedule(&mut self, delay_ms: u64, event: Event) {
        let id = self.next_id();
        self.events.push(self.now + delay_ms, id, event);
    }
}
