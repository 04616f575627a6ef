//! Compares everything that clients can observe of a log with its history.
//!
//! Replicas may differ where Kafka's do: in the batches that a cleaner has removed, in the producers whose batches were all deleted, and in whether a
//! transaction with an unreplicated marker holds back the last stable offset. Those checks accept a range.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use super::history::{History, Written};
use crate::test_log::read_bytes;
use crate::{Checked, PartitionLog};
use dohle_base::types::{AppendOrigin, LeaderEpoch, Offset, ProducerId};
use dohle_protocol::record_batch::{BatchHeader, Batches, Records, verify_crc};

pub fn check(log: &PartitionLog, history: &History) {
    assert_eq!(
        log.log_start_offset()..log.log_end_offset(),
        history.start..history.end,
        "offsets"
    );
    assert_eq!(log.damage(), [], "damage");
    check_batches(log, history);
    let stable = check_last_stable_offset(log, history);
    check_committed(log, history, stable);
    for producer in history.producers() {
        check_retries(log, history, producer);
        check_next_batch(log, history, producer);
        check_late_batch(log, history, producer);
    }
}

/// The log holds no producer that its leader has forgotten.
pub fn check_forgotten(log: &PartitionLog, history: &History) {
    for (producer, entry) in log.producers().entries() {
        let mut batches = history.batches.iter();
        let last = batches.rfind(|batch| batch.header.producer_id == producer);
        assert!(
            last.expect("a truncated producer is known")
                .header
                .last_offset()
                >= history.forgotten_below
                || entry.current_txn_first_offset.is_some()
                || history.may_lack_offsets && entry.batches.is_empty(),
            "expired producer {producer} is revived as {entry:?}, despite {:?}",
            log.expiry_marker()
        );
    }
}

fn retained(history: &History) -> impl Iterator<Item = &Written> {
    let batches = history.batches.iter();
    batches.filter(|batch| batch.header.next_offset() > history.start)
}

/// Calls `visit` with the offset and the batches of each fetch of a consumer.
pub fn fetch_all(
    log: &PartitionLog,
    end: Offset,
    mut visit: impl FnMut(Offset, &[(BatchHeader, &[u8])]),
) {
    let mut offset = log.log_start_offset();
    loop {
        let bytes = read_bytes(log, offset.0, 500, end.0, true);
        let batches = Batches::new(&bytes).map_while(Result::ok);
        let batches: Vec<_> = batches
            .inspect(|(_, bytes)| assert!(verify_crc(bytes)))
            .collect();
        let Some((last, _)) = batches.last() else {
            return;
        };
        visit(offset, &batches);
        offset = last.next_offset();
    }
}

fn check_batches(log: &PartitionLog, history: &History) {
    let mut found = BTreeMap::new();
    fetch_all(log, history.end, |_, batches| {
        found.extend(
            batches
                .iter()
                .map(|(header, _)| (header.base_offset, *header)),
        );
    });
    for Written { header, .. } in retained(history) {
        let stored = found.remove(&header.base_offset);
        if header.base_offset >= history.compacted_below {
            assert_eq!(stored.as_ref(), Some(header), "batch");
        }
        if stored.is_some() {
            let epoch = log.epoch_of(header.last_offset());
            assert_eq!(epoch, Some(header.leader_epoch), "epoch of {header:?}");
        }
    }
    assert!(found.is_empty(), "unexpected batches: {found:?}");
    let later = |epoch| retained(history).find(move |batch| batch.header.leader_epoch > epoch);
    for Written { header, .. } in retained(history) {
        let epoch = header.leader_epoch;
        if header.base_offset >= history.compacted_below {
            let end = later(epoch).map_or(history.end, |next| next.header.base_offset);
            assert_eq!(
                log.end_offset_for_epoch(epoch),
                Some((epoch, end)),
                "end of epoch"
            );
        }
    }
}

pub fn check_last_stable_offset(log: &PartitionLog, history: &History) -> Offset {
    let high_watermark = history.high_watermark;
    let (mut lowest, mut highest) = (high_watermark, high_watermark);
    for Written {
        header, commits, ..
    } in &history.batches
    {
        if !header.is_transactional() || commits.is_some() {
            continue;
        }
        let marker = history.marker_after(header);
        let first = header.base_offset.max(history.start);
        if marker.is_none_or(|marker| marker.header.base_offset >= high_watermark) {
            lowest = lowest.min([first, history.start][usize::from(history.may_lack_markers)]);
        }
        if marker.is_none() && header.next_offset() > history.start {
            highest = highest.min(first);
        }
    }
    let unstable = log.first_unstable_offset();
    let stable = unstable.map_or(high_watermark, |first| first.min(high_watermark));
    assert!(
        (lowest..=highest).contains(&stable),
        "the last stable offset {stable} is not within {lowest} to {highest}"
    );
    stable
}

