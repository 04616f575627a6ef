//! A replicated partition. Each fetch is compared with the leader's log byte for byte, so a follower needs only its end offset.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::broker::{Caller, Metadata, Request};
use super::mutation::Mutation;
use super::producer::Kind;
use super::world::{Faults, World};
use crate::runner::trace;
use dohle_base::error::ErrorCode;
use dohle_base::state_machine::Tick;
use dohle_base::types::{
    LeaderEpoch, NodeId, Offset, PartitionId, ProducerEpoch, ProducerId, TimestampMs, TopicId,
};
use dohle_protocol::compression::Compression;
use dohle_protocol::record_batch::{
    BatchBuilder, BatchHeader, TimestampType, set_max_timestamp, stored_prefix,
};
use dohle_zones_logic::admission::UnknownProducers;
use dohle_zones_logic::{PartitionKey, pointer};

pub(super) const PARTITIONS: usize = 3;

pub(super) fn key(partition: usize) -> PartitionKey {
    (TopicId::ZERO, PartitionId(partition as i32))
}

/// A batch with one record.
pub(super) struct Stored {
    pub(super) producer: usize,
    /// An index into `History::batches`, or `None` for a transaction marker.
    pub(super) batch: Option<usize>,
    sequence: (ProducerId, i32),
    bytes: Vec<u8>,
}

pub(super) struct Partition {
    /// One in each zone.
    pub(super) replicas: Vec<NodeId>,
    /// The leader's log.
    pub(super) log: Vec<Stored>,
    pub(super) stalled_until: u64,
    end_offsets: BTreeMap<NodeId, usize>,
    epoch: LeaderEpoch,
    uses_log_append_time: bool,
    /// Each request waits for a high watermark.
    waiting: Vec<(usize, Caller)>,
}

impl Partition {
    pub(super) fn new(replicas: Vec<NodeId>, uses_log_append_time: bool) -> Self {
        let end_offsets = replicas.iter().map(|node| (*node, 0)).collect();
        Self {
            replicas,
            log: Vec::new(),
            stalled_until: 0,
            end_offsets,
            epoch: LeaderEpoch(0),
            uses_log_append_time,
            waiting: Vec::new(),
        }
    }

    pub(super) fn high_watermark(&self, isr: &[NodeId]) -> usize {
        isr.iter().map(|node| self.end_offsets[node]).min().unwrap()
    }

    /// `None` for an unknown producer. A marker has the sequence -1.
    pub(super) fn next_sequence(&self, producer: ProducerId) -> Option<i32> {
        self.log
            .iter()
            .filter(|stored| stored.sequence.0 == producer)
            .map(|stored| stored.sequence.1 + 1)
            .max()
    }

    fn push(&mut self, leader: NodeId, now: u64, mut stored: Stored) {
        let prefix = stored_prefix(&stored.bytes, Offset(self.log.len() as i64), self.epoch);
        stored.bytes[..prefix.len()].copy_from_slice(&prefix);
        if self.uses_log_append_time {
            set_max_timestamp(
                &mut stored.bytes,
                TimestampType::LogAppendTime,
                TimestampMs(now as i64),
            )
            .unwrap();
        }
        self.log.push(stored);
        self.end_offsets.insert(leader, self.log.len());
    }
}

impl World {
    pub(super) fn isr(&self, metadata: Metadata, index: usize) -> Vec<NodeId> {
        let mut isr = self.partitions[index].replicas.clone();
        isr.retain(|node| metadata.out_of_sync[index] != Some(*node));
        isr
    }

    pub(super) fn shrink_isr(&mut self, index: usize) {
        let node = self.chance.pick(&self.partitions[index].replicas).unwrap();
        if node != self.metadata.leaders[index] && self.metadata.out_of_sync[index].is_none() {
            trace(self.now, || {
                format!("broker {node} leaves the ISR of partition {index}")
            });
            self.metadata.out_of_sync[index] = Some(node);
        }
    }

    fn admit(&mut self, node: NodeId, index: usize, batch: &BatchHeader) -> Result<(), ErrorCode> {
        let producers = &mut self.brokers[node.0 as usize].unknown_producers;
        match self.mutation {
            Mutation::AdmitUnknownProducers => return Ok(()),
            Mutation::ForgetRejections => *producers = UnknownProducers::default(),
            _ => {}
        }
        producers.admit(Tick(self.now), key(index), batch)
    }

