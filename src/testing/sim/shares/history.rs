//! Records each delivery and its outcome, and checks the invariants. It is independent of the share partition's implementation.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::runner::count;
use dohle_group::share::coordinator::ShareState;
use dohle_group::share::partition::{AcknowledgeType, DeliveryState, Limits};

/// Increases each time the share partition is loaded.
pub(super) type LeaderNumber = u64;

/// The leader, worker and time of a request.
#[derive(Debug, Clone, Copy)]
pub(super) struct Visit<'a> {
    pub(super) leader: LeaderNumber,
    pub(super) worker: &'a Arc<str>,
    pub(super) now: u64,
}

#[derive(Debug)]
struct Lock {
    worker: Arc<str>,
    until: u64,
    /// The delivery count that the worker received.
    count: i16,
    /// The sequence number among all deliveries.
    delivery: u64,
}

/// An acknowledgement that a worker sent while it held the record's lock.
#[derive(Debug, Clone, Copy)]
pub(super) struct WorkerAck {
    offset: i64,
    kind: AcknowledgeType,
    count: i16,
    delivery: u64,
}

#[derive(Debug, Default)]
struct RecordHistory {
    /// The last lock that each leader granted.
    locks: BTreeMap<LeaderNumber, Lock>,
    deliveries: i16,
    /// The sequence number of this record's latest delivery.
    latest: u64,
    /// Whether a worker that held the record accepted it, even if the acknowledgement was not stored.
    is_accepted: bool,
    is_rejected: bool,
    is_buried: bool,
    /// Whether a worker got confirmation that the record is finished.
    is_confirmed: bool,
    /// The delivery count at which a release was confirmed.
    released_at: i16,
}

impl RecordHistory {
    fn may_be_given_up(&self, limits: &Limits) -> bool {
        self.is_rejected || self.deliveries >= limits.deliveries
    }
}

#[derive(Debug)]
pub(super) struct History {
    limits: Limits,
    fates: BTreeMap<i64, RecordHistory>,
    pub(super) deliveries: u64,
}

impl History {
    pub(super) fn new(limits: Limits) -> Self {
        Self {
            limits,
            fates: BTreeMap::new(),
            deliveries: 0,
        }
    }

    /// Records a delivery. `is_moved_away` is set if the leader has not learned that its replica was reassigned.
    pub(super) fn give(
        &mut self,
        visit: Visit<'_>,
        offset: i64,
        count: i16,
        is_moved_away: bool,
    ) -> Result<(), String> {
        let Visit { worker, now, .. } = visit;
        let fate = self.fates.entry(offset).or_default();
        self.deliveries += 1;
        fate.deliveries = fate.deliveries.saturating_add(1);
        let lock = Lock {
            worker: Arc::clone(worker),
            until: now + self.limits.lock_ms as u64,
            count,
            delivery: self.deliveries,
        };
        let before = fate.locks.insert(visit.leader, lock);
        let given = |reason: String| Err(format!("{now}: {worker} is given {offset}, {reason}"));
        if let Some(Lock { worker, until, .. }) = before.filter(|lock| lock.until > now) {
            return given(format!(
                "and so was {worker}, whose lock holds until {until}"
            ));
        }
        if count > self.limits.deliveries.min(fate.deliveries) {
            return given(format!("counted as delivery {count}"));
        }
        if is_moved_away {
            return Ok(());
        }
        fate.latest = self.deliveries;
        if fate.is_confirmed {
            return given("whose acknowledgement was confirmed".to_owned());
        }
        if count <= fate.released_at {
            let before = fate.released_at;
            return given(format!(
                "as delivery {count}, and delivery {before} was released"
            ));
        }
        Ok(())
    }

    /// Records an acknowledgement that reaches a leader. Returns `None` if the worker does not hold the lock.
    pub(super) fn acknowledge(
        &mut self,
        visit: Visit<'_>,
        offset: i64,
        kind: AcknowledgeType,
    ) -> Option<WorkerAck> {
        let fate = self.fates.get_mut(&offset)?;
        let lock = fate.locks.get_mut(&visit.leader);
        let lock = lock.filter(|lock| lock.worker == *visit.worker)?;
        let holds = lock.until > visit.now;
        match kind {
            AcknowledgeType::Accept => fate.is_accepted = true,
            AcknowledgeType::Reject | AcknowledgeType::Gap => fate.is_rejected = true,
            AcknowledgeType::Release => lock.until = 0,
            AcknowledgeType::Renew if holds => lock.until = visit.now + self.limits.lock_ms as u64,
            AcknowledgeType::Renew => {}
        }
        holds.then_some(WorkerAck {
            offset,
            kind,
            count: lock.count,
            delivery: lock.delivery,
        })
    }

    /// Records a successful response to an acknowledgement.
    pub(super) fn confirm(&mut self, word: WorkerAck) -> Result<(), String> {
        let fate = self.fates.entry(word.offset).or_default();
        match word.kind {
            AcknowledgeType::Renew => {}
            AcknowledgeType::Release => fate.released_at = fate.released_at.max(word.count),
            _ if fate.latest > word.delivery => {
                return Err(format!("{word:?} is confirmed, and was delivered again"));
            }
            _ => {
                fate.is_confirmed = true;
                count("confirmed", 1);
            }
        }
        Ok(())
    }

    /// Records that a worker's connection has closed.
    pub(super) fn leave(&mut self, visit: Visit<'_>) {
        let fates = self.fates.values_mut();
        let locks = fates.filter_map(|fate| fate.locks.get_mut(&visit.leader));
        for lock in locks.filter(|lock| lock.worker == *visit.worker) {
            lock.until = 0;
        }
    }

    pub(super) fn bury(&mut self, offset: i64) -> Result<(), String> {
        let fate = self.fates.entry(offset).or_default();
        fate.is_buried = true;
        count("dead letters", 1);
        match fate.may_be_given_up(&self.limits) {
            true => Ok(()),
            false => Err(format!("{offset} is a dead letter for no reason: {fate:?}")),
        }
    }

    /// Checks the stored state, on which a new leader may rely at any moment.
    pub(super) fn judge_stored(&self, stored: &ShareState) -> Result<(), String> {
        let mut done = stored.batches();
        done.retain(|batch| batch.state != DeliveryState::Available);
        let is_done = |offset: &i64| {
            done.iter()
                .any(|one| (one.first..=one.last).contains(offset))
        };
        let mut fates = self.fates.range(stored.start_offset..);
        match fates.find(|(offset, fate)| fate.is_confirmed && !is_done(offset)) {
            Some((offset, _)) => Err(format!(
                "{offset} was confirmed, and the next leader would deliver it: {stored:?}"
            )),
            None => Ok(()),
        }
    }

    /// The final check, once the group has finished all records below `end`.
    pub(super) fn judge(&self, end: i64) -> Result<(), String> {
        for offset in 0..end {
            match self.fates.get(&offset) {
                Some(fate) if fate.is_accepted => {}
                Some(fate) if fate.may_be_given_up(&self.limits) => {
                    if self.limits.buries && !fate.is_buried {
                        return Err(format!("{offset} was given up, and has no dead letter"));
                    }
                }
                fate => return Err(format!("{offset} is lost: {fate:?}")),
            }
        }
        Ok(())
    }
}
