//! Pins the bytes that release 0.6 reads and writes.

use super::*;
use crate::brokers::disk_health::{self, DiskHealth, Room, Speed};
use crate::migrate;
use crate::records::services::ServiceRecord;
use crate::snapshot::{decode_records, encode_records};
use crate::testing::{cluster_of, commit, decided};
use crate::tiers::ownership::{Ownership, OwnershipCommand};
use crate::tiers::{TierChange, TierCommand, TierHead, TierKey};
use dohle_base::types::{LeaderEpoch, NodeId, Offset};

const KEY: TierKey = (TopicId(Uuid::from_u128(1)), PartitionId(3));
const KEY_TEXT: &str = "AAAAAAAAAAAAAAAAAAAAAQ/3";

#[derive(Encode, Decode)]
struct Counter(#[n(0)] u8);

impl ServiceRecord for Counter {
    const NAME: &'static str = "counter";
    type Key = String;
}

fn ownership() -> Ownership {
    Ownership {
        interval_ms: 1,
        ..Ownership::default()
    }
}

#[test]
fn records_are_stored_as_configs() {
    let head = TierHead::new("d/".to_owned(), 1, Offset(5));
    let counter = Counter::to_record(&"a/b".to_owned(), Some(&Counter(7)));
    for (record, stored) in [
        (
            Record::Tier(KEY, Some(head)),
            Record::config(BrokerLogger, KEY_TEXT, "remote.tier", "hWJkLwEF9vQ"),
        ),
        (
            ownership().record(),
            Record::config(Broker, "bucket.owner", "bucket.owner", "ifb2AQCg9PQAAA"),
        ),
        (
            Record::ProducerIdFloor(9),
            Record::config(Broker, "producer.id.floor", "producer.id.floor", "9"),
        ),
        (
            counter,
            Record::config(Broker, "service/counter/a/b", "counter", "gQc"),
        ),
    ] {
        assert_eq!(*stored_record(&record, ClusterFormat::Previous), stored);
        assert_eq!(*stored_record(&record, ClusterFormat::Current), record);
        assert_eq!(migrate::records::record(stored), record);
    }
}

#[test]
fn commands_are_sent_as_configs() {
    let image = MetadataImage::default();
    let tier = TierCommand {
        key: KEY,
        leader_epoch: LeaderEpoch(2),
        change: TierChange::MoveStart(Offset(7)),
    };
    let owner = OwnershipCommand {
        expected: Ownership::default(),
        new: ownership(),
    };
    let swap = image.replace_service_record(&"a".to_owned(), Some(&Counter(7)));
    let tier_text = "g4JQAAAAAAAAAAAAAAAAAAAAAQMCggGBBw";
    let owner_text = "gon29gAAoPT0AACJ9vYBAKD09AAA";
    for (command, resource, name, value) in [
        (tier.to_command(), KEY_TEXT, "remote.tier", tier_text),
        (
            owner.to_command(),
            "bucket.owner",
            "bucket.owner",
            owner_text,
        ),
        (swap, "service/counter/a", "counter", "gvZjZ1Fj"),
    ] {
        let mut sent = Command::alter_configs(
            ConfigResource::new(BrokerLogger, resource),
            vec![AlterConfigOp::set(name, value)],
        );
        let previous = sent_command(&command, ClusterFormat::Previous);
        assert_eq!(previous.as_ref(), Some(&sent));
        assert_eq!(sent_command(&command, ClusterFormat::Current), None);
        read_command(&mut sent, &image);
        assert_eq!(sent, command);
    }
}

#[test]
fn disk_health_travels_among_the_cordoned_directories() {
    let (before, node) = (cluster_of(&[(3, None)]), NodeId(3));
    let broker = before.broker(node).unwrap();
    let (speed, level, room) = (Speed::Stalled, 12, Room::Enough);
    let reports = vec![(broker.directories[0], DiskHealth { speed, level, room })];
    let command = disk_health::report(broker, Vec::new(), reports.clone());
    let mut sent = sent_command(&command, ClusterFormat::Previous).unwrap();
    let entry = "646f686c-652e-6469-736b-7374629f300c";
    assert!(format!("{sent:?}").contains(entry), "{sent:?}");
    read_command(&mut sent, &before);
    assert_eq!(sent, command);

    let (records, mut bytes) = (decided(&before, &command).records, Vec::new());
    encode_records(&records, ClusterFormat::Previous, &mut bytes);
    let [mut leader, mut follower] = [before.clone(), before];
    commit(&mut leader, &records);
    commit(&mut follower, &decode_records(&bytes).unwrap());
    assert_eq!(leader, follower);
    assert_eq!(follower.broker(node).unwrap().disk_health, reports);
}
