//! Shared test fixtures: a config, an in-memory log, and batches.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::indexing_slicing,
    clippy::panic,
    reason = "test code"
)]

use std::path::Path;
use std::sync::Arc;

use super::{AppendInfo, CompactionConfig, LogConfig, OpenLog, PartitionLog, open};
use crate::partition::partition_log::TimestampOffset;
use dohle_base::config::CleanupPolicy;
use dohle_base::disk::storage::{Storage, read_exact_at};
use dohle_base::types::{AppendOrigin, LeaderEpoch, Offset, TimestampMs, TopicId, TopicPartition};
use dohle_protocol::compression::Compression;
use dohle_protocol::record_batch::{BatchBuilder, BatchHeader, Batches, Records};

pub const DIR: &str = "/data/t-0";

/// A config that triggers nothing by itself. Each test enables what it needs.
pub fn config() -> LogConfig {
    LogConfig {
        segment_bytes: 1 << 30,
        segment_ms: i64::MAX,
        segment_jitter_ms: 0,
        index_interval_bytes: 4096,
        segment_index_bytes: 10 << 20,
        retention_ms: -1,
        retention_bytes: -1,
        cleanup_policy: CleanupPolicy {
            delete: true,
            compact: false,
        },
        compaction: CompactionConfig {
            min_dirty_ratio: 0.0,
            min_lag_ms: 0,
            max_lag_ms: i64::MAX,
            delete_retention_ms: 86_400_000,
        },
        compression: None,
        log_append_time: false,
        timestamp_before_max_ms: i64::MAX,
        timestamp_after_max_ms: i64::MAX,
        max_message_bytes: 1 << 20,
        max_decompressed_bytes: 1 << 30,
        file_delete_delay_ms: 60_000,
        flush_messages: i64::MAX,
        preallocate: false,
    }
}

pub fn open_log(config: LogConfig, clean: bool, recovery_point: i64) -> OpenLog {
    OpenLog {
        topic_partition: TopicPartition::new("t", 0),
        topic_id: TopicId::ZERO,
        config,
        recovery_point: Offset(recovery_point),
        log_start: Offset::ZERO,
        clean,
        has_journal: true,
        was_compacted: false,
        cleaned_below: Offset::ZERO,
    }
}

/// Opens or creates the log of `t-0`.
pub fn log(storage: &Arc<dyn Storage>, config: LogConfig) -> PartitionLog {
    let dir = Path::new(DIR);
    if !storage.exists(dir) {
        storage.create_dir_all(dir).unwrap();
    }
    open(Arc::clone(storage), dir, open_log(config, true, 0), &|_| {}).unwrap()
}

/// A batch of `records` records, each with `timestamp` and a value of `value_bytes` bytes.
pub fn batch(timestamp: i64, records: usize, value_bytes: usize) -> Vec<u8> {
    let mut builder = BatchBuilder::new(Offset::ZERO, Compression::None);
    let value = vec![b'v'; value_bytes];
    for _ in 0..records {
        builder.append(TimestampMs(timestamp), None, Some(&value), &[]);
    }
    builder.build()
}

/// Appends a batch, using its largest timestamp as the current time.
pub fn append(log: &mut PartitionLog, batch: &[u8]) -> AppendInfo {
    let now = BatchHeader::parse(batch).unwrap().max_timestamp;
    log.append_as_leader(batch, LeaderEpoch(0), AppendOrigin::Client, now)
        .unwrap()
}

pub fn flush(log: &mut PartitionLog) {
    log.flush_now().unwrap();
}

/// The first record at or after a timestamp.
pub fn first_since(log: &mut PartitionLog, timestamp: i64) -> Option<TimestampOffset> {
    log.offset_for_timestamp(TimestampMs(timestamp)).unwrap()
}

/// The bytes that a read returns.
pub fn read_bytes(
    log: &PartitionLog,
    start: i64,
    max_bytes: usize,
    bound: i64,
    min_one: bool,
) -> Vec<u8> {
    let found = log.read(Offset(start), max_bytes, Offset(bound), min_one);
    let Some(slice) = found.unwrap() else {
        return Vec::new();
    };
    let mut bytes = vec![0; slice.len as usize];
    read_exact_at(&*slice.file, &mut bytes, slice.position).unwrap();
    bytes
}

