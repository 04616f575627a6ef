//! Partition logs in Kafka's on-disk layout, built on the file traits of `disk`.
//!
//! `LogManager` owns the log directories, a `ReplicaStore` owns one directory's replica state, and a `PartitionLog` is one replica's log.
//! This module knows nothing about networking or leadership.

mod append;
mod append_as_follower;
mod append_as_leader;
mod batch_scan;
mod checkpoint;
mod claim;
mod clean_shutdown;
pub mod cleaner;
mod epoch_file;
mod flush;
mod folder_contents;
#[cfg(test)]
mod full_disk_tests;
mod future_log;
#[cfg(any(test, fuzzing))]
pub(crate) mod fuzz;
mod identity;
mod index_file;
pub(crate) mod integrity;
mod journal;
mod journal_preparation;
mod journal_replay;
mod leader_epoch_cache;
mod log_config;
mod log_manager;
mod log_segment;
mod log_validator;
mod meta_copy;
#[cfg(test)]
mod model_tests;
mod offset_index;
mod partition_log;
mod producer_recovery;
mod producer_snapshot;
mod producer_state_manager;
mod read;
mod recovery;
mod recovery_progress;
mod recovery_scan;
mod replica_store;
mod retention;
mod segment_reader;
#[cfg(test)]
pub(crate) mod test_log;
#[cfg(test)]
pub(crate) mod test_txn;
mod time_index;
mod transaction_index;
#[cfg(test)]
mod transaction_tests;
mod truncate;
mod verification;

pub use append::{AppendError, AppendInfo, RecordProblem};
pub use claim::Admitted;
pub use flush::{FlushPoint, FlushWork, JournalPart};
pub(crate) use flush::{MANY_LOGS, flushed_together};
pub use future_log::{CopyBounds, can_be_moved};
#[doc(hidden)]
pub use integrity::offline::verify_stopped;
pub use journal::{Journal, JournalError};
pub use journal_preparation::Urgency;
pub use leader_epoch_cache::LeaderEpochCache;
pub use log_config::{CompactionConfig, LogConfig};
pub use log_manager::{LogManager, OpenError, ZAB_DIR};
pub use log_validator::{Validated, validate};
pub use partition_log::{FetchedSlice, PartitionLog, ReadError, TimestampOffset};
pub use producer_state_manager::{ProducerEntry, ProducerStateManager};
pub use read::TimeSearch;
pub use recovery::{OpenLog, open};
pub use recovery_progress::RecoveryProgress;
pub use replica_store::{CheckpointDraft, CheckpointKind, CutLog, FoundLog, ReplicaStore};
pub use retention::DoomedFiles;
pub use segment_reader::{NotCached, Reads};
pub use transaction_index::AbortedTxn;
pub use verification::{NewTransaction, VerificationGuard};

pub use crate::disk::{
    FreeSpace, LogDir, LogDirFailureChannel, LogDirOffline, MinFree, Refused, block_writer,
    is_disk_full, is_process_limit, memory, storage,
};
pub use crate::types::AppendOrigin;
