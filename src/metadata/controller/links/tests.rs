use uuid::Uuid;

use super::*;
use crate::command::{AllocateProducerIds, Command, Reply};
use crate::testing::{cluster_of, make, run, topic};
use dohle_base::types::Offset;
use dohle_security::acl::{Acl, AclCodes};
use dohle_security::quota::Limit;

fn link(name: &str, topics: &str) -> LinkCommand {
    LinkCommand::Create(Link {
        copies_access: Some(true),
        ..Link::new(name, "old:9092", topics)
    })
}

fn submit(image: &mut MetadataImage, command: LinkCommand) -> Result<(), String> {
    match run(image, Command::Link(command)) {
        Reply::Done(done) => done.map_err(|error| error.message.unwrap_or_default()),
        other => panic!("{other:?}"),
    }
}

const ID: TopicId = TopicId(Uuid::from_u128(77));

fn orders(epochs: &[i32]) -> LinkCommand {
    LinkCommand::MirrorTopic(MirrorTopic {
        link: "old".to_owned(),
        name: "orders".to_owned(),
        source_id: ID,
        epochs: epochs.iter().copied().map(LeaderEpoch).collect(),
        configs: Vec::new(),
        replicas: 3,
    })
}

/// A cluster whose link mirrors `orders`, which has these leader epochs in the source.
fn linked(epochs: &[i32]) -> MetadataImage {
    let mut image = cluster_of(&[(1, None), (2, None)]);
    submit(&mut image, link("old", ".*")).unwrap();
    submit(&mut image, orders(epochs)).unwrap();
    image
}

fn promote(topics: &[&str], as_it_is: bool) -> LinkCommand {
    LinkCommand::Promote(Promote {
        link: "old".to_owned(),
        topics: topics.iter().map(|topic| (*topic).to_owned()).collect(),
        as_it_is,
        ..Promote::default()
    })
}

fn promoted(ends: &[i64]) -> LinkCommand {
    LinkCommand::Promoted(Promoted {
        topic: "orders".to_owned(),
        ends: ends.to_vec(),
        closed_ms: 700,
    })
}

fn report(trouble: Trouble, from: i64, to: i64) -> LinkCommand {
    LinkCommand::Report(Report {
        topic: "orders".to_owned(),
        trouble: PartitionTrouble {
            partition: PartitionId(1),
            trouble,
            from: Offset(from),
            to: Offset(to),
        },
    })
}

/// For each partition of `orders`: the leader epoch, the leadership term, and whether it is mirrored.
fn states(image: &MetadataImage) -> Vec<(i32, i32, bool)> {
    let topic = image.topic("orders").unwrap();
    let states = topic.partitions().map(|(_, state)| {
        let (epoch, reign) = (state.leader_epoch.0, state.reign().0);
        (epoch, reign, state.is_mirrored())
    });
    states.collect()
}

#[test]
fn a_topic_is_mirrored_until_all_of_it_is_promoted() {
    let mut image = linked(&[5, 0]);
    assert_eq!(image.topic_id("orders"), Some(ID), "ids stay what they are");
    assert_eq!(states(&image), [(5, 5, true), (0, 0, true)]);
    // The source gets a new leader and more partitions.
    for (epoch, expected) in [(9, 9), (7, 9)] {
        let raise = RaiseEpoch {
            topic_id: ID,
            partition: PartitionId(0),
            epoch: LeaderEpoch(epoch),
        };
        submit(&mut image, LinkCommand::RaiseEpoch(raise)).unwrap();
        assert_eq!(states(&image)[0], (expected, 5, true));
    }
    let more = |count: i32| {
        LinkCommand::AddPartitions(AddMirrored {
            name: "orders".to_owned(),
            epochs: (0..count).map(LeaderEpoch).collect(),
        })
    };
    submit(&mut image, more(3)).unwrap();
    submit(&mut image, more(2)).unwrap();
    let three = [(9, 5, true), (0, 0, true), (2, 2, true)];
    assert_eq!(states(&image), three);
    assert!(
        submit(&mut image, promoted(&[1, 2, 3])).is_err(),
        "not asked for"
    );
    submit(&mut image, promote(&["orders"], false)).unwrap();
    assert!(submit(&mut image, promoted(&[1, 2])).is_err(), "one is new");
    assert_eq!(states(&image), three);
    let again = MetadataImage::from_snapshot(&image.to_snapshot(), image.applied()).unwrap();
    assert_eq!(again, image);
    submit(&mut image, promoted(&[10, 20, 30])).unwrap();
    assert_eq!(
        states(&image),
        [(10, 5, false), (1, 0, false), (3, 2, false)]
    );
    let known = image.links().topic("orders").unwrap();
    assert_eq!(
        (known.state, &*known.own_from),
        (MirrorState::Own, &[10, 20, 30][..])
    );
    submit(&mut image, LinkCommand::Delete("old".to_owned())).unwrap();
    assert!(image.links().topic("orders").is_none() && image.topic("orders").is_some());
}

