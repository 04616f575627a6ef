//! The hook through which a test cluster delays and fails the requests of clients. Only `embedded` implements it.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;

use crate::Node;

pub struct ClientRequest {
    pub node: Arc<Node>,
    pub listener: Arc<str>,
    pub key: i16,
    pub version: i16,
    pub correlation_id: i32,
    pub client_id: Option<Arc<str>>,
    pub body: Bytes,
}

pub enum Action {
    /// Run the request's handler.
    Serve,
    /// Send this frame instead.
    Respond(Bytes),
    /// Close the connection instead.
    Disconnect,
}

pub trait FaultHook: Send + Sync {
    /// Whether a fault may apply to a request of this API. If not, the other methods are not called.
    fn intercepts(&self, key: i16) -> bool;

    fn before<'a>(&'a self, request: &'a ClientRequest) -> BoxFuture<'a, Action>;

    /// Whether to close the connection instead of sending the response that starts with `frame`.
    fn loses_response(&self, request: &ClientRequest, frame: &[u8]) -> bool;
}
