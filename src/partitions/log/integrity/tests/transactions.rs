//! Damages and skips ranges with transaction markers, and checks what a `read_committed` consumer gets.

use super::*;
use dohle_base::types::ProducerId;
use dohle_explain::damage::Outcome;

/// Two producers with overlapping transactions of two batches. Producer 7 ends with a commit, and producer 8 with an abort.
fn interleaved(stop: Stop) -> Files {
    let storage = storage_with(&Files::new());
    let mut log = opened(&storage, config(), Stop::CrashBeforeCheckpoint);
    for round in 0..7 {
        let data = |producer, part| (txn_batch(producer, 2 * round + part, 1), true);
        for (batch, is_data) in [
            data(7, 0),
            data(8, 0),
            data(7, 1),
            (txn_marker(7, round % 2 == 0, 1), false),
            data(8, 1),
            (txn_marker(8, round % 3 != 0, 1), false),
        ] {
            let origin = match is_data {
                true => AppendOrigin::Client,
                false => AppendOrigin::Coordinator,
            };
            log.append_as_leader(&batch, LeaderEpoch(0), origin, TimestampMs(1))
                .unwrap();
        }
    }
    append(&mut log, &batch(1, 1, 10));
    flush(&mut log);
    if stop == Stop::Clean {
        log.close_clean().unwrap();
    }
    files_of(&*storage)
}

/// Every batch has one offset, so `offsets` also selects batches.
fn without(files: &Files, offsets: Range<usize>) -> Files {
    let (mut files, name) = (files.clone(), &segments(files)[0]);
    let starts = batch_starts(&files[name]);
    files.get_mut(name).unwrap()[starts[offsets.start]..starts[offsets.end]].fill(0xff);
    files
}

fn after(stop: Stop, storage: &Arc<dyn Storage>) -> PartitionLog {
    let found = open_log(config(), stop == Stop::Clean, 0);
    open(Arc::clone(storage), Path::new(DIR), found, &|_| {}).unwrap()
}

/// Does what a leader without other replicas does, and then what the operator's command does. Returns whether the damage is gone.
fn skip(log: &mut PartitionLog, undecided: Option<Outcome>) -> bool {
    let offsets = Offset::ZERO..log.log_end_offset();
    let all = Skip {
        offsets,
        undecided,
        keep_held: true,
    };
    for skip in [None, Some(&all)] {
        repair_or_skip(log, &Others(vec![]), skip);
        log.restore_producers(true).unwrap();
    }
    log.on_high_watermark_updated(log.log_end_offset());
    log.damage().is_empty()
}

fn committed_offsets(log: &PartitionLog) -> Vec<usize> {
    let batches = committed(log).into_iter();
    let headers = batches.map(|batch| BatchHeader::parse(&batch).unwrap());
    let headers = headers.filter(|header| header.records_count > 0);
    headers.map(|one| one.base_offset.0 as usize).collect()
}

/// The log itself, the log after a crash, and a replica that copies it.
fn views(log: PartitionLog) -> [PartitionLog; 3] {
    let crashed = after(Stop::Crash, &storage_with(&files_of(&*log.storage)));
    [copy_of(&log), crashed, log]
}

#[test]
fn a_skip_changes_no_outcome_or_is_refused() {
    for stop in [Stop::Clean, Stop::Crash] {
        let files = interleaved(stop);
        let all = committed_offsets(&after(stop, &storage_with(&files)));
        let ranges = (0..42).map(|at| at..(at + [1, 2, 7, 1, 3][at % 5]).min(42));
        let mut refused = Vec::new();
        for lost in ranges {
            let storage = storage_with(&without(&files, lost.clone()));
            let mut log = after(stop, &storage);
            if lost.start % 2 == 0 {
                // A crash between the detection and the skip must keep the evidence.
                repair(&mut log, &Others(vec![]), None);
                log = after(Stop::Crash, &storage);
            }
            if !skip(&mut log, None) {
                refused.push(lost);
                continue;
            }
            let mut expected = all.clone();
            expected.retain(|offset| !lost.contains(offset));
            for view in views(log) {
                assert_eq!(committed_offsets(&view), expected, "{stop:?} {lost:?}");
                assert_eq!(view.producers().first_undecided_offset(), None);
            }
        }
        // After a crash, only a later abort of the same producer proves a commit. Producer 7 has its last abort at offset 33.
        let is_unprovable = |lost: &Range<usize>| stop == Stop::Crash && lost.end > 33;
        assert!(refused.iter().all(is_unprovable), "{stop:?} {refused:?}");
    }
}

#[test]
fn an_unknown_outcome_blocks_consumers_until_the_operator_chooses_one() {
    let files = without(&interleaved(Stop::Crash), 39..40);
    for outcome in [Outcome::Commit, Outcome::Abort] {
        let storage = storage_with(&files);
        assert!(!skip(&mut after(Stop::Crash, &storage), None));
        let mut log = after(Stop::Crash, &storage);
        assert!(!skip(&mut log, None), "the restart has made up an outcome");
        assert!(log.collect_aborted(Offset(36), Offset(37)).is_err());
        assert!(skip(&mut log, Some(outcome)));
        for view in views(log) {
            let read = committed_offsets(&view);
            let has_both = read.contains(&36) && read.contains(&38);
            assert_eq!(has_both, outcome == Outcome::Commit, "{read:?}");
            assert_eq!(read.last(), Some(&42));
        }
    }
}

