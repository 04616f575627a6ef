//! Selects the partitions of a fetch session that a fetch must read, so that idle partitions cost nothing.
//!
//! A partition becomes active when it changes (`partition_changes`), or when a request names it. It stays active until a fetch finds it settled: the
//! reader is at the end of the log, and knows the high watermark and the log start offset.

use indexmap::{IndexMap, IndexSet};

use crate::fetch_session::{FetchKey, FetchPartition, FetchSession};

/// The set keeps room for this many partitions, so that a busy session does not allocate it again for every fetch.
const KEPT_CAPACITY: usize = 16;
/// One in this many responses to a backlog keeps the session's order, so that no partition waits forever.
const SESSION_ORDER_INTERVAL: u32 = 4;

#[derive(Debug, Default)]
pub struct ActivePartitions {
    active: IndexSet<FetchKey>,
    /// The number of consecutive responses to a follower that were mostly full.
    full_responses: u32,
}

impl ActivePartitions {
    pub fn activate(&mut self, keys: impl IntoIterator<Item = FetchKey>) {
        self.active.extend(keys);
    }

    pub fn activate_all(&mut self, session: &FetchSession) {
        self.activate(session.partitions().map(|(key, _)| key.clone()));
    }

    pub fn settle(&mut self, key: &FetchKey) {
        self.active.swap_remove(key);
    }

    pub fn on_follower_response(&mut self, bytes: usize, max_bytes: usize) {
        self.full_responses = match bytes > max_bytes / 2 {
            true => self.full_responses.wrapping_add(1),
            false => 0,
        };
    }

    /// The partitions to read now, in the session's order. While a follower has a backlog, topics take turns instead, so that one topic's backlog
    /// does not delay the acknowledgments of the others.
    pub fn to_read(&mut self, session: &FetchSession) -> Vec<(FetchKey, FetchPartition)> {
        self.active.retain(|key| session.contains(key));
        let needed = self.active.len().max(KEPT_CAPACITY);
        if self.active.capacity() > 8 * needed {
            self.active.shrink_to(needed);
        }
        let partitions = session.in_read_order(self.active.iter());
        if self.full_responses.is_multiple_of(SESSION_ORDER_INTERVAL) {
            return partitions;
        }
        let (mut next_turns, mut turns) = (IndexMap::new(), Vec::<Vec<_>>::new());
        for (key, request) in partitions {
            let turn: &mut usize = next_turns.entry(key.0.clone()).or_default();
            match turns.get_mut(*turn) {
                Some(partitions) => partitions.push((key, request)),
                None => turns.push(vec![(key, request)]),
            }
            *turn += 1;
        }
        turns.into_iter().flatten().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fetch_session::{
        Begun, FetchTopic, FetchedState, SessionCache, SessionKind, SessionRequest,
    };
    use dohle_base::types::{LeaderEpoch, Offset, TimestampMs};

    const WITH_RECORDS: FetchedState = FetchedState {
        high_watermark: Offset::ZERO,
        log_start_offset: Offset::ZERO,
        has_records: true,
        has_error: false,
        must_tell: false,
    };

    fn key(index: i32) -> FetchKey {
        (FetchTopic::Name((index / 4).to_string().into()), index)
    }

    fn session(partitions: i32) -> Box<FetchSession> {
        let request = FetchPartition {
            fetch_offset: Offset::ZERO,
            max_bytes: 1,
            current_leader_epoch: LeaderEpoch(0),
            last_fetched_epoch: LeaderEpoch(0),
            log_start_offset: Offset::ZERO,
            alert: None,
        };
        let all = (0..partitions).map(|index| (key(index), request.clone(), WITH_RECORDS));
        let (by_id, from_follower, now) = (false, true, TimestampMs(0));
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

    fn read(active: &mut ActivePartitions, session: &FetchSession) -> Vec<i32> {
        let read = active.to_read(session);
        read.iter().map(|((_, index), _)| *index).collect()
    }

    #[test]
    fn settled_partitions_are_not_read() {
        let (mut active, session) = (ActivePartitions::default(), session(1_000));
        active.activate_all(&session);
        assert_eq!(read(&mut active, &session).len(), 1_000);
        (1..1_000).for_each(|index| active.settle(&key(index)));
        active.activate([key(7), key(5_000)]);
        assert_eq!(read(&mut active, &session), [0, 7]);
        assert!(active.active.capacity() < 100);
    }

    #[test]
    fn topics_take_turns_during_a_backlog() {
        let (mut active, session) = (ActivePartitions::default(), session(6));
        active.activate_all(&session);
        let orders = [100, 10, 100, 100, 100, 100].map(|bytes| {
            active.on_follower_response(bytes, 100);
            read(&mut active, &session)
        });
        let (turns, plain) = ([0, 4, 1, 5, 2, 3], [0, 1, 2, 3, 4, 5]);
        assert_eq!(orders, [turns, plain, turns, turns, turns, plain]);
    }

    #[test]
    fn a_partition_that_returned_records_is_read_last() {
        let (mut active, mut session) = (ActivePartitions::default(), session(3));
        active.activate_all(&session);
        assert_eq!(read(&mut active, &session), [0, 1, 2]);
        session.update_partition(&key(0), WITH_RECORDS);
        assert_eq!(read(&mut active, &session), [1, 2, 0]);
    }
}
