//! Formats errors like Kafka's Java client, because scripts match on the exception class names.

use dohle_base::error::ErrorCode;
use dohle_client::{ClientError, Refusal};

const PACKAGE: &str = "org.apache.kafka.common.errors.";

/// The exception classes whose names do not follow from their error codes.
const CLASSES: &[(ErrorCode, &str)] = &[
    (ErrorCode::UnknownServerError, "UnknownServer"),
    (ErrorCode::CorruptMessage, "CorruptRecord"),
    (ErrorCode::RequestTimedOut, "Timeout"),
    (ErrorCode::MessageTooLarge, "RecordTooLarge"),
    (ErrorCode::StaleControllerEpoch, "ControllerMoved"),
    (ErrorCode::InvalidTopicException, "InvalidTopic"),
    (ErrorCode::RecordListTooLarge, "RecordBatchTooLarge"),
    (ErrorCode::NetworkException, "Network"),
    (ErrorCode::TopicAlreadyExists, "TopicExists"),
    (ErrorCode::InvalidConfig, "InvalidConfiguration"),
    (ErrorCode::OutOfOrderSequenceNumber, "OutOfOrderSequence"),
    (ErrorCode::DuplicateSequenceNumber, "DuplicateSequence"),
    (ErrorCode::InvalidProducerIdMapping, "InvalidPidMapping"),
    (ErrorCode::InvalidTransactionTimeout, "InvalidTxnTimeout"),
    (
        ErrorCode::DelegationTokenAuthDisabled,
        "DelegationTokenDisabled",
    ),
    (
        ErrorCode::DelegationTokenRequestNotAllowed,
        "UnsupportedByAuthentication",
    ),
    (ErrorCode::NonEmptyGroup, "GroupNotEmpty"),
    (
        ErrorCode::PrincipalDeserializationFailure,
        "PrincipalDeserialization",
    ),
    (ErrorCode::FetchSessionTopicIdError, "FetchSessionTopicId"),
];

/// The Java client's default messages, for the error codes that tools print.
const MEANINGS: &[(ErrorCode, &str)] = &[
    (ErrorCode::GroupIdNotFound, "The group id does not exist."),
    (ErrorCode::NonEmptyGroup, "The group is not empty."),
    (
        ErrorCode::GroupAuthorizationFailed,
        "Group authorization failed.",
    ),
    (
        ErrorCode::GroupSubscribedToTopic,
        "Deleting offsets of a topic is forbidden while the consumer group is actively subscribed to it.",
    ),
    (
        ErrorCode::OffsetOutOfRange,
        "The requested offset is not within the range of offsets maintained by the server.",
    ),
    (
        ErrorCode::UnknownTopicOrPartition,
        "This server does not host this topic-partition.",
    ),
    (
        ErrorCode::TopicAuthorizationFailed,
        "Topic authorization failed.",
    ),
    (
        ErrorCode::ClusterAuthorizationFailed,
        "Cluster authorization failed.",
    ),
    (
        ErrorCode::DelegationTokenAuthDisabled,
        "Delegation Token feature is not enabled.",
    ),
    (
        ErrorCode::DelegationTokenNotFound,
        "Delegation Token is not found on server.",
    ),
    (
        ErrorCode::DelegationTokenOwnerMismatch,
        "Specified Principal is not valid Owner/Renewer.",
    ),
    (
        ErrorCode::DelegationTokenExpired,
        "Delegation Token is expired.",
    ),
];

/// The Java exception class of an error, such as `org.apache.kafka.common.errors.TopicExistsException`.
pub fn class(code: ErrorCode) -> String {
    let irregular = CLASSES.iter().find(|(known, _)| *known == code);
    let name = match irregular {
        Some((_, name)) => (*name).to_owned(),
        None => {
            let name = code.name();
            let name = name.strip_suffix("_FAILED").unwrap_or(name);
            let name = name.strip_suffix("_ERROR").unwrap_or(name);
            name.split('_').map(capitalized).collect()
        }
    };
    format!("{PACKAGE}{name}Exception")
}

