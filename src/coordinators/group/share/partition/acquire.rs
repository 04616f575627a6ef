//! Decides which of the fetched records a member acquires, and for how long.
//!
//! Redeliveries come first, because a fetch starts at them. Records that were first delivered together form an *in-flight batch*, which
//! can span many log batches. Once a record has used half of its delivery attempts, its in-flight batch is *throttled*, as in Kafka: each
//! further attempt delivers half as many records, and the last attempt delivers one. A poison record therefore does not cause its neighbors
//! to be archived with it.

use std::sync::Arc;

use super::in_flight::{DeliveryState, Lock, RecordState};
use super::{Limits, SharePartition};
use dohle_base::state_machine::Tick;

/// A batch of the log, from its first offset to its last.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReadBatch {
    pub first: i64,
    pub last: i64,
    /// The batch belongs to an aborted transaction and the group uses `read_committed`, so it is never delivered.
    pub is_aborted: bool,
}

/// A member's request for records.
#[derive(Debug, Clone)]
pub struct Wanted {
    pub member: Arc<str>,
    pub records: i64,
    /// Whether `records` is a strict limit. If not, the member also acquires the rest of the last batch (`share.acquire.mode`).
    pub is_exact: bool,
    /// The request's batch size. A longer range of acquired records is split at the next log batch boundary.
    pub part: i64,
}

/// An inclusive range of offsets that a member has acquired.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AcquiredRecords {
    pub first: i64,
    pub last: i64,
    pub deliveries: i16,
}

/// Available offsets with the same delivery count.
struct Available {
    first: i64,
    last: i64,
    deliveries: i16,
}

/// The delivery count from which an in-flight batch is throttled.
fn throttle_threshold(limits: &Limits) -> i16 {
    (limits.deliveries + 1).div_euclid(2).max(2)
}

impl SharePartition {
    /// Acquires records from `batches`, which were read at offset `from`. Offsets that the log does not contain are archived.
    pub fn acquire(
        &mut self,
        from: i64,
        batches: &[ReadBatch],
        request: &Wanted,
        limits: &Limits,
        now: Tick,
    ) -> Vec<AcquiredRecords> {
        let mut acquisition = Acquisition {
            wanted: request,
            lock: Lock {
                member: Arc::clone(&request.member),
                until: now.plus_ms(limits.lock_ms),
            },
            parts: Vec::new(),
            count: 0,
            checked_until: i64::MIN,
            throttle: None,
        };
        let mut next = from;
        for batch in batches {
            self.skip(next, batch.first - 1);
            next = batch.last + 1;
            if batch.is_aborted {
                self.skip(batch.first, batch.last);
                continue;
            }
            if acquisition.is_full() || !self.acquire_from(batch, &mut acquisition, limits) {
                break;
            }
        }
        self.add_in_flight_batches(&acquisition.parts, batches);
        self.advance();
        acquisition.parts
    }

    /// Archives offsets that have no deliverable record.
    fn skip(&mut self, first: i64, last: i64) {
        if first > last {
            return;
        }
        self.admit(last);
        // Do not archive a record that a member has acquired.
        self.runs.change(first, last, |_, _, record| {
            if record.is_available() {
                record.state = RecordState::Is(DeliveryState::Archived);
            }
        });
    }

    /// Returns whether the acquisition continues with the next log batch.
    fn acquire_from(
        &mut self,
        batch: &ReadBatch,
        acquisition: &mut Acquisition<'_>,
        limits: &Limits,
    ) -> bool {
        for available in self.available(batch) {
            if !self.enter_in_flight_batch(available.first, acquisition, limits) {
                return false;
            }
            let allowed = acquisition.allowed(available.deliveries, limits);
            if allowed <= 0 {
                return false;
            }
            let mut last = available.first.saturating_add(allowed - 1);
            last = last.min(available.last);
            if last >= self.end {
                let room = self.start + limits.locks - self.end;
                if room <= 0 {
                    return false;
                }
                if acquisition.wanted.is_exact {
                    last = last.min(self.end + room - 1);
                }
                self.admit(last);
            }
            self.runs.change(available.first, last, |_, _, record| {
                record.deliveries = record.deliveries.saturating_add(1);
                record.state = RecordState::Acquired(acquisition.lock.clone());
            });
            let deliveries = available.deliveries.saturating_add(1);
            acquisition.add(available.first, last, deliveries);
            if last < available.last {
                return false;
            }
        }
        true
    }

