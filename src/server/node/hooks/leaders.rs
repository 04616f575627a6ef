//! The hook through which a service shows a client a proxy: a follower that serves the client as the partition's leader.

use std::sync::Arc;

use futures_util::future::BoxFuture;

use super::records::Client;
use crate::Node;
use dohle_base::types::{NodeId, PartitionId, TopicId};
use dohle_controller::{MetadataImage, PartitionState, TopicImage};
use dohle_host::sharing::Application;
use dohle_partition_driver::fetch::{FetchResult, FetchTarget};
use dohle_protocol::messages::{
    DeleteRecordsRequest, DeleteRecordsResponse, ListOffsetsRequest, ListOffsetsResponse,
    OffsetForLeaderEpochRequest, OffsetForLeaderEpochResponse,
};

/// The context of a request that may have reached a proxy.
pub struct ProxyContext<'a> {
    pub node: &'a Node,
    pub client: Client<'a>,
    pub application: Application,
    pub version: i16,
}

/// A request that its handler has authorized, and the response from this broker's logs.
pub enum Exchange<'a> {
    Fetch(&'a [FetchTarget], &'a mut [FetchResult]),
    ListOffsets(&'a ListOffsetsRequest, &'a mut ListOffsetsResponse),
    OffsetForLeaderEpoch(
        &'a OffsetForLeaderEpochRequest,
        &'a mut OffsetForLeaderEpochResponse,
    ),
    DeleteRecords(&'a DeleteRecordsRequest, &'a mut DeleteRecordsResponse),
}

pub trait LeaderHook: Send + Sync {
    /// Whether the topic can have proxies in this image.
    fn applies_to(&self, image: &MetadataImage, topic: &TopicImage) -> bool;

    /// Whether the topic has had proxies at any time since this broker started.
    fn has_applied_to(&self, topic: TopicId) -> bool;

    /// Whether consumers read from a replica in their rack, regardless of `replica.selector.class`.
    fn is_rack_aware(&self, topic: TopicId) -> bool;

    /// Whether any partition can have a proxy for this client.
    fn has_proxies(&self, node: &Node, client: Client<'_>) -> bool;

    /// Such a client can take a follower for the leader, even after the last proxy is gone.
    fn may_mistake_leader(&self, node: &Node, client: Client<'_>) -> bool;

    /// The follower to show as the leader. All brokers must choose the same one within a leader epoch.
    fn shown_proxy(
        &self,
        image: &MetadataImage,
        client: Client<'_>,
        partition: (TopicId, &PartitionState),
    ) -> Option<NodeId>;

    /// The real leader, if this broker is the client's proxy.
    fn proxied_leader(
        &self,
        node: &Node,
        client: Client<'_>,
        topic: &str,
        index: PartitionId,
    ) -> Option<NodeId>;

    /// The client has sent a request that only the partition's real leader serves.
    fn on_leader_request(
        &self,
        node: &Arc<Node>,
        client: Client<'_>,
        topic: TopicId,
        index: PartitionId,
    );

    /// A share consumer needs the real leaders of all partitions.
    fn on_share_heartbeat(&self, node: &Arc<Node>, client: Client<'_>);

    /// Replaces the results that only the real leaders know.
    fn consult_leaders<'a>(
        &self,
        ctx: ProxyContext<'a>,
        exchange: Exchange<'a>,
    ) -> BoxFuture<'a, ()>;
}
