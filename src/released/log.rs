//! `dohle::log` of release 0.1.

pub use dohle_base::disk::{
    FreeSpace, LogDir, LogDirFailureChannel, LogDirOffline, MinFree, Refused, is_disk_full,
    is_process_limit,
};
pub use dohle_base::types::AppendOrigin;
pub use dohle_log::{
    AbortedTxn, Admitted, AppendError, AppendInfo, CheckpointDraft, CheckpointKind,
    CompactionConfig, CopyBounds, CutLog, FetchedSlice, FilesToDelete as DoomedFiles, FlushPoint,
    FlushWork, FoundLog, Journal, JournalError, JournalPart, LeaderEpochCache, LogConfig,
    LogManager, NewTransaction, NotCached, OpenError, PartitionLog, ProducerEntry,
    ProducerStateManager, ReadError, Reads, RecordProblem, RecoveryProgress, ReplicaStore,
    TimeSearch, TimestampOffset, Urgency, Validated, VerificationGuard, ZAB_DIR, can_be_moved,
};

#[derive(Debug, Clone)]
pub struct OpenLog {
    pub topic_partition: super::types::TopicPartition,
    pub topic_id: super::types::TopicId,
    pub config: LogConfig,
    pub recovery_point: super::types::Offset,
    pub log_start: super::types::Offset,
    pub clean: bool,
    pub has_journal: bool,
}

pub fn open(
    storage: std::sync::Arc<dyn storage::Storage>,
    dir: &std::path::Path,
    open: OpenLog,
    progress: &dyn Fn(u64),
) -> std::io::Result<PartitionLog> {
    let open = dohle_log::OpenLog {
        topic_partition: open.topic_partition,
        topic_id: open.topic_id,
        config: open.config,
        recovery_point: open.recovery_point,
        log_start: open.log_start,
        clean: open.clean,
        has_journal: open.has_journal,
        was_compacted: false,
        cleaned_below: dohle_base::types::Offset::ZERO,
    };
    dohle_log::open(storage, dir, open, progress)
}

pub fn validate<'a>(
    records: &'a [u8],
    partition: &dyn std::fmt::Display,
    config: &LogConfig,
    origin: AppendOrigin,
    now: super::types::TimestampMs,
) -> Result<Validated<'a>, AppendError> {
    dohle_log::validate(records, partition, config, origin.into(), now)
}

pub mod block_writer {
    pub use dohle_base::disk::block_writer::{BLOCK_BYTES, BlockWriter};
}

pub mod cleaner {
    pub use dohle_log::cleaner::{
        CleanError, Cleanable, CleanedSegment, Cleaner, CleanerStats, CleaningHost, CleaningPlan,
        Throttle, filthiest,
    };
}

pub mod memory {
    pub use dohle_base::disk::memory::MemStorage;
}

pub mod storage {
    pub use dohle_base::disk::storage::{
        DirEntry, File, FileSystem, Lock, OpenMode, RealStorage, Space, Storage, is_cached,
        read_exact_at, read_exact_cached_at, write_atomically, write_privately,
    };
}
