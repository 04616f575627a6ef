//! Each check of the model must reject the fault that it looks for, and accept similar outcomes that are legal.

use std::time::Duration;

use super::*;

const PLACE: Place = ("t", 0);

/// Record N is acknowledged at offset N, N seconds after `start`. Each entry is a key, and whether the record is a tombstone.
fn written(start: Instant, records: &[(u64, bool)]) -> Model {
    let mut model = Model::default();
    for (id, &(key, is_tombstone)) in (0..).zip(records) {
        let sent = start + Duration::from_secs(id);
        let write = Write {
            key: Some(key),
            is_tombstone,
            timestamp_ms: 1000,
            transaction: None,
            sent,
            acknowledged: Some((id as i64, sent)),
        };
        model.partition(PLACE).writes.insert(id, write);
    }
    model
}

fn contents(start: i64, ids: &[u64]) -> Contents {
    let records = ids.iter().map(|id| (*id as i64, *id)).collect();
    Contents {
        start,
        records,
        ..Contents::default()
    }
}

#[test]
fn replicas_must_have_identical_batches_from_the_later_log_start() {
    let replica = |start, bytes: &[u8]| Contents {
        start,
        batches: (start..)
            .zip(bytes.iter().map(|byte| vec![*byte]))
            .collect(),
        ..Contents::default()
    };
    let difference = |start, bytes| replica(0, b"abc").first_difference(&replica(start, bytes));
    assert_eq!(difference(1, b"bc"), None);
    assert_eq!(difference(0, b"axc"), Some(1));
    assert_eq!(difference(0, b"ab"), Some(2));
    assert_eq!(difference(0, b"abcd"), Some(3));
}

fn verdict(model: &Model, start: i64, ids: &[u64]) -> &'static str {
    let checked = model.check(PLACE, &contents(start, ids), 2000);
    checked.map_or_else(|violation| violation.kind, |()| "ok")
}

#[test]
fn a_record_may_be_missing_only_for_a_reason() {
    let start = Instant::now();
    let model = written(start, &[(0, false); 3]);
    let changed = |change: fn(&mut Partition)| {
        let mut model = model.clone();
        change(model.partition(PLACE));
        model
    };
    assert_eq!(verdict(&model, 0, &[0, 1, 2]), "ok");
    assert_eq!(verdict(&model, 1, &[1, 2]), "acknowledged records lost");
    assert_eq!(verdict(&model, 0, &[0, 1, 2, 3]), "unknown record");
    assert_eq!(
        verdict(
            &changed(|partition| partition.deleted_below = 1),
            1,
            &[1, 2]
        ),
        "ok"
    );
    assert_eq!(
        verdict(&changed(|partition| partition.deleted_below = 1), 2, &[2]),
        "acknowledged records lost"
    );
    assert_eq!(
        verdict(
            &changed(|partition| partition.retention_ms = Some(1000)),
            2,
            &[2]
        ),
        "ok"
    );
    assert_eq!(
        verdict(
            &changed(|partition| partition.retention_ms = Some(1001)),
            2,
            &[2]
        ),
        "acknowledged records lost"
    );
    assert_eq!(
        verdict(
            &changed(|partition| partition.skipped.push(1..=1)),
            0,
            &[0, 2]
        ),
        "ok"
    );
    let mut restored = model.clone();
    restored.roll_back(start + Duration::from_secs(1), |_| true);
    assert_eq!(verdict(&restored, 0, &[0, 1]), "ok");
    assert_eq!(verdict(&restored, 0, &[0]), "acknowledged records lost");
    let mut duplicated = contents(0, &[0, 1, 2]);
    duplicated.records.insert(3, 2);
    assert_eq!(
        restored.check(PLACE, &duplicated, 0).unwrap_err().kind,
        "record moved or duplicated"
    );
}

