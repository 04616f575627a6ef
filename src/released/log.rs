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
    LogManager, NewTransaction, NotCached, OpenError, OpenLog, PartitionLog, ProducerEntry,
    ProducerStateManager, ReadError, Reads, RecordProblem, RecoveryProgress, ReplicaStore,
    TimeSearch, TimestampOffset, Urgency, Validated, VerificationGuard, ZAB_DIR, can_be_moved,
    open,
};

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