#[test]
fn what_would_lose_records_is_refused_by_name() {
    let mut image = linked(&[0, 0]);
    submit(&mut image, report(Trouble::Missed, 5, 8)).unwrap();
    submit(&mut image, report(Trouble::Missed, 10, 12)).unwrap();
    let known = image.links().topic("orders").unwrap();
    assert_eq!(known.troubles.len(), 1, "they do not add up");
    assert_eq!(
        (known.troubles[0].from, known.troubles[0].to),
        (Offset(5), Offset(12))
    );
    assert!(!known.is_stopped(PartitionId(1)));
    submit(&mut image, report(Trouble::Diverged, 20, 30)).unwrap();
    let known = image.links().topic("orders").unwrap();
    assert!(known.is_stopped(PartitionId(1)) && !known.is_stopped(PartitionId(0)));
    let refused = submit(&mut image, promote(&[], false)).unwrap_err();
    assert!(refused.starts_with(
        "Mirroring of orders-1 has stopped: the source cluster lost offsets 20 to 29"
    ));
    let refused = submit(&mut image, LinkCommand::Delete("old".to_owned())).unwrap_err();
    assert!(
        refused.contains("still mirroring topic orders")
            && refused.contains("dohle link promote old --as-it-is"),
        "{refused}"
    );
    let refused = submit(&mut image, promote(&["order"], false)).unwrap_err();
    assert_eq!(refused, "Cluster link old does not mirror topic order");
    submit(&mut image, promote(&[], true)).unwrap();
    assert!(states(&image).iter().all(|(_, _, mirrored)| !mirrored));
}

#[test]
fn a_link_is_made_once_and_of_what_can_be_read() {
    let mut image = cluster_of(&[(1, None)]);
    let table = [
        (link("", ".*"), "Invalid cluster link name ''"),
        (link("a b", ".*"), "Invalid cluster link name 'a b'"),
        (link("old", "("), "--topics (: Not a regular expression"),
        (orders(&[0]), "Cluster link old does not exist"),
    ];
    for (command, reason) in table {
        let refused = submit(&mut image, command).unwrap_err();
        assert!(refused.starts_with(reason), "{refused}");
    }
    let refused = submit(&mut image, link("old", "*")).unwrap_err();
    assert!(refused.ends_with("use '.*' instead of '*'"), "{refused}");
    submit(&mut image, link("old", ".*")).unwrap();
    assert!(submit(&mut image, link("old", ".*")).is_err());
    // A link cannot take over an existing topic.
    make(&mut image, vec![topic("orders", 1, 1)]);
    let refused = submit(&mut image, orders(&[0])).unwrap_err();
    assert_eq!(refused, "Topic 'orders' already exists.");
}

#[test]
fn a_mirror_topic_rejects_new_partitions_and_is_recreated_after_deletion() {
    let mut image = linked(&[0]);
    let add = Command::create_partitions("orders", 2);
    let Reply::CreatePartitions(refused) = run(&mut image, add) else {
        panic!("another reply");
    };
    assert_eq!(
        refused[0].as_ref().unwrap_err().error,
        ErrorCode::InvalidPartitions
    );
    run(&mut image, Command::DeleteTopics(vec![ID]));
    assert!(image.links().topic("orders").is_none());
    submit(&mut image, orders(&[3])).unwrap();
    assert_eq!(states(&image), [(3, 3, true)]);
}

