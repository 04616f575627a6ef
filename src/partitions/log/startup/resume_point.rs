//! The resume point: the state of the active segment at one offset, so that recovery need not scan the batches before that offset.
//!
//! The file has `DRP`, the format (1), a checksum of the segment's last batch headers, the end offset, a `log_summary` entry without the closed segments,
//! and a CRC-32C. It is only a cache, and is overwritten in place. Recovery uses it if it is at or below the recovery point, and matches those headers,
//! the index files and the leader epochs. A truncation or a compaction therefore need not delete it.

use std::io::{self, IoSlice};
use std::path::Path;
use std::sync::Arc;

use bytes::{Buf, BufMut};

use super::log_summary::get_owner;
use super::recovery::OpenLog;
use crate::directory::checkpoint::{SmallFile, read_small_file};
use crate::integrity::manifest::get_offset;
use crate::partition::leader_epoch_cache::LeaderEpochCache;
use crate::partition::partition_log::PartitionLog;
use crate::producers::producer_state_manager::ProducerStateManager;
use crate::segment::log_segment::LogSegment;
use dohle_base::disk::storage::{File, OpenMode, Storage};
use dohle_base::types::Offset;

pub(crate) const RESUME_POINT: &str = "resume-point";
const MAGIC: &[u8] = b"DRP\x01";
/// The growth of a segment after which a running broker writes a resume point.
const INTERVAL_BYTES: u32 = 8 << 20;
/// The same at a clean close, which syncs the indexes anyway.
const CLOSE_INTERVAL_BYTES: u32 = 1 << 20;

/// A new resume point, to be written without the partition's lock.
#[derive(Debug)]
#[must_use]
pub struct ResumePointUpdate {
    storage: Arc<dyn Storage>,
    dir: Arc<Path>,
    indexes: Vec<Arc<dyn File>>,
    file: Arc<dyn File>,
    bytes: Vec<u8>,
}

impl ResumePointUpdate {
    /// Blocks on disk I/O. An error only makes the next recovery slower, unless it takes the directory offline.
    pub fn run(self) -> io::Result<()> {
        self.indexes.iter().try_for_each(|file| file.sync_data())?;
        self.write()?;
        self.file.sync_data()?;
        self.storage.sync_dir(&self.dir)
    }

    fn write(&self) -> io::Result<()> {
        self.file.write_at(&mut [IoSlice::new(&self.bytes)], 0)?;
        self.file.truncate(self.bytes.len() as u64)
    }
}

impl PartitionLog {
    /// A resume point at the log end, if one is due. Before running it, flush the log and checkpoint its recovery point.
    pub fn resume_point_update(&mut self) -> Option<ResumePointUpdate> {
        self.resume_point_after(INTERVAL_BYTES)
    }

    /// The caller syncs the files.
    pub(crate) fn write_closing_resume_point(&mut self) {
        if let Some(update) = self.resume_point_after(CLOSE_INTERVAL_BYTES)
            && update.write().is_ok()
        {
            self.unsynced.push(update.file);
        }
    }

    /// Returns `None` after an error too, because a resume point is optional.
    pub(crate) fn resume_point_after(&mut self, growth_bytes: u32) -> Option<ResumePointUpdate> {
        let (storage, active) = (Arc::clone(&self.storage), self.segments.last()?);
        if active.bytes_since_resume_point() < growth_bytes
            || !active.can_be_summarized()
            || self.are_producers_unknown()
        {
            return None;
        }
        let mut bytes = MAGIC.to_vec();
        bytes.put_u32(active.checksum_of_last_headers(&*storage).ok()?);
        bytes.put_i64(self.log_end.0);
        let indexes = active.written_indexes(&*storage).ok()?;
        let file = storage
            .open(&self.dir.join(RESUME_POINT), OpenMode::Create)
            .ok()?;
        self.summarize_active(&mut bytes);
        bytes.put_u32(crc32c::crc32c(&bytes));
        Some(ResumePointUpdate {
            storage,
            dir: Arc::clone(&self.dir),
            indexes: indexes.into_iter().map(|(file, _)| file).collect(),
            file,
            bytes,
        })
    }

    fn summarize_active(&mut self, out: &mut Vec<u8>) {
        let Some(mut active) = self.segments.pop() else {
            return;
        };
        active.set_bytes_since_resume_point(0);
        // Encoding clears this flag, which belongs to the manifest.
        let is_changed = active.state().is_changed;
        let closed = std::mem::replace(&mut self.segments, vec![active]);
        self.summarize(out);
        for active in std::mem::replace(&mut self.segments, closed) {
            active.state().is_changed |= is_changed;
            self.segments.push(active);
        }
    }
}

