//! Restricts the error codes of share group responses to those that clients handle.
//!
//! The log, the coordinators and other brokers can fail with many more codes. The Java client throws from `poll()` on an unexpected code in
//! a ShareFetch partition, and leaves the group permanently on an unexpected code in a heartbeat. A transient failure must therefore
//! reach the client as a code that it retries. The handlers apply these functions where they build the response.

use dohle_base::error::ErrorCode;

/// The fetch error of a partition in ShareFetch.
pub(super) fn for_fetch(error: ErrorCode) -> ErrorCode {
    match error {
        ErrorCode::None
        | ErrorCode::TopicAuthorizationFailed
        | ErrorCode::UnknownTopicOrPartition
        | ErrorCode::UnknownTopicId
        | ErrorCode::KafkaStorageError
        | ErrorCode::CorruptMessage => error,
        ErrorCode::FencedStateEpoch => ErrorCode::NotLeaderOrFollower,
        _ if error.is_retriable() => ErrorCode::NotLeaderOrFollower,
        _ => ErrorCode::UnknownServerError,
    }
}

/// The acknowledgment error of a partition in ShareFetch and ShareAcknowledge.
pub(super) fn for_acknowledgment(error: ErrorCode) -> ErrorCode {
    match error {
        ErrorCode::None
        | ErrorCode::TopicAuthorizationFailed
        | ErrorCode::UnknownTopicOrPartition
        | ErrorCode::UnknownTopicId
        | ErrorCode::KafkaStorageError
        | ErrorCode::InvalidRecordState
        | ErrorCode::InvalidRequest => error,
        // The locks are lost, so a retry cannot succeed.
        ErrorCode::NotLeaderOrFollower
        | ErrorCode::FencedLeaderEpoch
        | ErrorCode::FencedStateEpoch => ErrorCode::NotLeaderOrFollower,
        // The member still holds the records, and can retry.
        _ if error.is_retriable() => ErrorCode::CoordinatorNotAvailable,
        _ => ErrorCode::UnknownServerError,
    }
}

/// The error of ShareGroupHeartbeat. A permanent error keeps its code, which the application sees.
pub(super) fn for_heartbeat(error: ErrorCode) -> ErrorCode {
    match error {
        ErrorCode::NotCoordinator | ErrorCode::CoordinatorLoadInProgress => error,
        _ if error.is_retriable() => ErrorCode::CoordinatorNotAvailable,
        _ => error,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fetch_errors_are_those_that_the_java_client_handles() {
        let retried = [
            ErrorCode::NotLeaderOrFollower,
            ErrorCode::UnknownTopicOrPartition,
            ErrorCode::UnknownTopicId,
            ErrorCode::KafkaStorageError,
            ErrorCode::UnknownServerError,
        ];
        let for_the_application = [
            ErrorCode::None,
            ErrorCode::TopicAuthorizationFailed,
            ErrorCode::CorruptMessage,
        ];
        for error in ErrorCode::ALL.iter().copied() {
            match for_the_application.contains(&error) {
                true => assert_eq!(for_fetch(error), error),
                false => assert!(retried.contains(&for_fetch(error)), "{error}"),
            }
        }
    }

    #[test]
    fn acknowledgments_are_retried_only_while_the_member_holds_its_locks() {
        for (error, expected) in [
            (ErrorCode::NetworkException, "COORDINATOR_NOT_AVAILABLE"),
            (ErrorCode::NotEnoughReplicas, "COORDINATOR_NOT_AVAILABLE"),
            (ErrorCode::FencedStateEpoch, "NOT_LEADER_OR_FOLLOWER"),
            (ErrorCode::NotLeaderOrFollower, "NOT_LEADER_OR_FOLLOWER"),
            (ErrorCode::InvalidRecordState, "INVALID_RECORD_STATE"),
            (
                ErrorCode::ClusterAuthorizationFailed,
                "UNKNOWN_SERVER_ERROR",
            ),
        ] {
            assert_eq!(for_acknowledgment(error).name(), expected);
        }
    }

    #[test]
    fn no_transient_heartbeat_error_is_fatal_to_the_java_client() {
        let retried = [
            ErrorCode::NotCoordinator,
            ErrorCode::CoordinatorNotAvailable,
            ErrorCode::CoordinatorLoadInProgress,
        ];
        for error in ErrorCode::ALL.iter().copied() {
            match error.is_retriable() {
                true => assert!(retried.contains(&for_heartbeat(error)), "{error}"),
                false => assert_eq!(for_heartbeat(error), error),
            }
        }
    }
}