#[test]
fn a_promoted_topic_that_is_deleted_does_not_come_back() {
    let mut image = linked(&[0]);
    submit(&mut image, promote(&[], true)).unwrap();
    run(&mut image, Command::DeleteTopics(vec![ID]));
    let mut image = MetadataImage::from_snapshot(&image.to_snapshot(), image.applied()).unwrap();
    let there = [source::SourceTopic {
        name: "orders".to_owned(),
        id: ID,
        epochs: vec![LeaderEpoch(0)],
        replicas: 1,
    }];
    let old = Arc::clone(image.links().link("old").unwrap());
    assert!(source::news(&image, &old, &there).is_empty());
    assert!(submit(&mut image, orders(&[0])).is_err() && image.links().has_promoted("old"));
    // A later local topic with the same name is not reported as a name conflict.
    make(&mut image, vec![topic("orders", 1, 1)]);
    let absent = source::absent(&image, &old, &there);
    assert_eq!(absent, source::Absent::default());
    submit(&mut image, LinkCommand::Delete("old".to_owned())).unwrap();
    submit(&mut image, link("old", ".*")).unwrap();
    assert!(!image.links().was_deleted("old", "orders"));
}

/// A topic that is mirrored again gets a new id. Otherwise a node that was down in the meantime would mistake its old log and offsets for those of
/// the new topic.
#[test]
fn a_recreated_topic_has_another_id() {
    let mut image = linked(&[0]);
    run(&mut image, Command::DeleteTopics(vec![ID]));
    submit(&mut image, LinkCommand::Delete("old".to_owned())).unwrap();
    let mut image = MetadataImage::from_snapshot(&image.to_snapshot(), image.applied()).unwrap();
    submit(&mut image, link("old", ".*")).unwrap();
    submit(&mut image, orders(&[0])).unwrap();
    assert_ne!(image.topic_id("orders").unwrap(), ID);
    assert_eq!(image.links().topic("orders").unwrap().source_id, ID);
}

#[test]
fn a_topic_that_is_copied_back_has_another_id() {
    use crate::records::RemoveTopicRecord;
    use crate::tiers::TierHead;
    let mut original = cluster_of(&[(1, None)]);
    make(&mut original, vec![topic("orders", 1, 1)]);
    let id = original.topic_id("orders").unwrap();
    let keeps_id = |image: &MetadataImage, source_id, epoch| {
        let mut image =
            MetadataImage::from_snapshot(&image.to_snapshot(), image.applied()).unwrap();
        let LinkCommand::MirrorTopic(topic) = orders(&[epoch]) else {
            unreachable!()
        };
        let mirror = LinkCommand::MirrorTopic(MirrorTopic { source_id, ..topic });
        submit(&mut image, link("old", ".*")).unwrap();
        submit(&mut image, mirror).unwrap();
        image.topic_id("orders") == Some(source_id)
    };
    let mut deleted = original.clone();
    run(&mut deleted, Command::DeleteTopics(vec![id]));
    assert!(!keeps_id(&deleted, id, 0));
    assert!(keeps_id(&deleted, ID, 0), "another topic with that name");

    // A restore from the bucket keeps only the service records.
    let mut restored = cluster_of(&[(1, None)]);
    crate::testing::commit(
        &mut restored,
        &Vec::from_iter(deleted.stored_service_records()),
    );
    assert!(!keeps_id(&restored, id, 0));

    // An earlier release records no deleted ids.
    let removal = Record::RemoveTopic(RemoveTopicRecord { topic_id: id });
    crate::testing::commit(&mut original, &[removal]);
    assert!(!keeps_id(&original, id, restore::SKIPPED_LEADER_EPOCHS));
    let head = TierHead::new("d/".to_owned(), 1, Offset(9));
    crate::testing::commit(
        &mut original,
        &[Record::Tier((id, PartitionId(3)), Some(head.clone()))],
    );
    assert!(!keeps_id(&original, id, 0));
}

#[test]
fn what_goes_wrong_during_a_promotion_stops_it() {
    for (trouble, is_promoted) in [
        (Trouble::Missed, true),
        (Trouble::Diverged, false),
        (Trouble::MadeAgain, false),
        (Trouble::Unreadable, false),
    ] {
        let mut image = linked(&[0, 0]);
        submit(&mut image, promote(&[], false)).unwrap();
        submit(&mut image, report(trouble, 20, 30)).unwrap();
        let ended = submit(&mut image, promoted(&[30, 30]));
        assert_eq!(ended.is_ok(), is_promoted, "{trouble:?}: {ended:?}");
        submit(&mut image, promote(&[], true)).unwrap();
        assert!(states(&image).iter().all(|(_, _, mirrored)| !mirrored));
    }
}

