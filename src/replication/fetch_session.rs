//! Incremental fetch sessions (KIP-227): the partitions that a client reads, remembered between fetches.
//!
//! One lock protects the sessions. It is held at the start and end of a fetch, never while the fetch waits: `begin` checks a session out
//! and `finish` returns it. A second fetch on a checked-out session gets an epoch error, like a fetch that arrives late.
//!
//! The behavior follows Apache Kafka's `FetchManager`. Partitions that returned records move to the end of the read order, so full
//! responses starve no partition, however large its batches are.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use indexmap::{IndexMap, IndexSet};

use dohle_base::error::ErrorCode;
use dohle_base::types::{LeaderEpoch, Offset, TimestampMs, TopicId};

/// A session that has been unused for this long can be evicted.
pub const EVICTION_MS: i64 = 120_000;

/// The session epoch of a request that opens a session.
pub const INITIAL_EPOCH: i32 = 0;
/// The session epoch of a sessionless request. It also closes the session that the request names.
pub const FINAL_EPOCH: i32 = -1;

/// How a request identifies a topic: by name up to version 12, and by id from version 13.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum FetchTopic {
    Name(Arc<str>),
    Id(TopicId),
}

/// The key of a partition within a session.
pub type FetchKey = (FetchTopic, i32);

/// The fetch parameters of one partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FetchPartition {
    pub fetch_offset: Offset,
    pub max_bytes: i32,
    pub current_leader_epoch: LeaderEpoch,
    pub last_fetched_epoch: LeaderEpoch,
    /// A follower's own log start offset.
    pub log_start_offset: Offset,
}

/// The parts of a partition's response that the session tracks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FetchedState {
    pub high_watermark: Offset,
    pub log_start_offset: Offset,
    pub has_records: bool,
    pub has_error: bool,
    /// The response has a diverging epoch or a preferred read replica, and must be sent.
    pub must_tell: bool,
}

#[derive(Debug, Clone)]
struct Cached {
    request: FetchPartition,
    high_watermark: Offset,
    log_start_offset: Offset,
    /// Increases whenever a partition returns records. The partition that returned records most recently is read last.
    turn: u64,
}

impl Cached {
    fn new(request: FetchPartition, turn: u64) -> Self {
        Self {
            request,
            turn,
            high_watermark: Offset(-1),
            log_start_offset: Offset(-1),
        }
    }

    /// Records the new state, and returns whether the response must include this partition.
    fn update_partition(&mut self, state: FetchedState) -> bool {
        let news = state.has_records
            || state.has_error
            || state.must_tell
            || self.high_watermark != state.high_watermark
            || self.log_start_offset != state.log_start_offset;
        // After an error, the next response includes the partition again.
        self.high_watermark = if state.has_error {
            Offset(-1)
        } else {
            state.high_watermark
        };
        self.log_start_offset = state.log_start_offset;
        news
    }
}

/// One client's session.
#[derive(Debug)]
pub struct FetchSession {
    id: i32,
    /// The epoch the next fetch must carry.
    next_epoch: i32,
    by_id: bool,
    from_follower: bool,
    partitions: IndexMap<FetchKey, Cached>,
    /// The last turn that was assigned.
    last_turn: u64,
    created: TimestampMs,
    last_used: TimestampMs,
}

impl FetchSession {
    pub fn id(&self) -> i32 {
        self.id
    }

    /// The partitions, in the order in which to read them.
    pub fn partitions(&self) -> impl Iterator<Item = (&FetchKey, &FetchPartition)> {
        let partitions = self.partitions.iter();
        partitions.map(|(key, cached)| (key, &cached.request))
    }

    /// The high watermark that the last response named for a partition.
    pub fn sent_high_watermark(&self, key: &FetchKey) -> Option<Offset> {
        Some(self.partitions.get(key)?.high_watermark)
    }

    pub(crate) fn contains(&self, key: &FetchKey) -> bool {
        self.partitions.contains_key(key)
    }

