//! Sends traffic queries to brokers, over the connections that brokers use among themselves.

use std::time::Duration;

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::report::TrafficQuery;
use dohle_base::cold::join_all;
use dohle_base::types::NodeId;
use dohle_explain::traffic::Query;
use dohle_node::Node;
use dohle_node::peer_requests::{PeerError, send_query};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Reason {
    /// The broker is fenced, so it serves no clients.
    Down,
    NoResponse,
    /// The broker runs a release that does not report its traffic.
    Unsupported,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub(crate) struct MissingBroker {
    pub(crate) broker: i32,
    pub(crate) reason: Reason,
}

/// The JSON that each registered broker returned.
pub(super) type Responses = Vec<(i32, Result<Bytes, Reason>)>;

pub(super) async fn query_broker(node: &Node, id: NodeId, query: &Query) -> Result<Bytes, Reason> {
    if !node.metadata().is_active(id) {
        return Err(Reason::Down);
    }
    let query = TrafficQuery(query.clone());
    match tokio::time::timeout(REQUEST_TIMEOUT, send_query(node, id, &query)).await {
        Ok(Ok(json)) => Ok(json),
        Ok(Err(PeerError::Unsupported)) => Err(Reason::Unsupported),
        Ok(Err(PeerError::Connection(_))) | Err(_) => Err(Reason::NoResponse),
    }
}

pub(super) async fn query_all(node: &Node, query: &Query) -> Responses {
    let ids: Vec<i32> = node
        .metadata()
        .brokers()
        .map(|broker| broker.id.0)
        .collect();
    let mut requests = Vec::new();
    for id in &ids {
        requests.push(query_broker(node, NodeId(*id), query));
    }
    let responses = join_all(requests).await;
    ids.into_iter().zip(responses).collect()
}

pub(super) fn parse<T: DeserializeOwned>(responses: Responses) -> (Vec<T>, Vec<MissingBroker>) {
    let (mut parsed, mut missing) = (Vec::new(), Vec::new());
    for (broker, response) in responses {
        let decode =
            |json: Bytes| serde_json::from_slice::<T>(&json).map_err(|_| Reason::Unsupported);
        match response.and_then(decode) {
            Ok(value) => parsed.push(value),
            Err(reason) => missing.push(MissingBroker { broker, reason }),
        }
    }
    (parsed, missing)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_broker_without_a_readable_response_is_missing() {
        let (parsed, missing) = parse::<u8>(vec![
            (1, Ok(Bytes::from_static(b"7"))),
            (2, Ok(Bytes::from_static(b"{}"))),
            (3, Err(Reason::NoResponse)),
        ]);
        assert_eq!(parsed, [7]);
        let missing: Vec<_> = missing
            .iter()
            .map(|broker| (broker.broker, broker.reason))
            .collect();
        assert_eq!(missing, [(2, Reason::Unsupported), (3, Reason::NoResponse)]);
    }
}
