use super::*;
use crate::sweep::sweep;
use crate::testing::{DIRECTORY, TestStore, run, segment};

/// The metadata has the segments 0 and 1. The bucket's only list also has the segments 2 and 3, and starts at `start`.
fn restored(start: i64) -> (TestStore, TierHead) {
    let (store, root) = TestStore::with_list(2);
    let old = store.head();
    let mut edit = store.edit(root);
    run(edit.trim(&store, Offset(start))).unwrap();
    for index in 0..4 {
        store.put_segment(segment(index, index as u64 / 2));
    }
    (2..4).for_each(|index| edit.append(segment(index, 1)));
    store.publish(edit);
    store.head.replace(old.clone());
    (store, old)
}

fn take_over(store: &TestStore, old: &TierHead) -> (Succession, TierHead) {
    let succession = run(succeed(store, old, 1)).unwrap();
    run(store.commit(succession.change.clone())).unwrap();
    (succession, store.head())
}

#[test]
fn a_reader_whose_list_is_gone_uses_a_newer_one() {
    let (store, old) = restored(10);
    let root = run(load_root_or_newer(&store, &old, old.list.unwrap().id)).unwrap();
    assert_eq!(root.first(), Some(&segment(1, 0)));
    let head = run(newer_head(&store, &old)).unwrap().unwrap();
    assert_eq!((head.start, head.end()), (Offset(10), Offset(40)));
    assert_eq!(run(newer_head(&store, &head)), Ok(None));
}

#[test]
fn a_list_that_was_never_published_is_skipped() {
    let (store, old) = restored(0);
    let later = TierHead {
        revision: 2,
        ..old.clone()
    };
    let mut edit = ListEdit::new(&later, Root::default(), 7);
    edit.append(segment(9, 2));
    run(edit.store(&store)).unwrap();
    let head = run(newer_head(&store, &old)).unwrap().unwrap();
    assert_eq!(head.end(), Offset(40));
}

#[test]
fn a_new_owner_adopts_the_records_that_continue_its_log() {
    for log_end in [20, 25, 45] {
        let (store, old) = restored(0);
        store.log_end.set(Offset(log_end));
        let (succession, head) = take_over(&store, &old);
        assert_eq!((head.end(), head.era()), (Offset(40), 1));
        assert_eq!(succession.log_end.is_some(), log_end < 40);
    }
}

#[test]
fn segments_at_reused_offsets_are_omitted_but_kept_until_they_expire() {
    let (store, old) = restored(0);
    store.log_end.set(Offset(25));
    store.has_diverged.set(true);
    let (succession, mut head) = take_over(&store, &old);
    assert_eq!(succession.omitted_end, Some(Offset(40)));
    assert_eq!(head.end(), Offset(20));
    let key = layout::segment_key(DIRECTORY, Offset(30), segment(3, 1).id, layout::LOG);
    run(sweep(&store, &head, &succession.stored.root, None)).unwrap();
    assert!(store.keys().contains(&key));
    (head.start, head.list) = (Offset(40), None);
    run(sweep(&store, &head, &Root::default(), None)).unwrap();
    assert!(!store.keys().contains(&key));
}

#[test]
fn a_tier_without_any_list_is_not_replaced_by_an_empty_one() {
    let (store, old) = restored(0);
    store.objects.take();
    let error = run(succeed(&store, &old, 1)).unwrap_err();
    assert_eq!((error.kind, store.keys()), (ErrorKind::Missing, vec![]));
}
