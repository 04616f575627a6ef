//! Code shared by the transaction APIs: transactional ids, and the translation of an error code for old clients.

use std::sync::Arc;

use dohle_base::error::ErrorCode;

/// A transactional id as a coordinator keeps it: a copy, which does not pin the request.
pub(crate) fn transactional_id(text: &str) -> Result<Arc<str>, ErrorCode> {
    match text {
        "" => Err(ErrorCode::InvalidRequest),
        text => Ok(text.into()),
    }
}

/// PRODUCER_FENCED came with version `known_since` of an API; before that it was INVALID_PRODUCER_EPOCH.
pub(crate) fn fenced_before(known_since: i16, version: i16, error: ErrorCode) -> ErrorCode {
    match error {
        ErrorCode::ProducerFenced if version < known_since => ErrorCode::InvalidProducerEpoch,
        error => error,
    }
}
