//! The operations that take several calls of the log.

use std::io;

use super::history::History;
use super::node::{Node, copy_from, disk_error};
use crate::cleaner::{CleanError, Cleaner};
use crate::integrity::verify::now;
use crate::test_log::TestHost;
use crate::{Appender, LogConfig, NewTransaction, PartitionLog, validate};
use dohle_base::types::{Offset, TimestampMs};

pub fn replica_of(log: &PartitionLog, config: &LogConfig) -> Node {
    let mut replica = Node::empty(config);
    copy_from(log, &mut replica.log, usize::MAX).unwrap();
    replica
}

pub fn append(log: &mut PartitionLog, history: &History, is_buffered: bool) -> io::Result<()> {
    let batch = &history.attempted[0];
    let (header, origin) = (&batch.header, batch.origin());
    if header.is_transactional() && batch.commits.is_none() {
        let new = NewTransaction {
            producer_id: header.producer_id,
            epoch: header.producer_epoch,
            base_sequence: header.base_sequence,
            joins: false,
        };
        if let Some(guard) = log.begin_transaction(new, now()).unwrap() {
            log.transaction_verified(header.producer_id, guard);
        }
    }
    let mut sent = batch.bytes.clone();
    sent[..8].fill(0);
    let valid = validate(
        &sent,
        log.topic_partition(),
        log.config(),
        origin.into(),
        now(),
    )
    .unwrap();
    let mut appender = Appender::new(log).buffered(is_buffered);
    let appended = appender.append_validated(&valid, header.leader_epoch, origin, now());
    appender.write_full_indexes();
    if appended.is_err() {
        // The coordinator ends the transaction, and the batch is not sent again.
        log.verifications.on_appended(header);
    }
    assert!(!appended.map_err(disk_error)?.duplicate);
    Ok(())
}

pub fn compact(log: &mut PartitionLog, high_watermark: Offset) -> io::Result<()> {
    let Some(plan) = log.begin_cleaning(high_watermark, now())? else {
        return Ok(());
    };
    let host = TestHost {
        log: log.into(),
        now: now(),
        on_step: Box::new(|_| ()),
        doomed: Default::default(),
    };
    let cleaned = Cleaner::new(1 << 12, 0.9, 1 << 10).clean(&plan, now(), &host);
    let cleaned_to = cleaned.as_ref().ok().map(|stats| stats.cleaned_to);
    host.log.borrow_mut().end_cleaning(cleaned_to);
    cleaned.map_err(|error: CleanError| io::Error::other(error))?;
    let doomed = host.doomed.take();
    doomed
        .iter()
        .try_for_each(|files| files.remove(&**plan.storage()))
}

pub fn expire(log: &mut PartitionLog, history: &mut History, silent_since: TimestampMs) {
    let before: Vec<_> = log
        .producers()
        .entries()
        .iter()
        .map(|(id, _)| *id)
        .collect();
    log.expire_producers(silent_since);
    // A producer whose latest batch was truncated stays active. The marker cannot pass it.
    let kept = log.producers().entries().into_iter();
    let first_kept = kept
        .filter(|(_, entry)| entry.current_txn_first_offset.is_none())
        .filter_map(|(id, _)| {
            history
                .batches
                .iter()
                .rfind(|batch| batch.header.producer_id == id)
        })
        .map(|last| last.header.last_offset())
        .fold(history.end, Offset::min);
    for id in before
        .into_iter()
        .filter(|id| log.producers().entry(*id).is_none())
    {
        let mut batches = history.batches.iter();
        let last = batches
            .rfind(|batch| batch.header.producer_id == id)
            .unwrap();
        assert!(
            last.appended_at <= silent_since || history.has_clock_fallen,
            "the running producer {id} has expired"
        );
        history.expired_below = history.expired_below.max(last.header.next_offset());
        history.forgotten_below = history
            .forgotten_below
            .max(last.header.next_offset().min(first_kept));
    }
}
