//! Request contexts and topics for the tests of handlers.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::indexing_slicing,
    clippy::panic,
    reason = "test code"
)]

use std::net::Ipv4Addr;
use std::sync::Arc;

use bytes::BytesMut;
use dohle_controller::command::CreatableTopic;
use dohle_controller::{Command, Reply};
use dohle_coordinator_driver::share_partitions::ShareConnection;
use dohle_node::Node;
use dohle_node::clients::client_activity::Activity;
use dohle_security::Principal;
use kafka_protocol::protocol::Encodable;

use super::{BrokerHosts, RefusedBatches, RequestContext, Unsettled};

pub const LISTENER: &str = "PLAINTEXT";

/// Creates a topic with one partition and the broker's defaults.
pub async fn make_topic(node: &Arc<Node>, name: &str) {
    let made = Command::create_topics(vec![CreatableTopic::with_defaults(name)]);
    let reply = node.submit(made).await.unwrap();
    assert!(
        matches!(&reply, Reply::CreateTopics(made) if made[0].is_ok()),
        "{reply:?}"
    );
}

pub fn context(node: &Arc<Node>, version: i16) -> RequestContext {
    RequestContext {
        node: node.clone(),
        version,
        correlation_id: 1,
        client_id: None,
        client: (Ipv4Addr::LOCALHOST, 50_000).into(),
        principal: Principal::anonymous(),
        may_have_tokens: true,
        listener: LISTENER.into(),
        broker_hosts: BrokerHosts::default(),
        unsettled: Unsettled::default(),
        refused: RefusedBatches::default(),
        shares: ShareConnection::default(),
        pace: Arc::default(),
        activity: Activity::of((Ipv4Addr::LOCALHOST, 50_000).into()),
    }
}

/// A response that cannot be encoded in its version is a bug that otherwise only a client would find.
pub fn check_encodes(response: &impl Encodable, version: i16) {
    let mut bytes = BytesMut::new();
    response.encode(&mut bytes, version).unwrap();
}
