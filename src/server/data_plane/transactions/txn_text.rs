//! Code shared by the transaction APIs: transactional ids, and the translation of an error code for old clients.

use std::sync::Arc;

use dohle_base::error::ErrorCode;

/// Copies the transactional id for the coordinator, so that it does not keep the request's buffer alive.
pub fn transactional_id(text: &str) -> Result<Arc<str>, ErrorCode> {
    match text {
        "" => Err(ErrorCode::InvalidRequest),
        text => Ok(text.into()),
    }
}

/// PRODUCER_FENCED was added in version `known_since` of an API. Earlier versions get INVALID_PRODUCER_EPOCH.
pub fn fenced_before(known_since: i16, version: i16, error: ErrorCode) -> ErrorCode {
    match error {
        ErrorCode::ProducerFenced if version < known_since => ErrorCode::InvalidProducerEpoch,
        error => error,
    }
}
