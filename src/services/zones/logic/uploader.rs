//! Decides which batches travel through the bucket, gathers them into objects, and tracks each object until it is deleted.
//!
//! Invariants:
//!
//! * Every object *settles* exactly once, at most `interval_ms + timeout_ms` after its first batch, whatever the store and the other brokers do.
//! * An object is deleted after it has settled and its upload has ended, even if the upload reported a failure.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use crate::PartitionKey;
use crate::object::Entry;
use crate::pointer::{ObjectId, Pointer};
use dohle_base::backoff::Backoff;
use dohle_base::small_map::SmallMap;
use dohle_base::state_machine::Tick;
use dohle_base::types::NodeId;

/// A busy broker becomes quiet if its average rate over this period is too low.
const QUIET_AFTER_MS: u64 = 5_000;
const BUSY_AFTER_MS: u64 = 1_000;
const BACKOFF: Backoff = Backoff::new(500, 30_000);

#[derive(Debug, Clone, Copy)]
pub struct Limits {
    pub interval_ms: u64,
    pub object_bytes: usize,
    pub timeout_ms: u64,
    pub min_bytes_per_second: u64,
}

/// Why a batch takes the direct path.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fallback {
    /// Store requests would cost more than the traffic.
    Quiet,
    /// An upload or a download has failed or timed out.
    Store,
    Memory,
    /// The producer's request timeout is too short.
    Timeout,
    /// The responses for a direct topic would wait behind the batch.
    Mixed,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Action {
    /// Cache the entries and upload them. Then call `on_uploaded`.
    Upload(ObjectId, Vec<Entry>),
    /// The object's batches can be forwarded. These brokers have them.
    Settle(ObjectId, Vec<NodeId>),
    /// This many bytes did not reach all of their replicas. The brokers failed to upload or download them in time.
    Report(usize, Vec<NodeId>),
    Delete(ObjectId),
}

#[derive(Debug)]
struct Open {
    id: ObjectId,
    entries: Vec<Entry>,
    bytes: usize,
    due: Tick,
    has_quorum_acks: bool,
}

#[derive(Debug)]
struct Transfer {
    bytes: usize,
    started: Tick,
    is_uploading: bool,
    has_quorum_acks: bool,
    /// `None` once the object has settled.
    deadline: Option<Tick>,
    waiting: BTreeSet<NodeId>,
    holders: Vec<NodeId>,
    failed: Vec<NodeId>,
}

/// A broker whose last transfer failed.
#[derive(Debug)]
struct Suspension {
    until: Tick,
    retries: u32,
}

#[derive(Debug)]
pub struct Uploader {
    me: NodeId,
    pub limits: Limits,
    next_id: u64,
    open: Option<Open>,
    last_upload: Tick,
    transfers: BTreeMap<ObjectId, Transfer>,
    backoffs: SmallMap<NodeId, Suspension>,
    is_busy: bool,
    /// The start of the current period of the rate, and the bytes since then.
    period: (Tick, u64),
    actions: Vec<Action>,
}

impl Uploader {
    /// `first_id` must be random.
    pub fn new(me: NodeId, limits: Limits, first_id: u64) -> Self {
        Self {
            me,
            limits,
            next_id: first_id,
            open: None,
            last_upload: Tick(0),
            transfers: BTreeMap::new(),
            backoffs: SmallMap::new(),
            is_busy: false,
            period: (Tick(0), 0),
            actions: Vec::new(),
        }
    }

    /// Counts a produced batch, and returns the in-sync replicas that should get it through the bucket, including this broker.
    pub fn choose_path(
        &mut self,
        now: Tick,
        bytes: usize,
        isr: &[NodeId],
        request_timeout_ms: u64,
    ) -> Result<Vec<NodeId>, Fallback> {
        if request_timeout_ms < 2 * (self.limits.interval_ms + self.limits.timeout_ms) {
            return Err(Fallback::Timeout);
        }
        if !self.count(now, bytes as u64) {
            return Err(Fallback::Quiet);
        }
        let is_usable = |node: &NodeId| {
            self.backoffs
                .get(node)
                .is_none_or(|backoff| now.0 >= backoff.until.0)
        };
        let replicas: Vec<NodeId> = isr.iter().copied().filter(is_usable).collect();
        match replicas.len() > 1 && replicas.contains(&self.me) {
            true => Ok(replicas),
            false => Err(Fallback::Store),
        }
    }

    /// Returns whether the broker is busy.
    fn count(&mut self, now: Tick, bytes: u64) -> bool {
        let (elapsed_ms, min_rate) = (
            now.0.saturating_sub(self.period.0.0),
            self.limits.min_bytes_per_second,
        );
        if elapsed_ms
            >= if self.is_busy {
                QUIET_AFTER_MS
            } else {
                BUSY_AFTER_MS
            }
        {
            self.is_busy = self.period.1 * 1000 / elapsed_ms >= min_rate;
            self.period = (now, 0);
        }
        self.period.1 += bytes;
        self.is_busy |= self.period.1 >= min_rate;
        self.is_busy
    }

