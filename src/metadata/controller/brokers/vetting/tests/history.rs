//! Tests of what a broker is held to after earlier changes: an omitted restart, a former role, and an upgrade from release 0.5.

use super::*;

const COMPACT: Options = &[("log.cleanup.policy", "compact")];
const NEITHER: [&str; 1] = ["log.cleanup.policy="];

/// Every running broker republishes its record, as `keep_published` does.
fn republish(image: &mut MetadataImage) {
    for (id, record) in Vec::from_iter(image.service_records::<RetentionOptions>()) {
        if let Some(command) = record.publish(image, id) {
            run(image, command);
        }
    }
}

#[test]
fn later_changes_do_not_end_the_override_of_an_omitted_broker() {
    let mut image = restarted_cluster();
    let mut restart = |id, ms: &str| {
        start(&mut image, id, &[("log.retention.ms", ms)]);
        republish(&mut image);
        applied(&image, 3).concat()
    };
    assert_eq!(restart(1, "1000000000"), "");
    assert_eq!(restart(2, "1000000000"), "log.retention.ms=1000000000");
    assert_eq!(restart(1, "2000000000"), "log.retention.ms=1000000000");
    assert_eq!(restart(2, "2000000000"), "log.retention.ms=2000000000");
    // One other broker's slip lowers the median, but only while it lasts.
    assert_eq!(restart(2, "5"), "");
    assert_eq!(restart(2, "2000000000"), "log.retention.ms=2000000000");
}

#[test]
fn a_broker_that_a_change_of_the_store_omits_is_suspect() {
    const TIERED: Options = &[
        ("remote.log.storage.system.enable", "true"),
        ("remote.log.storage.url", "s3://a"),
    ];
    let mut image = restarted_cluster();
    for (id, expected) in [(1, "none"), (2, "options"), (3, "none")] {
        start(&mut image, id, TIERED);
        republish(&mut image);
        assert_eq!(label(&image, 3), expected, "{id}");
    }
}

#[test]
fn a_former_edge_broker_is_judged_like_a_new_one() {
    const BRIEF: Options = &[("log.retention.hours", "1")];
    for has_published in [false, true] {
        let (mut image, mut edge) = (cluster(KEEP), broker_at(4, 9004));
        edge.observes = Some(true);
        match has_published {
            true => start_as(&mut image, edge, BRIEF),
            false => drop(run(&mut image, Command::RegisterBroker(edge))),
        }
        assert_eq!(label(&image, 4), "none");
        start(&mut image, 4, BRIEF);
        assert_eq!(applied(&image, 4), ["log.retention.ms=-1"]);
    }
}

#[test]
fn a_broker_that_a_raised_size_limit_omits_applies_that_limit() {
    let limit = |bytes| [("log.retention.bytes", bytes)];
    let mut image = cluster(&limit("1000"));
    for (id, bytes) in [
        (1, "1000"),
        (2, "1000"),
        (3, "1000"),
        (1, "5000"),
        (2, "5000"),
    ] {
        start(&mut image, id, &limit(bytes));
        republish(&mut image);
    }
    assert_eq!(applied(&image, 3), ["log.retention.bytes=5000"]);
}

/// Stores the `node.options` of a node with `log.retention.ms=-1`, as release 0.5 encodes them.
fn publish_role(image: &mut MetadataImage, id: i32, is_broker: bool) {
    let value = match is_broker {
        true => "iQH19PSg9GChcGxvZy5yZXRlbnRpb24ubXNiLTGA",
        false => "iQH09PSg9GChcGxvZy5yZXRlbnRpb24ubXNiLTGA",
    };
    let (kind, name) = (
        ConfigResourceType::Broker,
        format!("service/node.options/{id}"),
    );
    commit(image, &[Record::config(kind, &name, "node.options", value)]);
}

#[test]
fn a_dedicated_controller_gets_replicas_only_with_an_explicit_broker_role() {
    let mut image = cluster(KEEP);
    publish_role(&mut image, 4, false);
    for _ in 0..2 {
        start(&mut image, 4, KEEP);
        republish(&mut image);
        probe(&mut image, &[1], &[]);
        let objection = image.objection(NodeId(4));
        assert_eq!(objection, Some(&Objection::FormerController));
        assert!(!is_rebalance_due(&image));
        publish_role(&mut image, 4, true);
    }
    let roles = [("process.roles", "broker,controller")];
    start(&mut image, 4, &[KEEP, &roles].concat());
    probe(&mut image, &[1], &[]);
    assert!(is_rebalance_due(&image));
}

/// Starts a broker of release 0.5, with `log.retention.ms=-1`.
fn start_earlier(image: &mut MetadataImage, id: i32) {
    let mut command = broker_at(id, 9000 + id as u16);
    command.incarnation = Uuid::from_u128(9000 + u128::from(image.applied().0));
    run(image, Command::RegisterBroker(command));
    publish_role(image, id, true);
}

fn earlier_cluster() -> MetadataImage {
    let mut image = cluster_of(&[]);
    (1..=3).for_each(|id| start_earlier(&mut image, id));
    partition_of(&mut image, &[1, 2, 3], &[1, 2, 3], 1);
    image
}

/// Starts a broker of this release, to which the earlier ones describe this cleanup policy.
fn upgrade(image: &mut MetadataImage, id: i32, options: Options, policy: &str) {
    start(image, id, &[KEEP, options].concat());
    for other in earlier_releases::undescribed(image) {
        let response = [("log.cleanup.policy", policy)].into_iter();
        run(
            image,
            earlier_releases::store(image, other, response).unwrap(),
        );
    }
    assert_eq!(earlier_releases::undescribed(image), []);
    republish(image);
}

#[test]
fn the_retention_of_release_0_5_counts() {
    for id in [3, 4] {
        let mut image = earlier_cluster();
        start(&mut image, id, &[]);
        assert_eq!(applied(&image, id), ["log.retention.ms=-1"]);
    }
}

#[test]
fn no_node_of_an_upgrade_may_lose_its_cleanup_policy() {
    for faulty in 1..=4 {
        let mut image = earlier_cluster();
        for id in [4, 1, 2, 3].into_iter().filter(|id| *id < 4 || faulty == 4) {
            let options = if id == faulty { &[] } else { COMPACT };
            upgrade(&mut image, id, options, "compact");
            let suspects = Vec::from_iter(image.lasting_objections().map(|(id, _)| id.0));
            match id >= faulty || faulty == 4 {
                true => assert_eq!(applied(&image, faulty), NEITHER, "{faulty} after {id}"),
                false => assert_eq!(suspects, [0; 0], "{faulty} after {id}"),
            }
            assert!(suspects.iter().all(|id| *id == faulty), "{suspects:?}");
        }
    }
}

#[test]
fn an_upgrade_keeps_a_deliberate_difference() {
    let mut image = earlier_cluster();
    upgrade(&mut image, 1, COMPACT, "delete");
    upgrade(&mut image, 2, &[], "delete");
    upgrade(&mut image, 3, &[], "delete");
    assert!(image.lasting_objections().next().is_none());
}

#[test]
fn the_records_from_before_a_rollback_do_not_count() {
    for (before, now, expected) in [
        ("delete", "compact", &NEITHER[..]),
        ("compact", "delete", &[]),
    ] {
        let mut image = earlier_cluster();
        for id in 1..=3 {
            upgrade(&mut image, id, &[("log.cleanup.policy", before)], before);
        }
        (1..=3).for_each(|id| start_earlier(&mut image, id));
        upgrade(&mut image, 1, &[], now);
        assert_eq!(applied(&image, 1), expected, "{before}");
    }
}
