use super::*;
use crate::testing::{TestStore, run};
use dohle_base::config::{BrokerConfig, ConfigOverrides, topic};
use dohle_base::types::{LeaderEpoch, TimestampMs};

/// Two closed segments from `start` on, which exceed the local retention, and the active one.
fn view(store: &TestStore, start: i64) -> LeaderView {
    let options = [
        ("remote.storage.enable", "true"),
        ("local.retention.ms", "10"),
        ("retention.ms", "-1"),
    ];
    let options: ConfigOverrides = options
        .iter()
        .map(|(name, value)| (name.to_string(), value.to_string()))
        .collect();
    let segment = |index: i64| LocalSegment {
        start: Offset(start + index * 10),
        end: Offset(start + index * 10 + 10),
        bytes: 100,
        written: TimestampMs(1),
    };
    LeaderView {
        wall_lead_ms: 0,
        aged: Default::default(),
        leader_epoch: LeaderEpoch(0),
        now: TimestampMs(1_000_000),
        config: Arc::new(topic::resolve(&BrokerConfig::default(), &options)),
        head: Some(Arc::new(store.head())),
        local_start: Offset(start),
        last_stable_offset: Offset(start + 30),
        segments: (0..3).map(segment).collect(),
        first_modified: None,
        expired_below: Offset(0),
        held_from: None,
        oversized_below: Offset(0),
    }
}

fn round(leader: &mut Leader, store: &TestStore, start: i64) -> Result<(), ErrorKind> {
    run(leader.run(store, &view(store, start))).map_err(|error| error.kind)
}

fn new_leader() -> Leader {
    Leader::new(Tick(0), 1_000)
}

fn log_keys(store: &TestStore) -> Vec<String> {
    let keys = store.keys().into_iter();
    keys.filter(|key| key.ends_with(layout::LOG)).collect()
}

#[test]
fn a_damaged_segment_is_uploaded_again_before_its_release() {
    let (store, mut leader) = (TestStore::new(), new_leader());
    assert_eq!(round(&mut leader, &store, 0), Ok(()));
    assert_eq!(
        (store.head().end(), store.released.get()),
        (Offset(20), Offset(0))
    );
    run(store.put(&log_keys(&store)[1], "damaged".into())).unwrap();
    assert_eq!(round(&mut leader, &store, 0), Err(ErrorKind::Damaged));
    assert_eq!(store.released.get(), Offset(0));
    assert_eq!(round(&mut leader, &store, 0), Ok(()));
    assert_eq!(store.released.get(), Offset(20));
}

#[test]
fn a_round_after_100_000_segments_needs_few_requests_and_bytes() {
    let ((store, _), mut leader) = (TestStore::with_list(100_000), new_leader());
    for released in [0, 1_000_020] {
        store.traffic.take();
        assert_eq!(round(&mut leader, &store, 1_000_000), Ok(()));
        let (requests, bytes) = store.traffic.get();
        assert!(
            requests <= 12 && bytes < 250_000,
            "{requests} requests, {bytes} bytes"
        );
        assert_eq!(store.released.get(), Offset(released));
    }
}

#[test]
fn expired_objects_are_deleted_only_after_a_list_without_them_is_published() {
    let (store, mut leader) = (TestStore::new(), new_leader());
    assert_eq!(round(&mut leader, &store, 0), Ok(()));
    let uploaded = log_keys(&store);
    store.head.borrow_mut().start = Offset(15);
    store.refuses_commits.set(Some(ErrorKind::NotCommitted));
    assert_eq!(round(&mut leader, &store, 0), Err(ErrorKind::NotCommitted));
    assert_eq!(log_keys(&store), uploaded);
    store.refuses_commits.set(None);
    assert_eq!(round(&mut leader, &store, 0), Ok(()));
    assert_eq!(log_keys(&store), &uploaded[1..]);
}

#[test]
fn an_upload_for_a_deleted_topic_is_removed() {
    let store = TestStore::new();
    store.refuses_commits.set(Some(ErrorKind::TopicDeleted));
    assert_eq!(
        round(&mut new_leader(), &store, 0),
        Err(ErrorKind::TopicDeleted)
    );
    assert_eq!(store.keys(), Vec::<String>::new());
}

#[test]
fn a_leader_with_restored_metadata_changes_nothing() {
    let store = TestStore::new();
    let backup = store.head();
    for start in [0, 20] {
        assert_eq!(round(&mut new_leader(), &store, start), Ok(()));
    }
    let expected = store.keys();
    store.head.replace(backup.clone());
    let mut leader = new_leader();
    for _ in 0..2 {
        assert_eq!(round(&mut leader, &store, 0), Err(ErrorKind::NewerObjects));
    }
    assert_eq!((store.keys(), store.head()), (expected, backup));
    assert!(!leader.is_due(&view(&store, 0), 0, Tick(0)));
}