/// A source producer has the id that this cluster would allocate next. If a local producer got that id, its batches would be mistaken for the source
/// producer's.
#[test]
fn producers_of_both_clusters_have_distinct_ids() {
    let mut image = cluster_of(&[(1, None)]);
    let block = |image: &mut MetadataImage| {
        let epoch = image.broker(NodeId(1)).unwrap().epoch;
        let command = Command::AllocateProducerIds(AllocateProducerIds {
            broker: NodeId(1),
            broker_epoch: epoch,
        });
        match run(image, command) {
            Reply::ProducerIds(block) => block.unwrap().first.0,
            other => panic!("{other:?}"),
        }
    };
    let before = block(&mut image);
    assert!(!producer_ids::is_left_to_others(&image, before));
    submit(&mut image, link("old", ".*")).unwrap();
    let after = block(&mut image);
    assert!(after >= 1 << 40, "{after}");
    assert!(producer_ids::is_left_to_others(&image, before));
    assert!(!producer_ids::is_left_to_others(&image, after));
    submit(&mut image, link("older", ".*")).unwrap();
    assert_eq!(block(&mut image), after + 1000);
}

#[test]
fn an_imported_topic_is_written_immediately_under_a_later_epoch() {
    let mut image = cluster_of(&[(1, None)]);
    let LinkCommand::MirrorTopic(topic) = orders(&[4, -1]) else {
        unreachable!("it is one");
    };
    submit(&mut image, LinkCommand::ImportTopic(topic)).unwrap();
    assert_eq!(image.topic_id("orders"), Some(ID));
    assert_eq!(states(&image), [(5, 5, false), (1, 1, false)]);
    let wanted: Vec<_> = image.links().wanted_copies().collect();
    assert_eq!(wanted, [("orders", 3)]);
    is_in_a_snapshot(&image);
    submit(&mut image, LinkCommand::HasCopies("orders".to_owned())).unwrap();
    assert_eq!(image.links().wanted_copies().count(), 0);
    for (next, expected) in [(7000, 7000), (3000, 7000)] {
        submit(&mut image, LinkCommand::ImportProducerIds(ProducerId(next))).unwrap();
        assert_eq!(image.next_producer_id(), ProducerId(expected));
    }
}

fn is_in_a_snapshot(image: &MetadataImage) {
    let again = MetadataImage::from_snapshot(&image.to_snapshot(), image.applied()).unwrap();
    assert_eq!(again.links(), image.links());
}

#[test]
fn the_replication_factor_is_preserved_up_to_the_broker_count() {
    let image = linked(&[0]);
    assert_eq!(image.topic("orders").unwrap().replication_factor(), 2);
}

#[test]
fn a_loss_that_is_found_during_a_promotion_stops_it() {
    let mut image = linked(&[0, 0]);
    submit(&mut image, promote(&[], false)).unwrap();
    submit(&mut image, report(Trouble::Diverged, 20, 30)).unwrap();
    let refused = submit(&mut image, promoted(&[10, 30])).unwrap_err();
    assert!(
        refused.starts_with("Mirroring of orders-1 has stopped"),
        "{refused}"
    );
}

#[test]
fn a_promotion_can_be_called_off() {
    let mut image = linked(&[0]);
    submit(&mut image, promote(&[], false)).unwrap();
    let cancel = Promote {
        link: "old".to_owned(),
        cancels: true,
        ..Promote::default()
    };
    submit(&mut image, LinkCommand::Promote(cancel)).unwrap();
    assert!(submit(&mut image, promoted(&[10])).is_err());
    assert_eq!(states(&image), [(0, 0, true)]);
}

#[test]
fn leaders_report_end_offsets_after_a_forced_promotion() {
    let mut image = linked(&[4, 0]);
    submit(&mut image, promote(&[], true)).unwrap();
    let own_from = |image: &MetadataImage| {
        let topic = image.links().topic("orders").unwrap();
        [0, 1, 2].map(|index| topic.own_from(PartitionId(index)))
    };
    assert_eq!(own_from(&image), [None, None, Some(0)]);
    for offset in [7, 9] {
        let found = OwnFrom {
            topic: "orders".to_owned(),
            offsets: vec![(PartitionId(1), offset)],
        };
        submit(&mut image, LinkCommand::OwnFrom(found)).unwrap();
        assert_eq!(own_from(&image), [None, Some(7), Some(0)]);
    }
    let topic = image.links().topic("orders").unwrap();
    assert_eq!(topic.last_epochs, [LeaderEpoch(4), LeaderEpoch(0)]);
}

