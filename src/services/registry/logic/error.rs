//! The errors of the registry's HTTP API. Clients depend on Confluent's error codes, and some also depend on the first words of a message.

use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{message}")]
pub struct Error {
    /// The HTTP status, usually followed by two more digits.
    #[serde(rename = "error_code")]
    pub code: u32,
    pub message: String,
}

impl Error {
    pub const UNAUTHENTICATED: u32 = 40101;
    pub const FORBIDDEN: u32 = 40301;
    pub const SCHEMA_NOT_FOUND: u32 = 40403;
    pub const BODY_TOO_LARGE: u32 = 41301;
    pub const NOT_PERMITTED: u32 = 42205;
    pub const TOO_MANY_REQUESTS: u32 = 42901;
    pub const STORE_FAILED: u32 = 50001;
    pub const UNAVAILABLE: u32 = 50301;

    pub fn new(code: u32, message: impl Into<String>) -> Self {
        let message = message.into();
        Self { code, message }
    }

    pub fn status(&self) -> u16 {
        let status = if self.code < 1000 {
            self.code
        } else {
            self.code / 100
        };
        u16::try_from(status).unwrap_or(500)
    }

    pub fn to_json(&self) -> String {
        crate::response::json(self)
    }

    pub fn not_permitted(message: impl Into<String>) -> Self {
        Self::new(Self::NOT_PERMITTED, message)
    }

    /// `kind` is a word such as "setting" or "parameter".
    pub(crate) fn unsupported(kind: &str, name: &str) -> Self {
        Self::not_permitted(format!(
            "The {kind} '{name:.60}' is not supported. Remove it from the request."
        ))
    }

    pub fn schema_not_found() -> Self {
        Self::new(Self::SCHEMA_NOT_FOUND, "Schema not found")
    }

    pub(crate) fn subject_not_found(subject: &str) -> Self {
        Self::new(40401, format!("Subject '{subject}' not found."))
    }

    pub(crate) fn version_not_found(version: Option<i32>) -> Self {
        Self::new(
            40402,
            format!("Version {} not found.", version.unwrap_or(-1)),
        )
    }

    pub(crate) fn invalid_schema(cause: impl std::fmt::Display) -> Self {
        Self::new(42201, format!("Invalid schema: {cause}"))
    }
}
