//! Pipelining producers. Each writes to all partitions with `acks=all`, over one connection per broker.

use std::collections::{BTreeMap, BTreeSet};

use super::broker::{Connection, Request};
use super::history::Produced;
use super::partition::PARTITIONS;
use super::world::{Event, Faults, NETWORK_MS, World, ZONES, zone_of};
use crate::chance::Chance;
use crate::runner::trace;
use dohle_base::error::ErrorCode;
use dohle_base::types::{NodeId, Offset, ProducerEpoch, ProducerId, TimestampMs};
use dohle_protocol::compression::Compression;
use dohle_protocol::record_batch::BatchBuilder;
use dohle_zones_logic::forwarder::Forwarder;

const MAX_IN_FLIGHT: usize = 5;
const TRANSACTION_BATCHES: usize = 8;
/// Longer than a disconnection and a round take to arrive, but shorter than a typical transfer.
const ABORT_MS: u64 = 15;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    /// Never retries, so only a broker can duplicate or reorder its batches.
    Plain,
    Idempotent,
    /// Never bumps its epoch, so a leader cannot recognize a late batch of an aborted transaction.
    Transactional,
}

/// A producer's state for one partition.
#[derive(Debug, Default)]
struct Stream {
    /// `None` if the producer must refresh its metadata.
    node: Option<NodeId>,
    next_sequence: i32,
    in_flight: BTreeMap<usize, NodeId>,
    retries: BTreeSet<usize>,
}

#[derive(Debug)]
pub(super) struct Producer {
    pub(super) kind: Kind,
    pub(super) zone: i32,
    pub(super) is_exempt: bool,
    producer_id: ProducerId,
    /// Waits for a partition's responses before it moves to another broker, and pipelines its retries. Otherwise the producer behaves like the Java client:
    /// it moves at once, and retries one batch at a time.
    drains: bool,
    connections: BTreeMap<NodeId, usize>,
    streams: [Stream; PARTITIONS],
    /// The number of completed transactions.
    transaction: usize,
    transaction_batches: usize,
    aborts_at: Option<u64>,
}

impl Producer {
    pub(super) fn new(id: usize, kind: Kind, chance: &mut Chance) -> Self {
        Self {
            kind,
            zone: chance.below(ZONES as u64) as i32,
            is_exempt: false,
            producer_id: ProducerId(id as i64),
            drains: chance.permille(400),
            connections: BTreeMap::new(),
            streams: Default::default(),
            transaction: 0,
            transaction_batches: 0,
            aborts_at: None,
        }
    }

    fn is_flushed(&self) -> bool {
        self.streams
            .iter()
            .all(|stream| stream.in_flight.is_empty() && stream.retries.is_empty())
    }

    pub(super) fn is_finished(&self) -> bool {
        self.is_flushed() && self.transaction_batches == 0
    }

    fn take_retries(&mut self, partition: usize) -> BTreeSet<usize> {
        let stream = &mut self.streams[partition];
        match stream.in_flight.keys().next() {
            None if self.drains => std::mem::take(&mut stream.retries),
            Some(oldest) if self.drains || Some(oldest) < stream.retries.first() => BTreeSet::new(),
            _ => stream.retries.pop_first().into_iter().collect(),
        }
    }

    fn can_send(&self, partition: usize) -> bool {
        let stream = &self.streams[partition];
        stream.retries.is_empty()
            && stream.in_flight.len() < MAX_IN_FLIGHT
            && self.transaction_batches < TRANSACTION_BATCHES
    }
}

impl World {
    pub(super) fn step_producer(&mut self, id: usize) {
        let producer = &self.producers[id];
        let min_batches = if self.is_active() {
            TRANSACTION_BATCHES
        } else {
            1
        };
        let can_commit = producer.transaction_batches >= min_batches && producer.is_flushed();
        match producer.aborts_at {
            Some(time) if self.now < time => return,
            Some(_) => self.end_transaction(id, false),
            None if can_commit => self.end_transaction(id, true),
            None => {}
        }
        if self.producers[id].kind == Kind::Idempotent
            && self.producers[id].is_flushed()
            && self.injects(Faults::All, 500)
        {
            self.become_unknown(id);
        }
        for partition in 0..PARTITIONS {
            for batch in self.producers[id].take_retries(partition) {
                self.send(id, partition, batch);
            }
            let burst = if self.is_active() && self.chance.permille(50) {
                self.chance.between(1, 3)
            } else {
                0
            };
            for _ in 0..burst {
                if self.producers[id].can_send(partition) {
                    let batch = self.create_batch(id, partition);
                    self.send(id, partition, batch);
                }
            }
        }
    }

    /// The producer restarts, or its state expires. To a leader, an expired producer looks like a new id whose sequences continue.
    fn become_unknown(&mut self, id: usize) {
        let count = self.producers.len() as i64;
        let producer = &mut self.producers[id];
        producer.producer_id.0 += count;
        if self.chance.permille(700) {
            for stream in &mut producer.streams {
                stream.next_sequence = 0;
            }
        }
    }