fn capitalized(word: &str) -> String {
    let (first, rest) = word.split_at(word.len().min(1));
    first.to_owned() + &rest.to_lowercase()
}

/// The broker's message, or else the Java client's default for the error code.
pub fn message(refusal: &Refusal) -> String {
    let known = MEANINGS.iter().find(|(code, _)| *code == refusal.code);
    let known = known.map(|(_, meaning)| (*meaning).to_owned());
    let text = refusal.told.clone().or(known);
    text.unwrap_or_else(|| refusal.to_string())
}

/// The exception class followed by the message.
pub fn exception(refusal: &Refusal) -> String {
    format!("{}: {}", class(refusal.code), message(refusal))
}

/// A broker's error as a Java exception. Other errors keep dohle's wording, which names the cause.
pub fn error(error: &ClientError) -> String {
    match error {
        ClientError::Refused { refusal, .. } => exception(refusal),
        error => error_message(error),
    }
}

/// Like [`error`], without the exception class.
pub fn error_message(error: &ClientError) -> String {
    match error {
        ClientError::Refused { refusal, .. } => message(refusal),
        // Keep the broker's own message, because scripts search for it.
        ClientError::Login {
            address,
            who,
            why: reason,
        } => {
            format!("{address}: cannot log in as {who}: {reason}")
        }
        error => error.to_string(),
    }
}

/// The position of an ASCII key in a Java `HashMap` that has grown to `entries` entries. Kafka's tools print some maps in iteration order.
pub fn place_in_map(key: &str, entries: usize) -> usize {
    let step = |hash: u32, byte: u8| hash.wrapping_mul(31).wrapping_add(byte.into());
    let hash = key.bytes().fold(0, step);
    let buckets = (entries * 4).div_ceil(3).next_power_of_two().max(16);
    (hash ^ (hash >> 16)) as usize % buckets
}

/// Formats a floating-point number as Java does: `1024.0`, `1.0E7`.
pub fn number(value: f64) -> String {
    let is_plain = value == 0.0 || (1e-3..1e7).contains(&value.abs());
    if is_plain {
        return format!("{value:?}");
    }
    let text = format!("{value:e}");
    match text.split_once('e') {
        Some((whole, exponent)) if !whole.contains('.') => format!("{whole}.0E{exponent}"),
        _ => text.replace('e', "E"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The expected classes come from the Java client's `Errors`.
    #[test]
    fn errors_have_javas_classes() {
        let table = [
            (ErrorCode::TopicAlreadyExists, "TopicExists"),
            (
                ErrorCode::UnknownTopicOrPartition,
                "UnknownTopicOrPartition",
            ),
            (ErrorCode::TopicAuthorizationFailed, "TopicAuthorization"),
            (ErrorCode::KafkaStorageError, "KafkaStorage"),
            (ErrorCode::InvalidTopicException, "InvalidTopic"),
            (ErrorCode::ElectionNotNeeded, "ElectionNotNeeded"),
        ];
        for (code, name) in table {
            let expected = format!("org.apache.kafka.common.errors.{name}Exception");
            assert_eq!(class(code), expected);
        }
        let refusal = |broker_message: Option<&str>| Refusal {
            code: ErrorCode::NonEmptyGroup,
            told: broker_message.map(str::to_owned),
        };
        assert_eq!(message(&refusal(None)), "The group is not empty.");
        let whole = exception(&refusal(Some("No: it is busy")));
        assert!(whole.ends_with("GroupNotEmptyException: No: it is busy"));
        let refused = refusal(Some("No: it is busy")).about("group g");
        assert_eq!(error(&refused), whole);
        assert_eq!(error_message(&refused), "No: it is busy");
    }

    #[test]
    fn numbers_are_written_as_by_java() {
        let table = [
            (0.0, "0.0"),
            (1024.0, "1024.0"),
            (12.5, "12.5"),
            (1e7, "1.0E7"),
            (10_485_760.0, "1.048576E7"),
            (0.0001, "1.0E-4"),
        ];
        for (value, expected) in table {
            assert_eq!(number(value), expected);
        }
    }
}
