//! The error of all bucket operations.

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ErrorKind {
    /// The object is missing. A missing bucket is `Misconfigured`.
    NotFound,
    /// The object ends before the requested range does.
    Truncated,
    /// A later retry may succeed.
    Unavailable,
    Denied,
    Misconfigured,
}

/// Names the object, the cause and the next step. Never contains a secret.
#[derive(Debug, Clone, thiserror::Error)]
#[error("{message}")]
pub struct BucketError {
    kind: ErrorKind,
    message: String,
}

impl BucketError {
    pub fn new(kind: ErrorKind, message: impl Into<String>) -> Self {
        Self {
            kind,
            message: message.into(),
        }
    }

    pub(crate) fn misconfigured(message: impl Into<String>) -> Self {
        Self::new(ErrorKind::Misconfigured, message)
    }

    pub fn kind(&self) -> ErrorKind {
        self.kind
    }
}

impl From<tokio::task::JoinError> for BucketError {
    fn from(error: tokio::task::JoinError) -> Self {
        Self::new(
            ErrorKind::Unavailable,
            format!("an object store request was interrupted: {error}"),
        )
    }
}