    fn create_batch(&mut self, id: usize, partition: usize) -> usize {
        let (producer, batch) = (&mut self.producers[id], self.history.batches.len());
        let is_transactional = producer.kind == Kind::Transactional;
        let mut builder =
            BatchBuilder::new(Offset::ZERO, Compression::None).transactional(is_transactional);
        if producer.kind != Kind::Plain {
            builder = builder.producer(
                producer.producer_id,
                ProducerEpoch(0),
                producer.streams[partition].next_sequence,
            );
            producer.streams[partition].next_sequence += 1;
        }
        producer.transaction_batches += usize::from(is_transactional);
        // Runs without faults measure the traffic, so they use the default batch size of the Java client.
        let mut value = vec![
            0_u8;
            if self.faults == Faults::None {
                16 << 10
            } else {
                32
            }
        ];
        value[..8].copy_from_slice(&(batch as u64).to_be_bytes());
        builder.append(
            TimestampMs(self.now as i64),
            None,
            Some(value.as_slice()),
            &[],
        );
        self.history.batches.push(Produced {
            producer: id,
            transaction: producer.transaction,
            records: builder.build().into(),
            created: self.now,
            is_acknowledged: false,
            may_overtake: Vec::new(),
        });
        batch
    }

    fn send(&mut self, id: usize, partition: usize, batch: usize) {
        let zone = self.producers[id].zone;
        let stream = &self.producers[id].streams[partition];
        let may_move = stream.in_flight.is_empty() || !self.producers[id].drains;
        let node = match (stream.node, stream.in_flight.values().next()) {
            (_, Some(node)) if !may_move => *node,
            (Some(node), _) if self.chance.permille(600) => node,
            _ => {
                let source = self.chance.pick(&self.nodes).unwrap();
                self.shown_leader(self.brokers[source.0 as usize].metadata, partition, id)
            }
        };
        let producer = &mut self.producers[id];
        let stream = &mut producer.streams[partition];
        if producer.kind == Kind::Plain {
            let elsewhere = stream.in_flight.iter().filter(|(_, to)| **to != node);
            self.history.batches[batch].may_overtake = elsewhere.map(|(batch, _)| *batch).collect();
        }
        stream.node = Some(node);
        stream.in_flight.insert(batch, node);
        let connection = *producer.connections.entry(node).or_insert_with(|| {
            self.connections.push(Connection {
                node,
                forwarder: Some(Forwarder::default()),
                is_closed: false,
            });
            self.connections.len() - 1
        });
        if zone_of(node) != zone {
            self.history.cross_zone_bytes += self.history.batches[batch].records.len();
        }
        trace(self.now, || {
            format!("producer {id} sends batch {batch} to broker {node}")
        });
        self.schedule(
            NETWORK_MS,
            Event::Produce(Request {
                connection,
                partition,
                batch,
            }),
        );
    }

    pub(super) fn on_response(&mut self, request: Request, error: ErrorCode) {
        let producer = &mut self.producers[self.history.batches[request.batch].producer];
        let is_connected = producer
            .connections
            .values()
            .any(|connection| *connection == request.connection);
        let stream = &mut producer.streams[request.partition];
        if !is_connected || stream.in_flight.remove(&request.batch).is_none() {
            return;
        }
        if error == ErrorCode::NotLeaderOrFollower {
            stream.node = None;
        }
        if error != ErrorCode::None && producer.kind != Kind::Plain {
            stream.retries.insert(request.batch);
        }
        self.check_response(request.batch, error);
    }

    pub(super) fn disconnect(&mut self, id: usize, node: NodeId) {
        let producer = &mut self.producers[id];
        let Some(connection) = producer.connections.remove(&node) else {
            return;
        };
        for stream in &mut producer.streams {
            stream.in_flight.retain(|batch, to| {
                if *to == node && producer.kind != Kind::Plain {
                    stream.retries.insert(*batch);
                }
                *to != node
            });
        }
        self.schedule(NETWORK_MS, Event::Closed(connection));
    }

    /// The producer closes its connections, and aborts its transaction if it has one.
    pub(super) fn time_out(&mut self, id: usize) {
        trace(self.now, || format!("producer {id} times out"));
        for node in self.nodes.clone() {
            self.disconnect(id, node);
        }
        if self.producers[id].transaction_batches > 0 {
            self.producers[id].aborts_at = Some(self.now + ABORT_MS);
        }
    }

    fn end_transaction(&mut self, id: usize, is_commit: bool) {
        trace(self.now, || {
            format!(
                "producer {id} {}",
                if is_commit { "commits" } else { "aborts" }
            )
        });
        for partition in 0..PARTITIONS {
            self.write_marker(partition, id, is_commit);
            // The sequences of batches that were not appended are used again.
            let next_sequence = self.partitions[partition]
                .next_sequence(ProducerId(id as i64))
                .unwrap();
            self.producers[id].streams[partition] = Stream {
                next_sequence,
                ..Stream::default()
            };
        }
        let producer = &mut self.producers[id];
        producer.transaction += 1;
        producer.transaction_batches = 0;
        producer.aborts_at = None;
    }
}
