//! Decides which of the fetched records a member acquires, and for how long.
//!
//! Redeliveries come first, because a fetch starts at them. Records that failed several deliveries are handed out in smaller and smaller
//! batches, and singly on the last attempt, so that a poison record does not cause its neighbors to be archived with it.

use std::sync::Arc;

use super::in_flight::{DeliveryState, Lock, RecordState};
use super::{Limits, SharePartition};
use dohle_base::state_machine::Tick;

/// A batch of the log, from its first offset to its last.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReadBatch {
    pub first: i64,
    pub last: i64,
    /// Of a transaction that was aborted, for a group that reads what is committed: nobody gets it.
    pub is_aborted: bool,
}

/// Who asks, and for how much.
#[derive(Debug, Clone)]
pub struct Wanted {
    pub member: Arc<str>,
    pub records: i64,
    /// Not one more than that; else as many as fill up the last batch of the log (`share.acquire.mode`).
    pub is_exact: bool,
    /// Longer stretches are told in several parts.
    pub part: i64,
}

/// Records that a member has now, both offsets included.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AcquiredRecords {
    pub first: i64,
    pub last: i64,
    pub deliveries: i16,
}

/// Offsets that can be given out, and how often they were.
struct Free {
    first: i64,
    last: i64,
    deliveries: i16,
}

impl SharePartition {
    /// Gives out what it can of what was read from an offset on. Where the log has no records it is done with.
    pub fn acquire(
        &mut self,
        from: i64,
        batches: &[ReadBatch],
        wanted: &Wanted,
        limits: &Limits,
        now: Tick,
    ) -> Vec<AcquiredRecords> {
        let mut given = Given {
            wanted,
            parts: Vec::new(),
            count: 0,
        };
        let mut next = from;
        for batch in batches {
            self.pass_over(next, batch.first - 1);
            next = batch.last + 1;
            if batch.is_aborted {
                self.pass_over(batch.first, batch.last);
                continue;
            }
            let has_all = given.count >= wanted.records;
            if has_all || !self.acquire_of(batch, &mut given, limits, now) {
                break;
            }
        }
        self.advance();
        given.parts
    }

    /// There is nothing to be delivered.
    fn pass_over(&mut self, first: i64, last: i64) {
        if first > last {
            return;
        }
        self.admit(last);
        // What somebody holds is for him to say.
        self.runs.change(first, last, |_, _, record| {
            if record.is_available() {
                record.state = RecordState::Is(DeliveryState::Archived);
            }
        });
    }

    /// Whether more may be given out.
    fn acquire_of(
        &mut self,
        batch: &ReadBatch,
        given: &mut Given<'_>,
        limits: &Limits,
        now: Tick,
    ) -> bool {
        let lock = Lock {
            member: Arc::clone(&given.wanted.member),
            until: now.plus_ms(limits.lock_ms),
        };
        for free in self.free(batch) {
            let Some((count, is_last)) = given.portion(&free, limits) else {
                return false;
            };
            let mut last = free.last.min(free.first + count - 1);
            if last >= self.end {
                let room = self.start + limits.locks - self.end;
                if room <= 0 {
                    return false;
                }
                if given.wanted.is_exact {
                    last = last.min(self.end + room - 1);
                }
                self.admit(last);
            }
            self.runs.change(free.first, last, |_, _, record| {
                record.deliveries = record.deliveries.saturating_add(1);
                record.state = RecordState::Acquired(lock.clone());
            });
            given.add(free.first, last, free.deliveries.saturating_add(1));
            if is_last || last < free.last {
                return false;
            }
        }
        true
    }

    /// What of a batch nobody has, and is not done with.
    fn free(&self, batch: &ReadBatch) -> Vec<Free> {
        let known = self.runs.within(batch.first, batch.last);
        let known = known.filter(|(_, _, record)| record.is_available());
        let known = known.map(|(first, last, record)| Free {
            first,
            last,
            deliveries: record.deliveries,
        });
        let new = (batch.last >= self.end).then_some(Free {
            first: self.end.max(batch.first),
            last: batch.last,
            deliveries: 0,
        });
        known.chain(new).collect()
    }
}

/// What a member has been given so far.
struct Given<'a> {
    wanted: &'a Wanted,
    parts: Vec<AcquiredRecords>,
    count: i64,
}

impl Given<'_> {
    /// How many of these it may have, and whether nothing may come behind them; `None` for none.
    fn portion(&self, free: &Free, limits: &Limits) -> Option<(i64, bool)> {
        let left = match self.wanted.is_exact {
            true => self.wanted.records - self.count,
            false => i64::MAX - free.first,
        };
        let careful_from = (limits.deliveries + 1).div_euclid(2).max(2);
        if free.deliveries < careful_from {
            return (left > 0).then_some((left, false));
        }
        if self.count > 0 {
            return None;
        }
        let is_last_time = limits.deliveries > 2 && free.deliveries >= limits.deliveries - 1;
        let portion = match is_last_time {
            true => 1,
            false => self.wanted.records >> (free.deliveries - careful_from + 1).min(62),
        };
        Some((portion.clamp(1, left.max(1)), true))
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
