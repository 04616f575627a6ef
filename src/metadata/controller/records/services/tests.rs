//! The stored form of service records, which other releases must be able to read, and the life of an opaque record.

use super::ConfigResourceType::{Broker, BrokerLogger};
use super::*;
use crate::command::Reply;
use crate::testing::{cluster_of, commit, run};
use crate::tiers::{TierChange, TierKey};
use dohle_base::types::{LeaderEpoch, Offset};

const KEY: TierKey = (TopicId(uuid::Uuid::from_u128(1)), PartitionId(3));
const KEY_TEXT: &str = "AAAAAAAAAAAAAAAAAAAAAQ/3";

#[derive(Debug, PartialEq, Eq, Encode, Decode)]
struct Counter(#[n(0)] u8);

impl ServiceRecord for Counter {
    const NAME: &'static str = "counter";
    type Key = String;
}

impl OpaqueRecord for Counter {}

fn stored(resource_type: ConfigResourceType, name: &str, key: &str, value: &str) -> Record {
    Record::config(resource_type, name, key, value)
}

fn sent(name: &str, key: &str, value: &str) -> Command {
    Command::alter_configs(
        ConfigResource::new(BrokerLogger, name),
        vec![AlterConfigOp::set(key, value)],
    )
}

#[test]
fn the_bytes_of_tier_heads_do_not_change() {
    let head = TierHead::new("d/".to_owned(), 1, Offset(5));
    let record = stored(BrokerLogger, KEY_TEXT, "remote.tier", "hWJkLwEF9vQ");
    assert_eq!(TierHead::to_record(&KEY, Some(&head)), record);
    let mut image = cluster_of(&[(1, None)]);
    let delta = commit(&mut image, &[record]);
    assert_eq!(**image.tier(KEY).unwrap(), head);
    assert_eq!(Vec::from_iter(delta.service_records::<TierHead>()), [KEY]);

    let command = TierCommand {
        key: KEY,
        leader_epoch: LeaderEpoch(2),
        change: TierChange::MoveStart(Offset(7)),
    };
    let wrapped = sent(
        KEY_TEXT,
        "remote.tier",
        "g4JQAAAAAAAAAAAAAAAAAAAAAQMCggGBBw",
    );
    assert_eq!(command.to_command(), wrapped);
    let read = ServiceCommand::of(&wrapped);
    assert!(matches!(read, Some(ServiceCommand::Tier(read)) if read == command));
}

#[test]
fn the_bytes_of_the_bucket_ownership_do_not_change() {
    let command = OwnershipCommand {
        expected: Ownership::default(),
        new: Ownership {
            interval_ms: 1,
            ..Ownership::default()
        },
    };
    let name = "bucket.owner";
    let record = stored(Broker, name, name, "ifb2AQCg9PQAAA");
    assert_eq!(command.new.record(), record);
    let wrapped = sent(name, name, "gon29gAAoPT0AACJ9vYBAKD09AAA");
    assert_eq!(command.to_command(), wrapped);
    let mut image = cluster_of(&[(1, None)]);
    assert_eq!(run(&mut image, wrapped), Reply::Done(Ok(())));
    assert_eq!(*image.ownership(), command.new);
}

#[test]
fn the_bytes_of_opaque_records_do_not_change() {
    let (key, name) = ("a".to_owned(), "service/counter/a");
    let record = Counter::to_record(&key, Some(&Counter(7)));
    assert_eq!(record, stored(Broker, name, "counter", "gQc"));
    let command = MetadataImage::default().replace_service_record(&key, Some(&Counter(7)));
    assert_eq!(command, sent(name, "counter", "gvZjZ1Fj"));
}

#[test]
fn an_opaque_record_is_replaced_only_by_a_sender_that_has_seen_it() {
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
fn an_opaque_record_is_in_snapshots_and_deltas_but_is_no_broker_config() {
    let (before, key) = (cluster_of(&[(1, None)]), "a".to_owned());
    let mut image = before.clone();
    let replayed = commit(&mut image, &[Counter::to_record(&key, Some(&Counter(1)))]);
    let between = MetadataDelta::between(&before, &image);
    assert_eq!(between, replayed);
    assert!(replayed.configs.iter().all(|config| config.kind != Broker));
    for delta in [replayed, MetadataDelta::whole(&image)] {
        assert_eq!(Vec::from_iter(delta.service_records::<Counter>()), ["a"]);
        assert_eq!(delta.service_records::<TierHead>().count(), 0);
    }
    assert_eq!(image.configs, before.configs);
    let restored = MetadataImage::from_snapshot(&image.to_snapshot(), image.applied()).unwrap();
    assert_eq!(restored.service_record(&key), Ok(Some(Counter(1))));
}

#[test]
fn an_unreadable_opaque_record_is_an_error_only_for_its_service() {
    let mut image = cluster_of(&[(1, None)]);
    commit(
        &mut image,
        &[stored(Broker, "service/counter/a", "counter", "?")],
    );
    assert!(image.service_record::<Counter>(&"a".to_owned()).is_err());
}
