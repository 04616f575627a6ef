//! The hooks on the path of records: a service can take over the append of a batch, and observe or replace the bytes of a fetch.
//!
//! They run within every produce and fetch request, so they must not block.

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use bytes::Bytes;
use futures_util::future::BoxFuture;

use crate::Node;
use crate::clients::client_activity::Activity;
use crate::clients::forwarding::ConnectionState;
use dohle_base::error::ErrorCode;
use dohle_base::types::NodeId;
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

/// An authorized batch of a client, before its append.
pub struct ProducedBatch<'a> {
    pub partition: &'a Partition,
    pub bytes: usize,
    pub acks: i16,
    pub timeout_ms: u64,
}

/// An authorized batch that the service appends.
#[derive(Debug)]
pub struct ForwardedBatch {
    pub partition: Arc<Partition>,
    pub records: Bytes,
    /// The result of `ProduceHook::intercept`.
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

/// Delays batches, or sends them to their leaders. The methods are in the order of their calls.
pub trait ProduceHook: Send + Sync {
    /// Restores the batches of a request that another broker has forwarded. After an error, nothing may be appended.
    fn resolve(
        &self,
        connection: &ConnectionState,
        request: &mut ProduceRequest,
    ) -> Result<(), ErrorCode>;

    /// `None` if the handler appends the batch. Otherwise the batch goes to `forward`, and the result lists the replicas that get it before the append.
    fn intercept(
        &self,
        node: &Arc<Node>,
        client: Client<'_>,
        batch: ProducedBatch<'_>,
    ) -> Option<Vec<NodeId>>;

    /// Rejects a batch that the handler is about to append, for example because it has overtaken a forwarded one.
    fn rejection(&self, partition: &Partition, records: &[u8]) -> Option<ProducePartitionResponse>;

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
}

pub trait FetchHook: Send + Sync {
    /// The bytes to send to a follower of this cluster instead of `slice`. The follower's `StubResolver` restores the batches.
    fn replace_batches(
        &self,
        partition: &Partition,
        follower: NodeId,
        slice: &FetchedSlice,
    ) -> Option<Bytes>;

    fn on_replicated(&self, node: &Node, follower: NodeId, partition: &Partition, bytes: usize);

    /// `rack` is the consumer's `client.rack`, which may be empty.
    fn on_consumed(
        &self,
        node: &Node,
        client: Client<'_>,
        rack: &str,
        partition: &Partition,
        bytes: usize,
    );
}