#[test]
fn the_local_part_of_a_damaged_segment_is_uploaded_again() {
    let (store, mut leader) = (TestStore::new(), new_leader());
    assert_eq!(round(&mut leader, &store, 0), Ok(()));
    let damaged = log_keys(&store).remove(0);
    run(store.put(&damaged, "damaged".into())).unwrap();
    let mut view = view(&store, 0);
    view.local_start = Offset(4);
    let error = run(leader.run(&store, &view)).unwrap_err();
    assert_eq!(error.kind, ErrorKind::Damaged);
    view.head = Some(Arc::new(store.head()));
    assert_eq!(run(leader.run(&store, &view)), Ok(()));
    assert_eq!(store.released.get(), Offset(20));

    let root = &leader.root().unwrap().1;
    let ranges = Vec::from_iter(root.tail.iter().map(|one| (one.start.0, one.end.0)));
    assert_eq!(ranges, [(0, 4), (4, 10), (10, 20)]);
    run(sweep::sweep(&store, &store.head(), root, None, None)).unwrap();
    assert!(log_keys(&store).contains(&damaged));
}

#[test]
fn a_list_that_cannot_be_read_back_is_not_published() {
    for suffix in [layout::ROOT, layout::PAGE] {
        let (store, _) = TestStore::with_list(256);
        let before = store.head();
        store.damages.set(Some(suffix));
        let result = round(&mut new_leader(), &store, 2560);
        assert_eq!((result, store.head()), (Err(ErrorKind::Damaged), before));
    }
}

#[test]
fn a_lost_root_is_written_again_before_a_release() {
    let (store, mut leader) = (TestStore::new(), new_leader());
    assert_eq!(round(&mut leader, &store, 0), Ok(()));
    let head = store.head();
    let keys = layout::list_keys(&head.directory, head.list.unwrap().id, layout::ROOT);
    run(store.delete(keys.to_vec())).unwrap();
    assert_eq!(round(&mut leader, &store, 0), Err(ErrorKind::Missing));
    assert_eq!(store.released.get(), Offset(0));
    assert_eq!(round(&mut new_leader(), &store, 0), Ok(()));
    assert_eq!(store.released.get(), Offset(20));
}

#[test]
fn a_damaged_segment_is_not_published_if_replicas_may_skip_it() {
    let (store, mut leader) = (TestStore::new(), new_leader());
    store.replicas_skip_uploads.set(true);
    store.damages.set(Some(layout::LOG));
    assert_eq!(round(&mut leader, &store, 0), Err(ErrorKind::Damaged));
    assert_eq!(store.head().list, None);
    store.damages.set(None);
    assert_eq!(round(&mut leader, &store, 0), Ok(()));
    assert_eq!(store.head().end(), Offset(20));
}

#[test]
fn a_damaged_segment_is_not_published_if_unclean_elections_are_enabled() {
    let store = TestStore::new();
    store.damages.set(Some(layout::LOG));
    let mut view = view(&store, 0);
    Arc::make_mut(&mut view.config).unclean_leader_election_enable = true;
    let error = run(new_leader().run(&store, &view)).unwrap_err();
    assert_eq!((error.kind, store.head().list), (ErrorKind::Damaged, None));
}

#[test]
fn the_pages_of_an_expired_list_are_deleted_with_the_next_upload() {
    let (store, _) = TestStore::with_list(300);
    store.head.borrow_mut().start = Offset(3000);
    assert_eq!(round(&mut new_leader(), &store, 3000), Ok(()));
    assert!(!store.keys().iter().any(|key| key.contains(layout::PAGE)));
}

#[test]
fn the_segments_after_an_unreadable_one_are_not_uploaded_with_every_retry() {
    let (store, mut leader) = (TestStore::new(), new_leader());
    store.unreadable.set(Some(Offset(0)));
    for _ in 0..3 {
        assert_eq!(round(&mut leader, &store, 0), Err(ErrorKind::Local));
        assert_eq!(log_keys(&store).len(), 1);
    }
    store.unreadable.set(None);
    for end in [10, 20] {
        assert_eq!(round(&mut leader, &store, 0), Ok(()));
        assert_eq!(store.head().end(), Offset(end));
    }
}

#[test]
fn a_replaced_list_is_deleted_after_its_grace_period() {
    let ((store, _), mut leader) = (TestStore::with_list(1), new_leader());
    let old = store.head().list.unwrap().id;
    let exists = || run(list::load_root(&store, &store.head().directory, old)).is_ok();
    store.grace_ms.set(100);
    for (now, expected) in [(0, true), (99, true), (100, false)] {
        store.clock.set(Tick(now));
        assert_eq!(round(&mut leader, &store, 10), Ok(()));
        assert_eq!(exists(), expected, "{now}");
    }
}

#[test]
fn expired_segments_stay_for_the_grace_period() {
    let grace = |since, floor| {
        Some(Grace {
            since: TimestampMs(since),
            floor: Offset(floor),
        })
    };
    for ended in [None, grace(1_000_000, 0), grace(0, 20)] {
        let (store, mut leader) = (TestStore::new(), new_leader());
        store.grace.set(grace(0, 0));
        round(&mut leader, &store, 0).unwrap();
        for start in [5, 20] {
            store.head.borrow_mut().start = Offset(start);
            round(&mut leader, &store, 0).unwrap();
        }
        // The next leader learns of the segments in its first sweep.
        let mut leader = new_leader();
        store.clock.set(Tick(5_000));
        round(&mut leader, &store, 0).unwrap();
        assert_eq!((store.head().list, log_keys(&store).len()), (None, 2));
        store.grace.set(ended);
        leader.on_grace(|| ended);
        assert!(leader.is_due(&view(&store, 0), 0, Tick(5_000)));
        round(&mut leader, &store, 0).unwrap();
        assert_eq!(store.keys(), [""; 0], "{ended:?}");
    }
}