#[test]
fn compaction_keeps_the_last_value_and_revives_no_key() {
    let start = Instant::now();
    let mut model = written(start, &[(1, false), (2, false), (1, true), (2, false)]);
    model.partition(PLACE).is_compacted = true;
    assert_eq!(verdict(&model, 0, &[2, 3]), "ok");
    assert_eq!(verdict(&model, 0, &[3]), "ok");
    assert_eq!(verdict(&model, 0, &[0, 3]), "deleted keys revived");
    assert_eq!(verdict(&model, 0, &[1, 2]), "acknowledged records lost");
    model
        .long_outages
        .push(start..start + Duration::from_secs(3));
    assert_eq!(verdict(&model, 0, &[0, 3]), "ok");
}

#[test]
fn a_transaction_is_visible_as_a_whole_and_only_after_its_commit() {
    let start = Instant::now();
    let mut model = written(start, &[(0, false); 2]);
    for write in model.partition(PLACE).writes.values_mut() {
        write.transaction = Some(7);
    }
    model.transactions.insert(7, Outcome::Uncommitted);
    assert_eq!(verdict(&model, 0, &[]), "ok");
    assert_eq!(verdict(&model, 0, &[0]), "aborted record delivered");
    model.transactions.insert(7, Outcome::Committing);
    let is_atomic = |ids: &[u64]| {
        model
            .check_atomicity(&[(PLACE, contents(0, ids))].into())
            .is_ok()
    };
    assert!(is_atomic(&[]) && is_atomic(&[0, 1]) && !is_atomic(&[1]));
    model.consume(PLACE, 0, 0, start).unwrap();
    assert_eq!(verdict(&model, 0, &[]), "acknowledged records lost");
}

#[test]
fn a_register_has_its_last_acknowledged_value_or_one_without_a_response() {
    let mut registers = Registers::default();
    for value in [1, 2] {
        registers.send("offset", Some(value));
        registers.acknowledge("offset", Instant::now());
    }
    registers.send("offset", Some(3));
    let accepted =
        [None, Some(1), Some(2), Some(3)].map(|found| registers.check("offset", found).is_ok());
    assert_eq!(accepted, [false, false, true, true]);
}

#[test]
fn a_rollback_loses_only_the_end_of_a_log() {
    let start = Instant::now();
    let mut model = written(
        start,
        &[(1, false), (2, false), (3, false), (1, true), (4, false)],
    );
    model.partition(PLACE).is_compacted = true;
    model.roll_back(start, |_| true);
    let restored = |ids: &[u64], end| {
        let mut model = model.clone();
        model.partition(PLACE).settle(&contents(0, ids), end);
        verdict(&model, 0, ids)
    };
    assert_eq!(restored(&[0], 1), "ok");
    assert_eq!(restored(&[0, 2], 3), "acknowledged records lost");
    // The tombstone explains the missing key only if the restored log reaches it.
    assert_eq!(restored(&[1, 2], 3), "acknowledged records lost");
    assert_eq!(restored(&[1, 2, 4], 5), "ok");
}

#[test]
fn a_backup_may_have_compacted_records_but_no_discarded_ones() {
    let start = Instant::now();
    let mut model = written(start, &[(1, false); 3]);
    let (partition, original) = (model.partition(PLACE), contents(0, &[1]));
    partition.is_compacted = true;
    partition.roll_back(Some(start));
    partition.settle(&original, 2);
    let is_accepted = |ids: &[u64]| {
        model
            .check_copy(PLACE, &original, &contents(0, ids))
            .is_ok()
    };
    assert!(is_accepted(&[0, 1]) && !is_accepted(&[1, 2]));
}

#[test]
fn deleted_records_must_not_return() {
    let mut model = written(Instant::now(), &[(0, false); 2]);
    model.partition(PLACE).confirmed_start = 1;
    assert_eq!(verdict(&model, 0, &[0, 1]), "deleted records returned");
}

#[test]
fn a_rolled_back_value_is_accepted_only_until_the_next_update() {
    let (mut registers, backup) = (Registers::default(), Instant::now());
    registers.send("offset", Some(1));
    registers.acknowledge("offset", backup + Duration::from_secs(1));
    registers.roll_back(backup);
    assert!(registers.check("offset", Some(1)).is_ok());
    registers.send("offset", Some(2));
    registers.acknowledge("offset", backup + Duration::from_secs(2));
    assert!(registers.check("offset", Some(1)).is_err());
}
