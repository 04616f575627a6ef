//! The balancer's peer requests: the active controller collects load reports, and distributes its overview.
//!
//! The controller sends both, because a dedicated controller has no listener for requests from brokers.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::BoxFuture;

use crate::ensemble::balancer_state::{LastReport, Published};
use crate::hooks::Hooks;
use crate::node::Node;
use crate::peer_requests::{self, PeerError, PeerHandler, PeerRequest, PeerResponse};
use dohle_base::cold::join_all;
use dohle_base::types::NodeId;
use dohle_controller::balance::load::Round;
use dohle_controller::balance::overview::Overview;
use dohle_controller::balance::reports::{LoadReport, NoReport, ReportRequest};
use dohle_host::task::spawn_blocking;

const REPORT_TIMEOUT: Duration = Duration::from_secs(5);
const OVERVIEW_TIMEOUT: Duration = Duration::from_secs(1);

impl PeerRequest for ReportRequest {
    const NAME: &'static str = "balance.report";
    type Response = Option<LoadReport>;
}

impl PeerRequest for Published {
    const NAME: &'static str = "balance.overview";
    type Response = ();
}

struct Reports;

impl PeerHandler for Reports {
    type Request = ReportRequest;

    fn handle(
        self: Arc<Self>,
        node: Arc<Node>,
        request: ReportRequest,
    ) -> BoxFuture<'static, PeerResponse<Option<LoadReport>>> {
        Box::pin(async move { local_report(node, request).await.into() })
    }
}

struct Overviews;

impl PeerHandler for Overviews {
    type Request = Published;

    fn handle(
        self: Arc<Self>,
        node: Arc<Node>,
        request: Published,
    ) -> BoxFuture<'static, PeerResponse<()>> {
        let mut known = node.balancing.overview.lock();
        if known
            .as_ref()
            .is_none_or(|known| known.epoch <= request.epoch)
        {
            *known = Some(request);
        }
        Box::pin(async { ().into() })
    }
}

pub fn register_handlers(hooks: &mut Hooks) {
    hooks.on_peer_request(Arc::new(Reports));
    hooks.on_peer_request(Arc::new(Overviews));
}

async fn local_report(node: Arc<Node>, request: ReportRequest) -> Option<LoadReport> {
    let report = spawn_blocking(move || {
        let mut last = node.balancing.last_report.try_lock()?;
        let elapsed_ms = last.at.elapsed().as_millis() as u64;
        let cluster_uptime_ms = last
            .cluster_uptime_ms
            .saturating_add(elapsed_ms)
            .max(request.cluster_uptime_ms);
        *last = LastReport {
            at: Instant::now(),
            cluster_uptime_ms,
        };
        Some(LoadReport {
            elapsed_ms,
            cluster_uptime_ms,
            ..node.partitions.load_report(&request)
        })
    });
    report.await.ok().flatten()
}

async fn request_report(
    node: &Arc<Node>,
    id: NodeId,
    request: &ReportRequest,
) -> Result<LoadReport, NoReport> {
    if id == node.id {
        return local_report(Arc::clone(node), request.clone())
            .await
            .ok_or(NoReport::Unreachable);
    }
    match peer_requests::send(node, id, request).await {
        Ok(response) => response.value.ok_or(NoReport::Unreachable),
        Err(PeerError::Unsupported) => Err(NoReport::Unsupported),
        Err(PeerError::Connection(_)) => Err(NoReport::Unreachable),
    }
}

pub(super) async fn collect(node: &Arc<Node>, request: ReportRequest) -> Round {
    let (image, mut requests) = (node.metadata(), Vec::new());
    for broker in image.brokers() {
        // The plan needs no report from a broker that has no replicas and gets none.
        let gets_none = broker.observes || image.is_suspect(broker.id);
        if broker.is_active() && (!gets_none || image.load(broker.id).replicas > 0) {
            let id = broker.id;
            let report = tokio::time::timeout(REPORT_TIMEOUT, request_report(node, id, &request));
            requests.push(async move { (id, report.await.unwrap_or(Err(NoReport::Unreachable))) });
        }
    }
    let reports = join_all(requests).await;
    Round { request, reports }
}

/// Returns whether the request reached every active broker.
pub(super) async fn publish(node: &Node, epoch: u32, overview: Overview) -> bool {
    let published = Published { epoch, overview };
    *node.balancing.overview.lock() = Some(published.clone());
    let (image, mut requests) = (node.metadata(), Vec::new());
    for broker in image.brokers() {
        if broker.is_active() && broker.id != node.id {
            requests.push(tokio::time::timeout(
                OVERVIEW_TIMEOUT,
                peer_requests::send(node, broker.id, &published),
            ));
        }
    }
    let responses = join_all(requests).await;
    responses
        .iter()
        .all(|response| matches!(response, Ok(Ok(_) | Err(PeerError::Unsupported))))
}

/// The overview of the current controller, if it has sent one.
pub(super) fn received_overview(node: &Node) -> Option<Overview> {
    let published = node.balancing.overview.lock().clone()?;
    (published.epoch == node.metadata.epoch()).then_some(published.overview)
}
