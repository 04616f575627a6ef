//! Requests from any broker to the leader of `_schemas`.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, timeout};

use crate::{Registry, TOPIC, leader, unavailable};
use dohle_base::types::{NodeId, PartitionId};
use dohle_node::Node;
use dohle_node::peer_requests::{self, PeerError, PeerHandler, PeerRequest, PeerResponse};
use dohle_registry_logic::{Change, Error};

/// How long a request is retried. Longer than a failover takes.
pub(crate) const RETRY_TIMEOUT: Duration = Duration::from_secs(10);
pub(crate) const RETRY_AFTER: Duration = Duration::from_millis(50);
const READ_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Serialize, Deserialize)]
pub(crate) enum Request {
    Read { topic_id: String, offset: i64 },
    Write(Box<Change>),
}

#[derive(Serialize, Deserialize)]
pub(crate) enum Response {
    Read { high_watermark: i64 },
    Written(String),
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Failure {
    /// Nothing was appended.
    Retriable(String),
    /// The change may have been appended.
    Uncertain(String),
    Final(Error),
}

impl PeerRequest for Request {
    const NAME: &'static str = "schema.registry";
    const TAG: i32 = 9445;
    /// The payload of a successful `Read` consists of record batches.
    type Response = Result<Response, Failure>;
}

impl Failure {
    pub fn retriable(cause: impl std::fmt::Display) -> Self {
        Self::Retriable(format!("the leader of {TOPIC} is not ready ({cause})"))
    }

    pub fn into_error(self) -> Error {
        match self {
            Self::Retriable(cause) => unavailable(cause),
            Self::Uncertain(cause) => unavailable(format!(
                "{cause}; a change may or may not have been applied"
            )),
            Self::Final(error) => error,
        }
    }
}

fn current_leader(node: &Node) -> Result<NodeId, Failure> {
    let leader = node
        .metadata()
        .partition(TOPIC, PartitionId(0))
        .map(|state| state.leader);
    let leader = leader.filter(|leader| *leader != NodeId::NONE);
    leader.ok_or_else(|| {
        Failure::Retriable(format!(
            "the topic {TOPIC} has no leader; run dohle explain"
        ))
    })
}

/// The leader's high watermark, and some of the batches from `offset` up to it.
pub(crate) async fn read(
    node: &Node,
    topic_id: String,
    offset: i64,
) -> Result<(i64, Bytes), Failure> {
    let leader = current_leader(node)?;
    if leader == node.id {
        return leader::read(node, &topic_id, offset).await;
    }
    match timeout(
        READ_TIMEOUT,
        send(node, leader, &Request::Read { topic_id, offset }),
    )
    .await
    {
        Ok(Ok((Response::Read { high_watermark }, batches))) => Ok((high_watermark, batches)),
        Ok(Ok(_)) => Err(unreadable(leader)),
        Ok(Err(Failure::Uncertain(cause))) => Err(Failure::Retriable(cause)),
        Ok(Err(failure)) => Err(failure),
        Err(_) => Err(Failure::retriable(format!(
            "broker {leader} did not respond"
        ))),
    }
}

/// Returns once the change is committed. Follows leader changes for up to `RETRY_TIMEOUT`.
pub(crate) async fn write(
    registry: &Arc<Registry>,
    node: &Arc<Node>,
    change: &Change,
) -> Result<String, Error> {
    let deadline = Instant::now() + RETRY_TIMEOUT;
    loop {
        let failure = match write_once(registry, node, change).await {
            Ok(response) => return Ok(response),
            Err(failure) => failure,
        };
        let may_retry = match failure {
            Failure::Retriable(_) => true,
            Failure::Uncertain(_) => change.is_idempotent(),
            Failure::Final(_) => false,
        };
        if !may_retry || Instant::now() >= deadline {
            return Err(failure.into_error());
        }
        sleep(RETRY_AFTER).await;
    }
}

async fn write_once(
    registry: &Arc<Registry>,
    node: &Arc<Node>,
    change: &Change,
) -> Result<String, Failure> {
    let leader = current_leader(node)?;
    if leader == node.id {
        return leader::write(registry, node, change.clone()).await;
    }
    match send(node, leader, &Request::Write(Box::new(change.clone()))).await? {
        (Response::Written(response), _) => Ok(response),
        _ => Err(unreadable(leader)),
    }
}

fn unreadable(broker: NodeId) -> Failure {
    Failure::Final(unavailable(format!(
        "broker {broker} leads {TOPIC} but does not support this request"
    )))
}

async fn send(node: &Node, to: NodeId, request: &Request) -> Result<(Response, Bytes), Failure> {
    match peer_requests::send(node, to, request).await {
        Ok(response) => Ok((response.value?, response.payload)),
        Err(PeerError::Unsupported) => Err(unreadable(to)),
        Err(PeerError::Connection(error)) => Err(Failure::Uncertain(format!(
            "the request to broker {to} failed ({error})"
        ))),
    }
}

impl PeerHandler for Registry {
    type Request = Request;

    fn handle(
        self: Arc<Self>,
        node: Arc<Node>,
        request: Request,
    ) -> BoxFuture<'static, PeerResponse<Result<Response, Failure>>> {
        Box::pin(async move {
            match request {
                Request::Read { topic_id, offset } => {
                    match leader::read(&node, &topic_id, offset).await {
                        Ok((high_watermark, payload)) => PeerResponse {
                            value: Ok(Response::Read { high_watermark }),
                            payload,
                        },
                        Err(failure) => Err(failure).into(),
                    }
                }
                Request::Write(change) => {
                    let written = leader::write(&self, &node, *change).await;
                    written.map(Response::Written).into()
                }
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use serde::de::DeserializeOwned;

    use super::*;

    fn assert_unchanged<T: Serialize + DeserializeOwned>(json: &str) {
        let value: T = serde_json::from_str(json).unwrap();
        assert_eq!(serde_json::to_string(&value).unwrap(), json);
    }

    #[test]
    fn the_bytes_of_requests_and_responses_do_not_change() {
        assert_eq!((Request::NAME, Request::TAG), ("schema.registry", 9445));
        assert_unchanged::<Request>(r#"{"Read":{"topic_id":"id","offset":3}}"#);
        assert_unchanged::<Request>(
            r#"{"Write":{"DeleteSubject":{"subject":"s","permanent":true}}}"#,
        );
        for request in [
            r#"{"Write":{"DeleteMode":{"scope":"s"}}}"#,
            r#"{"Write":{"SetConfig":{"scope":"s","config":{"normalize":true}}}}"#,
            r#"{"Write":{"SetConfig":{"scope":"s","config":{"defaultRuleSet":{}},"unset":["alias"]}}}"#,
            r#"{"Write":{"Register":{"subject":"s","body":{"schema":"x","schemaType":null,"references":[],"metadata":null,"id":null,"version":null},"normalize":false}}}"#,
        ] {
            assert_unchanged::<Request>(request);
        }
        for response in [
            r#"{"Ok":{"Read":{"high_watermark":4}}}"#,
            r#"{"Ok":{"Written":"[1]"}}"#,
            r#"{"Err":{"Retriable":"cause"}}"#,
            r#"{"Err":{"Uncertain":"cause"}}"#,
            r#"{"Err":{"Final":{"error_code":40401,"message":"cause"}}}"#,
        ] {
            assert_unchanged::<<Request as PeerRequest>::Response>(response);
        }
    }
}
