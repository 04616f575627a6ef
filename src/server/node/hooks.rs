//! The points at which the core calls its services. Services register here before the node serves anything (`Service::hooks`).
//!
//! The hooks do not change afterward, so calling one takes no lock. The node owns them, so a hook must not own the node.

pub mod faults;
pub mod leaders;
pub mod records;

use std::fmt;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;

use crate::Node;
use crate::clients::declared_access::SecurityChangeHook;
use crate::peer_requests::{PeerHandler, PeerHandlers, QueryHandler};
use dohle_audit_events::Event;
use dohle_base::cold::join_all;
use dohle_base::config::ConfigOverrides;
use dohle_base::error::ErrorCode;
use dohle_base::types::{Offset, PartitionId, TopicId};
use dohle_protocol::record_summary::RecordSummary;
use dohle_security::{Operation, ResourceType};
use faults::FaultHook;
use leaders::LeaderHook;
use records::{FetchHook, ProduceHook};

/// A partition, and the offsets that a DeleteRecords request is about to delete.
pub type PlannedTrim = ((TopicId, PartitionId), Range<Offset>);

/// A topic that must not be deleted now, and the message for the client.
pub type RefusedDeletion = (TopicId, String);

/// A produced batch, with the options that an `AppendHook` has read from its topic.
#[derive(Debug)]
pub struct Batch<Options> {
    pub topic: Arc<str>,
    pub options: Options,
    pub records: Bytes,
}

#[derive(Debug)]
pub struct Rejection {
    pub code: ErrorCode,
    pub message: String,
    /// The index in the batch and the cause, for each reported record.
    pub records: Vec<(i32, String)>,
}

/// A hook that has read every record of an accepted batch returns their summary, so that the log does not read them again.
pub type Verdict = Result<Option<RecordSummary>, Rejection>;

/// Accepts or rejects the batches of a produce request on their leader, before the request appends anything.
pub trait AppendHook: Send + Sync + 'static {
    type Options: Clone + Send + Sync + 'static;

    /// `None` if the hook does not apply to a topic with these configs. Every produce request calls this method, so that case must be cheap.
    fn options(&self, topic_configs: &ConfigOverrides) -> Option<Self::Options>;

    /// The producer's connection starts no other request until the check has ended.
    fn check(
        self: Arc<Self>,
        node: Arc<Node>,
        batch: Batch<Self::Options>,
    ) -> BoxFuture<'static, Verdict>;
}

/// Receives logins, denials, changes and first accesses to topics, from the Kafka listeners and from HTTP.
pub trait EventHook: Send + Sync {
    /// Runs within the request that caused the event, so it must not block.
    fn on_event(&self, event: &Event);
}

/// Protects the resources that a service owns, in addition to the ACLs.
pub trait AccessHook: Send + Sync {
    /// Whether the operation is forbidden to all clients, including super users.
    fn forbids(&self, operation: Operation, kind: ResourceType, name: &str) -> bool;

    /// Whether the operation needs an ACL in spite of `allow.everyone.if.no.acl.found`.
    fn requires_acl(&self, operation: Operation, kind: ResourceType, name: &str) -> bool;
}

/// Lets a service finish its work on topics that a user is deleting.
pub trait DeletionHook: Send + Sync {
    /// Returns within `limit`, or within a few seconds if that is shorter. The deletion of the other topics follows, but can fail.
    fn before_deletion<'a>(
        &'a self,
        node: &'a Node,
        topics: &'a [TopicId],
        limit: Duration,
    ) -> BoxFuture<'a, Vec<RefusedDeletion>>;

    /// Like `before_deletion`, for a request that deletes records of partitions that this broker leads. Returns the partitions whose records the
    /// service still needs.
    fn release_records<'a>(
        &'a self,
        _node: &'a Node,
        _trims: &'a [PlannedTrim],
        _limit: Duration,
    ) -> BoxFuture<'a, Vec<(TopicId, PartitionId)>> {
        Box::pin(std::future::ready(Vec::new()))
    }

    /// Called for the trims whose records all services have released. Returns the partitions that must not be trimmed now.
    fn before_trim<'a>(
        &'a self,
        _node: &'a Node,
        _trims: &'a [PlannedTrim],
        _limit: Duration,
    ) -> BoxFuture<'a, Vec<(TopicId, PartitionId)>> {
        Box::pin(std::future::ready(Vec::new()))
    }
}