    /// Returns whether the acquisition may extend to `offset`. A throttled batch is never delivered together with another batch.
    fn enter_in_flight_batch(
        &self,
        offset: i64,
        acquisition: &mut Acquisition<'_>,
        limits: &Limits,
    ) -> bool {
        if offset <= acquisition.checked_until {
            return true;
        }
        if acquisition.throttle.is_some() {
            return false;
        }
        let Some((first, last)) = self.in_flight_batches.around(offset) else {
            return true;
        };
        acquisition.checked_until = last;
        let is_throttled = self.runs.within(offset, last).any(|(_, _, record)| {
            record.is_available() && record.deliveries >= throttle_threshold(limits)
        });
        if is_throttled && acquisition.count > 0 {
            return false;
        }
        acquisition.throttle = is_throttled.then_some(Throttle {
            batch_records: last - first + 1,
            max_records: None,
        });
        true
    }

    /// The available offsets of a log batch, split where an in-flight batch ends.
    fn available(&self, batch: &ReadBatch) -> Vec<Available> {
        let known = self.runs.within(batch.first, batch.last);
        let known = known.filter(|(_, _, record)| record.is_available());
        let known = known.map(|(first, last, record)| (first, last, record.deliveries));
        let new = (batch.last >= self.end).then_some((self.end.max(batch.first), batch.last, 0));
        let mut available = Vec::new();
        for (mut first, last, deliveries) in known.chain(new) {
            let ends = self.in_flight_batches.within(first, last);
            for last in ends.map(|(_, end, _)| end).chain([last]) {
                if first <= last {
                    available.push(Available {
                        first,
                        last,
                        deliveries,
                    });
                    first = last.saturating_add(1);
                }
            }
        }
        available
    }

    /// Each range that is delivered for the first time becomes an in-flight batch, together with the rest of its last log batch.
    fn add_in_flight_batches(&mut self, parts: &[AcquiredRecords], batches: &[ReadBatch]) {
        for part in parts.iter().filter(|part| part.deliveries == 1) {
            let at = batches.partition_point(|batch| batch.last < part.last);
            let last = batches.get(at).map_or(part.last, |batch| batch.last);
            self.in_flight_batches.fill(part.first, last, &part.first);
        }
    }
}

/// The records that one fetch has acquired so far.
struct Acquisition<'a> {
    wanted: &'a Wanted,
    lock: Lock,
    parts: Vec<AcquiredRecords>,
    count: i64,
    /// The last offset of the latest in-flight batch that was checked for throttling.
    checked_until: i64,
    /// Set if that batch is throttled.
    throttle: Option<Throttle>,
}

struct Throttle {
    /// The size of the whole in-flight batch, including finished records.
    batch_records: i64,
    /// The maximum number of records in this delivery. The first record that has reached the throttling threshold determines it.
    max_records: Option<i64>,
}

impl Acquisition<'_> {
    /// The size of a throttled delivery depends on its in-flight batch. Only a strict record limit reduces it further.
    fn is_full(&self) -> bool {
        self.throttle.is_none() && self.count >= self.wanted.records
    }

    /// How many more records with this delivery count the member may acquire.
    fn allowed(&mut self, deliveries: i16, limits: &Limits) -> i64 {
        let mut max_records = match self.wanted.is_exact {
            true => self.wanted.records,
            false => i64::MAX,
        };
        if let Some(throttle) = &mut self.throttle {
            let halvings = deliveries - throttle_threshold(limits) + 1;
            if limits.deliveries > 2 && deliveries >= limits.deliveries - 1 {
                throttle.max_records = Some(1);
            } else if halvings > 0 {
                let halved = throttle.batch_records >> halvings.min(62);
                throttle.max_records.get_or_insert(halved.max(1));
            }
            max_records = max_records.min(throttle.max_records.unwrap_or(i64::MAX));
        }
        max_records - self.count
    }

    fn add(&mut self, first: i64, last: i64, deliveries: i16) {
        self.count += last - first + 1;
        let part = self.wanted.part.max(1);
        match self.parts.last_mut() {
            Some(before)
                if before.last + 1 == first
                    && before.deliveries == deliveries
                    && (self.wanted.is_exact || first - before.first < part) =>
            {
                before.last = last;
            }
            _ => self.parts.push(AcquiredRecords {
                first,
                last,
                deliveries,
            }),
        }
    }
}