/// Reads as a `read_committed` consumer does.
fn check_committed(log: &PartitionLog, history: &History, stable: Offset) {
    let mut seen = BTreeSet::new();
    fetch_all(log, stable, |offset, batches| {
        let end = batches.last().unwrap().0.next_offset();
        let (mut listed, mut aborting) =
            (log.collect_aborted(offset, end).unwrap(), HashSet::new());
        for (header, bytes) in batches {
            let begun = listed.extract_if(.., |txn| txn.first_offset <= header.last_offset());
            aborting.extend(begun.map(|txn| txn.producer_id));
            if header.is_control() {
                let mut batches = history.batches.iter();
                let marker = batches.find(|batch| batch.header.base_offset == header.base_offset);
                if header.records_count > 0 && marker.unwrap().commits == Some(false) {
                    aborting.remove(&header.producer_id);
                }
            } else if header.records_count > 0 && !aborting.contains(&header.producer_id) {
                let records = Records::new(bytes, 1 << 20).unwrap();
                seen.extend(records.iter().map(|record| record.unwrap().offset));
            }
        }
    });
    let is_committed = |batch: &&Written| {
        let marker = || history.marker_after(&batch.header);
        batch.commits.is_none()
            && batch.header.next_offset() <= stable
            && (!batch.header.is_transactional() || marker().unwrap().commits == Some(true))
    };
    let may_commit = |batch: &&Written| {
        (history.marker_after(&batch.header)).is_none_or(|marker| marker.commits == Some(true))
    };
    let later: Vec<_> = retained(history)
        .filter(may_commit)
        .flat_map(records)
        .collect();
    let mut values = BTreeMap::new();
    for (offset, key, has_value) in retained(history).filter(is_committed).flat_map(records) {
        if seen.remove(&offset) {
            values.insert(key, has_value.then_some(offset));
            continue;
        }
        let cleaned = offset.plus(1)..history.compacted_below;
        let is_superseded =
            (later.iter()).any(|(at, other, _)| *other == key && cleaned.contains(at));
        assert!(
            is_superseded || !has_value && offset < history.compacted_below,
            "the committed record at offset {offset} is hidden"
        );
        let value = values.get(&key).copied().flatten();
        assert!(
            is_superseded || value.is_none(),
            "key {key} was deleted at offset {offset}, but has the value at {value:?}"
        );
    }
    assert!(seen.is_empty(), "aborted records are visible: {seen:?}");
}

/// The offset and key of each record, and whether it has a value.
fn records(batch: &Written) -> impl Iterator<Item = (Offset, u8, bool)> {
    let offsets = (batch.header.base_offset.0..).map(Offset);
    (offsets.zip(&batch.records)).map(|(offset, (key, has_value))| (offset, *key, *has_value))
}

fn check_retries(log: &PartitionLog, history: &History, producer: ProducerId) {
    let all = history.batches.iter().rev();
    let mut own = all
        .filter(|batch| batch.header.producer_id == producer)
        .peekable();
    let Some(epoch) = own.peek().map(|last| last.header.producer_epoch) else {
        return;
    };
    let verdict = |header: &BatchHeader| {
        let checked = log.check_producer(
            header,
            None,
            AppendOrigin::Client,
            LeaderEpoch(history.epoch),
        );
        checked.map(|checked| match checked {
            Checked::Fresh => None,
            Checked::Duplicate(known) => Some(known.first_offset()),
        })
    };
    let data = own.filter(|batch| batch.commits.is_none()).take(5);
    let remembered = data.take_while(|batch| batch.header.base_offset >= history.remembered_from());
    for (age, Written { header, .. }) in remembered.enumerate() {
        let retry = verdict(header);
        let is_retained =
            age == 0 || header.base_offset >= history.compacted_below.max(history.thinned_below);
        if header.producer_epoch == epoch && is_retained {
            assert_eq!(retry, Ok(Some(header.base_offset)), "retry of {header:?}");
        }
        // As in Kafka, the epoch of a marker is forgotten after `delete.retention.ms`. Verification then rejects the retry.
        let is_fenced_by_cleaned = header.producer_epoch < epoch
            && (history.marker_after(header))
                .is_some_and(|marker| marker.header.base_offset < history.compacted_below);
        assert!(
            retry != Ok(None) || is_fenced_by_cleaned,
            "a retry of {header:?} is stored twice"
        );
        if age == 0 && header.producer_epoch == epoch {
            let after = |distance| BatchHeader {
                base_sequence: header.last_sequence() + distance,
                ..*header
            };
            assert_eq!(verdict(&after(1)), Ok(None), "the batch after {header:?}");
            assert!(verdict(&after(2)).is_err(), "a gap after {header:?}");
        }
    }
}

/// A log may forget a producer, but must not remember an earlier state of it.
fn check_next_batch(log: &PartitionLog, history: &History, producer: ProducerId) {
    let last = history.of(producer).rfind(|batch| batch.commits.is_none());
    let Some(last) = last.filter(|_| history.attempted.is_empty()) else {
        return;
    };
    let (producer_epoch, base_sequence) = history.next_sequence(producer);
    let next = BatchHeader {
        producer_epoch,
        base_sequence,
        ..last.header
    };
    let verdict = log.check_producer(
        &next,
        None,
        AppendOrigin::Client,
        LeaderEpoch(history.epoch),
    );
    assert_eq!(verdict, Ok(Checked::Fresh), "the next batch {next:?}");
}

/// A batch that arrives after its transaction's marker must not start another transaction.
fn check_late_batch(log: &PartitionLog, history: &History, producer: ProducerId) {
    let all = history.batches.iter().rev();
    let mut own = all.filter(|batch| batch.header.producer_id == producer);
    if let (Some(marker), Some(data)) = (own.next(), own.next())
        && marker.commits.is_some()
    {
        let late = BatchHeader {
            base_sequence: data.header.last_sequence() + 1,
            ..data.header
        };
        let verdict = log.check_transaction(&late, AppendOrigin::Client);
        assert!(verdict.is_err(), "the late batch {late:?} is accepted");
    }
}