#[test]
fn a_marker_with_one_wrong_byte_is_repaired_without_a_copy() {
    let files = interleaved(Stop::Crash);
    let (name, intact) = (&segments(&files)[0], storage_with(&files));
    let expected = readable(&after(Stop::Crash, &intact));
    for at in [18, 22, 50, 69, 77] {
        let harm = Harm::Flip(batch_starts(&files[name])[39] + at, 0);
        let mut log = after(Stop::Crash, &storage_with(&harm.apply(&files, name)));
        assert_eq!(repair(&mut log, &Others(vec![]), None), None, "byte {at}");
        assert_eq!(readable(&log), expected, "byte {at}");
    }
}

#[test]
fn a_producer_continues_its_sequence_after_its_last_batch_is_skipped() {
    for stop in [Stop::Clean, Stop::Crash] {
        let files = interleaved(stop);
        let name = &segments(&files)[0];
        let harm = Harm::Flip(batch_starts(&files[name])[38] + 66, 0);
        let mut log = after(stop, &storage_with(&harm.apply(&files, name)));
        assert!(skip(&mut log, None));
        for view in views(log) {
            let batches = &view.producers().entry(ProducerId(7)).unwrap().batches;
            assert_eq!(batches.back().unwrap().last_sequence, 13, "{stop:?}");
        }
    }
}

#[test]
fn a_replica_with_the_same_damage_takes_the_markers_over() {
    let files = without(&interleaved(Stop::Clean), 8..13);
    let [mut log, mut other] = [(); 2].map(|()| after(Stop::Clean, &storage_with(&files)));
    assert!(skip(&mut log, None));
    assert_eq!(repair(&mut other, &Others(vec![Some(&log)]), None), None);
    assert_eq!(committed(&other), committed(&log));
}

#[test]
fn replicas_with_damaged_transaction_indexes_repair_each_other() {
    for is_compacted in [false, true] {
        let (files, mut config) = (fixture(Stop::Clean), small_segments());
        config.cleanup_policy.compact = is_compacted;
        let open = |files: &Files| opened(&storage_with(files), config.clone(), Stop::Clean);
        let (name, expected) = (&segments(&files)[0], observed(&mut open(&files)));
        let [mut first, mut second] = [2, 30].map(|batch| {
            let harm = Harm::Flip(batch_starts(&files[name])[batch] + 66, 0);
            let storage = storage_with(&harm.apply(&files, name));
            let log = opened(&storage, config.clone(), Stop::Clean);
            let index = name.replace(".log", ".txnindex");
            put(&*storage, &[(index, vec![0xff; 20])].into());
            log.distrust_files();
            log.scrub_now().unwrap();
            assert_eq!(log.damage()[0].ranges.len(), 2);
            assert!(log.collect_aborted(Offset::ZERO, Offset(1)).is_err());
            log
        });
        assert_eq!(repair(&mut first, &Others(vec![Some(&second)]), None), None);
        assert_eq!(repair(&mut second, &Others(vec![Some(&first)]), None), None);
        assert_eq!(observed(&mut first), expected);
        assert_eq!(observed(&mut second), expected);
    }
}

#[test]
fn a_power_failure_during_the_repair_of_a_marker_exposes_no_aborted_record() {
    let files = interleaved(Stop::Crash);
    let source = after(Stop::Crash, &storage_with(&files));
    let (others, mut expected) = (Others(vec![Some(&source)]), committed_offsets(&source));
    // Without the index, nothing shows that the marker at offset 9 was an abort.
    let mut files = without(&files, 9..10);
    files.retain(|name, _| !name.ends_with(".txnindex"));
    let disk = CrashStorage::default();
    put(&disk, &files);
    let mut log = after(Stop::Crash, &(Arc::new(disk.clone()) as _));
    // Recovery rebuilds the index of the last flushed segment in any case.
    log.roll().unwrap();
    expected.push(append(&mut log, &batch(1, 1, 10)).first_offset.0 as usize);
    flush(&mut log);
    let (first, end) = (disk.steps(), log.log_end_offset().0);
    assert_eq!(repair(&mut log, &others, None), None);
    for step in first..=disk.steps() {
        for outcome in [CrashOutcome::Nothing, CrashOutcome::Everything] {
            let found = open_log(config(), false, end);
            let disk = Arc::new(disk.after_crash(step, outcome));
            let mut log = open(disk, Path::new(DIR), found, &|_| {}).unwrap();
            assert_eq!(repair(&mut log, &others, None), None, "step {step}");
            assert_eq!(committed_offsets(&log), expected, "step {step}");
        }
    }
}

#[test]
fn the_index_of_an_empty_active_segment_is_repaired() {
    let mut log = after(Stop::Crash, &storage_with(&interleaved(Stop::Crash)));
    log.roll().unwrap();
    log.active_mut().unwrap().mark_aborted_incomplete();
    log.prepare_repair(log.log_end_offset()).unwrap();
    assert_eq!(log.damage(), []);
}
