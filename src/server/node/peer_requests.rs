//! Typed requests from a service to the same service on another broker. Only this module knows how they are encoded.
//!
//! They use the brokers' authenticated connections, as a tagged field of DescribeCluster. A request is JSON. A response is one line of
//! JSON, followed by raw bytes. A broker that cannot read a request omits the field from its response, as Kafka does with any unknown tag.
//!
//! A query is a request that clients such as `dohle explain` send too. It has its own tag, and its response is only JSON. A node can send it
//! [`on_behalf`] of a user.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::{BoxFuture, FutureExt as _};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::Node;
use dohle_base::types::NodeId;
pub use dohle_client::on_behalf;
use dohle_metadata_driver::peers::broker_connection::ConnectionError;
use dohle_protocol::messages::DescribeClusterRequest;
use dohle_security::{Operation, ResourceType};

/// The default of `PeerRequest::TAG`. The first line of this field's value is `PeerRequest::NAME`.
const SHARED_TAG: i32 = 9446;

type TaggedFields = BTreeMap<i32, Bytes>;
/// The names of the requests that have their own tag.
type OwnTags = BTreeMap<i32, &'static str>;

/// The serialized forms of a request and its response must stay compatible during a rolling upgrade.
pub trait PeerRequest: Serialize + DeserializeOwned + 'static {
    /// Unique among all requests, and the same in every release. A query is identified by its tag instead.
    const NAME: &'static str;
    /// Only a query needs its own tag, or a request that other releases expect under one.
    const TAG: i32 = SHARED_TAG;
    type Response: Serialize + DeserializeOwned + 'static;

    /// Only a query may override this method, because `send` always writes JSON.
    fn decode(body: &[u8]) -> Option<Self> {
        serde_json::from_slice(body).ok()
    }
}

#[derive(Debug, PartialEq, Eq)]
pub struct PeerResponse<T> {
    pub value: T,
    /// Bulk data that is sent unchanged, such as record batches.
    pub payload: Bytes,
}

impl<T> From<T> for PeerResponse<T> {
    fn from(value: T) -> Self {
        let payload = Bytes::new();
        Self { value, payload }
    }
}

#[derive(Debug, thiserror::Error)]
pub enum PeerError {
    /// The request may have been served.
    #[error(transparent)]
    Connection(#[from] ConnectionError),
    /// The broker runs another release, or denies this node `ClusterAction`.
    #[error("the broker does not support this request")]
    Unsupported,
}

/// Serves one type of request. The sender has `ClusterAction` on the cluster.
pub trait PeerHandler: Send + Sync + 'static {
    type Request: PeerRequest;

    fn handle(
        self: Arc<Self>,
        node: Arc<Node>,
        request: Self::Request,
    ) -> BoxFuture<'static, PeerResponse<<Self::Request as PeerRequest>::Response>>;
}

/// The sender of a query.
pub trait Sender: Sync {
    /// Records a denial in the node's log and in the audit log.
    fn authorize(&self, operation: Operation, kind: ResourceType, name: &str) -> bool;

    /// Like `authorize`, but records nothing.
    fn may(&self, operation: Operation, kind: ResourceType, name: &str) -> bool;

    /// The name of the listener at which the query arrived, if known.
    fn listener(&self) -> Option<&str> {
        None
    }