    pub(super) fn append(
        &mut self,
        node: NodeId,
        request: Request,
        records: &Bytes,
        caller: Caller,
    ) {
        let (index, batch) = (request.partition, request.batch);
        if self.history.batches[batch].records != *records {
            return self.history.fail(format!(
                "batch {batch} on broker {node} differs from the producer's"
            ));
        }
        if self.metadata.leaders[index] != node {
            return self.respond(caller, ErrorCode::NotLeaderOrFollower);
        }
        let (producer, header) = (
            self.history.batches[batch].producer,
            BatchHeader::parse(records).unwrap(),
        );
        let gap = match self.partitions[index].next_sequence(header.producer_id) {
            _ if !header.has_producer_id() => 0,
            Some(expected) => header.base_sequence - expected,
            None => match self.admit(node, index, &header) {
                Ok(()) => 0,
                Err(error) => return self.respond(caller, error),
            },
        };
        let mut log = self.partitions[index].log.iter();
        if gap < 0
            && self.producers[producer].kind == Kind::Idempotent
            && !log.any(|stored| stored.batch == Some(batch))
        {
            return self.history.fail(format!(
                "batch {batch} is reordered: its successor was appended first"
            ));
        }
        if gap > 0 {
            return self.respond(caller, ErrorCode::OutOfOrderSequenceNumber);
        }
        // A retry is acknowledged, but not appended.
        if gap == 0 {
            trace(self.now, || {
                format!("broker {node} appends batch {batch} to partition {index}")
            });
            self.partitions[index].push(
                node,
                self.now,
                Stored {
                    producer,
                    batch: Some(batch),
                    sequence: (header.producer_id, header.base_sequence),
                    bytes: records.to_vec(),
                },
            );
        }
        let partition = &mut self.partitions[index];
        partition.waiting.push((partition.log.len(), caller));
    }

    /// Appends a marker and commits it at once.
    pub(super) fn write_marker(&mut self, index: usize, producer: usize, is_commit: bool) {
        let mut builder = BatchBuilder::new(Offset::ZERO, Compression::None)
            .producer(ProducerId(producer as i64), ProducerEpoch(0), -1)
            .transactional(true)
            .control(true);
        builder.append(
            TimestampMs(0),
            Some(&[0, 0, 0, u8::from(is_commit)]),
            Some(&[0; 6]),
            &[],
        );
        self.partitions[index].push(
            self.metadata.leaders[index],
            self.now,
            Stored {
                producer,
                batch: None,
                sequence: (ProducerId(producer as i64), -1),
                bytes: builder.build(),
            },
        );
        for node in self.partitions[index].replicas.clone() {
            self.fetch(index, node);
            let partition = &mut self.partitions[index];
            partition.end_offsets.insert(node, partition.log.len());
        }
    }

    pub(super) fn replicate(&mut self, index: usize) {
        if self.now < self.partitions[index].stalled_until {
            return;
        }
        for node in self.partitions[index].replicas.clone() {
            let is_lagging = self.metadata.out_of_sync[index] == Some(node);
            if self.injects(Faults::All, if is_lagging { 970 } else { 300 }) {
                continue;
            }
            self.fetch(index, node);
            let partition = &self.partitions[index];
            if is_lagging && partition.end_offsets[&node] == partition.log.len() {
                trace(self.now, || {
                    format!("broker {node} joins the ISR of partition {index}")
                });
                self.metadata.out_of_sync[index] = None;
            }
        }
        let isr = self.isr(self.metadata, index);
        let partition = &mut self.partitions[index];
        let high_watermark = partition.high_watermark(&isr);
        let committed: Vec<_> = partition
            .waiting
            .extract_if(.., |(end, _)| *end <= high_watermark)
            .collect();
        for (_, caller) in committed {
            self.respond(caller, ErrorCode::None);
        }
    }

    fn fetch(&mut self, index: usize, follower: NodeId) {
        let partition = &self.partitions[index];
        let mut offset = partition.end_offsets[&follower];
        if offset == partition.log.len() {
            return;
        }
        let batches: Vec<&[u8]> = partition.log[offset..]
            .iter()
            .map(|stored| stored.bytes.as_slice())
            .collect();
        let mut records: Vec<u8> = batches.concat();
        let leader = &mut self.brokers[self.metadata.leaders[index].0 as usize];
        if leader.metadata.uses_bucket && leader.cache.has_pointers(key(index), follower) {
            records = leader.cache.replace_batches(key(index), follower, &records);
        }
        self.history.cross_zone_bytes += records.len();
        if self.injects(Faults::All, 20) {
            return trace(self.now, || {
                format!("a Fetch response for partition {index} does not reach broker {follower}")
            });
        }
        if pointer::has_stubs(&records) {
            let (pieces, _) = self
                .broker(follower)
                .cache
                .restore_batches(&Bytes::from(records));
            records = pieces.concat();
        }
        let (partition, mut remaining) = (&mut self.partitions[index], records.as_slice());
        while !remaining.is_empty() {
            let expected = partition.log.get(offset);
            let Some(rest) =
                expected.and_then(|stored| remaining.strip_prefix(stored.bytes.as_slice()))
            else {
                return self.history.fail(format!("offset {offset} of partition {index} on broker {follower} differs from the leader's"));
            };
            remaining = rest;
            offset += 1;
        }
        partition.end_offsets.insert(follower, offset);
    }

    /// The other replicas truncate their logs to that of the new leader.
    pub(super) fn elect(&mut self, index: usize) {
        let isr = self.isr(self.metadata, index);
        let partition = &mut self.partitions[index];
        let leader = self.chance.pick(&isr).unwrap();
        let end = partition.end_offsets[&leader];
        partition.epoch.0 += 1;
        partition.log.truncate(end);
        partition
            .end_offsets
            .values_mut()
            .for_each(|offset| *offset = end.min(*offset));
        for (_, caller) in std::mem::take(&mut partition.waiting) {
            self.respond(caller, ErrorCode::NotLeaderOrFollower);
        }
        self.metadata.leaders[index] = leader;
        trace(self.now, || {
            format!("broker {leader} leads partition {index} from offset {end}")
        });
    }
}
