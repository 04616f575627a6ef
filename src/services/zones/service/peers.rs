//! The service's requests between brokers, its query, and their handlers.

use std::net::IpAddr;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};

use crate::leased::leased;
use crate::shared::Shared;
use crate::traffic::StoreRequest;
use dohle_host::monotonic_clock;
use dohle_node::Node;
use dohle_node::hooks::Hooks;
use dohle_node::peer_requests::{PeerHandler, PeerRequest, PeerResponse, QueryHandler, Sender};
use dohle_security::authorizer::CLUSTER;
use dohle_security::{Operation, ResourceType};
use dohle_zones_logic::object;
use dohle_zones_logic::pointer::ObjectId;
use dohle_zones_logic::report::{Report, TAG};

/// Asks a broker to download and cache its section of an object.
#[derive(Serialize, Deserialize)]
pub(crate) struct Announcement {
    pub(crate) object: u64,
    pub(crate) range: Range<u64>,
    pub(crate) crc: u32,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum DownloadError {
    Starting,
    NoStore,
    Memory,
    Damaged,
    Failed(String),
}

impl PeerRequest for Announcement {
    const NAME: &'static str = "zones.object.1";
    type Response = Result<(), DownloadError>;
}

/// Asks a broker to show a client the real leaders.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Exemption {
    pub(crate) address: IpAddr,
    pub(crate) client_id: String,
}

impl PeerRequest for Exemption {
    const NAME: &'static str = "zones.exempt";
    type Response = ();
}

/// Requests the recent traffic between zones.
#[derive(Serialize, Deserialize)]
struct TrafficQuery;

impl PeerRequest for TrafficQuery {
    const NAME: &'static str = "zones.traffic";
    const TAG: i32 = TAG;
    type Response = Report;

    fn decode(_: &[u8]) -> Option<Self> {
        Some(Self)
    }
}

pub(crate) fn register(shared: &Arc<Shared>, hooks: &mut Hooks) {
    if shared.has_rack {
        hooks.on_peer_request(Arc::new(Downloads(Arc::clone(shared))));
    }
    hooks.on_peer_request(Arc::new(Exemptions(Arc::clone(shared))));
    hooks.on_query(Reports(Arc::clone(shared)));
}

struct Downloads(Arc<Shared>);

impl Downloads {
    async fn download(
        &self,
        node: &Node,
        Announcement { object, range, crc }: Announcement,
    ) -> Result<(), DownloadError> {
        let (shared, object) = (&self.0, ObjectId(object));
        if shared.lacks_store.load(Ordering::Relaxed) {
            return Err(DownloadError::NoStore);
        }
        let store = &shared.transport.get().ok_or(DownloadError::Starting)?.store;
        let bytes = range.end.saturating_sub(range.start) as usize;
        let lease = shared.lease(bytes).ok_or(DownloadError::Memory)?;
        shared.traffic.on_store_request(StoreRequest::Get, bytes);
        let section = store.bucket.get_range(&store.key(object), range).await;
        let section = section.map_err(|error| DownloadError::Failed(error.to_string()))?;
        let entries = object::decode(leased(section, lease), crc).ok_or(DownloadError::Damaged)?;
        shared
            .cache
            .lock()
            .insert(monotonic_clock(), node.id, object, entries);
        Ok(())
    }
}

impl PeerHandler for Downloads {
    type Request = Announcement;

    fn handle(
        self: Arc<Self>,
        node: Arc<Node>,
        request: Announcement,
    ) -> BoxFuture<'static, PeerResponse<Result<(), DownloadError>>> {
        Box::pin(async move { self.download(&node, request).await.into() })
    }
}

struct Exemptions(Arc<Shared>);

impl PeerHandler for Exemptions {
    type Request = Exemption;

    fn handle(
        self: Arc<Self>,
        _: Arc<Node>,
        request: Exemption,
    ) -> BoxFuture<'static, PeerResponse<()>> {
        self.0.add_exemption(request.address, &request.client_id);
        Box::pin(std::future::ready(().into()))
    }
}

struct Reports(Arc<Shared>);

impl QueryHandler for Reports {
    type Request = TrafficQuery;

    async fn respond(&self, node: &Node, sender: &dyn Sender, _: TrafficQuery) -> Option<Report> {
        let is_allowed = |kind, name: &str| sender.authorize(Operation::Describe, kind, name);
        if node.config().broker_rack.is_none() || !is_allowed(ResourceType::Cluster, CLUSTER) {
            return None;
        }
        let (options, has_store) = (self.0.options.load(), self.0.transport.get().is_some());
        let mut report = self.0.traffic.report(node, &options, has_store);
        report.hide_topics(&|topic| is_allowed(ResourceType::Topic, topic));
        Some(report)
    }
}
