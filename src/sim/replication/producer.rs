//! An idempotent producer: a few batches on their way, the same ones again when no answer comes, and a new epoch when it has
//! given up on some.
//!
//! Nothing here knows of nodes: `clients` has the connections. As long as no log is known to know the producer, one batch is
//! on its way, for a log takes any number from a producer that it does not know.

use std::collections::VecDeque;

use crate::chance::Chance;
use dohle_base::types::{Offset, ProducerEpoch, ProducerId, TimestampMs};
use dohle_protocol::compression::Compression;
use dohle_protocol::record_batch::BatchBuilder;

/// As many batches as a log remembers.
const WINDOW: usize = 5;

/// Values begin with the producer's number.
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
    /// Not acknowledged.
    waiting: VecDeque<Batch>,
    /// So many of them are on their way.
    sent: usize,
    /// How many may be on their way.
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

    /// What leaves next, if anything may. New batches are made only with `goes_on`.
    pub(super) fn next(&mut self, goes_on: bool, chance: &mut Chance) -> Option<Batch> {
        if self.sent >= self.window {
            return None;
        }
        if self.sent == self.waiting.len() {
            if !goes_on {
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

    /// The first of them is there.
    pub(super) fn acknowledged(&mut self) -> Batch {
        self.window = WINDOW;
        self.sent -= 1;
        self.waiting.pop_front().unwrap()
    }

    /// It does not know what has become of those that were on their way: they go again, the first of them alone.
    pub(super) fn begins_again(&mut self) {
        self.sent = 0;
        self.window = 1;
    }

    /// It has waited for too long: perhaps they are there.
    pub(super) fn gives_up(&mut self) {
        self.begins_again();
        self.waiting.clear();
        self.epoch = ProducerEpoch(self.epoch.0 + 1);
        self.next_sequence = 0;
    }

    pub(super) fn is_done(&self) -> bool {
        self.waiting.is_empty()
    }
}

/// The number of the producer of a value; 0 for those that number nothing.
pub(super) fn producer_of(value: u64) -> u64 {
    value >> NUMBER_SHIFT
}