    /// Adds a batch to the open object. `replicas` is the result of `choose_path`.
    pub fn stage(
        &mut self,
        now: Tick,
        partition: PartitionKey,
        replicas: Vec<NodeId>,
        batch: Bytes,
    ) -> Pointer {
        let open = self.open.get_or_insert_with(|| {
            self.next_id = self.next_id.wrapping_add(1);
            // The interval limits the request rate. After a pause, a short wait is enough to collect a burst.
            let interval_ms = self.limits.interval_ms;
            let due = Tick((self.last_upload.0 + interval_ms).max(now.0 + interval_ms / 10));
            Open {
                id: ObjectId(self.next_id),
                entries: Vec::new(),
                bytes: 0,
                due,
                has_quorum_acks: false,
            }
        });
        let pointer = Pointer {
            object: open.id,
            index: open.entries.len() as u32,
        };
        open.bytes += batch.len();
        open.entries.push(Entry {
            index: pointer.index,
            partition,
            replicas,
            batch,
        });
        if open.bytes >= self.limits.object_bytes {
            self.seal(now);
        }
        pointer
    }

    /// Lets an object settle without its slowest receiver, because a staged batch has `quorum.acks`.
    pub fn settle_at_quorum(&mut self, object: ObjectId) {
        if let Some(transfer) = self.transfers.get_mut(&object) {
            transfer.has_quorum_acks = true;
        } else if let Some(open) = &mut self.open {
            open.has_quorum_acks |= open.id == object;
        }
    }

    fn seal(&mut self, now: Tick) {
        let Some(Open {
            id,
            entries,
            bytes,
            has_quorum_acks,
            ..
        }) = self.open.take()
        else {
            return;
        };
        let replicas = entries.iter().flat_map(|entry| &entry.replicas).copied();
        let transfer = Transfer {
            bytes,
            started: now,
            is_uploading: true,
            has_quorum_acks,
            deadline: Some(Tick(now.0 + self.limits.timeout_ms)),
            waiting: replicas.filter(|node| *node != self.me).collect(),
            holders: vec![self.me],
            failed: Vec::new(),
        };
        self.last_upload = now;
        self.transfers.insert(id, transfer);
        self.actions.push(Action::Upload(id, entries));
    }

    /// Returns whether to announce the object to its receivers. Report each response with `on_downloaded`.
    pub fn on_uploaded(&mut self, object: ObjectId, is_stored: bool) -> bool {
        let Some(transfer) = self.transfers.get_mut(&object) else {
            return false;
        };
        transfer.is_uploading = false;
        if !is_stored {
            transfer.waiting.clear();
            transfer.failed.push(self.me);
        }
        is_stored && transfer.deadline.is_some()
    }

    pub fn on_downloaded(&mut self, object: ObjectId, receiver: NodeId, is_cached: bool) {
        if let Some(transfer) = self.transfers.get_mut(&object)
            && transfer.waiting.remove(&receiver)
        {
            match is_cached {
                true => transfer.holders.push(receiver),
                false => transfer.failed.push(receiver),
            }
        }
    }

    /// Call after every input, and at `next_deadline`.
    pub fn poll(&mut self, now: Tick) -> Vec<Action> {
        if self.open.as_ref().is_some_and(|open| open.due <= now) {
            self.seal(now);
        }
        let mut transfers = std::mem::take(&mut self.transfers);
        transfers.retain(|id, transfer| {
            if transfer.has_quorum_acks && transfer.waiting.len() == 1 && transfer.holders.len() > 1
            {
                // Some receiver is always the last. Without a grace period, every batch would cross a zone directly.
                let grace_ms = now
                    .0
                    .saturating_sub(transfer.started.0)
                    .max(self.limits.interval_ms / 2);
                transfer.deadline = transfer.deadline.min(Some(Tick(now.0 + grace_ms)));
            }
            if transfer
                .deadline
                .take_if(|deadline| *deadline <= now || transfer.waiting.is_empty())
                .is_some()
            {
                self.settle(now, *id, transfer);
            }
            let is_needed = transfer.deadline.is_some() || transfer.is_uploading;
            if !is_needed {
                self.actions.push(Action::Delete(*id));
            }
            is_needed
        });
        self.transfers = transfers;
        std::mem::take(&mut self.actions)
    }

    fn settle(&mut self, now: Tick, id: ObjectId, transfer: &Transfer) {
        let failed: Vec<NodeId> = match transfer.is_uploading {
            true => vec![self.me],
            false => transfer
                .failed
                .iter()
                .chain(&transfer.waiting)
                .copied()
                .collect(),
        };
        for node in transfer
            .holders
            .iter()
            .filter(|node| !failed.contains(node))
        {
            self.backoffs.remove(node);
        }
        for node in &failed {
            let retries = match self.backoffs.get(node) {
                // The transfers that were already running count as one failure.
                Some(backoff) if transfer.started.0 < backoff.until.0 => continue,
                // Each failure quadruples the delay.
                Some(backoff) => backoff.retries.saturating_add(2),
                None => 0,
            };
            let until = now.plus_ms(BACKOFF.delay_ms(retries));
            self.backoffs.insert(*node, Suspension { until, retries });
        }
        self.actions
            .push(Action::Settle(id, transfer.holders.clone()));
        if !failed.is_empty() {
            self.actions.push(Action::Report(transfer.bytes, failed));
        }
    }

    pub fn next_deadline(&self) -> Option<Tick> {
        let deadlines = self
            .transfers
            .values()
            .filter_map(|transfer| transfer.deadline);
        deadlines
            .chain(self.open.as_ref().map(|open| open.due))
            .min()
    }

    /// Whether every object has been deleted.
    pub fn is_idle(&self) -> bool {
        self.open.is_none() && self.transfers.is_empty()
    }
}
