//! The request versions and message formats that Apache Kafka 4.0 removed (KIP-896). `server/api/legacy` serves them with these codecs.

pub mod down_conversion;
#[cfg(any(test, fuzzing, feature = "test-hooks"))]
pub mod fuzz;
pub mod message_set;
pub mod partitions;
mod translation;
pub mod up_conversion;

use std::sync::LazyLock;

use crate::compression::DecompressError;
use crate::schema::{Api, parse::parse};
use dohle_base::error::ErrorCode;

pub use translation::translate;

static APIS: LazyLock<Vec<Api>> = LazyLock::new(|| {
    #[expect(
        clippy::expect_used,
        reason = "the table is part of the program and a test parses it"
    )]
    parse(include_str!("legacy/messages.txt")).expect("the table of removed versions parses")
});

/// The schema of a removed version. It also describes the oldest current version.
pub fn api(key: i16, version: i16) -> Option<&'static Api> {
    let api = APIS.iter().find(|api| api.key == key)?;
    (0..api.request.versions.max)
        .contains(&version)
        .then_some(api)
}

/// Why records cannot be converted to another format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ConversionError {
    /// The conversion may succeed with a higher limit.
    #[error("the records exceed the memory limit of the conversion")]
    TooLarge,
    /// The code is the one that Kafka 3.9 returns.
    #[error("the records cannot be converted: {0}")]
    Invalid(ErrorCode),
}

impl ConversionError {
    const CORRUPT: Self = Self::Invalid(ErrorCode::CorruptMessage);
    const MALFORMED: Self = Self::Invalid(ErrorCode::InvalidRecord);
    const UNKNOWN: Self = Self::Invalid(ErrorCode::UnknownServerError);

    pub fn code(self) -> ErrorCode {
        match self {
            Self::TooLarge => ErrorCode::MessageTooLarge,
            Self::Invalid(code) => code,
        }
    }
}

impl From<DecompressError> for ConversionError {
    fn from(error: DecompressError) -> Self {
        match error {
            DecompressError::TooLarge { .. } => Self::TooLarge,
            DecompressError::Invalid { .. } => Self::UNKNOWN,
        }
    }
}

#[cfg(test)]
mod tests;
