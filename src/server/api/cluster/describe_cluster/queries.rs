//! Serves the queries in a DescribeCluster request, with the permissions of the user on whose behalf a node has sent them.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use bytes::Bytes;

use dohle_data_plane::RequestContext;
use dohle_node::peer_requests::{Sender, on_behalf, serve_queries};
use dohle_security::authorizer::CLUSTER;
use dohle_security::{Operation, ResourceType};

type TaggedFields = BTreeMap<i32, Bytes>;

/// Has only the permissions that the node and the user have in common.
struct OnBehalf<'a> {
    node: &'a RequestContext,
    user: RequestContext,
}

impl Sender for OnBehalf<'_> {
    /// Records no denial, because the console sends its queries without a request by the user.
    fn authorize(&self, operation: Operation, kind: ResourceType, name: &str) -> bool {
        Sender::may(self, operation, kind, name)
    }

    fn may(&self, operation: Operation, kind: ResourceType, name: &str) -> bool {
        self.node.may(operation, kind, name) && self.user.may(operation, kind, name)
    }

    fn listener(&self) -> Option<&str> {
        Some(&*self.node.listener)
    }

    fn record_change(&self, action: &str, topic: &str, fields: &[(&'static str, String)]) {
        self.node.record_change(action, topic, fields);
    }

    fn record_cluster_change(&self, action: &str, fields: &[(&'static str, String)]) {
        self.node.record_cluster_change(action, fields);
    }
}

/// Serves no query if the request names a user, and the name is invalid or the sender is not a node.
pub(super) async fn serve(ctx: &RequestContext, fields: &TaggedFields) -> TaggedFields {
    let Some(identity) = fields.get(&on_behalf::TAG) else {
        return serve_queries(&ctx.node, fields, ctx).await;
    };
    // Other senders could use the responses to probe the ACLs of any user.
    let is_node = ctx.authorize(Operation::ClusterAction, ResourceType::Cluster, CLUSTER);
    let Some((principal, host)) = on_behalf::decode(identity).filter(|_| is_node) else {
        return TaggedFields::new();
    };
    let user = RequestContext {
        principal,
        client: SocketAddr::new(host, 0),
        ..ctx.clone()
    };
    serve_queries(&ctx.node, fields, &OnBehalf { node: ctx, user }).await
}
