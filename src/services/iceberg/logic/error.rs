//! The error of every operation on a table.

use serde::{Deserialize, Serialize};

pub type Result<T> = std::result::Result<T, TableError>;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ErrorKind {
    /// Another commit came first.
    Conflict,
    /// The request had no effect, and an operator must remove the cause.
    Rejected,
    NotFound,
    /// A file or the table's metadata is damaged, or uses an unsupported feature.
    Invalid,
    /// The table or the bucket belongs to another topic or cluster.
    NotOwner,
    /// The request may have taken effect, or may take effect later.
    #[serde(other)]
    Unavailable,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{message}")]
pub struct TableError {
    pub kind: ErrorKind,
    pub message: String,
}

impl TableError {
    pub fn new(kind: ErrorKind, message: impl Into<String>) -> Self {
        let message = message.into();
        Self { kind, message }
    }

    pub fn unavailable(message: impl Into<String>) -> Self {
        Self::new(ErrorKind::Unavailable, message)
    }

    pub fn invalid(message: impl Into<String>) -> Self {
        Self::new(ErrorKind::Invalid, message)
    }

    pub(crate) fn unreadable(path: &str, cause: impl std::fmt::Display) -> Self {
        Self::invalid(format!("cannot read {path}: {cause}"))
    }
}

impl From<dohle_iceberg_format::FormatError> for TableError {
    fn from(error: dohle_iceberg_format::FormatError) -> Self {
        Self::invalid(error.0)
    }
}
