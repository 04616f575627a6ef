//! Client errors, with messages that state the cause and the next step.

use std::fmt;
use std::io::ErrorKind;

use crate::connection::{ConnectionError, ForeignProtocol};
use crate::login::LoginError;
use crate::versions::Unsupported;
use dohle_base::error::ErrorCode;

#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    #[error("{address}: {}", unreachable(.error))]
    Connection {
        address: String,
        error: ConnectionError,
    },
    #[error("{address}: authentication failed for {who}: {why}")]
    Login {
        address: String,
        who: String,
        why: String,
    },
    #[error("{address}: {error}")]
    Unsupported { address: String, error: Unsupported },
    #[error("{address}: no response within {} s (request.timeout.ms)", .within.as_secs())]
    Silent {
        address: String,
        within: std::time::Duration,
    },
    #[error("broker {broker} is down: connection refused at {address}")]
    Down { broker: i32, address: String },
    #[error("broker {0} is offline or does not exist")]
    NoBroker(i32),
    /// A broker's error for one item of a request.
    #[error("{what}: {refusal}")]
    Refused { what: String, refusal: Refusal },
    #[error("{0}")]
    Other(String),
}

impl ClientError {
    pub(crate) fn of_login(address: &str, who: impl ToString, error: LoginError) -> Self {
        let address = address.to_owned();
        match error {
            LoginError::Connection(error) => Self::Connection { address, error },
            LoginError::Refused(reason) => Self::Login {
                address,
                who: who.to_string(),
                why: reason,
            },
        }
    }

    /// Reports a refused connection as a broker that is down. The address came from the cluster, so it is not a user's typo.
    pub fn of_broker(self, broker: i32) -> Self {
        match self {
            Self::Connection {
                address,
                error: ConnectionError::Io(io),
            } if io.kind() == ErrorKind::ConnectionRefused => Self::Down { broker, address },
            other => other,
        }
    }

    /// The broker's error code, if the error came from a broker.
    pub fn code(&self) -> Option<ErrorCode> {
        match self {
            Self::Refused { refusal, .. } => Some(refusal.code),
            _ => None,
        }
    }

    /// Whether the broker is too old for the request, or has the feature disabled.
    pub fn is_unsupported(&self) -> bool {
        matches!(self, Self::Unsupported { .. })
            || self.code() == Some(ErrorCode::UnsupportedVersion)
    }

    /// Whether a broker has rejected a batch for its content, and has written none of it.
    pub fn rejects_record(&self) -> bool {
        use ErrorCode::{InvalidRecord, InvalidTimestamp, MessageTooLarge, RecordListTooLarge};
        let codes = [
            InvalidRecord,
            InvalidTimestamp,
            MessageTooLarge,
            RecordListTooLarge,
        ];
        self.code().is_some_and(|code| codes.contains(&code))
    }

    /// Whether a retry may succeed.
    pub fn is_retriable(&self) -> bool {
        match self {
            Self::Connection { error, .. } => matches!(error, ConnectionError::Io(_)),
            Self::Silent { .. } | Self::Down { .. } | Self::NoBroker(_) => true,
            Self::Refused { refusal, .. } => refusal.code.is_retriable(),
            Self::Login { .. } | Self::Unsupported { .. } | Self::Other(_) => false,
        }
    }
}

fn unreachable(error: &ConnectionError) -> String {
    let ConnectionError::Io(io) = error else {
        return match error {
            ConnectionError::Speaks(ForeignProtocol::Tls) => {
                "this listener requires TLS: set security.protocol to SSL or SASL_SSL".to_owned()
            }
            ConnectionError::Speaks(ForeignProtocol::Ensemble) => {
                "this controller port does not accept tools (it requires the ensemble secret, TLS, or a different OS account): \
                 use the address of a broker".to_owned()
            }
            ConnectionError::Speaks(other) => {
                format!("not a Kafka listener: the port uses {other}")
            }
            error => error.to_string(),
        };
    };
    match io.kind() {
        ErrorKind::ConnectionRefused => {
            "connection refused: check that the broker is running and that the address is correct".to_owned()
        }
        ErrorKind::TimedOut => {
            "connection timed out: check the address and any firewalls".to_owned()
        }
        ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset | ErrorKind::BrokenPipe => {
            "the broker closed the connection: the listener may require authentication or a different security.protocol \
             (--command-config), the node is still waiting to join its cluster or for OAuth keys, or a limit on connections or request size was reached \
             (see the broker's log)".to_owned()
        }
        _ => io.to_string(),
    }
}

/// A Kafka error code with the broker's message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Refusal {
    pub code: ErrorCode,
    pub told: Option<String>,
}

