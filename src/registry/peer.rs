//! Requests from any broker to the leader of `_schemas`.
//!
//! They travel in a tagged field of DescribeCluster over the brokers' authenticated connections. A response is one line of JSON, followed by
//! record batches. An earlier release ignores the field, and the sender reports that.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, timeout};

use crate::{Registry, TOPIC, leader, unavailable};
use dohle_base::types::{NodeId, PartitionId};
use dohle_protocol::messages::DescribeClusterRequest;
use dohle_runtime::Node;
use dohle_runtime::schema_hook::TAG;
use dohle_subjects::{Change, Error};

/// How long a request is retried. Longer than a failover takes.
pub(crate) const RETRY_TIMEOUT: Duration = Duration::from_secs(10);
pub(crate) const RETRY_AFTER: Duration = Duration::from_millis(50);
const READ_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Serialize, Deserialize)]
enum Request {
    Read { topic_id: String, offset: i64 },
    Write(Box<Change>),
}

#[derive(Serialize, Deserialize)]
enum Response {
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
        "broker {broker} leads {TOPIC} but does not support this request. Upgrade all nodes to the same release"
    )))
}

async fn send(node: &Node, to: NodeId, request: &Request) -> Result<(Response, Bytes), Failure> {
    let field = Bytes::from(serde_json::to_vec(request).unwrap_or_default());
    let request =
        DescribeClusterRequest::default().with_unknown_tagged_fields([(TAG, field)].into());
    let response = node.ask_broker(to, &request).await;
    let mut response = response.map_err(|error| {
        Failure::Uncertain(format!("the request to broker {to} failed ({error})"))
    })?;
    let field = response
        .unknown_tagged_fields
        .remove(&TAG)
        .unwrap_or_default();
    let end = field
        .iter()
        .position(|byte| *byte == b'\n')
        .ok_or_else(|| unreadable(to))?;
    let head: Result<Response, Failure> =
        serde_json::from_slice(&field.slice(..end)).map_err(|_| unreadable(to))?;
    Ok((head?, field.slice(end + 1..)))
}

pub(crate) async fn serve(registry: &Arc<Registry>, node: &Arc<Node>, request: &[u8]) -> Bytes {
    let mut batches = Bytes::new();
    let head =
        match serde_json::from_slice(request) {
            Ok(Request::Read { topic_id, offset }) => leader::read(node, &topic_id, offset)
                .await
                .map(|(high_watermark, read)| {
                    batches = read;
                    Response::Read { high_watermark }
                }),
            Ok(Request::Write(change)) => leader::write(registry, node, *change)
                .await
                .map(Response::Written),
            Err(_) => Err(unreadable(node.id)),
        };
    let mut response = serde_json::to_vec(&head).unwrap_or_default();
    response.push(b'\n');
    response.extend_from_slice(&batches);
    response.into()
}
