use super::*;
use crate::command::{Command, Reply};
use crate::testing::{cluster_of, fence, make, run, topic};

struct Cluster {
    image: MetadataImage,
    key: TierKey,
}

impl Cluster {
    fn new() -> Self {
        let mut image = cluster_of(&[(1, None), (2, None)]);
        make(&mut image, vec![topic("t", 1, 2)]);
        let key = (image.topic_id("t").unwrap(), PartitionId(0));
        let mut cluster = Self { image, key };
        assert_eq!(cluster.send(TierChange::Begin(Offset(5))), Ok(()));
        cluster
    }

    fn send(&mut self, change: TierChange) -> Result<(), ErrorCode> {
        let command = TierCommand {
            key: self.key,
            leader_epoch: LeaderEpoch(0),
            change,
        };
        match run(&mut self.image, command.to_command()) {
            Reply::Done(result) => result.map_err(|error| error.error),
            other => panic!("{other:?}"),
        }
    }

    fn publish(&mut self, revision: u64, end: i64) -> Result<(), ErrorCode> {
        let list = Some(ListSummary {
            id: ObjectId {
                revision,
                random: 7,
            },
            start: Offset(5),
            end: Offset(end),
            bytes: 100,
            segments: 1,
            first_epoch: LeaderEpoch(0),
            last_epoch: LeaderEpoch(0),
            max_timestamp: TimestampMs(1),
        });
        self.send(TierChange::Publish { revision, list })
    }

    fn range(&self) -> (i64, i64) {
        let head = self.image.tier(self.key).unwrap();
        (head.start.0, head.end().0)
    }
}

#[test]
fn a_list_is_published_once_per_revision_and_never_shrinks_the_tier() {
    let mut cluster = Cluster::new();
    assert_eq!(cluster.publish(0, 20), Ok(()));
    assert_eq!(cluster.publish(0, 30), Err(ErrorCode::InvalidUpdateVersion));
    assert_eq!(cluster.publish(1, 10), Err(ErrorCode::InvalidUpdateVersion));
    assert_eq!(cluster.range(), (5, 20));
}

#[test]
fn moving_the_start_does_not_invalidate_an_upload() {
    let mut cluster = Cluster::new();
    assert_eq!(cluster.send(TierChange::MoveStart(Offset(25))), Ok(()));
    assert_eq!(cluster.publish(0, 20), Ok(()));
    assert_eq!(cluster.send(TierChange::MoveStart(Offset(7))), Ok(()));
    assert_eq!(cluster.range(), (25, 25));
}

#[test]
fn a_replaced_leader_is_fenced() {
    let mut cluster = Cluster::new();
    let leader = cluster.image.partition("t", PartitionId(0)).unwrap().leader;
    fence(&mut cluster.image, leader.0);
    assert_eq!(cluster.publish(0, 20), Err(ErrorCode::FencedLeaderEpoch));
}

#[test]
fn an_upload_from_before_the_tier_was_retired_cannot_be_published() {
    let mut cluster = Cluster::new();
    assert_eq!(cluster.send(TierChange::Retire), Ok(()));
    assert_eq!(cluster.send(TierChange::Begin(Offset(9))), Ok(()));
    assert_eq!(cluster.publish(0, 20), Err(ErrorCode::InvalidUpdateVersion));
    assert_eq!(cluster.range(), (9, 9));
}

#[test]
fn a_head_survives_snapshots_and_its_topic_until_it_is_forgotten() {
    let mut cluster = Cluster::new();
    let before = cluster.image.clone();
    assert_eq!(cluster.publish(0, 20), Ok(()));
    let delta = MetadataDelta::between(&before, &cluster.image);
    assert_eq!(Vec::from_iter(delta.tiers()), [cluster.key]);
    assert!(cluster.send(TierChange::Forget).is_err());

    run(
        &mut cluster.image,
        Command::DeleteTopics(vec![cluster.key.0]),
    );
    let (snapshot, applied) = (cluster.image.to_snapshot(), cluster.image.applied());
    cluster.image = MetadataImage::from_snapshot(&snapshot, applied).unwrap();
    assert_eq!(cluster.range(), (5, 20));
    assert_eq!(cluster.publish(1, 30), Err(ErrorCode::UnknownTopicId));
    assert_eq!(cluster.send(TierChange::Forget), Ok(()));
    assert_eq!(cluster.image.tiers().count(), 0);
}

#[test]
fn an_object_id_is_parsed_from_its_text() {
    let id = ObjectId {
        revision: 3,
        random: u64::MAX - 1,
    };
    assert_eq!(ObjectId::parse(&id.to_string()), Some(id));
}

#[test]
fn a_tier_is_not_retired_while_tiered_storage_is_enabled() {
    let mut cluster = Cluster::new();
    let enable = Record::topic_config("t", "remote.storage.enable", "true");
    crate::testing::commit(&mut cluster.image, &[enable]);
    assert_eq!(
        cluster.send(TierChange::Retire),
        Err(ErrorCode::InvalidUpdateVersion)
    );
}
