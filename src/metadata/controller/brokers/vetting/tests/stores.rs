//! Tests of the reports on the object store.

use super::super::store::{StoreCheck, report};
use super::*;

fn with_new_broker() -> MetadataImage {
    let mut image = cluster(TIERED);
    start(&mut image, 4, TIERED);
    image
}

/// Broker 4 reports the result, and a witness connects to it.
fn check(image: &mut MetadataImage, others: Option<&[bool]>) -> &'static str {
    let error = "access denied";
    let check = others.map_or(StoreCheck::Passed, |others| StoreCheck::Failed {
        error,
        others,
    });
    if let Some(command) = report(image, NodeId(4), check) {
        run(image, command);
    }
    assert!(report(image, NodeId(4), check).is_none());
    probe(image, &[1], &[]);
    label(image, 4)
}

#[test]
fn a_broker_is_suspect_only_if_half_of_the_others_can_read_the_store() {
    let table: [(Option<&[bool]>, &str); 6] = [
        (None, "none"),
        (Some(&[]), "none"),
        (Some(&[false, false, false]), "none"),
        (Some(&[true, false, false]), "none"),
        (Some(&[true, false]), "options"),
        (Some(&[true, true, true]), "options"),
    ];
    for (others, expected) in table {
        let mut image = with_new_broker();
        assert_eq!(check(&mut image, others), expected, "{others:?}");
        assert_eq!(is_rebalance_due(&image), expected == "none");
    }
}

#[test]
fn a_failure_lasts_until_the_check_passes_or_the_broker_restarts() {
    let mut image = with_new_broker();
    assert_eq!(check(&mut image, Some(&[true])), "options");
    assert_eq!(check(&mut image, Some(&[false])), "options");
    start(&mut image, 4, TIERED);
    assert_eq!(label(&image, 4), "unproved");
    assert_eq!(check(&mut image, Some(&[true])), "options");
    assert_eq!(check(&mut image, None), "none");
}

#[test]
fn a_witness_waits_for_the_report_only_for_a_limited_time() {
    let (image, mut prober) = (with_new_broker(), Prober::new(NodeId(1)));
    for (now, commands) in [(0, 0), (29_000, 0), (30_000, 1)] {
        for probe in prober.due(&image, &BTreeSet::new(), Tick(now)) {
            prober.on_result(probe, Ok(()), Tick(now));
        }
        assert_eq!(prober.commands(&image).len(), commands, "{now}");
    }
}
