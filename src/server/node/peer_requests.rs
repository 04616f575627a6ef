//! Typed requests from a service to the same service on another broker. Only this module knows how they are encoded.
//!
//! They use the brokers' authenticated connections, as a tagged field of DescribeCluster. A request is JSON. A response is one line of
//! JSON, followed by raw bytes. A broker that cannot read a request omits the field from its response, as Kafka does with any unknown tag.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::Node;
use dohle_base::types::NodeId;
use dohle_metadata_driver::peers::broker_connection::ConnectionError;
use dohle_protocol::messages::DescribeClusterRequest;

/// The tagged field for every request that is not in `OWN_TAGS`. The first line of its value is `PeerRequest::NAME`.
const SHARED_TAG: i32 = 9446;
/// The requests that keep their own tag, because other releases expect them there. A new request needs no entry.
const OWN_TAGS: [(&str, i32); 1] = [("schema.registry", 9445)];

type TaggedFields = BTreeMap<i32, Bytes>;

/// The serialized forms of a request and its response must remain readable by the previous release.
pub trait PeerRequest: Serialize + DeserializeOwned + 'static {
    /// Unique among all requests, and the same in every release.
    const NAME: &'static str;
    type Response: Serialize + DeserializeOwned + 'static;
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

/// Returns `None` if it cannot decode the request.
type Serve = Box<dyn Fn(Arc<Node>, &[u8]) -> Option<BoxFuture<'static, Bytes>> + Send + Sync>;

#[derive(Default)]
pub(crate) struct PeerHandlers(BTreeMap<&'static str, Serve>);

impl PeerHandlers {
    pub(crate) fn insert<H: PeerHandler>(&mut self, handler: Arc<H>) {
        let serve: Serve = Box::new(move |node, body| {
            let response = Arc::clone(&handler).handle(node, serde_json::from_slice(body).ok()?);
            Some(Box::pin(async move { encode_response(&response.await) }))
        });
        let name = <H::Request as PeerRequest>::NAME;
        let previous = self.0.insert(name, serve);
        assert!(previous.is_none(), "two peer requests are named {name}");
    }
}

/// Sends a request to any broker, including this one. It does not retry, and times out after `request.timeout.ms`.
pub async fn send<R: PeerRequest>(
    node: &Node,
    to: NodeId,
    request: &R,
) -> Result<PeerResponse<R::Response>, PeerError> {
    let fields = encode_request(request);
    let request = DescribeClusterRequest::default().with_unknown_tagged_fields(fields);
    let response = node.call_broker(to, &request).await?;
    decode_response::<R>(&response.unknown_tagged_fields)
}

/// Serves the peer request in the tagged fields of a request, and returns the tagged field of the response. Calls `is_authorized` only if
/// there is a peer request.
pub async fn serve(
    node: &Arc<Node>,
    fields: &TaggedFields,
    is_authorized: impl FnOnce() -> bool,
) -> Option<(i32, Bytes)> {
    let (name, body) = find_request(fields).filter(|_| is_authorized())?;
    let response = node.hooks.peers.0.get(name)?(Arc::clone(node), body)?;
    Some((tag_of(name), response.await))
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

fn tag_of(name: &str) -> i32 {
    let own = OWN_TAGS.iter().find(|(owner, _)| *owner == name);
    own.map_or(SHARED_TAG, |(_, tag)| *tag)
}

fn encode_request<R: PeerRequest>(request: &R) -> TaggedFields {
    let (tag, mut field) = (tag_of(R::NAME), Vec::new());
    if tag == SHARED_TAG {
        field.extend_from_slice(R::NAME.as_bytes());
        field.push(b'\n');
    }
    // If serialization fails, send an empty request, which the receiver treats as unsupported.
    field.extend(serde_json::to_vec(request).unwrap_or_default());
    [(tag, field.into())].into()
}

/// The name and the body of the request.
fn find_request(fields: &TaggedFields) -> Option<(&str, &[u8])> {
    for (name, tag) in OWN_TAGS {
        if let Some(body) = fields.get(&tag) {
            return Some((name, body));
        }
    }
    let (name, body) = split_line(fields.get(&SHARED_TAG)?)?;
    Some((str::from_utf8(name).ok()?, body))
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
    let field = fields.get(&tag_of(R::NAME)).ok_or(PeerError::Unsupported)?;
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
        assert_eq!(find_request(&own), Some(("schema.registry", &b"7"[..])));
        assert_eq!(find_request(&shared), Some(("example", &b"7"[..])));
        assert_eq!(find_request(&fields(9446, "example")), None);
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

    #[test]
    fn a_missing_or_unreadable_response_means_that_the_request_is_unsupported() {
        for (tag, field) in [(9446, "\"a\"\n"), (9445, "\"a\""), (9445, "7\n")] {
            let decoded = decode_response::<WithOwnTag>(&fields(tag, field));
            assert!(matches!(decoded, Err(PeerError::Unsupported)), "{field}");
        }
    }
}
