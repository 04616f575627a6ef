//! The state that this broker attaches to a fetch session: its memory lease, and the watch of its partitions.
//!
//! A consumer's session is a cache entry: it is refused or evicted when memory is short, and the consumer then sends full fetches. A follower's
//! session is always granted.

use crate::RequestContext;
use dohle_base::memory::{Lease, Purpose, budget};
use dohle_base::types::Zxid;
use dohle_partition_driver::fetch::FetchParams;
use dohle_partition_driver::session_watch::SessionWatch;
use dohle_partition_logic::fetch_session::FetchSession;
use dohle_protocol::fetch::FetchRequest;
use dohle_security::acl::AclSet;
use dohle_security::authorizer::CLUSTER;
use dohle_security::{Operation, Principal, ResourceType};

pub(super) struct SessionState {
    lease: Lease,
    /// `None` before the first incremental fetch.
    watch: Option<(Access, SessionWatch)>,
}

/// The inputs that decide whether, and on which replica, the client may read a partition.
struct Access {
    principal: Principal,
    rack: String,
    acls: AclSet,
    /// The last metadata with which `acls` was compared.
    applied: Zxid,
}

impl SessionState {
    pub(super) fn new() -> Box<Self> {
        Box::new(Self {
            lease: budget().charge(Purpose::FetchSessions, 0),
            watch: None,
        })
    }

    pub(super) fn take_from(session: &mut FetchSession) -> Box<Self> {
        let attached = session.attachment.take();
        attached
            .and_then(|state| state.downcast().ok())
            .unwrap_or_else(Self::new)
    }

    /// Returns false if the session cannot have this much memory.
    pub(super) fn resize(
        &mut self,
        ctx: &RequestContext,
        from_follower: bool,
        bytes: usize,
    ) -> bool {
        let growth = bytes.saturating_sub(self.lease.bytes());
        if growth == 0
            || from_follower && ctx.may(Operation::ClusterAction, ResourceType::Cluster, CLUSTER)
        {
            self.lease.resize(bytes);
            return true;
        }
        // Stay below the level at which caches shrink, or the session would be evicted again at once.
        growth <= budget().cache_room_bytes() && self.lease.try_resize(bytes)
    }

    /// Starts a new watch, which reads every partition, if the client's access may have changed.
    pub(super) fn watch(
        &mut self,
        ctx: &RequestContext,
        request: &FetchRequest,
        session: &FetchSession,
        params: FetchParams<'_>,
    ) -> &mut SessionWatch {
        let image = ctx.node.peek_metadata();
        let (acls, applied) = (image.security().acls(), image.applied());
        // ACLs do not apply to the cluster's own nodes.
        self.watch.take_if(|(access, _)| {
            let has_new_metadata = std::mem::replace(&mut access.applied, applied) != applied;
            access.principal != ctx.principal
                || access.rack != request.rack_id.as_str()
                || has_new_metadata && !ctx.principal.is_server() && access.acls != *acls
        });
        let (_, watch) = self.watch.get_or_insert_with(|| {
            let access = Access {
                principal: ctx.principal.clone(),
                rack: request.rack_id.to_string(),
                acls: acls.clone(),
                applied,
            };
            (access, SessionWatch::new(session, params))
        });
        watch
    }
}
