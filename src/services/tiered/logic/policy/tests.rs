use super::*;
use crate::{ListSummary, ObjectId};
use dohle_base::config::{BrokerConfig, ConfigOverrides, topic};

const ID: ObjectId = ObjectId {
    revision: 0,
    random: 1,
};

fn head(end: i64) -> TierHead {
    let list = ListSummary {
        id: ID,
        start: Offset(0),
        end: Offset(end),
        bytes: end as u64 * 10,
        segments: 1,
        first_epoch: LeaderEpoch(1),
        last_epoch: LeaderEpoch(2),
        max_timestamp: TimestampMs(end * 100),
    };
    TierHead {
        list: (end > 0).then_some(list),
        ..TierHead::new("d/".to_owned(), 1, Offset(0))
    }
}

/// Four segments of 10 offsets and 100 bytes, written 4, 3, 2 and 1 s ago.
fn view(tiered_end: i64, options: &[(&str, &str)]) -> LeaderView {
    let options = [("remote.storage.enable", "true")].iter().chain(options);
    let options: ConfigOverrides = options
        .map(|(k, v)| (k.to_string(), v.to_string()))
        .collect();
    let segment = |index: i64| LocalSegment {
        start: Offset(index * 10),
        end: Offset(index * 10 + 10),
        bytes: 100,
        written: TimestampMs(index * 1000 + 1000),
    };
    LeaderView {
        wall_lead_ms: 0,
        aged: Default::default(),
        leader_epoch: LeaderEpoch(2),
        now: TimestampMs(5000),
        config: Arc::new(topic::resolve(&BrokerConfig::default(), &options)),
        head: Some(Arc::new(head(tiered_end))),
        local_start: Offset(0),
        last_stable_offset: Offset(40),
        segments: (0..4).map(segment).collect(),
        first_modified: None,
        expired_below: Offset(0),
        held_from: None,
        oversized_below: Offset(0),
    }
}

fn uploads(view: &LeaderView) -> Vec<(i64, i64)> {
    view.uploads()
        .iter()
        .map(|upload| (upload.start.0, upload.end.0))
        .collect()
}

#[test]
fn uploads_continue_at_the_tiered_end_and_stop_at_the_last_stable_offset() {
    let mut view = view(15, &[]);
    assert_eq!(uploads(&view), [(15, 20), (20, 30)]);
    view.last_stable_offset = Offset(29);
    assert_eq!(uploads(&view), [(15, 20)]);
}

#[test]
fn an_unconfirmed_clock_expires_only_records_that_are_old_by_the_monotonic_clock() {
    let mut view = view(
        30,
        &[("local.retention.ms", "9000"), ("retention.ms", "9000")],
    );
    (view.wall_lead_ms, view.expired_below) = (60_000, Offset(30));
    assert_eq!((view.releasable(), view.metadata_change()), (None, None));
    assert_eq!(view.until_next_expiry_ms(None), Some(AGE_INTERVAL_MS));
    view.aged.local = Offset(25);
    assert_eq!(view.releasable(), Some(Offset(0)..Offset(20)));
    view.aged.total = Offset(30);
    assert_eq!(
        view.metadata_change(),
        Some(TierChange::MoveStart(Offset(30)))
    );
}

#[test]
fn a_copy_lag_delays_uploads_until_either_limit_is_reached() {
    let count = |options: &[(&str, &str)]| uploads(&view(0, options)).len();
    assert_eq!(count(&[("remote.copy.lag.ms", "3500")]), 1);
    assert_eq!(
        count(&[
            ("remote.copy.lag.ms", "3500"),
            ("remote.copy.lag.bytes", "200")
        ]),
        2
    );
    assert_eq!(
        count(&[("remote.copy.lag.ms", "-1"), ("local.retention.ms", "9000")]),
        0
    );
    assert_eq!(count(&[("remote.log.copy.disable", "true")]), 0);
}

