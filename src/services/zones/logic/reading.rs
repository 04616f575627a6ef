//! A proxy's decisions about offsets. Its log can start later and end earlier than the leader's, but its clients treat it as the leader.
//!
//! Invariants:
//!
//! * A lookup never returns an offset that the proxy has deleted, and misses no committed record after those.
//! * A consumer never resets its position because the proxy lags.

use dohle_base::error::ErrorCode;
use dohle_base::types::Offset;

/// Whether a proxy asks the leader after the ordinary handler has returned this error code. Other errors stand, such as a failed authorization.
pub fn needs_leader(error_code: i16) -> bool {
    error_code == ErrorCode::NotLeaderOrFollower.code()
}

/// The source of a proxy's ListOffsets result.
#[derive(Debug, PartialEq, Eq)]
pub enum Lookup {
    Leader,
    LogStart,
    /// The record at the log start may not match the requested time.
    LocalSearch,
}

impl Lookup {
    /// `found` is the leader's result, which is negative after an error or without a match. `log_start` is the proxy's.
    pub fn choose(found: Offset, log_start: Offset, is_by_time: bool) -> Self {
        match (Offset::ZERO..log_start).contains(&found) {
            false => Self::Leader,
            true if is_by_time => Self::LocalSearch,
            true => Self::LogStart,
        }
    }
}

/// Whether a local search up to `end` can miss a committed record. If such a search finds nothing, the client must retry. `latest` is the leader's latest
/// offset, if the leader has returned it.
pub fn may_miss_records(end: Offset, latest: Option<Offset>) -> bool {
    latest.is_none_or(|latest| end < latest)
}

/// An OFFSET_OUT_OF_RANGE error that the leader must confirm.
pub struct RangeCheck {
    position: Offset,
}

impl RangeCheck {
    /// `None` if the error needs no confirmation.
    pub fn start(position: Offset, log_start: Offset, is_leading: bool) -> Option<Self> {
        (!is_leading && position >= log_start).then_some(Self { position })
    }

    /// The error for the consumer. `latest` is the leader's latest offset, if the leader has returned it.
    pub fn error(&self, latest: Option<Offset>) -> ErrorCode {
        match latest {
            Some(latest) if self.position > latest => ErrorCode::OffsetOutOfRange,
            _ => ErrorCode::NotLeaderOrFollower,
        }
    }
}
