//! Incremental fetch sessions (KIP-227): the partitions that a client reads, remembered between fetches.
//!
//! One lock protects the sessions. It is held at the start and end of a fetch, never while the fetch waits: `begin` checks a session out
//! and `finish` returns it. A second fetch on a checked-out session gets an epoch error, like a fetch that arrives late.
//!
//! The behavior follows Apache Kafka's `FetchManager`. Partitions that returned records move to the end of the read order, so full
//! responses starve no partition, however large its batches are.

use std::any::Any;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use indexmap::IndexMap;

use crate::repair::FollowerAlert;
use dohle_base::collections::SmallVec;
use dohle_base::error::ErrorCode;
use dohle_base::fairness::{Holder, Slots};
use dohle_base::types::{LeaderEpoch, Offset, TimestampMs, TopicId};

/// A session that has been unused for this long can be evicted.
pub const EVICTION_MS: i64 = 120_000;

/// The memory of a session, and of each of its partitions, including the driver's state and the spare room of hash tables.
const SESSION_BYTES: usize = 1_024;
const PARTITION_BYTES: usize = 200;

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

/// The memory of a session with these partitions.
pub fn session_bytes<'a>(keys: impl Iterator<Item = &'a FetchKey>) -> usize {
    SESSION_BYTES + keys.map(partition_bytes).sum::<usize>()
}

fn partition_bytes((topic, _): &FetchKey) -> usize {
    match topic {
        FetchTopic::Name(name) => PARTITION_BYTES + name.len(),
        FetchTopic::Id(_) => PARTITION_BYTES,
    }
}

/// The fetch parameters of one partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FetchPartition {
    pub fetch_offset: Offset,
    pub max_bytes: i32,
    pub current_leader_epoch: LeaderEpoch,
    pub last_fetched_epoch: LeaderEpoch,
    /// A follower's own log start offset.
    pub log_start_offset: Offset,
    pub alert: Option<FollowerAlert>,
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
    bytes: usize,
    /// The last turn that was assigned.
    last_turn: u64,
    created: TimestampMs,
    last_used: TimestampMs,
    /// The driver's state for this session. It is stored here so that an eviction frees it too.
    pub attachment: Option<Box<dyn Any + Send + Sync>>,
}

impl FetchSession {
    pub fn id(&self) -> i32 {
        self.id
    }

    pub fn partitions(&self) -> impl Iterator<Item = (&FetchKey, &FetchPartition)> {
        let partitions = self.partitions.iter();
        partitions.map(|(key, cached)| (key, &cached.request))
    }

    /// The high watermark and the log start offset that the last response named for a partition.
    pub fn sent_offsets(&self, key: &FetchKey) -> Option<(Offset, Offset)> {
        let cached = self.partitions.get(key)?;
        Some((cached.high_watermark, cached.log_start_offset))
    }

    pub fn contains(&self, key: &FetchKey) -> bool {
        self.partitions.contains_key(key)
    }

    pub fn memory_bytes(&self) -> usize {
        self.bytes
    }

    pub fn partition_count(&self) -> usize {
        self.partitions.len()
    }

    /// Some of the partitions, in the order in which they are to be read. The cost does not depend on the size of the session.
    pub(crate) fn in_read_order<'a>(
        &self,
        keys: impl Iterator<Item = &'a FetchKey>,
    ) -> Vec<(FetchKey, FetchPartition)> {
        let mut found: SmallVec<_, 16> = keys
            .filter_map(|key| self.partitions.get_key_value(key))
            .collect();
        found.sort_unstable_by_key(|(_, cached)| cached.turn);
        let found = found.into_iter();
        found
            .map(|(key, cached)| (key.clone(), cached.request.clone()))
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

    /// Sorts the partitions into the order in which they are to be read.
    #[cfg(test)]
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
                Some(cached) => {
                    // A follower that names a partition without having advanced may have discarded the last response for it.
                    if self.from_follower && request.fetch_offset <= cached.request.fetch_offset {
                        cached.high_watermark = Offset(-1);
                    }
                    cached.request = request;
                }
                None => {
                    self.last_turn += 1;
                    let cached = Cached::new(request, self.last_turn);
                    self.bytes += partition_bytes(&key);
                    self.partitions.insert(key, cached);
                }
            }
        }
        for key in forgotten {
            if self.partitions.swap_remove(key).is_some() {
                self.bytes -= partition_bytes(key);
            }
        }
        if self.partitions.capacity() / 4 > self.partitions.len() {
            self.partitions.shrink_to_fit();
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
        from_follower: bool,
        bytes: usize,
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
    /// Only the sessions of consumers.
    holders: Slots<i32>,
}