/// An `AppendHook` together with its options for one topic.
type Check = Arc<dyn Fn(Arc<Node>, Arc<str>, Bytes) -> BoxFuture<'static, Verdict> + Send + Sync>;
type SelectCheck = Box<dyn Fn(&ConfigOverrides) -> Option<Check> + Send + Sync>;

/// The append hooks that apply to one topic, in the order of their registration.
#[derive(Clone)]
pub struct AppendChecks(Vec<Check>);

impl AppendChecks {
    /// Stops at the first rejection.
    pub async fn run(&self, node: &Arc<Node>, topic: &Arc<str>, records: &Bytes) -> Verdict {
        let mut summary = None;
        for check in &self.0 {
            let verdict = check(Arc::clone(node), Arc::clone(topic), records.clone());
            summary = verdict.await?.or(summary);
        }
        Ok(summary)
    }
}

#[derive(Default)]
pub struct Hooks {
    appends: Vec<SelectCheck>,
    events: Vec<Arc<dyn EventHook>>,
    access: Vec<Arc<dyn AccessHook>>,
    security_changes: Option<Arc<dyn SecurityChangeHook>>,
    deletions: Vec<Arc<dyn DeletionHook>>,
    pub(crate) peers: PeerHandlers,
    produce: Option<Arc<dyn ProduceHook>>,
    fetch: Option<Arc<dyn FetchHook>>,
    leaders: Option<Arc<dyn LeaderHook>>,
    faults: Option<Arc<dyn FaultHook>>,
    /// There is an event hook or a fault hook. Requests check both with one branch.
    wraps_requests: bool,
}

/// Registration by the services.
impl Hooks {
    pub fn before_append<H: AppendHook>(&mut self, hook: Arc<H>) {
        self.appends.push(Box::new(move |topic_configs| {
            let (options, hook) = (hook.options(topic_configs)?, Arc::clone(&hook));
            let check: Check = Arc::new(move |node, topic, records| {
                let batch = Batch {
                    topic,
                    options: options.clone(),
                    records,
                };
                Arc::clone(&hook).check(node, batch)
            });
            Some(check)
        }));
    }

    pub fn on_event(&mut self, hook: Arc<dyn EventHook>) {
        self.events.push(hook);
        self.wraps_requests = true;
    }

    pub fn set_faults(&mut self, hook: Arc<dyn FaultHook>) {
        self.faults = Some(hook);
        self.wraps_requests = true;
    }

    pub fn on_access(&mut self, hook: Arc<dyn AccessHook>) {
        self.access.push(hook);
    }

    pub fn before_security_change(&mut self, hook: Arc<dyn SecurityChangeHook>) {
        set_once(&mut self.security_changes, hook);
    }

    /// Each type of request has one handler.
    pub fn on_peer_request<H: PeerHandler>(&mut self, handler: Arc<H>) {
        self.peers.insert(handler);
    }

    /// Like `on_peer_request`, for a request that clients send too.
    pub fn on_query<H: QueryHandler>(&mut self, handler: H) {
        self.peers.insert_query(handler);
    }

    pub fn before_deletion(&mut self, hook: Arc<dyn DeletionHook>) {
        self.deletions.push(hook);
    }

    pub fn on_produce(&mut self, hook: Arc<dyn ProduceHook>) {
        set_once(&mut self.produce, hook);
    }

