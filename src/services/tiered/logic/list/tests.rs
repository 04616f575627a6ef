use super::*;
use crate::ErrorKind;
use crate::testing::{DIRECTORY, TestStore, run, segment};

fn first_after(store: &TestStore, root: &Root, offset: i64) -> Option<Segment> {
    let segments = run(load_segments(store, DIRECTORY, root, Offset(offset)));
    segments.unwrap().first().copied()
}

#[test]
fn a_change_of_100_000_segments_needs_few_requests_and_bytes() {
    let (store, root) = TestStore::with_list(100_000);
    let publish = |edit| {
        let root = store.publish(edit);
        let (requests, bytes) = store.traffic.take();
        assert!(
            requests <= 6 && bytes < 200_000,
            "{requests} requests, {bytes} bytes"
        );
        root
    };
    store.traffic.take();

    let mut edit = store.edit(root);
    (100_000..100_200).for_each(|index| edit.append(segment(index, 1)));
    let mut edit = store.edit(publish(edit));
    run(edit.replace(&store, segment(50_000, 2))).unwrap();
    let mut edit = store.edit(publish(edit));
    run(edit.trim(&store, Offset(300_005))).unwrap();
    let root = publish(edit);

    let summary = store.head().list.unwrap();
    assert_eq!((summary.segments, summary.bytes), (70_200, 7_020_000));
    assert_eq!(first_after(&store, &root, 0), Some(segment(30_000, 0)));
    assert_eq!(
        first_after(&store, &root, 500_009),
        Some(segment(50_000, 2))
    );
    assert_eq!(
        first_after(&store, &root, 1_001_999),
        Some(segment(100_199, 1))
    );
    assert_eq!(first_after(&store, &root, 1_002_000), None);
    assert_eq!(store.keys().len(), 2 * (root.pages.len() + 1));
}

#[test]
fn trimming_retains_exactly_the_segments_with_later_records() {
    let page = PAGE_SEGMENTS as i64;
    let count = 2 * page + 3;
    for start in [
        0,
        9,
        10,
        page * 10 - 1,
        page * 10,
        page * 20,
        page * 20 + 10,
        count * 10,
    ] {
        let (store, root) = TestStore::with_list(count);
        let mut edit = store.edit(root);
        run(edit.trim(&store, Offset(start))).unwrap();
        let root = store.publish(edit);
        let first = (start < count * 10).then(|| segment(start / 10, 0));
        assert_eq!(root.first().copied(), first, "{start}");
        assert_eq!(first_after(&store, &root, 0), first, "{start}");
        let remaining = store.head().list.map_or(0, |list| list.segments as i64);
        assert_eq!(remaining, count - start / 10, "{start}");
    }
}

#[test]
fn a_damaged_list_is_read_from_its_copy() {
    let (store, root) = TestStore::with_list(3);
    let id = store.head().list.unwrap().id;
    let [key, copy] = layout::list_keys(DIRECTORY, id, ROOT);
    run(store.put(&key, "damaged".into())).unwrap();
    assert_eq!(run(load_root(&store, DIRECTORY, id)), Ok(root));
    run(store.delete(vec![copy])).unwrap();
    let error = run(load_root(&store, DIRECTORY, id)).unwrap_err();
    assert_eq!(error.kind, ErrorKind::Damaged);
}