    pub fn partition_count(&self) -> usize {
        self.partitions.len()
    }

    /// Some of the partitions, in the order in which they are to be read. The cost does not depend on the size of the session.
    pub(crate) fn in_read_order<'a>(
        &self,
        keys: impl Iterator<Item = &'a FetchKey>,
    ) -> Vec<(FetchKey, FetchPartition)> {
        let mut found: Vec<_> = keys
            .filter_map(|key| self.partitions.get_full(key))
            .collect();
        found.sort_unstable_by_key(|(at, _, cached)| (cached.turn, *at));
        let found = found.into_iter();
        found
            .map(|(_, key, cached)| (key.clone(), cached.request.clone()))
            .collect()
    }

    /// Whether the response must include this partition.
    pub fn update_partition(&mut self, key: &FetchKey, state: FetchedState) -> bool {
        match self.partitions.get_mut(key) {
            Some(cached) => {
                if state.has_records {
                    self.last_turn += 1;
                    cached.turn = self.last_turn;
                }
                cached.update_partition(state)
            }
            None => true,
        }
    }

    /// Reorders the partitions before the next fetch.
    pub(crate) fn rotate_partitions(&mut self) {
        if !self
            .partitions
            .values()
            .is_sorted_by_key(|cached| cached.turn)
        {
            self.partitions
                .sort_by(|_, first, _, other| first.turn.cmp(&other.turn));
        }
    }

    fn update(&mut self, requested: Vec<(FetchKey, FetchPartition)>, forgotten: &[FetchKey]) {
        for (key, request) in requested {
            match self.partitions.get_mut(&key) {
                Some(cached) => cached.request = request,
                None => {
                    let cached = Cached::new(request, self.last_turn);
                    self.partitions.insert(key, cached);
                }
            }
        }
        if !forgotten.is_empty() {
            // Remove them in one pass, because each separate removal would shift all later entries.
            let forgotten: IndexSet<&FetchKey> = forgotten.iter().collect();
            self.partitions.retain(|key, _| !forgotten.contains(key));
        }
    }
}

/// The session fields of a fetch request.
#[derive(Debug, Clone)]
pub struct SessionRequest {
    pub session_id: i32,
    pub epoch: i32,
    pub partitions: Vec<(FetchKey, FetchPartition)>,
    pub forgotten: Vec<FetchKey>,
    /// Version 13 and later.
    pub by_id: bool,
    pub from_follower: bool,
}

/// How to process a fetch.
#[derive(Debug)]
pub enum Begun {
    /// Respond for all requested partitions, without a session.
    Sessionless(Vec<(FetchKey, FetchPartition)>),
    /// Respond for all requested partitions. `SessionCache::open` may then create a session.
    Full(Vec<(FetchKey, FetchPartition)>),
    /// Respond only for the partitions that have changed.
    Incremental(Box<FetchSession>),
    Refused(ErrorCode),
}

#[derive(Debug)]
enum Slot {
    Here(Box<FetchSession>),
    /// A fetch is using the session. Only the data that eviction needs stays here.
    CheckedOut {
        last_used: TimestampMs,
    },
}

/// All sessions of a broker, up to `max.incremental.fetch.session.cache.slots`.
#[derive(Debug)]
pub struct SessionCache {
    slots: usize,
    sessions: BTreeMap<i32, Slot>,
    by_last_use: BTreeSet<(TimestampMs, i32)>,
    evictions: u64,
}

impl SessionCache {
    pub fn new(slots: usize) -> Self {
        Self {
            slots,
            sessions: BTreeMap::new(),
            by_last_use: BTreeSet::new(),
            evictions: 0,
        }
    }

    pub fn len(&self) -> usize {
        self.sessions.len()
    }

    pub fn is_empty(&self) -> bool {
        self.sessions.is_empty()
    }

    /// The number of evictions since startup.
    pub fn evictions(&self) -> u64 {
        self.evictions
    }

