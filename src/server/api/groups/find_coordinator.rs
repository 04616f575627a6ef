//! FindCoordinator (10), versions 0–6: finds the broker that coordinates a group or a transactional id.
//!
//! v1 adds coordinator types; v3 is flexible; v4 batches keys (KIP-699); v6 adds share groups (KIP-932). The first lookup creates
//! `__consumer_offsets` or `__transaction_state` and already returns the coordinator, whereas Kafka returns COORDINATOR_NOT_AVAILABLE
//! and the client retries. A share coordinator's key identifies a group in one partition: `group:topic id:partition`. Only brokers look
//! up share coordinators.

use kafka_protocol::messages::find_coordinator_response::Coordinator;
use kafka_protocol::messages::{BrokerId, FindCoordinatorRequest, FindCoordinatorResponse};

use dohle_base::error::ErrorCode;
use dohle_base::types::{PartitionId, TopicId};
use dohle_controller::command::ApiError;
use dohle_controller::topics::{CONSUMER_OFFSETS, SHARE_GROUP_STATE, TRANSACTION_STATE};
use dohle_coordinator_driver::internal_topics::unavailable;
use dohle_data_plane::RequestContext;
use dohle_data_plane::groups::group_text::wire;
use dohle_data_plane::topics::partition_view::leader;
use dohle_security::{Operation, ResourceType};

const GROUP: i8 = 0;
const TRANSACTION: i8 = 1;
const SHARE: i8 = 2;

/// A coordinator's endpoint on the client's listener.
#[derive(Debug, Clone)]
struct CoordinatorAddress {
    node_id: i32,
    host: String,
    port: i32,
}

/// Kafka's message for a malformed request.
const MALFORMED: &str = "This most likely occurs because of a request being malformed by the client library or the message was sent to an incompatible broker. See the broker logs for more details.";

enum FindError {
    /// An invalid share key, or a key type that the request's version does not have.
    Malformed,
    Other(ApiError),
}

impl<E: Into<ApiError>> From<E> for FindError {
    fn from(error: E) -> Self {
        Self::Other(error.into())
    }
}

impl FindError {
    fn into_api_error(self) -> ApiError {
        match self {
            Self::Malformed => ApiError::new(ErrorCode::InvalidRequest, MALFORMED),
            Self::Other(error) => error,
        }
    }
}

pub(crate) async fn handle(
    ctx: RequestContext,
    request: FindCoordinatorRequest,
) -> FindCoordinatorResponse {
    if ctx.version >= 4 {
        let mut coordinators = Vec::with_capacity(request.coordinator_keys.len());
        for key in &request.coordinator_keys {
            let found = find(&ctx, request.key_type, key).await;
            coordinators.push(answer_key(key, found));
        }
        return FindCoordinatorResponse::default().with_coordinators(coordinators);
    }
    let key_type = match ctx.version {
        0 => GROUP,
        _ => request.key_type,
    };
    let found = find(&ctx, key_type, &request.key).await;
    answer_one(found.map_err(FindError::into_api_error), ctx.version)
}

async fn find(
    ctx: &RequestContext,
    key_type: i8,
    key: &str,
) -> Result<CoordinatorAddress, FindError> {
    match key_type {
        GROUP if !ctx.authorize(Operation::Describe, ResourceType::Group, key) => {
            let code = ErrorCode::GroupAuthorizationFailed;
            Err(ApiError::new(code, "Group authorization failed.").into())
        }
        TRANSACTION if !ctx.authorize(Operation::Describe, ResourceType::TransactionalId, key) => {
            let code = ErrorCode::TransactionalIdAuthorizationFailed;
            Err(ApiError::new(code, "Transactional Id authorization failed.").into())
        }
        GROUP => {
            // Only group clients get the original error if the topic cannot be created, for example on a full disk. Transactional producers would
            // treat that error as fatal.
            ctx.node.make_internal_topic(CONSUMER_OFFSETS).await?;
            let index = ctx.node.groups.partition_of(key);
            Ok(find_leader(ctx, CONSUMER_OFFSETS, index)?)
        }
        TRANSACTION => {
            let created = ctx.node.make_internal_topic(TRANSACTION_STATE).await;
            created.map_err(|error| unavailable(error.message))?;
            let index = ctx.node.transactions.partition_of(key);
            Ok(find_leader(ctx, TRANSACTION_STATE, index)?)
        }
        // Older versions do not have this key type.
        SHARE if ctx.version < 6 || !is_share_key(key) => Err(FindError::Malformed),
        SHARE => {
            ctx.authorize_cluster(Operation::ClusterAction)?;
            ctx.node.make_internal_topic(SHARE_GROUP_STATE).await?;
            let index = ctx.node.share_coordinators.partition_of(key);
            Ok(find_leader(ctx, SHARE_GROUP_STATE, index)?)
        }
        _ => Err(ApiError::new(
            ErrorCode::InvalidRequest,
            format!("Unknown coordinator key type {key_type}."),
        )
        .into()),
    }
}