impl SessionCache {
    pub fn new(slots: usize) -> Self {
        Self {
            slots,
            sessions: BTreeMap::new(),
            by_last_use: BTreeSet::new(),
            evictions: 0,
            holders: Slots::default(),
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
        let Some(Slot::Here(mut session)) = self.sessions.remove(&id) else {
            return Begun::Refused(ErrorCode::FetchSessionIdNotFound);
        };
        self.by_last_use.remove(&(session.last_used, id));
        self.by_last_use.insert((now, id));
        session.update(request.partitions, &request.forgotten);
        let slot = Slot::CheckedOut {
            from_follower: session.from_follower,
            bytes: session.bytes,
            last_used: now,
        };
        self.sessions.insert(id, slot);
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
        let last_turn = answered.len() as u64;
        let partitions: IndexMap<_, _> = (0..last_turn)
            .zip(answered)
            .map(|(turn, (key, request, state))| {
                let mut cached = Cached::new(request, turn);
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
                bytes: session_bytes(partitions.keys()),
                partitions,
                last_turn,
                attachment: None,
                created: now,
                last_used: now,
            })),
        );
        id
    }

    pub fn is_full(&self) -> bool {
        self.sessions.len() >= self.slots
    }

    /// Evicts one session of an application that has far more sessions than `holder`. Returns whether it did.
    pub fn make_room_for(&mut self, holder: &Holder) -> bool {
        let victim = self.holders.victim_for(holder, 1);
        victim.inspect(|id| self.evict(*id)).is_some()
    }

    pub fn set_holder(&mut self, id: i32, holder: Holder) {
        if self.sessions.contains_key(&id) {
            self.holders.insert(id, holder, 1);
        }
    }

    /// Sets the attachment of a session that was just opened.
    pub fn attach(&mut self, id: i32, attachment: Box<dyn Any + Send + Sync>) {
        if let Some(Slot::Here(session)) = self.sessions.get_mut(&id) {
            session.attachment = Some(attachment);
        }
    }

    /// Evicts the least recently used sessions until they add up to `bytes`. A follower's session is evicted only if it is abandoned, because
    /// replication without a session would need more memory, not less.
    pub fn shrink(&mut self, mut bytes: usize, now: TimestampMs) {
        for (last_used, id) in self.by_last_use.clone() {
            let (from_follower, size) = match self.sessions.get(&id) {
                _ if bytes == 0 => return,
                Some(Slot::Here(session)) => (session.from_follower, session.bytes),
                Some(Slot::CheckedOut {
                    from_follower,
                    bytes,
                    ..
                }) => (*from_follower, *bytes),
                None => continue,
            };
            if !from_follower || now.0 - last_used.0 > EVICTION_MS {
                self.evict(id);
                bytes = bytes.saturating_sub(size);
            }
        }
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
        if !self.is_full() {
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
        // The session of an idle consumer is almost always checked out by a waiting fetch.
        if from_follower
            && weakest.is_none_or(|session| session.from_follower)
            && let Some(id) = self.waiting_consumer()
        {
            self.evict(id);
            return true;
        }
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

    fn waiting_consumer(&self) -> Option<i32> {
        self.sessions.iter().find_map(|(id, slot)| match slot {
            Slot::CheckedOut { from_follower, .. } if !*from_follower => Some(*id),
            _ => None,
        })
    }

    pub fn evict(&mut self, id: i32) {
        self.evictions += 1;
        self.remove(id);
    }

    fn remove(&mut self, id: i32) {
        self.holders.remove(&id);
        match self.sessions.remove(&id) {
            Some(Slot::Here(session)) => self.by_last_use.remove(&(session.last_used, id)),
            Some(Slot::CheckedOut { last_used, .. }) => self.by_last_use.remove(&(last_used, id)),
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
mod tests;