    /// Finds or closes the session of a fetch request. Does not sort the session, because a fetch reads only its `ActivePartitions`.
    pub fn begin_fetch(&mut self, request: SessionRequest, now: TimestampMs) -> Begun {
        match request.epoch {
            FINAL_EPOCH => {
                self.remove(request.session_id);
                Begun::Sessionless(request.partitions)
            }
            INITIAL_EPOCH => {
                self.remove(request.session_id);
                Begun::Full(request.partitions)
            }
            epoch => {
                let Some(slot) = self.sessions.get_mut(&request.session_id) else {
                    return Begun::Refused(ErrorCode::FetchSessionIdNotFound);
                };
                match slot {
                    Slot::CheckedOut { .. } => {
                        return Begun::Refused(ErrorCode::InvalidFetchSessionEpoch);
                    }
                    Slot::Here(session) if session.next_epoch != epoch => {
                        return Begun::Refused(ErrorCode::InvalidFetchSessionEpoch);
                    }
                    Slot::Here(session) if session.by_id != request.by_id => {
                        return Begun::Refused(ErrorCode::FetchSessionTopicIdError);
                    }
                    Slot::Here(_) => {}
                }
                self.check_out(request, now)
            }
        }
    }

    fn check_out(&mut self, request: SessionRequest, now: TimestampMs) -> Begun {
        let id = request.session_id;
        let Some(Slot::Here(mut session)) = self
            .sessions
            .insert(id, Slot::CheckedOut { last_used: now })
        else {
            return Begun::Refused(ErrorCode::FetchSessionIdNotFound);
        };
        self.by_last_use.remove(&(session.last_used, id));
        self.by_last_use.insert((now, id));
        session.update(request.partitions, &request.forgotten);
        if session.partitions.is_empty() {
            self.remove(id);
            return Begun::Sessionless(Vec::new());
        }
        session.last_used = now;
        session.next_epoch = next_epoch(session.next_epoch);
        Begun::Incremental(session)
    }

    /// Returns the session after an incremental fetch. A session that was evicted in the meantime is dropped.
    pub fn finish(&mut self, session: Box<FetchSession>) {
        if let Some(slot @ Slot::CheckedOut { .. }) = self.sessions.get_mut(&session.id) {
            *slot = Slot::Here(session);
        }
    }

    /// Creates a session from a full fetch and its response. Returns the session id, or 0 if the cache is full. `random` may be any value.
    pub fn open(
        &mut self,
        answered: Vec<(FetchKey, FetchPartition, FetchedState)>,
        kind: SessionKind,
        random: i32,
        now: TimestampMs,
    ) -> i32 {
        if !self.evict_for(answered.len(), kind.from_follower, now) {
            return 0;
        }
        let id = self.free_id(random);
        let partitions = answered
            .into_iter()
            .map(|(key, request, state)| {
                let mut cached = Cached::new(request, 0);
                cached.update_partition(state);
                (key, cached)
            })
            .collect();
        self.by_last_use.insert((now, id));
        self.sessions.insert(
            id,
            Slot::Here(Box::new(FetchSession {
                id,
                next_epoch: next_epoch(INITIAL_EPOCH),
                by_id: kind.by_id,
                from_follower: kind.from_follower,
                partitions,
                last_turn: 0,
                created: now,
                last_used: now,
            })),
        );
        id
    }

    fn free_id(&self, random: i32) -> i32 {
        let mut id = random & i32::MAX;
        while id == 0 || self.sessions.contains_key(&id) {
            id = id.wrapping_add(1) & i32::MAX;
        }
        id
    }