    /// Records in the audit log that the query has changed a topic. The request's `fields` must contain no secret.
    fn record_change(&self, _action: &str, _topic: &str, _fields: &[(&'static str, String)]) {}

    /// Like `record_change`, for a change of the cluster.
    fn record_cluster_change(&self, _action: &str, _fields: &[(&'static str, String)]) {}
}

/// Serves one type of query. Any client can be the sender, so the handler must authorize everything that it returns.
pub trait QueryHandler: Send + Sync + 'static {
    type Request: PeerRequest;

    /// `None` omits the field from the response.
    fn respond(
        &self,
        node: &Node,
        sender: &dyn Sender,
        request: Self::Request,
    ) -> impl Future<Output = Option<<Self::Request as PeerRequest>::Response>> + Send;
}

/// A `QueryHandler` without its types.
trait ServeQuery: Send + Sync {
    fn serve<'a>(
        &'a self,
        node: &'a Node,
        sender: &'a dyn Sender,
        body: &[u8],
    ) -> Option<BoxFuture<'a, Option<Vec<u8>>>>;
}

impl<H: QueryHandler> ServeQuery for H {
    fn serve<'a>(
        &'a self,
        node: &'a Node,
        sender: &'a dyn Sender,
        body: &[u8],
    ) -> Option<BoxFuture<'a, Option<Vec<u8>>>> {
        let response = self.respond(node, sender, H::Request::decode(body)?);
        Some(Box::pin(
            response.map(|value| serde_json::to_vec(&value?).ok()),
        ))
    }
}

/// Returns `None` if it cannot decode the request.
type Serve = Box<dyn Fn(Arc<Node>, &[u8]) -> Option<BoxFuture<'static, Bytes>> + Send + Sync>;

#[derive(Default)]
pub(crate) struct PeerHandlers {
    requests: BTreeMap<&'static str, Serve>,
    own_tags: OwnTags,
    queries: BTreeMap<i32, Box<dyn ServeQuery>>,
}

impl PeerHandlers {
    pub(crate) fn insert<H: PeerHandler>(&mut self, handler: Arc<H>) {
        let serve: Serve = Box::new(move |node, body| {
            let response = Arc::clone(&handler).handle(node, H::Request::decode(body)?);
            Some(Box::pin(async move { encode_response(&response.await) }))
        });
        let name = <H::Request as PeerRequest>::NAME;
        let previous = self.requests.insert(name, serve);
        assert!(previous.is_none(), "two peer requests are named {name}");
        if H::Request::TAG != SHARED_TAG {
            self.assert_unused(H::Request::TAG, name);
            self.own_tags.insert(H::Request::TAG, name);
        }
    }

    pub(crate) fn insert_query<H: QueryHandler>(&mut self, handler: H) {
        self.assert_unused(H::Request::TAG, H::Request::NAME);
        self.queries.insert(H::Request::TAG, Box::new(handler));
    }

    fn assert_unused(&self, tag: i32, name: &str) {
        let is_used = tag == SHARED_TAG
            || self.own_tags.contains_key(&tag)
            || self.queries.contains_key(&tag);
        assert!(!is_used, "the tag {tag} of the request {name} is in use");
    }
}

/// Sends a request to the `PeerHandler` on any broker, including this one. It does not retry, and times out after `request.timeout.ms`.
pub async fn send<R: PeerRequest>(
    node: &Node,
    to: NodeId,
    request: &R,
) -> Result<PeerResponse<R::Response>, PeerError> {
    decode_response::<R>(&exchange(node, to, encode_request(request)).await?)
}

/// Like `send`, to a `QueryHandler`. Returns the JSON of the response.
pub async fn send_query<R: PeerRequest>(
    node: &Node,
    to: NodeId,
    query: &R,
) -> Result<Bytes, PeerError> {
    let fields = exchange(node, to, encode_request(query)).await?;
    fields.get(&R::TAG).cloned().ok_or(PeerError::Unsupported)
}

async fn exchange(
    node: &Node,
    to: NodeId,
    fields: TaggedFields,
) -> Result<TaggedFields, ConnectionError> {
    let request = DescribeClusterRequest::default().with_unknown_tagged_fields(fields);
    Ok(node.call_broker(to, &request).await?.unknown_tagged_fields)
}

/// Serves the peer request in the tagged fields of a request, and returns the tagged field of the response. Calls `is_authorized` only if
/// there is a peer request.
pub async fn serve(
    node: &Arc<Node>,
    fields: &TaggedFields,
    is_authorized: impl FnOnce() -> bool,
) -> Option<(i32, Bytes)> {
    let handlers = &node.hooks.peers;
    let (tag, name, body) = find_request(&handlers.own_tags, fields).filter(|_| is_authorized())?;
    let response = handlers.requests.get(name)?(Arc::clone(node), body)?;
    Some((tag, response.await))
}

/// Serves the queries in the tagged fields of a request, and returns the tagged fields of the response.
pub async fn serve_queries(
    node: &Node,
    fields: &TaggedFields,
    sender: &dyn Sender,
) -> TaggedFields {
    let mut responses = TaggedFields::new();
    for (tag, body) in fields {
        let handler = node.hooks.peers.queries.get(tag);
        let Some(response) = handler.and_then(|handler| handler.serve(node, sender, body)) else {
            continue;
        };
        if let Some(json) = response.await {
            responses.insert(*tag, json.into());
        }
    }
    responses
}

/// Like `send`, to a node in this process that has no listener.
#[cfg(any(test, feature = "test-hooks"))]
pub async fn send_in_process<R: PeerRequest>(
    to: &Arc<Node>,
    request: &R,
) -> Result<PeerResponse<R::Response>, PeerError> {
    let field = serve(to, &encode_request(request), || true).await;
    decode_response::<R>(&field.into_iter().collect())
}

fn encode_request<R: PeerRequest>(request: &R) -> TaggedFields {
    let (tag, mut field) = (R::TAG, Vec::new());
    if tag == SHARED_TAG {
        field.extend_from_slice(R::NAME.as_bytes());
        field.push(b'\n');
    }
    // If serialization fails, send an empty request, which the receiver treats as unsupported.
    field.extend(serde_json::to_vec(request).unwrap_or_default());
    [(tag, field.into())].into()
}

/// The tag, the name and the body of the request.
fn find_request<'a>(
    own_tags: &OwnTags,
    fields: &'a TaggedFields,
) -> Option<(i32, &'a str, &'a [u8])> {
    for (&tag, &name) in own_tags {
        if let Some(body) = fields.get(&tag) {
            return Some((tag, name, body));
        }
    }
    let (name, body) = split_line(fields.get(&SHARED_TAG)?)?;
    Some((SHARED_TAG, str::from_utf8(name).ok()?, body))
}

fn encode_response(response: &PeerResponse<impl Serialize>) -> Bytes {
    let mut field = serde_json::to_vec(&response.value).unwrap_or_default();
    field.push(b'\n');
    field.extend_from_slice(&response.payload);
    field.into()
}

fn decode_response<R: PeerRequest>(
    fields: &TaggedFields,
) -> Result<PeerResponse<R::Response>, PeerError> {
    let field = fields.get(&R::TAG).ok_or(PeerError::Unsupported)?;
    let (line, payload) = split_line(field).ok_or(PeerError::Unsupported)?;
    Ok(PeerResponse {
        value: serde_json::from_slice(line).map_err(|_| PeerError::Unsupported)?,
        payload: field.slice_ref(payload),
    })
}

fn split_line(field: &[u8]) -> Option<(&[u8], &[u8])> {
    let mut parts = field.splitn(2, |byte| *byte == b'\n');
    Some((parts.next()?, parts.next()?))
}

#[cfg(test)]
mod tests {
    use serde::Deserialize;