/// Offset, epoch and number of records of every batch from an offset on, segment by segment.
pub fn all_batches(log: &PartitionLog, from: i64) -> Vec<(i64, i32, i32)> {
    let mut found = Vec::new();
    let mut at = from;
    let end = log.log_end_offset().0;
    while at < end {
        let bytes = read_bytes(log, at, usize::MAX, end, true);
        let mut next = at;
        for batch in Batches::new(&bytes) {
            let (header, bytes) = batch.unwrap();
            assert!(dohle_protocol::record_batch::verify_crc(bytes));
            assert_eq!(
                Records::new(bytes, 1 << 20).unwrap().iter().count() as i32,
                header.records_count
            );
            found.push((
                header.base_offset.0,
                header.leader_epoch.0,
                header.records_count,
            ));
            next = header.next_offset().0;
        }
        assert!(next > at, "nothing at {at}");
        at = next;
    }
    found
}

/// A cleaning host without threads. It swaps immediately, and runs a callback before each pause and each swap.
pub(crate) struct TestHost<'a> {
    pub(crate) log: std::cell::RefCell<&'a mut PartitionLog>,
    pub(crate) now: TimestampMs,
    pub(crate) on_step: Box<dyn Fn(&mut PartitionLog) + 'a>,
    pub(crate) doomed: std::cell::RefCell<Vec<super::FilesToDelete>>,
}

impl crate::cleaner::CleaningHost for TestHost<'_> {
    fn pace(&self, _bytes: usize) -> Result<(), crate::cleaner::CleanError> {
        let mut log = self.log.borrow_mut();
        (self.on_step)(&mut log);
        if log.may_continue_cleaning() {
            Ok(())
        } else {
            Err(crate::cleaner::CleanError::Aborted)
        }
    }

    fn swap(
        &self,
        cleaned: crate::cleaner::CleanedSegment,
    ) -> Result<(), crate::cleaner::CleanError> {
        let mut log = self.log.borrow_mut();
        (self.on_step)(&mut log);
        let pending_deletions = log.swap_cleaned(cleaned, self.now)?;
        log.storage.sync_dir(&log.dir)?;
        self.doomed.borrow_mut().push(pending_deletions);
        Ok(())
    }
}

/// Cleans a log up to an offset, if there is something to clean.
pub fn clean(
    log: &mut PartitionLog,
    cleaner: &mut crate::cleaner::Cleaner,
    bound: i64,
    now: i64,
) -> Option<Result<crate::cleaner::CleanerStats, crate::cleaner::CleanError>> {
    clean_while(log, cleaner, bound, now, Box::new(|_| ()))
}

pub(crate) fn clean_while<'a>(
    log: &'a mut PartitionLog,
    cleaner: &mut crate::cleaner::Cleaner,
    bound: i64,
    now: i64,
    on_step: Box<dyn Fn(&mut PartitionLog) + 'a>,
) -> Option<Result<crate::cleaner::CleanerStats, crate::cleaner::CleanError>> {
    let bounds = Offset(bound);
    let now = TimestampMs(now);
    let plan = log.begin_cleaning(bounds, now).unwrap()?;
    Some(run_plan(log, cleaner, &plan, now, on_step))
}

pub(crate) fn run_plan<'a>(
    log: &'a mut PartitionLog,
    cleaner: &mut crate::cleaner::Cleaner,
    plan: &crate::cleaner::CleaningPlan,
    now: TimestampMs,
    on_step: Box<dyn Fn(&mut PartitionLog) + 'a>,
) -> Result<crate::cleaner::CleanerStats, crate::cleaner::CleanError> {
    let storage = Arc::clone(&log.storage);
    let host = TestHost {
        log: std::cell::RefCell::new(log),
        now,
        on_step,
        doomed: Default::default(),
    };
    let result = cleaner.clean(plan, now, &host);
    let cleaned_to = result.as_ref().ok().map(|stats| stats.cleaned_to);
    if result
        .as_ref()
        .is_ok_and(|stats| stats.oversized_batches > 0)
    {
        host.log.borrow_mut().on_batches_skipped();
    }
    host.log.borrow_mut().end_cleaning(cleaned_to);
    for pending_deletions in host.doomed.take() {
        pending_deletions.remove(&*storage).unwrap();
    }
    result
}

/// Appends to the log's tail, as for `acks=all`.
pub fn append_buffered(log: &mut PartitionLog, batch: &[u8], epoch: LeaderEpoch) {
    let (origin, now) = (AppendOrigin::Client, TimestampMs(1));
    let batch = crate::validate(
        batch,
        log.topic_partition(),
        log.config(),
        origin.into(),
        now,
    )
    .unwrap();
    let mut appender = crate::Appender::new(log).buffered(true);
    appender
        .append_validated(&batch, epoch, origin, now)
        .unwrap();
    appender.write_full_indexes();
}