    /// Evicts the least recently used session if it has been idle for long. A follower's session can also evict a consumer's, and a larger
    /// session can evict an old, smaller one.
    fn evict_for(&mut self, partitions: usize, from_follower: bool, now: TimestampMs) -> bool {
        if self.sessions.len() < self.slots {
            return true;
        }
        let Some(&(last_used, oldest)) = self.by_last_use.first() else {
            return false;
        };
        if now.0 - last_used.0 > EVICTION_MS {
            self.evict(oldest);
            return true;
        }
        let weakest = self
            .by_last_use
            .iter()
            .filter_map(|(_, id)| match self.sessions.get(id) {
                Some(Slot::Here(session)) => Some(session),
                _ => None,
            })
            .filter(|session| !session.from_follower || from_follower)
            .min_by_key(|session| {
                let aged = now.0 - session.created.0 > EVICTION_MS;
                (
                    session.from_follower,
                    !aged,
                    session.partitions.len(),
                    session.id,
                )
            });
        let Some(session) = weakest else {
            return false;
        };
        let aged = now.0 - session.created.0 > EVICTION_MS;
        let outranked = from_follower && !session.from_follower;
        if outranked || (aged && session.partitions.len() < partitions) {
            let id = session.id;
            self.evict(id);
            return true;
        }
        false
    }

    fn evict(&mut self, id: i32) {
        self.evictions += 1;
        self.remove(id);
    }

    fn remove(&mut self, id: i32) {
        match self.sessions.remove(&id) {
            Some(Slot::Here(session)) => self.by_last_use.remove(&(session.last_used, id)),
            Some(Slot::CheckedOut { last_used }) => self.by_last_use.remove(&(last_used, id)),
            None => false,
        };
    }
}

/// Whether a follower opens the session, and how it identifies topics.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SessionKind {
    pub by_id: bool,
    pub from_follower: bool,
}