/// The format is `group:topic id:partition`. The group may itself contain colons.
fn is_share_key(key: &str) -> bool {
    let mut parts = key.rsplitn(3, ':');
    let partition = parts.next().and_then(|text| text.parse::<i32>().ok());
    let topic = parts.next().and_then(|text| text.parse::<TopicId>().ok());
    let group = parts.next().filter(|group| !group.trim().is_empty());
    partition.is_some() && topic.is_some() && group.is_some()
}

fn find_leader(
    ctx: &RequestContext,
    topic: &str,
    index: PartitionId,
) -> Result<CoordinatorAddress, ErrorCode> {
    let image = ctx.node.metadata();
    let away = ErrorCode::CoordinatorNotAvailable;
    let partition = image.partition(topic, index).ok_or(away)?;
    let leader = leader(ctx, &image, partition).map_err(|_| away)?;
    let endpoint = image
        .broker(leader)
        .and_then(|broker| broker.endpoint(&ctx.listener))
        .ok_or(away)?;
    Ok(CoordinatorAddress {
        node_id: leader.0,
        host: ctx.broker_hosts.host(leader, endpoint),
        port: i32::from(endpoint.port),
    })
}

fn answer_key(key: &str, found: Result<CoordinatorAddress, FindError>) -> Coordinator {
    let coordinator = Coordinator::default().with_key(wire(key));
    match found {
        Ok(found) => coordinator
            .with_node_id(BrokerId(found.node_id))
            .with_host(wire(&found.host))
            .with_port(found.port),
        Err(error) => {
            let is_malformed = matches!(error, FindError::Malformed);
            let error = error.into_api_error();
            let coordinator = coordinator
                .with_node_id(BrokerId(-1))
                .with_port(-1)
                .with_error_code(error.error.code());
            match error.error {
                // Kafka returns only the error code here.
                ErrorCode::GroupAuthorizationFailed
                | ErrorCode::TransactionalIdAuthorizationFailed => coordinator,
                _ if is_malformed => coordinator,
                _ => coordinator.with_error_message(error.message.as_deref().map(wire)),
            }
        }
    }
}

fn answer_one(
    found: Result<CoordinatorAddress, ApiError>,
    version: i16,
) -> FindCoordinatorResponse {
    let (response, message) = match found {
        Ok(found) => (
            FindCoordinatorResponse::default()
                .with_node_id(BrokerId(found.node_id))
                .with_host(wire(&found.host))
                .with_port(found.port),
            ErrorCode::None.name().to_owned(),
        ),
        Err(error) => (
            FindCoordinatorResponse::default()
                .with_node_id(BrokerId(-1))
                .with_port(-1)
                .with_error_code(error.error.code()),
            error
                .message
                .unwrap_or_else(|| error.error.name().to_owned()),
        ),
    };
    match version {
        0 => response,
        _ => response.with_error_message(Some(wire(&message))),
    }
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;
    use kafka_protocol::protocol::{Decodable, Encodable};

    use super::*;

    #[test]
    fn a_share_partition_is_named_from_its_end() {
        let topic = "MkU3OEVBNTcwNTJENDM2Qg";
        let table = [
            (format!("g:{topic}:0"), true),
            (format!("a:b:{topic}:12"), true),
            (format!(" :{topic}:0"), false),
            (format!("{topic}:0"), false),
            (format!("g:{topic}:x"), false),
            ("g:t:0".to_owned(), false),
            (String::new(), false),
        ];
        for (key, is_one) in table {
            assert_eq!(is_share_key(&key), is_one, "{key}");
        }
    }

    #[test]
    fn every_version_can_carry_every_answer() {
        let found = CoordinatorAddress {
            node_id: 1,
            host: "localhost".into(),
            port: 9092,
        };
        for version in 0..=6 {
            for answer in [
                Ok(found.clone()),
                Err(ErrorCode::CoordinatorNotAvailable.into()),
            ] {
                let response = match version {
                    ..=3 => answer_one(answer, version),
                    _ => FindCoordinatorResponse::default()
                        .with_coordinators(vec![answer_key("g", answer.map_err(FindError::Other))]),
                };
                let mut bytes = BytesMut::new();
                response.encode(&mut bytes, version).unwrap();
                FindCoordinatorResponse::decode(&mut bytes.freeze(), version).unwrap();
            }
        }
    }
}
