//! The interface through which request handlers use the zone service (`services/zones/README.md`). A broker with neither a rack nor a store has no such service.

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use bytes::Bytes;
use futures_util::future::BoxFuture;

use crate::Node;
use crate::clients::client_activity::Activity;
pub use crate::clients::zone_state::ConnectionState;
use dohle_base::error::ErrorCode;
use dohle_base::types::{NodeId, TopicId};
use dohle_controller::{MetadataImage, PartitionState};
use dohle_explain::zones::Report;
use dohle_log::FetchedSlice;
use dohle_partition_driver::partition::Partition;
use dohle_protocol::produce::{ProducePartitionResponse, ProduceRequest};

/// A client that is not a node of this cluster.
#[derive(Debug, Clone, Copy)]
pub struct Client<'a> {
    pub activity: &'a Activity,
    pub address: IpAddr,
    pub id: &'a str,
    pub listener: &'a str,
}

impl Client<'_> {
    /// A broker that is cut off from the ensemble does not know which replicas are in sync. It sends clients to the real leaders, if they can follow.
    pub fn may_be_proxied_by(&self, node: &Node) -> bool {
        node.metadata.lease().is_in_contact() || self.activity.ignores_leader_without_epoch()
    }
}

/// The other end of a transfer of record bytes.
#[derive(Debug, Clone, Copy)]
pub enum Flow<'a> {
    FromProducer(Client<'a>),
    /// With the consumer's `client.rack`, which may be empty.
    ToConsumer(Client<'a>, &'a str),
    /// Produced batches or their pointers, from a proxy.
    ToLeader(NodeId),
    /// Batches or their stubs.
    ToFollower(NodeId),
}

/// An authorized batch that the service appends.
#[derive(Debug)]
pub struct ForwardedBatch {
    pub partition: Arc<Partition>,
    pub records: Bytes,
    /// The brokers that get the batch through the bucket. Empty for the direct path.
    pub receivers: Vec<NodeId>,
}

/// The fields of the client's produce request.
#[derive(Debug)]
pub struct ForwardedRequest {
    pub version: i16,
    pub acks: i16,
    pub timeout_ms: u64,
    pub transactional_id: Option<String>,
    /// See `ConnectionState::is_closed`.
    pub is_closed: Arc<AtomicBool>,
}

pub trait ZoneHook: Send + Sync {
    fn count(&self, node: &Node, flow: Flow<'_>, partition: &Partition, bytes: usize);

    /// The recent traffic. The caller must hide the topics that its user may not describe.
    fn report(&self, node: &Node) -> Report;

    fn uses_bucket(&self, topic: TopicId) -> bool;

    /// Also true for a topic that has returned to `direct` since this broker started.
    fn has_used_bucket(&self, topic: TopicId) -> bool;

    /// Such a client can take a follower for the leader, even after the last topic has stopped using the bucket.
    fn has_zone(&self, node: &Node, client: Client<'_>) -> bool;

    /// Whether any partition can have a proxy for this client.
    fn has_proxies(&self, node: &Node, client: Client<'_>) -> bool;

    /// The follower that serves this client as the partition's leader. The result depends only on the arguments, so all brokers agree within a leader epoch.
    fn proxy(
        &self,
        image: &MetadataImage,
        client: Client<'_>,
        partition: (TopicId, &PartitionState),
    ) -> Option<NodeId>;

    /// Whether this client is shown the real leaders instead of its proxies.
    fn is_exempt(&self, client: Client<'_>) -> bool;

    /// Exempts the client on all brokers, unless that was done within `repeat_after_ms`.
    fn exempt(&self, node: &Arc<Node>, client: Client<'_>, repeat_after_ms: u64);

    /// Returns the batch's receivers if it must be passed to `forward`, and `None` if the caller appends it. `size` has the batch's bytes and the request's
    /// timeout in milliseconds.
    fn route(
        &self,
        node: &Node,
        client: Client<'_>,
        partition: &Partition,
        size: (usize, u64),
    ) -> Option<Vec<NodeId>>;

    /// Call for each batch that the caller appends, if its request gets a response.
    fn on_awaited_append(&self, node: &Arc<Node>, connection: &ConnectionState, topic: TopicId);

    /// Queues the batches before it returns. The responses are in the order of the batches.
    fn forward(
        self: Arc<Self>,
        node: &Arc<Node>,
        connection: &ConnectionState,
        request: ForwardedRequest,
        batches: Vec<ForwardedBatch>,
    ) -> BoxFuture<'static, Vec<ProducePartitionResponse>>;

    /// Drops the waiting batches of a client that will read no response.
    fn on_closed(&self, node: &Arc<Node>, connection: &ConnectionState);

    /// On a leader: replaces the pointers in another broker's request with their batches. After an error, nothing may be appended.
    fn resolve(
        &self,
        connection: &ConnectionState,
        request: &mut ProduceRequest,
    ) -> Result<(), ErrorCode>;

    /// On a leader: returns a retriable error if the batch may have overtaken its producer's first batch.
    fn admit(&self, partition: &Partition, records: &[u8]) -> Result<(), ErrorCode>;

    /// On a leader: the bytes to send to a follower instead of `slice`. Never blocks.
    fn replace_batches(
        &self,
        partition: &Partition,
        follower: NodeId,
        slice: &FetchedSlice,
    ) -> Option<Bytes>;
}