#[test]
fn local_retention_releases_only_what_is_in_the_bucket() {
    let released = |end, option| view(end, &[option]).releasable().map(|range| range.end.0);
    assert_eq!(released(30, ("local.retention.ms", "2500")), Some(20));
    assert_eq!(released(15, ("local.retention.ms", "2500")), Some(10));
    assert_eq!(released(0, ("local.retention.ms", "2500")), None);
    assert_eq!(released(30, ("local.retention.bytes", "250")), Some(10));
}

#[test]
fn a_new_leader_releases_nothing_above_its_last_stable_offset() {
    let mut view = view(30, &[("local.retention.ms", "500")]);
    view.last_stable_offset = Offset(15);
    assert_eq!(view.releasable(), Some(Offset(0)..Offset(10)));
    view.local_start = Offset(10);
    assert_eq!(view.releasable(), None);
}

#[test]
fn an_idle_active_segment_rolls_once_the_others_are_uploaded() {
    assert!(view(30, &[("local.retention.ms", "500")]).must_roll());
    assert!(!view(20, &[("local.retention.ms", "500")]).must_roll());
    assert!(!view(30, &[("local.retention.ms", "1500")]).must_roll());
}

#[test]
fn retention_counts_a_byte_in_both_tiers_once() {
    let segment = |index: i64| Segment {
        id: ID,
        start: Offset(index * 10),
        end: Offset(index * 10 + 10),
        bytes: 100,
        max_timestamp: TimestampMs(5000),
        retention_timestamp: TimestampMs(5000),
        first_epoch: LeaderEpoch(1),
        last_epoch: LeaderEpoch(1),
        table_bytes: 1,
    };
    let oldest = [0, 1, 2].map(segment);
    let start = |limit| view(30, &[("retention.bytes", limit)]).retention_start(&head(30), &oldest);
    assert_eq!(start("301"), None);
    assert_eq!(start("300"), Some(Offset(10)));
    assert_eq!(start("150"), Some(Offset(20)));
    let mut held = view(30, &[("retention.bytes", "150")]);
    held.held_from = Some(Offset(19));
    assert_eq!(held.retention_start(&head(30), &oldest), Some(Offset(10)));
}

#[test]
fn old_local_timestamps_do_not_expire_remote_records_without_timestamps() {
    let mut view = view(10, &[("retention.ms", "2000")]);
    let mut head = head(10);
    head.list.as_mut().unwrap().max_timestamp = TimestampMs::NONE;
    view.head = Some(Arc::new(head));
    view.expired_below = Offset(20);
    view.first_modified = Some(TimestampMs(4000));
    assert_eq!(view.metadata_change(), None);
    view.first_modified = Some(TimestampMs(2000));
    assert_eq!(
        view.metadata_change(),
        Some(TierChange::MoveStart(Offset(20)))
    );
}

#[test]
fn the_local_log_alone_can_move_the_log_start() {
    let mut view = view(10, &[]);
    assert_eq!(view.metadata_change(), None);
    view.oversized_below = Offset(20);
    assert_eq!(
        view.metadata_change(),
        Some(TierChange::MoveStart(Offset(20)))
    );
}

#[test]
fn a_short_or_diverged_log_is_behind_its_tier() {
    let is_behind = |end, epoch: Option<i32>| {
        is_behind_tier(&head(20), Offset(end), |_| epoch.map(LeaderEpoch))
    };
    assert!(is_behind(19, Some(2)));
    assert!(is_behind(25, Some(1)));
    assert!(!is_behind(20, Some(2)));
    assert!(!is_behind(20, None));
}

#[test]
fn an_empty_tier_follows_the_local_log_start() {
    let change = |tiered_end| {
        let mut view = view(tiered_end, &[]);
        view.local_start = Offset(7);
        view.metadata_change()
    };
    assert_eq!(change(0), Some(TierChange::MoveStart(Offset(7))));
    assert_eq!(change(10), None);
}