    use super::*;

    #[derive(Serialize, Deserialize)]
    struct WithOwnTag(u8);

    impl PeerRequest for WithOwnTag {
        const NAME: &'static str = "schema.registry";
        const TAG: i32 = 9445;
        type Response = String;
    }

    #[derive(Serialize, Deserialize)]
    struct WithSharedTag(u8);

    impl PeerRequest for WithSharedTag {
        const NAME: &'static str = "example";
        type Response = String;
    }

    fn fields(tag: i32, value: &'static str) -> TaggedFields {
        [(tag, Bytes::from(value))].into()
    }

    #[test]
    fn the_bytes_of_requests_do_not_change() {
        let (own, shared) = (fields(9445, "7"), fields(9446, "example\n7"));
        assert_eq!(encode_request(&WithOwnTag(7)), own);
        assert_eq!(encode_request(&WithSharedTag(7)), shared);
        let tags = OwnTags::from([(9445, "schema.registry")]);
        assert_eq!(
            find_request(&tags, &own),
            Some((9445, "schema.registry", &b"7"[..]))
        );
        assert_eq!(
            find_request(&tags, &shared),
            Some((9446, "example", &b"7"[..]))
        );
        assert_eq!(find_request(&tags, &fields(9446, "example")), None);
    }

    #[test]
    fn the_bytes_of_responses_do_not_change() {
        for (payload, field) in [("", "\"a\\nb\"\n"), ("c\nd", "\"a\\nb\"\nc\nd")] {
            let response = PeerResponse {
                value: "a\nb".to_owned(),
                payload: Bytes::from(payload),
            };
            assert_eq!(encode_response(&response), field);
            let decoded = decode_response::<WithOwnTag>(&fields(9445, field));
            assert_eq!(decoded.unwrap(), response);
        }
    }

    struct Echo;

    impl QueryHandler for Echo {
        type Request = WithOwnTag;

        async fn respond(
            &self,
            _: &Node,
            sender: &dyn Sender,
            request: WithOwnTag,
        ) -> Option<String> {
            let is_allowed = sender.authorize(Operation::Describe, ResourceType::Topic, "t");
            is_allowed.then(|| request.0.to_string())
        }
    }

    impl Sender for bool {
        fn authorize(&self, _: Operation, _: ResourceType, _: &str) -> bool {
            *self
        }

        fn may(&self, _: Operation, _: ResourceType, _: &str) -> bool {
            *self
        }
    }

    #[tokio::test]
    async fn a_query_gets_plain_json_or_no_field() {
        let mut hooks = crate::hooks::Hooks::default();
        hooks.on_query(Echo);
        let node = crate::testing::node_with_hooks(Default::default(), hooks).await;
        let response = serve_queries(&node, &fields(9445, "7"), &true).await;
        assert_eq!(response, fields(9445, "\"7\""));
        for (tag, body, is_allowed) in [(9445, "7", false), (9445, "x", true), (1, "7", true)] {
            let response = serve_queries(&node, &fields(tag, body), &is_allowed).await;
            assert!(response.is_empty(), "{tag} {body}");
        }
    }

    #[test]
    fn a_missing_or_unreadable_response_means_that_the_request_is_unsupported() {
        for (tag, field) in [(9446, "\"a\"\n"), (9445, "\"a\""), (9445, "7\n")] {
            let decoded = decode_response::<WithOwnTag>(&fields(tag, field));
            assert!(matches!(decoded, Err(PeerError::Unsupported)), "{field}");
        }
    }
}
