//! The parameters, results and errors of an append.
//!
//! The implementations are in `append_as_leader` and `append_as_follower`.

use std::io;

use crate::producers::producer_state_manager::ProducerStateError;
use dohle_base::disk::log_dir_storage::is_disk_full;
use dohle_base::error::ErrorCode;
use dohle_base::fairness::Client;
use dohle_base::types::{AppendOrigin, Offset, TimestampMs};
use dohle_protocol::record_batch::BatchError;
use dohle_protocol::record_summary::RecordSummary;

/// The writer of a batch, and what the writer already knows about the records.
#[derive(Debug, Clone, Copy)]
pub struct AppendSource<'a> {
    pub origin: AppendOrigin,
    /// Present if the records have been decoded already. The log then need not decompress them again.
    pub summary: Option<&'a RecordSummary>,
    /// The client that pays for a new producer's state.
    pub client: Option<Client<'a>>,
    /// The connection has forgotten a rejected batch, which may precede this one.
    pub may_follow_rejection: bool,
}

impl From<AppendOrigin> for AppendSource<'_> {
    fn from(origin: AppendOrigin) -> Self {
        Self {
            origin,
            summary: None,
            client: None,
            may_follow_rejection: false,
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AppendInfo {
    pub first_offset: Offset,
    pub last_offset: Offset,
    pub max_timestamp: TimestampMs,
    /// Set with `message.timestamp.type=LogAppendTime`, and for a duplicate.
    pub log_append_time: Option<TimestampMs>,
    pub log_start_offset: Offset,
    pub records: usize,
    /// The number of bytes appended; 0 for a duplicate.
    pub bytes: usize,
    /// The batch was already in the log, and the offsets are those of the original.
    pub duplicate: bool,
}

/// A record that caused its batch to be rejected.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecordProblem {
    pub batch_index: i32,
    pub message: String,
}

/// Why an append failed. `Disk` is caused by the disk, `UnexpectedOffset` by the leader, and the rest by the client.
#[derive(Debug, thiserror::Error)]
pub enum AppendError {
    #[error("{0}")]
    Batch(#[from] BatchError),
    #[error(
        "the record batch size in the append to {partition} is {size} bytes which exceeds the maximum configured value of {max}"
    )]
    TooLarge {
        partition: String,
        size: usize,
        max: i32,
    },
    #[error("{message}")]
    Timestamps {
        message: String,
        problems: Vec<RecordProblem>,
    },
    #[error("{message}")]
    Records {
        message: String,
        problems: Vec<RecordProblem>,
    },
    /// The batch is larger than a segment.
    #[error(
        "message batch size is {size} bytes in append to partition {partition}, which exceeds the maximum configured segment size of {max}"
    )]
    LargerThanSegment {
        partition: String,
        size: usize,
        max: u32,
    },
    #[error("{0}")]
    ProducerState(#[from] ProducerStateError),
    /// A batch from the leader overlaps the local log.
    #[error(
        "unexpected offset in append to {partition}: {found} is less than the next offset {log_end}"
    )]
    UnexpectedOffset {
        partition: String,
        found: Offset,
        log_end: Offset,
    },
    #[error("disk error: {0}")]
    Disk(#[from] io::Error),
}

impl AppendError {
    pub fn code(&self) -> ErrorCode {
        match self {
            AppendError::Batch(error) => error.code(),
            AppendError::TooLarge { .. } => ErrorCode::MessageTooLarge,
            AppendError::LargerThanSegment { .. } => ErrorCode::RecordListTooLarge,
            AppendError::UnexpectedOffset { .. } => ErrorCode::UnknownServerError,
            AppendError::Timestamps { .. } => ErrorCode::InvalidTimestamp,
            AppendError::Records { .. } => ErrorCode::InvalidRecord,
            AppendError::ProducerState(error) => match error {
                ProducerStateError::StaleEpoch { .. } => ErrorCode::InvalidProducerEpoch,
                ProducerStateError::OutOfOrder { .. } => ErrorCode::OutOfOrderSequenceNumber,
                ProducerStateError::NotTransactional { .. }
                | ProducerStateError::NotInTransaction { .. } => ErrorCode::InvalidTxnState,
                ProducerStateError::CoordinatorFenced { .. } => {
                    ErrorCode::TransactionCoordinatorFenced
                }
            },
            AppendError::Disk(_) => ErrorCode::KafkaStorageError,
        }
    }

    pub fn is_disk_failure(&self) -> bool {
        matches!(self, AppendError::Disk(_))
    }

    /// The error message for the client. Kafka sends one only for invalid records. dohle also sends one for a full disk.
    pub fn client_message(&self) -> Option<String> {
        match self {
            AppendError::Timestamps { message, .. } | AppendError::Records { message, .. } => {
                Some(message.clone())
            }
            AppendError::Disk(error) if is_disk_full(error) => {
                Some("The disk of this partition's log directory is full.".to_owned())
            }
            _ => None,
        }
    }

    /// Whether the response includes the log start offset. Kafka includes that offset for errors that occur once record validation has begun.
    pub fn reports_log_start(&self) -> bool {
        match self {
            AppendError::Batch(error) => error.code() != ErrorCode::CorruptMessage,
            AppendError::Timestamps { .. }
            | AppendError::Records { .. }
            | AppendError::ProducerState(_) => true,
            AppendError::TooLarge { .. }
            | AppendError::LargerThanSegment { .. }
            | AppendError::UnexpectedOffset { .. }
            | AppendError::Disk(_) => false,
        }
    }

    pub fn record_errors(&self) -> &[RecordProblem] {
        match self {
            AppendError::Timestamps { problems, .. } | AppendError::Records { problems, .. } => {
                problems
            }
            _ => &[],
        }
    }
}
