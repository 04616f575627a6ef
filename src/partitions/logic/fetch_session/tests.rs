//! Tests of fetch sessions and their cache.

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
        alert: None,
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
    let session = incremental(cache.begin_fetch(request(second, 1, vec![]), TimestampMs(later)));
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
fn a_follower_evicts_a_consumer_whose_fetch_is_waiting() {
    let mut cache = SessionCache::new(1);
    let id = open(&mut cache, &["a"], 0);
    let waiting = incremental(cache.begin_fetch(request(id, 1, vec![]), TimestampMs(0)));
    assert_eq!(open(&mut cache, &["b"], 0), 0);
    let answered = vec![(key("z", 0), fetch_at(0), state(0, false))];
    let follower = cache.open(answered, FOLLOWER, 1, TimestampMs(0));
    cache.finish(waiting);
    assert!(cache.sessions.keys().eq(&[follower]));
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

#[test]
fn shrinking_evicts_the_oldest_consumers_and_only_abandoned_followers() {
    let mut cache = SessionCache::new(10);
    let answered = vec![(key("z", 0), fetch_at(0), state(0, false))];
    let follower = cache.open(answered, FOLLOWER, 1, TimestampMs(0));
    let (waiting, _) = (open(&mut cache, &["a"], 1), open(&mut cache, &["b"], 2));
    let attachment = Arc::new(());
    cache.attach(waiting, Box::new(Arc::clone(&attachment)));
    let mut change = request(waiting, 1, vec![(key("long", 0), fetch_at(0))]);
    change.forgotten = vec![key("a", 0), key("unknown", 0)];
    let session = incremental(cache.begin_fetch(change, TimestampMs(3)));
    assert_eq!(
        session.memory_bytes(),
        session_bytes([key("long", 0)].iter())
    );

    cache.shrink(1, TimestampMs(4));
    assert!(cache.sessions.keys().eq(&[follower, waiting]));
    cache.shrink(usize::MAX, TimestampMs(4));
    cache.finish(session);
    assert!(cache.sessions.keys().eq(&[follower]));
    assert_eq!(Arc::strong_count(&attachment), 1);
    cache.shrink(1, TimestampMs(EVICTION_MS + 1));
    assert!(cache.is_empty());
}

#[test]
fn a_follower_that_repeats_its_position_gets_the_high_watermark_again() {
    let mut cache = SessionCache::new(1);
    let answered = vec![(key("a", 0), fetch_at(5), state(5, false))];
    let id = cache.open(answered, FOLLOWER, 1, TimestampMs(0));
    for (epoch, offset, is_sent) in [(1, 6, false), (2, 6, true)] {
        let named = request(id, epoch, vec![(key("a", 0), fetch_at(offset))]);
        let mut session = incremental(cache.begin_fetch(named, TimestampMs(0)));
        assert_eq!(
            session.update_partition(&key("a", 0), state(5, false)),
            is_sent
        );
        cache.finish(session);
    }
}