/// Session epochs count from 1, and skip the two special values when they wrap around.
fn next_epoch(epoch: i32) -> i32 {
    if epoch < 0 || epoch == i32::MAX {
        1
    } else {
        epoch + 1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(name: &str, partition: i32) -> FetchKey {
        (FetchTopic::Name(name.into()), partition)
    }

    fn fetch_at(offset: i64) -> FetchPartition {
        FetchPartition {
            fetch_offset: Offset(offset),
            max_bytes: 1000,
            current_leader_epoch: LeaderEpoch(0),
            last_fetched_epoch: LeaderEpoch::UNKNOWN,
            log_start_offset: Offset(-1),
        }
    }

    fn state(high_watermark: i64, has_records: bool) -> FetchedState {
        FetchedState {
            high_watermark: Offset(high_watermark),
            log_start_offset: Offset(0),
            has_records,
            has_error: false,
            must_tell: false,
        }
    }

    fn request(
        session_id: i32,
        epoch: i32,
        partitions: Vec<(FetchKey, FetchPartition)>,
    ) -> SessionRequest {
        SessionRequest {
            session_id,
            epoch,
            partitions,
            forgotten: Vec::new(),
            by_id: false,
            from_follower: false,
        }
    }

    const CONSUMER: SessionKind = SessionKind {
        by_id: false,
        from_follower: false,
    };
    const FOLLOWER: SessionKind = SessionKind {
        by_id: false,
        from_follower: true,
    };

    fn open(cache: &mut SessionCache, names: &[&str], now: i64) -> i32 {
        let answered = names
            .iter()
            .map(|name| (key(name, 0), fetch_at(0), state(5, false)))
            .collect();
        cache.open(answered, CONSUMER, 77, TimestampMs(now))
    }

    fn incremental(begun: Begun) -> Box<FetchSession> {
        match begun {
            Begun::Incremental(session) => session,
            other => panic!("not incremental: {other:?}"),
        }
    }

    fn refused(begun: Begun) -> ErrorCode {
        match begun {
            Begun::Refused(code) => code,
            other => panic!("not refused: {other:?}"),
        }
    }

    #[test]
    fn responses_include_only_changed_partitions() {
        let mut cache = SessionCache::new(10);
        let id = open(&mut cache, &["a", "b"], 0);
        let mut session = incremental(cache.begin_fetch(request(id, 1, vec![]), TimestampMs(1)));
        assert!(!session.update_partition(&key("a", 0), state(5, false)));
        assert!(session.update_partition(&key("b", 0), state(6, false)));
        assert!(!session.update_partition(&key("b", 0), state(6, false)));
        assert!(session.update_partition(&key("a", 0), state(5, true)));
        let failed = FetchedState {
            has_error: true,
            ..state(6, false)
        };
        assert!(session.update_partition(&key("b", 0), failed));
        // The state from before the error is sent again after it.
        assert!(session.update_partition(&key("b", 0), state(6, false)));
        cache.finish(session);
        assert_eq!(cache.len(), 1);
    }

    #[test]
    fn epochs_must_follow_each_other() {
        let mut cache = SessionCache::new(10);
        let id = open(&mut cache, &["a"], 0);
        let now = TimestampMs(1);
        assert_eq!(
            refused(cache.begin_fetch(request(id + 1, 1, vec![]), now)),
            ErrorCode::FetchSessionIdNotFound
        );
        assert_eq!(
            refused(cache.begin_fetch(request(id, 2, vec![]), now)),
            ErrorCode::InvalidFetchSessionEpoch
        );
        let session = incremental(cache.begin_fetch(request(id, 1, vec![]), now));
        // While the first fetch waits, a second one on the same session is rejected.
        assert_eq!(
            refused(cache.begin_fetch(request(id, 2, vec![]), now)),
            ErrorCode::InvalidFetchSessionEpoch
        );
        cache.finish(session);
        let by_id = SessionRequest {
            by_id: true,
            ..request(id, 2, vec![])
        };
        assert_eq!(
            refused(cache.begin_fetch(by_id, now)),
            ErrorCode::FetchSessionTopicIdError
        );
        assert_eq!(next_epoch(i32::MAX), 1);
    }

    #[test]
    fn a_session_forgets_and_learns_partitions_and_ends_with_the_last() {
        let mut cache = SessionCache::new(10);
        let id = open(&mut cache, &["a", "b"], 0);
        let mut change = request(
            id,
            1,
            vec![(key("c", 1), fetch_at(9)), (key("b", 0), fetch_at(4))],
        );
        change.forgotten = vec![key("a", 0)];
        let session = incremental(cache.begin(change, TimestampMs(1)));
        let read: Vec<_> = session
            .partitions()
            .map(|(key, partition)| (key.clone(), partition.fetch_offset.0))
            .collect();
        assert_eq!(read, [(key("b", 0), 4), (key("c", 1), 9)]);
        cache.finish(session);
        let mut last = request(id, 2, vec![]);
        last.forgotten = vec![key("b", 0), key("c", 1)];
        assert!(matches!(
            cache.begin(last, TimestampMs(2)),
            Begun::Sessionless(rest) if rest.is_empty()
        ));
        assert!(cache.is_empty());
        assert!(cache.by_last_use.is_empty());
    }

    #[test]
    fn what_was_read_last_is_read_last_next_time() {
        let mut cache = SessionCache::new(10);
        let id = open(&mut cache, &["a", "b", "c"], 0);
        let mut session = incremental(cache.begin(request(id, 1, vec![]), TimestampMs(1)));
        session.update_partition(&key("a", 0), state(9, true));
        session.update_partition(&key("b", 0), state(9, true));
        cache.finish(session);
        let next = cache.begin(request(id, 2, vec![]), TimestampMs(2));
        let next = incremental(next);
        let order: Vec<_> = next.partitions().map(|(key, _)| key.clone()).collect();
        assert_eq!(order, [key("c", 0), key("a", 0), key("b", 0)]);
    }

    /// The two small batches fit in one response, but the large one fits only alone.
    #[test]
    fn large_batches_get_their_turn() {
        const REPLIES: i32 = 60;
        let sizes = [("a", 5), ("large", 6), ("b", 5)];
        let mut cache = SessionCache::new(10);
        let id = open(&mut cache, &sizes.map(|(name, _)| name), 0);
        let mut served = BTreeMap::new();
        for epoch in 1..=REPLIES {
            let begun = cache.begin(request(id, epoch, vec![]), TimestampMs(1));
            let mut session = incremental(begun);
            let order: Vec<_> = session.partitions().map(|(key, _)| key.clone()).collect();
            let mut left = 10;
            for (at, expected) in order.iter().enumerate() {
                let (name, size) = sizes
                    .into_iter()
                    .find(|(name, _)| *expected == key(name, 0))
                    .unwrap();
                let fits = at == 0 || size <= left;
                left -= if fits { size } else { 0 };
                session.update_partition(expected, state(9, fits));
                *served.entry(name).or_insert(0) += i32::from(fits);
            }
            cache.finish(session);
        }
        assert_eq!(served, [("a", 30), ("b", 30), ("large", 30)].into());
    }

    #[test]
    fn closing_and_reopening_drop_the_old_session() {
        let mut cache = SessionCache::new(10);
        let id = open(&mut cache, &["a"], 0);
        let closed = cache.begin_fetch(
            request(id, FINAL_EPOCH, vec![(key("a", 0), fetch_at(1))]),
            TimestampMs(1),
        );
        assert!(matches!(closed, Begun::Sessionless(p) if p.len() == 1));
        assert!(cache.is_empty());
        let id = open(&mut cache, &["a"], 0);
        let reopened = cache.begin_fetch(request(id, INITIAL_EPOCH, vec![]), TimestampMs(1));
        assert!(matches!(reopened, Begun::Full(_)));
        assert!(cache.is_empty());
    }

    #[test]
    fn room_is_made_for_the_stale_the_weaker_and_the_smaller() {
        let mut cache = SessionCache::new(2);
        let first = open(&mut cache, &["a"], 0);
        let second = open(&mut cache, &["b", "c"], 10);
        assert_ne!(first, second);
        // No session is old enough to evict.
        assert_eq!(open(&mut cache, &["d", "e", "f"], 20), 0);
        // A follower evicts the smallest consumer session.
        let follower = cache.open(
            vec![(key("z", 0), fetch_at(0), state(0, false))],
            FOLLOWER,
            1,
            TimestampMs(30),
        );
        assert_ne!(follower, 0);
        assert!(!cache.sessions.contains_key(&first));
        // A consumer never evicts an active follower, regardless of size. An old session that is still in use is evicted by a larger one.
        let later = EVICTION_MS + 15;
        let session =
            incremental(cache.begin_fetch(request(second, 1, vec![]), TimestampMs(later)));
        cache.finish(session);
        let session = cache.begin_fetch(
            SessionRequest {
                from_follower: true,
                ..request(follower, 1, vec![])
            },
            TimestampMs(later),
        );
        cache.finish(incremental(session));
        assert_eq!(open(&mut cache, &["g"], later), 0);
        assert_ne!(open(&mut cache, &["g", "h", "i"], later), 0);
        assert!(!cache.sessions.contains_key(&second));
        assert!(cache.sessions.contains_key(&follower));
        // Any session can be evicted after a long idle time.
        assert_ne!(open(&mut cache, &["j"], 2 * later + EVICTION_MS), 0);
        assert_eq!(cache.evictions(), 3);
        assert_eq!(cache.by_last_use.len(), cache.len());
    }

    #[test]
    fn an_evicted_session_does_not_come_back() {
        let mut cache = SessionCache::new(1);
        let id = open(&mut cache, &["a"], 0);
        let session = incremental(cache.begin_fetch(request(id, 1, vec![]), TimestampMs(0)));
        let other = open(&mut cache, &["b"], EVICTION_MS + 1);
        assert_ne!(other, 0);
        cache.finish(session);
        assert_eq!(cache.len(), 1);
        assert!(cache.sessions.contains_key(&other));
    }
}
