//! The context of a request: the node that received it and the client that sent it.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::Mutex;

use crate::cluster::broker_hosts::BrokerHosts;
use crate::records::refused_batches::RefusedBatches;
use dohle_base::error::ErrorCode;
use dohle_base::fairness::Client;
use dohle_controller::command::ApiError;
use dohle_coordinator_driver::share_partitions::ShareConnection;
use dohle_host::sharing::Application;
use dohle_host::step_clock;
use dohle_node::clients::client_activity::Activity;
use dohle_node::clients::client_quotas::Used;
use dohle_node::{Node, peer_requests};
use dohle_partition_logic::pace::Pace;
use dohle_security::authorizer::{CLUSTER, Requester};
use dohle_security::quota::QuotaKey;
use dohle_security::{Operation, Principal, ResourceType};

/// Counts a connection's requests that are waiting and have not taken effect yet. No later request may start meanwhile, even if the API's `Overlap`
/// would allow it.
#[derive(Debug, Clone, Default)]
pub struct Unsettled(Arc<AtomicUsize>);

/// Marks a request as unsettled until dropped.
#[derive(Debug)]
pub struct UnsettledGuard(Unsettled);

impl Unsettled {
    pub fn hold(&self) -> UnsettledGuard {
        self.0.fetch_add(1, Ordering::Relaxed);
        UnsettledGuard(self.clone())
    }

    pub fn is_any(&self) -> bool {
        self.0.load(Ordering::Relaxed) > 0
    }
}

