//! An idempotent producer. It keeps a few batches in flight, resends them if there is no response, and bumps its epoch after it abandons a batch.
//!
//! The connections to nodes are in `clients`. Only one batch is in flight until a log is known to have the producer's state, because a log accepts
//! any sequence number from an unknown producer.

use std::collections::VecDeque;

use crate::chance::Chance;
use dohle_base::types::{Offset, ProducerEpoch, ProducerId, TimestampMs};
use dohle_protocol::compression::Compression;
use dohle_protocol::record_batch::BatchBuilder;

/// The number of batches that a log remembers per producer.
const WINDOW: usize = 5;

/// The high bits of a value are the producer's number.
const NUMBER_SHIFT: u32 = 32;

#[derive(Debug, Clone)]
pub(super) struct Batch {
    producer: (ProducerId, ProducerEpoch),
    sequence: i32,
    pub(super) values: Vec<u64>,
}

impl Batch {
    pub(super) fn to_bytes(&self, now: TimestampMs, has_sequence: bool) -> Vec<u8> {
        let (id, epoch) = self.producer;
        let mut batch = BatchBuilder::new(Offset::ZERO, Compression::None);
        if has_sequence {
            batch = batch.producer(id, epoch, self.sequence);
        }
        for value in &self.values {
            batch.append(now, None, Some(&value.to_be_bytes()), &[]);
        }
        batch.build()
    }
}

#[derive(Debug)]
pub(super) struct Producer {
    id: ProducerId,
    epoch: ProducerEpoch,
    next_sequence: i32,
    next_value: u64,
    /// The unacknowledged batches.
    waiting: VecDeque<Batch>,
    /// The number of batches in flight.
    sent: usize,
    /// The maximum number of batches in flight.
    window: usize,
}

impl Producer {
    pub(super) fn new(number: u64) -> Self {
        Self {
            id: ProducerId(number as i64),
            epoch: ProducerEpoch(0),
            next_sequence: 0,
            next_value: number << NUMBER_SHIFT,
            waiting: VecDeque::new(),
            sent: 0,
            window: 1,
        }
    }

    /// The next batch to send, if any. New batches are created only if `is_producing` is set.
    pub(super) fn next(&mut self, is_producing: bool, chance: &mut Chance) -> Option<Batch> {
        if self.sent >= self.window {
            return None;
        }
        if self.sent == self.waiting.len() {
            if !is_producing {
                return None;
            }
            let first = self.next_value;
            self.next_value += chance.between(1, 3);
            let batch = Batch {
                producer: (self.id, self.epoch),
                sequence: self.next_sequence,
                values: (first..self.next_value).collect(),
            };
            self.next_sequence += batch.values.len() as i32;
            self.waiting.push_back(batch);
        }
        self.sent += 1;
        self.waiting.get(self.sent - 1).cloned()
    }

    /// The first value that is not acknowledged.
    pub(super) fn waits_for(&self) -> Option<u64> {
        self.waiting.front()?.values.first().copied()
    }

    /// Completes the oldest pending batch.
    pub(super) fn acknowledged(&mut self) -> Batch {
        self.window = WINDOW;
        self.sent -= 1;
        self.waiting.pop_front().unwrap()
    }

    /// Resends the batches in flight, whose outcome is unknown. The first is sent alone.
    pub(super) fn begins_again(&mut self) {
        self.sent = 0;
        self.window = 1;
    }

    /// Abandons the pending batches after a timeout. They may or may not have been written.
    pub(super) fn abandon_batches(&mut self) {
        self.begins_again();
        self.waiting.clear();
        self.epoch = ProducerEpoch(self.epoch.0 + 1);
        self.next_sequence = 0;
    }

    pub(super) fn is_done(&self) -> bool {
        self.waiting.is_empty()
    }
}

/// The number of the producer that wrote a value, or 0 for a producer that is not idempotent.
pub(super) fn producer_of(value: u64) -> u64 {
    value >> NUMBER_SHIFT
}
