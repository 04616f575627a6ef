//! The state of each share partition, as rebuilt from one partition of `__share_group_state`.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::records::{Change, Record, Snapshot, Update, batch_of, span_of};
use super::{ShareKey, Span, Status};
use crate::heap_size::{HeapSize, entry_bytes};
use crate::share::partition::StateBatch;
use crate::share::runs::Runs;
use dohle_base::types::{Offset, TimestampMs};

/// An entry of `ShareCoordinatorState::groups`.
const GROUP_BYTES: usize = size_of::<(Arc<str>, usize)>() * 7 / 4;

/// A share partition as it is stored.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ShareState {
    pub snapshot_epoch: i32,
    /// Increases when the group's offsets are reset.
    pub state_epoch: i32,
    /// The epoch of the latest partition leader that has read this state. Writes from earlier leaders are rejected.
    pub leader_epoch: i32,
    /// -1: the group has read nothing yet.
    pub start_offset: i64,
    /// The number of completed records at or after the start offset, or -1 if unknown.
    pub complete: i32,
    pub created: TimestampMs,
    pub written: TimestampMs,
    records: Runs<Status>,
    /// The number of updates since the last snapshot.
    pub updates: i32,
    /// The offset of the last snapshot. Earlier records are not needed.
    pub snapshot_at: Offset,
}

impl HeapSize for ShareState {
    fn heap_bytes(&self) -> usize {
        self.records.heap_bytes()
    }
}

impl ShareState {
    fn of(snapshot: &Snapshot, at: Offset) -> Self {
        let mut records = Runs::default();
        for batch in &snapshot.batches {
            put(&mut records, span_of(batch));
        }
        Self {
            snapshot_epoch: snapshot.snapshot_epoch,
            state_epoch: snapshot.state_epoch,
            leader_epoch: snapshot.leader_epoch,
            start_offset: snapshot.start_offset,
            complete: snapshot.complete,
            created: snapshot.created,
            written: snapshot.written,
            records,
            updates: 0,
            snapshot_at: at,
        }
    }

    fn update(&mut self, update: &Update) {
        self.updates += 1;
        self.complete = update.complete;
        if update.leader_epoch != -1 {
            self.leader_epoch = self.leader_epoch.max(update.leader_epoch);
        }
        for batch in &update.batches {
            put(&mut self.records, span_of(batch));
        }
        if update.start_offset != -1 {
            self.start_offset = update.start_offset;
            self.records.forget_below(update.start_offset);
        }
    }

    pub fn batches(&self) -> Vec<StateBatch> {
        self.records.iter().map(batch_of).collect()
    }

    /// The first offset that may still be delivered. The stored start offset lags behind it.
    pub fn first_open_offset(&self) -> i64 {
        let complete = self
            .batches()
            .into_iter()
            .filter(|own| own.state.is_final());
        complete.fold(self.start_offset, |start, batch| {
            match batch.first <= start {
                true => start.max(batch.last + 1),
                false => start,
            }
        })
    }

    /// The complete state as one record.
    pub fn to_snapshot(&self, now: TimestampMs) -> Snapshot {
        Snapshot {
            snapshot_epoch: self.snapshot_epoch + 1,
            state_epoch: self.state_epoch,
            leader_epoch: self.leader_epoch,
            start_offset: self.start_offset,
            complete: self.complete,
            created: self.created,
            written: now,
            batches: self.batches(),
        }
    }

    /// A snapshot of the state with `update` applied.
    pub fn snapshot_with(&self, update: &Update, now: TimestampMs) -> Snapshot {
        let mut updated = self.clone();
        updated.update(update);
        Snapshot {
            created: now,
            ..updated.to_snapshot(now)
        }
    }
}

/// Writes can arrive out of order. The one with the higher delivery count, or the more advanced state, is the later one.
fn put(records: &mut Runs<Status>, (first, last, status): Span) {
    records.change(first, last, |_, _, known| *known = (*known).max(status));
    records.fill(first, last, &status);
}

/// Merges the batches of several writes into sorted batches without overlaps.
pub fn merged(batches: &[StateBatch]) -> Vec<StateBatch> {
    let mut records = Runs::default();
    for batch in batches {
        put(&mut records, span_of(batch));
    }
    records.iter().map(batch_of).collect()
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ShareCoordinatorState {
    partitions: BTreeMap<ShareKey, ShareState>,
    /// The memory of each group's partitions.
    groups: BTreeMap<Arc<str>, usize>,
    size_bytes: usize,
}

impl ShareCoordinatorState {
    pub fn get(&self, key: &ShareKey) -> Option<&ShareState> {
        self.partitions.get(key)
    }

    pub fn iter(&self) -> impl Iterator<Item = (&ShareKey, &ShareState)> {
        self.partitions.iter()
    }

    /// The offset of the first record that is still needed, or `None` if none is.
    pub fn needed_from(&self) -> Option<Offset> {
        self.partitions
            .values()
            .map(|state| state.snapshot_at)
            .min()
    }

    /// An estimate of the state's memory.
    pub fn size_bytes(&self) -> usize {
        self.size_bytes + self.groups.len() * GROUP_BYTES
    }

    pub fn groups(&self) -> impl Iterator<Item = &Arc<str>> {
        self.groups.keys()
    }

    /// The memory of a group's partitions, or 0 if it has none here.
    pub fn group_bytes(&self, group: &str) -> usize {
        self.groups
            .get(group)
            .map_or(0, |bytes| bytes + GROUP_BYTES)
    }

    pub(super) fn replay(&mut self, record: &Record, offset: Offset) {
        let size = |all: &Self| {
            all.get(&record.key)
                .map_or(0, |state| entry_bytes(&record.key, state))
        };
        let before = size(self);
        self.apply(record, offset);
        let (after, group) = (size(self), &record.key.group);
        self.size_bytes = self.size_bytes + after - before;
        let bytes = self.groups.entry(Arc::clone(group)).or_default();
        *bytes = *bytes + after - before;
        if *bytes == 0 {
            self.groups.remove(group);
        }
    }

    fn apply(&mut self, record: &Record, offset: Offset) {
        match &record.change {
            Change::Snapshot(Some(snapshot)) => {
                let state = ShareState::of(snapshot, offset);
                self.partitions.insert(record.key.clone(), state);
            }
            Change::Snapshot(None) => {
                self.partitions.remove(&record.key);
            }
            // An update without a snapshot belongs to a deleted share partition.
            Change::Update(update) => {
                if let Some(state) = self.partitions.get_mut(&record.key) {
                    state.update(update);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::share::partition::DeliveryState::{Acknowledged, Archived, Available};

    #[test]
    fn the_first_open_offset_follows_the_leading_complete_records() {
        let batch = |(first, last, state)| StateBatch {
            first,
            last,
            state,
            deliveries: 1,
        };
        let runs = [
            (5, 9, Acknowledged),
            (10, 11, Archived),
            (12, 12, Available),
            (13, 20, Acknowledged),
        ];
        for (start_offset, expected) in [(4, 4), (5, 12)] {
            let snapshot = Snapshot {
                snapshot_epoch: 0,
                state_epoch: 0,
                leader_epoch: 0,
                start_offset,
                complete: -1,
                created: TimestampMs(0),
                written: TimestampMs(0),
                batches: runs.map(batch).into(),
            };
            let state = ShareState::of(&snapshot, Offset::ZERO);
            assert_eq!(state.first_open_offset(), expected);
        }
    }
}
