//! The life of a service's record.

use super::*;
use crate::command::Reply;
use crate::testing::{cluster_of, commit, run};

#[derive(Debug, PartialEq, Eq, Encode, Decode)]
struct Counter(#[n(0)] u8);

impl ServiceRecord for Counter {
    const NAME: &'static str = "counter";
    type Key = String;
}

#[test]
fn a_record_is_replaced_only_by_a_sender_that_has_seen_it() {
    let (mut image, key) = (cluster_of(&[(1, None)]), "a/b".to_owned());
    let first = image.replace_service_record(&key, Some(&Counter(1)));
    let stale = image.replace_service_record(&key, Some(&Counter(2)));
    assert_eq!(run(&mut image, first), Reply::Done(Ok(())));
    let Reply::Done(Err(conflict)) = run(&mut image, stale) else {
        panic!("the stale command was accepted");
    };
    assert_eq!(conflict.error, ErrorCode::InvalidUpdateVersion);
    assert_eq!(image.service_record(&key), Ok(Some(Counter(1))));

    let remove = image.replace_service_record::<Counter>(&key, None);
    assert_eq!(run(&mut image, remove), Reply::Done(Ok(())));
    assert_eq!(image.service_record::<Counter>(&key), Ok(None));
}

#[test]
fn a_record_is_in_snapshots_and_deltas_but_is_no_broker_config() {
    let (before, key) = (cluster_of(&[(1, None)]), "a".to_owned());
    let mut image = before.clone();
    let replayed = commit(&mut image, &[Counter::to_record(&key, Some(&Counter(1)))]);
    let between = MetadataDelta::between(&before, &image);
    assert_eq!(between, replayed);
    assert!(replayed.configs.is_empty());
    for delta in [replayed, MetadataDelta::whole(&image)] {
        assert_eq!(Vec::from_iter(delta.service_records::<Counter>()), ["a"]);
    }
    assert_eq!(image.configs, before.configs);
    let restored = MetadataImage::from_snapshot(&image.to_snapshot(), image.applied()).unwrap();
    assert_eq!(restored.service_record(&key), Ok(Some(Counter(1))));
}

#[test]
fn an_unreadable_record_is_an_error_only_for_its_service() {
    let mut image = cluster_of(&[(1, None)]);
    commit(
        &mut image,
        &[Record::Service(
            ServiceKey::of::<Counter>(&"a".to_owned()),
            Some(vec![0xff].into()),
        )],
    );
    assert!(image.service_record::<Counter>(&"a".to_owned()).is_err());
}
