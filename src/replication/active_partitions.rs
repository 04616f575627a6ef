//! Selects the partitions of a follower's fetch session that a fetch must read, so that idle partitions cost nothing.
//!
//! A partition becomes active when its log or the follower's position changes. It stays active until a fetch finds it settled: the follower has
//! acknowledged the whole log, and the high watermark has reached the log end. All partitions are also read periodically. That keeps the follower's
//! fetch times current, and delivers changes that wake no fetch, such as a new log start offset.

use indexmap::IndexSet;

use crate::fetch_session::{FetchKey, FetchPartition, FetchSession};
use dohle_base::state_machine::Tick;

/// The longest time between two fetches that read all partitions, unless a fetch is waiting.
pub const FULL_READ_INTERVAL_MS: i64 = 250;

#[derive(Debug, Default)]
pub struct ActivePartitions {
    active: IndexSet<FetchKey>,
    last_full_read: Option<Tick>,
}

impl ActivePartitions {
    pub fn activate(&mut self, keys: impl IntoIterator<Item = FetchKey>) {
        self.active.extend(keys);
    }

    /// Call this only when the partition's state is sent to the follower.
    pub fn settle(&mut self, key: &FetchKey) {
        self.active.swap_remove(key);
    }

    /// The partitions to read now, in the session's order. `max_wait_ms` is the follower's own limit for the time between fetches.
    pub fn to_read(
        &mut self,
        session: &FetchSession,
        now: Tick,
        max_wait_ms: i64,
    ) -> Vec<(FetchKey, FetchPartition)> {
        let interval_ms = FULL_READ_INTERVAL_MS.min(max_wait_ms);
        let last = self.last_full_read;
        if last.is_none_or(|last| now >= last.plus_ms(interval_ms)) {
            self.last_full_read = Some(now);
            self.activate(session.partitions().map(|(key, _)| key.clone()));
        }
        self.active.retain(|key| session.contains(key));
        session.in_read_order(self.active.iter())
    }

    /// How long a fetch may wait, so that idle partitions are still read once per `max_wait_ms`.
    pub fn wait_ms(&self, now: Tick, max_wait_ms: u64) -> u64 {
        let since = self.last_full_read.unwrap_or(now);
        max_wait_ms.saturating_sub(now.0.saturating_sub(since.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fetch_session::{
        Begun, FetchTopic, FetchedState, SessionCache, SessionKind, SessionRequest,
    };
    use dohle_base::types::{LeaderEpoch, Offset, TimestampMs, TopicId};

    const WITH_RECORDS: FetchedState = FetchedState {
        high_watermark: Offset::ZERO,
        log_start_offset: Offset::ZERO,
        has_records: true,
        has_error: false,
        must_tell: false,
    };

    fn key(index: i32) -> FetchKey {
        (FetchTopic::Id(TopicId::ZERO), index)
    }

    fn session(partitions: i32) -> Box<FetchSession> {
        let request = FetchPartition {
            fetch_offset: Offset::ZERO,
            max_bytes: 1,
            current_leader_epoch: LeaderEpoch(0),
            last_fetched_epoch: LeaderEpoch(0),
            log_start_offset: Offset::ZERO,
        };
        let all = (0..partitions).map(|index| (key(index), request.clone(), WITH_RECORDS));
        let (by_id, from_follower, now) = (true, true, TimestampMs(0));
        let mut cache = SessionCache::new(1);
        let kind = SessionKind {
            by_id,
            from_follower,
        };
        let request = SessionRequest {
            session_id: cache.open(all.collect(), kind, 1, now),
            epoch: 1,
            partitions: Vec::new(),
            forgotten: Vec::new(),
            by_id,
            from_follower,
        };
        match cache.begin_fetch(request, now) {
            Begun::Incremental(session) => session,
            other => panic!("{other:?}"),
        }
    }

    fn read(active: &mut ActivePartitions, session: &FetchSession, now: u64) -> Vec<i32> {
        let read = active.to_read(session, Tick(now), 500);
        read.iter().map(|((_, index), _)| *index).collect()
    }

    #[test]
    fn settled_partitions_are_read_only_periodically() {
        let (mut active, session) = (ActivePartitions::default(), session(1_000));
        assert_eq!(read(&mut active, &session, 0).len(), 1_000);
        (1..1_000).for_each(|index| active.settle(&key(index)));
        active.activate([key(7), key(5_000)]);
        assert_eq!(read(&mut active, &session, 249), [0, 7]);
        assert_eq!(active.wait_ms(Tick(249), 500), 251);
        assert_eq!(read(&mut active, &session, 250).len(), 1_000);
    }

    #[test]
    fn a_partition_that_returned_records_is_read_last() {
        let (mut active, mut session) = (ActivePartitions::default(), session(3));
        assert_eq!(read(&mut active, &session, 0), [0, 1, 2]);
        session.update_partition(&key(0), WITH_RECORDS);
        assert_eq!(read(&mut active, &session, 1), [1, 2, 0]);
    }
}