#[test]
fn a_group_is_promoted_without_its_topics() {
    let mut image = linked(&[0]);
    let news = || GroupNews {
        link: "old".to_owned(),
        group: "billing".to_owned(),
    };
    let known = |image: &MetadataImage| {
        let group = image.links().group("old", "billing").unwrap();
        (group.state, group.is_read)
    };
    assert!(submit(&mut image, LinkCommand::GroupPromoted(news())).is_err());
    let promote = Promote {
        link: "old".to_owned(),
        groups: vec!["billing".to_owned()],
        ..Promote::default()
    };
    submit(&mut image, LinkCommand::Promote(promote)).unwrap();
    submit(&mut image, LinkCommand::GroupIsRead(news())).unwrap();
    assert_eq!(known(&image), (MirrorState::Promoting, true));
    submit(&mut image, LinkCommand::GroupPromoted(news())).unwrap();
    assert_eq!(known(&image), (MirrorState::Own, true));
    let topic = image.links().topic("orders").unwrap();
    assert_eq!(topic.state, MirrorState::Mirrored);
    let notes = Notes {
        link: "old".to_owned(),
        node: NodeId(2),
        notes: vec![Note::Fails("nobody listens".to_owned())],
    };
    submit(&mut image, LinkCommand::Tell(notes.clone())).unwrap();
    assert_eq!(image.links().notes("old", NodeId(2)), notes.notes);
    is_in_a_snapshot(&image);
}

#[test]
fn there_is_no_way_back_to_finish_before_anything_has_moved() {
    let mut image = linked(&[0]);
    let (link, returns) = ("old".to_owned(), Returns::Finishing);
    let finish = LinkCommand::Reverse(Reverse { link, returns });
    assert!(submit(&mut image, finish.clone()).is_err());
    submit(&mut image, promote(&[], true)).unwrap();
    submit(&mut image, finish).unwrap();
}

#[test]
fn a_link_that_writes_back_is_not_deleted() {
    let mut image = linked(&[0]);
    submit(&mut image, promote(&[], true)).unwrap();
    for (returns, is_deleted) in [(Returns::Running, false), (Returns::Stopped, true)] {
        let link = "old".to_owned();
        submit(&mut image, LinkCommand::Reverse(Reverse { link, returns })).unwrap();
        let deleted = submit(&mut image, LinkCommand::Delete("old".to_owned()));
        assert_eq!(deleted.is_ok(), is_deleted);
    }
}

fn acl(user: &str) -> Acl {
    let codes = AclCodes {
        resource: 2,
        name: "orders".to_owned(),
        pattern: 3,
        principal: format!("User:{user}"),
        host: "*".to_owned(),
        operation: 3,
        permission: 3,
    };
    codes.known().unwrap()
}

#[test]
fn what_the_source_has_granted_follows_it_and_nothing_else_does() {
    use crate::links::access::{Grant, changes};
    use crate::security::security_changes::SecurityCommand;

    let mut image = linked(&[0]);
    let own = SecurityCommand::CreateAcls(vec![acl("own"), acl("both")]);
    run(&mut image, Command::Security(own));
    let quota = |limit: f64| Grant::Quota {
        entity: vec![("user".to_owned(), Some("a".to_owned()))],
        key: "producer_byte_rate".to_owned(),
        limit: Limit::new(limit),
    };
    let mut follow = |source: Vec<Grant>| {
        let bring = changes(&image, "old", &source.into_iter().collect());
        if let Some(bring) = bring {
            submit(&mut image, LinkCommand::Bring(bring)).unwrap();
        }
        is_in_a_snapshot(&image);
        access::here(&image).into_iter().collect::<Vec<_>>()
    };
    let (a, own) = (Grant::Acl(acl("a")), Grant::Acl(acl("own")));
    let both = Grant::Acl(acl("both"));
    let here = follow(vec![a.clone(), both.clone(), quota(5.0)]);
    assert_eq!(here, [a, both, own.clone(), quota(5.0)]);
    assert_eq!(follow(vec![quota(7.0)]), [own.clone(), quota(7.0)]);
    assert_eq!(follow(Vec::new()), [own]);
}

#[test]
fn records_that_raced_with_the_reverse_link_are_reported_with_their_offsets() {
    for (to, expected) in [
        (6, "may have records from offset 6 onward"),
        (7, "wrote offset 6 on the source cluster"),
        (9, "wrote offsets 6 to 8 on the source cluster"),
    ] {
        let trouble = PartitionTrouble {
            partition: PartitionId(0),
            trouble: Trouble::Passed,
            from: Offset(6),
            to: Offset(to),
        };
        assert!(trouble.what().contains(expected), "{}", trouble.what());
    }
}