/// A stored resume point that matches the log's files.
pub(crate) struct ResumePoint {
    pub(super) segment: LogSegment,
    pub(super) producers: ProducerStateManager,
    pub(super) end: Offset,
}

impl ResumePoint {
    /// `first` is the segment at which recovery starts. Returns `None` if that segment must be scanned from its start.
    pub(super) fn load(
        storage: &Arc<dyn Storage>,
        dir: &Arc<Path>,
        open: &OpenLog,
        first: &LogSegment,
        epochs: &LeaderEpochCache,
    ) -> Option<Self> {
        let path = dir.join(RESUME_POINT);
        let SmallFile::Bytes(bytes) = read_small_file(&**storage, &path).ok()? else {
            return None;
        };
        let (body, crc) = bytes.split_last_chunk::<4>()?;
        let input = &mut body
            .strip_prefix(MAGIC)
            .filter(|_| crc32c::crc32c(body).to_be_bytes() == *crc)?;
        let (headers, end) = (input.try_get_u32().ok()?, get_offset(input)?);
        if end > open.recovery_point || get_owner(input)?.topic_id != open.topic_id {
            return None;
        }
        let then = OpenLog {
            recovery_point: end,
            log_start: Offset::ZERO,
            ..open.clone()
        };
        let mut log =
            PartitionLog::from_summary(Arc::clone(storage), Arc::clone(dir), then, input)?;
        let segment = log.segments.pop()?;
        let changes = log
            .epochs
            .entries()
            .iter()
            .chain(epochs.entries())
            .map(|(_, start)| *start);
        let has_same_epochs = changes
            .chain([end.plus(-1)])
            .filter(|offset| (open.log_start.max(first.base_offset())..end).contains(offset))
            .all(|offset| epochs.epoch_of(offset) == log.epoch_of(offset));
        let is_valid = has_same_epochs
            && first.may_begin_with(&segment)
            && segment.checksum_of_last_headers(&**storage).ok()? == headers
            && segment.has_intact_indexes(&**storage).ok()?;
        is_valid.then(|| Self {
            segment,
            producers: std::mem::take(&mut log.producers),
            end,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_log::*;
    use dohle_base::disk::crash::{CrashOutcome, CrashStorage};
    use dohle_base::disk::fault::{FaultStorage, Op};

    /// Recovers after a power failure, and returns the number of reads from the segment.
    fn reads_to_recover(disk: &CrashStorage, log: &PartitionLog) -> usize {
        let left = FaultStorage::new(Arc::new(
            disk.after_crash(disk.steps(), CrashOutcome::Nothing),
        ));
        let state = open_log(config(), false, log.recovery_point().0);
        let recovered =
            crate::open(Arc::new(left.clone()), Path::new(DIR), state, &|_| {}).unwrap();
        let (calls, read) = (left.take_calls(), (Op::Read, log.segments[0].path(".log")));
        assert_eq!(all_batches(&recovered, 0), all_batches(log, 0));
        calls.iter().filter(|call| **call == read).count()
    }

    fn written() -> (CrashStorage, PartitionLog) {
        let disk = CrashStorage::default();
        let storage: Arc<dyn Storage> = Arc::new(disk.clone());
        let mut log = log(&storage, config());
        (0..120).for_each(|time| _ = append(&mut log, &batch(time, 1, 10_000)));
        flush(&mut log);
        (disk, log)
    }

    #[test]
    fn recovery_skips_the_batches_before_a_clean_close() {
        let (disk, mut log) = written();
        assert!(reads_to_recover(&disk, &log) > 100);
        log.close_clean().unwrap();
        assert!(reads_to_recover(&disk, &log) < 10);
    }

    #[test]
    fn a_resume_point_outlasts_appends_but_not_a_truncation() {
        let (disk, mut log) = written();
        log.resume_point_after(1).unwrap().run().unwrap();
        assert!(log.resume_point_after(1).is_none());
        append(&mut log, &batch(500, 1, 10_000));
        flush(&mut log);
        assert!(reads_to_recover(&disk, &log) < 10);
        log.truncate_to(Offset(119)).unwrap();
        append(&mut log, &batch(600, 1, 10_000));
        flush(&mut log);
        assert!(reads_to_recover(&disk, &log) > 100);
    }
}