impl Refusal {
    /// `None` if the code is not an error. Unrecognized codes become UNKNOWN_SERVER_ERROR.
    pub fn of(code: i16, message: Option<&str>) -> Option<Self> {
        let known = ErrorCode::from_code(code).unwrap_or(ErrorCode::UnknownServerError);
        known.is_error().then(|| Self {
            code: known,
            told: message
                .filter(|message| !message.is_empty())
                .map(str::to_owned),
        })
    }

    pub fn about(self, what: impl ToString) -> ClientError {
        ClientError::Refused {
            what: what.to_string(),
            refusal: self,
        }
    }
}

/// A description for codes that brokers send without a message.
fn meaning(code: ErrorCode) -> &'static str {
    match code {
        // A broker returns TOPIC_AUTHORIZATION_FAILED for a topic that the user may not describe.
        ErrorCode::UnknownTopicOrPartition | ErrorCode::UnknownTopicId => "does not exist",
        ErrorCode::TopicAuthorizationFailed => "not authorized for this operation on the topic",
        ErrorCode::GroupAuthorizationFailed => "not authorized for this operation on the group",
        ErrorCode::ClusterAuthorizationFailed => "not authorized for this operation on the cluster",
        ErrorCode::TransactionalIdAuthorizationFailed => {
            "not authorized for this operation on the transactional id"
        }
        ErrorCode::LeaderNotAvailable | ErrorCode::NotLeaderOrFollower => {
            "the partition currently has no leader"
        }
        ErrorCode::NotEnoughReplicas | ErrorCode::NotEnoughReplicasAfterAppend => {
            "fewer replicas are in sync than min.insync.replicas requires"
        }
        ErrorCode::MessageTooLarge => {
            "the record batch is larger than the topic's max.message.bytes"
        }
        ErrorCode::GroupIdNotFound => "the group does not exist",
        ErrorCode::NonEmptyGroup => "the group still has members",
        ErrorCode::TransactionalIdNotFound => "the transactional id does not exist",
        ErrorCode::OffsetNotAvailable => {
            "the new leader has not heard from all in-sync replicas yet"
        }
        ErrorCode::OffsetOutOfRange => "the offset is out of range",
        ErrorCode::KafkaStorageError => {
            "the broker cannot use its disk or its object store; run `dohle explain`"
        }
        ErrorCode::RequestTimedOut => "the request timed out in the cluster",
        ErrorCode::InvalidTopicException => "invalid topic name",
        ErrorCode::SecurityDisabled => {
            "ACLs are disabled on this cluster: set authorizer.class.name on every node"
        }
        _ => "",
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let message = match self.code {
            // Use our own description for these codes, because the brokers' messages name neither the cause nor the option to set.
            ErrorCode::UnknownTopicOrPartition | ErrorCode::SecurityDisabled => None,
            _ => self.told.as_deref(),
        };
        let message = message.unwrap_or(meaning(self.code));
        match message.trim_end_matches('.') {
            "" => write!(f, "{}", self.code),
            message => write!(f, "{message} ({})", self.code),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io;

    use super::*;

    #[test]
    fn an_error_names_its_cause() {
        let connection = |error| ClientError::Connection {
            address: "a:1".to_owned(),
            error,
        };
        let of_io = |kind: ErrorKind| connection(io::Error::from(kind).into());
        let rendered = |code, rendered| Refusal::of(code, rendered).unwrap().about("orders");
        let table = [
            (
                of_io(ErrorKind::ConnectionRefused),
                "a:1: connection refused",
                true,
            ),
            (
                of_io(ErrorKind::UnexpectedEof),
                "may require authentication",
                true,
            ),
            (
                connection(ConnectionError::Speaks(ForeignProtocol::Tls)),
                "SASL_SSL",
                false,
            ),
            (
                connection(ConnectionError::Speaks(ForeignProtocol::Http)),
                "not a Kafka listener",
                false,
            ),
            (
                rendered(3, None),
                "orders: does not exist (UNKNOWN_TOPIC_OR_PARTITION)",
                true,
            ),
            (
                rendered(37, Some("Too many.")),
                "orders: Too many (INVALID_PARTITIONS)",
                false,
            ),
            (rendered(42, None), "orders: INVALID_REQUEST", false),
            (rendered(9999, None), "orders: UNKNOWN_SERVER_ERROR", false),
        ];
        for (error, part, is_retriable) in table {
            assert!(error.to_string().contains(part), "{error}");
            assert_eq!(error.is_retriable(), is_retriable, "{error}");
        }
        assert_eq!(Refusal::of(0, None), None);
    }
}