impl Drop for UnsettledGuard {
    fn drop(&mut self) {
        self.0.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// The context of one request.
#[derive(Debug, Clone)]
pub struct RequestContext {
    pub node: Arc<Node>,
    /// The API version of the request.
    pub version: i16,
    pub correlation_id: i32,
    /// Copied, because it may outlive the frame.
    pub client_id: Option<Arc<str>>,
    pub client: SocketAddr,
    pub principal: Principal,
    /// Whether the client may use the delegation token APIs: it has authenticated, and did not use a delegation token to do so.
    pub may_have_tokens: bool,
    /// The listener on which the request arrived. Responses contain the endpoints of that listener.
    pub listener: Arc<str>,
    pub broker_hosts: BrokerHosts,
    pub unsettled: Unsettled,
    pub refused: RefusedBatches,
    /// Closes the connection's share sessions when dropped.
    pub shares: ShareConnection,
    pub activity: Arc<Activity>,
    pub pace: Arc<Mutex<Pace>>,
}

impl RequestContext {
    pub fn authorize(&self, operation: Operation, resource: ResourceType, name: &str) -> bool {
        let is_allowed = self.may(operation, resource, name);
        if !is_allowed {
            self.report_denial(operation, resource, name);
        }
        is_allowed
    }

    /// Records a denial in the node's log and in the audit log.
    pub fn report_denial(&self, operation: Operation, resource: ResourceType, name: &str) {
        self.node
            .denials
            .log_denial(&self.principal, self.client, operation, resource, name);
        crate::audit::denial(self, operation, resource, name);
    }

    /// Authorizes an operation on the cluster. Fails with Kafka's error message.
    pub fn authorize_cluster(&self, operation: Operation) -> Result<(), ApiError> {
        if self.authorize(operation, ResourceType::Cluster, CLUSTER) {
            return Ok(());
        }
        let code = ErrorCode::ClusterAuthorizationFailed;
        Err(ApiError::new(code, "Cluster authorization failed."))
    }

    /// Like `authorize`, but does not report a denial. Use it to filter a response, or if another check follows.
    pub fn may(&self, operation: Operation, resource: ResourceType, name: &str) -> bool {
        if self.is_forbidden(operation, resource, name) {
            return false;
        }
        if !self.node.authorizer.is_on() {
            return true;
        }
        let image = self.node.peek_metadata();
        let acls = image.security().acls();
        if self.node.hooks.requires_acl(operation, resource, name) {
            let strict = self.node.authorizer.strict();
            return strict.allows(acls, self.requester(), operation, (resource, name));
        }
        self.node
            .authorizer
            .allows(acls, self.requester(), operation, (resource, name))
    }

    /// Whether a service forbids the operation, as the audit log does on its topic. A handler that accepts a permission on the cluster instead of
    /// one on the topic must check this first.
    pub fn is_forbidden(&self, operation: Operation, resource: ResourceType, name: &str) -> bool {
        self.node.hooks.forbids(operation, resource, name) && !self.principal.is_server()
    }

    /// Authorizes a transaction marker for `topic`. The caller has checked the permission on the cluster, so only a service that protects the topic can deny
    /// the write.
    pub(crate) fn authorize_marker(&self, topic: &str) -> bool {
        let is_forbidden = self.is_forbidden(Operation::Write, ResourceType::Topic, topic);
        if is_forbidden {
            self.report_denial(Operation::Write, ResourceType::Topic, topic);
        }
        !is_forbidden
    }

    /// Whether the operation is allowed on at least one resource of this type.
    pub fn may_with_any(&self, operation: Operation, resource: ResourceType) -> bool {
        let image = self.node.metadata();
        let acls = image.security().acls();
        self.node
            .authorizer
            .allows_any(acls, self.requester(), operation, resource)
    }

    /// Records quota usage, and returns the throttle time in milliseconds.
    pub fn used(&self, key: QuotaKey, amount: f64) -> u64 {
        let used = Used {
            by: &self.principal,
            client_id: self.client_id(),
            key,
            amount,
        };
        let image = self.node.peek_metadata();
        self.node
            .quotas
            .record(&image, step_clock::recent_tick(), used)
    }

    /// `fetch.max.bytes`, or the remaining allowance of a quota if that is less.
    pub(crate) fn max_fetch_bytes(&self) -> i32 {
        self.fetch_limits().0
    }

    pub(crate) fn max_share_fetch_bytes(&self) -> i32 {
        self.fetch_limits().1
    }

    fn fetch_limits(&self) -> (i32, i32) {
        let (quotas, image) = (&self.node.quotas, self.node.peek_metadata());
        let client = (&self.principal, self.client_id());
        let limits = quotas.fetch_limits(&image, step_clock::recent_tick(), client);
        let (fetch, share_fetch) = limits.unwrap_or((f64::MAX, f64::MAX));
        let configured = self.node.config().fetch_max_bytes;
        (
            configured.min(fetch as i32),
            configured.min(share_fetch as i32),
        )
    }

    /// Whether the consumer's quota allows a response with `bytes` of records now.
    pub(crate) fn admits_fetch(&self, bytes: usize) -> bool {
        let used = Used {
            by: &self.principal,
            client_id: self.client_id(),
            key: QuotaKey::ConsumerByteRate,
            amount: bytes as f64,
        };
        let (image, turn) = (self.node.peek_metadata(), &self.activity.quota_turn);
        let now = step_clock::recent_tick();
        self.node.quotas.admits_fetch(&image, now, used, turn)
    }

    /// Records the bytes of a fetch response, and returns its throttle time in milliseconds. The debt remains, so the time is capped: the
    /// connection must keep its turn, and notice a higher quota.
    pub(crate) fn fetched(&self, bytes: usize) -> u64 {
        let rest_ms = self.used(QuotaKey::ConsumerByteRate, bytes as f64);
        let windows = if bytes == 0 { 1 } else { 5 };
        rest_ms.min(windows * self.node.quotas.window_ms())
    }

    fn requester(&self) -> Requester<'_> {
        Requester {
            principal: &self.principal,
            host: self.client.ip(),
        }
    }

    pub fn authorized_operations(&self, resource: ResourceType, name: &str) -> i32 {
        let image = self.node.metadata();
        let acls = image.security().acls();
        self.node
            .authorizer
            .authorized_operations(acls, self.requester(), (resource, name))
    }

    /// The client that pays for the state that this request creates. `None` for a cluster node, which acts for many clients.
    pub fn sender(&self) -> Option<Client<'_>> {
        (!self.principal.is_server()).then(|| Client {
            user: self.principal.name(),
            client_id: self.client_id(),
            host: self.client.ip(),
        })
    }

    pub fn application(&self) -> Application {
        Application::new(self.client.ip(), self.principal.name(), self.client_id())
    }

    /// Empty for a client without an id, as Kafka logs and stores it.
    pub fn client_id(&self) -> &str {
        self.client_id.as_deref().unwrap_or("")
    }
}

impl peer_requests::Sender for RequestContext {
    fn authorize(&self, operation: Operation, kind: ResourceType, name: &str) -> bool {
        Self::authorize(self, operation, kind, name)
    }

    fn may(&self, operation: Operation, kind: ResourceType, name: &str) -> bool {
        Self::may(self, operation, kind, name)
    }

    fn listener(&self) -> Option<&str> {
        Some(&*self.listener)
    }

    fn record_change(&self, action: &str, topic: &str, fields: &[(&'static str, String)]) {
        crate::audit::query_change(self, action, ("TOPIC", topic), fields);
    }

    fn record_cluster_change(&self, action: &str, fields: &[(&'static str, String)]) {
        crate::audit::query_change(self, action, ("CLUSTER", CLUSTER), fields);
    }
}