    pub fn on_fetch(&mut self, hook: Arc<dyn FetchHook>) {
        set_once(&mut self.fetch, hook);
    }

    pub fn on_leader_lookup(&mut self, hook: Arc<dyn LeaderHook>) {
        set_once(&mut self.leaders, hook);
    }
}

/// For a hook whose decisions cannot be combined with those of a second service.
fn set_once<H: ?Sized>(slot: &mut Option<Arc<H>>, hook: Arc<H>) {
    let name = std::any::type_name::<H>();
    assert!(slot.is_none(), "two services register {name}");
    *slot = Some(hook);
}

/// Calls by the core.
impl Hooks {
    /// `None` if no hook applies to a topic with these configs. That case allocates nothing.
    pub fn append_checks(&self, topic_configs: &ConfigOverrides) -> Option<AppendChecks> {
        let hooks = self.appends.iter();
        let checks: Vec<Check> = hooks.filter_map(|select| select(topic_configs)).collect();
        (!checks.is_empty()).then_some(AppendChecks(checks))
    }

    #[inline]
    pub fn wraps_requests(&self) -> bool {
        self.wraps_requests
    }

    pub fn faults(&self) -> Option<&Arc<dyn FaultHook>> {
        self.faults.as_ref()
    }

    pub fn wants_events(&self) -> bool {
        !self.events.is_empty()
    }

    /// Calls `event` only if a service wants events.
    pub fn emit(&self, event: impl FnOnce() -> Event) {
        if self.wants_events() {
            let event = event();
            self.events.iter().for_each(|hook| hook.on_event(&event));
        }
    }

    /// Whether any `AccessHook` forbids the operation.
    pub fn forbids(&self, operation: Operation, kind: ResourceType, name: &str) -> bool {
        let mut hooks = self.access.iter();
        hooks.any(|hook| hook.forbids(operation, kind, name))
    }

    /// Whether any `AccessHook` requires an ACL for the operation.
    pub fn requires_acl(&self, operation: Operation, kind: ResourceType, name: &str) -> bool {
        let mut hooks = self.access.iter();
        hooks.any(|hook| hook.requires_acl(operation, kind, name))
    }

    pub fn security_changes(&self) -> Option<&Arc<dyn SecurityChangeHook>> {
        self.security_changes.as_ref()
    }

    /// Runs all `DeletionHook`s concurrently.
    pub async fn prepare_deletion(
        &self,
        node: &Node,
        topics: &[TopicId],
        limit: Duration,
    ) -> Vec<RefusedDeletion> {
        let mut calls = Vec::new();
        for hook in &self.deletions {
            calls.push(hook.before_deletion(node, topics, limit));
        }
        join_all(calls).await.concat()
    }

    /// Like `prepare_deletion`, for a DeleteRecords request.
    pub async fn prepare_trim(
        &self,
        node: &Node,
        trims: &[PlannedTrim],
        limit: Duration,
    ) -> Vec<(TopicId, PartitionId)> {
        let mut calls = Vec::new();
        for hook in &self.deletions {
            calls.push(hook.release_records(node, trims, limit));
        }
        let mut refused = join_all(calls).await.concat();
        refused.sort_unstable();
        let mut released = trims.to_vec();
        released.retain(|(key, _)| refused.binary_search(key).is_err());
        let mut calls = Vec::new();
        for hook in &self.deletions {
            calls.push(hook.before_trim(node, &released, limit));
        }
        refused.extend(join_all(calls).await.concat());
        refused
    }

    #[inline]
    pub fn produce(&self) -> Option<&Arc<dyn ProduceHook>> {
        self.produce.as_ref()
    }

    #[inline]
    pub fn fetch(&self) -> Option<&dyn FetchHook> {
        self.fetch.as_deref()
    }

    #[inline]
    pub fn leaders(&self) -> Option<&dyn LeaderHook> {
        self.leaders.as_deref()
    }
}

impl fmt::Debug for Hooks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Hooks")
    }
}
