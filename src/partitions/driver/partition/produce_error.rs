//! The reasons for rejecting an append, and the Kafka error code for each.

use dohle_base::error::ErrorCode;
use dohle_log::AppendError;

#[derive(Debug, thiserror::Error)]
pub enum ProduceError {
    /// This node does not lead the partition, or cannot serve it.
    #[error("{0}")]
    Unavailable(ErrorCode),
    /// The log directory has reached its free space minimum. Retriable.
    #[error(
        "The log directory of this partition is too full: {free} bytes are free, and the required minimum is {floor}."
    )]
    DiskFull { free: u64, floor: u64 },
    /// Retriable, so that a producer that has already switched to this cluster waits for the promotion.
    #[error(
        "This topic is a mirror of a topic on another cluster and is read-only until it is promoted (dohle link promote)."
    )]
    Mirrored,
    #[error(transparent)]
    Append(#[from] AppendError),
}

impl ProduceError {
    pub fn code(&self) -> ErrorCode {
        match self {
            ProduceError::Unavailable(code) => *code,
            ProduceError::DiskFull { .. } => ErrorCode::KafkaStorageError,
            ProduceError::Mirrored => ErrorCode::NotEnoughReplicas,
            ProduceError::Append(error) => error.code(),
        }
    }
}
