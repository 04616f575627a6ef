//! Tells a follower that is cut off from its leader from one that is only busy.
//!
//! A follower also stops fetching while it creates many logs or waits for its disk. The leader therefore asks a silent follower to connect back,
//! which needs neither a disk nor a partition's lock. The silence takes the first third of `replica.unreachable.timeout.ms`, and the probes the rest.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::sleep;

use crate::hooks::Hooks;
use crate::peer_requests::{self, PeerError, PeerHandler, PeerRequest, PeerResponse};
use crate::{Node, reachability};
use dohle_base::cold::join_all;
use dohle_base::config::BrokerConfig;
use dohle_base::types::NodeId;
use dohle_controller::MetadataImage;
use dohle_host::{long_work, monotonic_clock};

const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// How long the removal of a follower waits for its report that it cannot connect to this broker.
const REPORT_TIMEOUT: Duration = Duration::from_secs(2);
/// The time limit is counted in steps, so that it grows while this process is paused or short of CPU time.
const STEPS: u32 = 40;

/// The response is whether the receiver can exchange a request with this leader, on a new connection.
#[derive(Serialize, Deserialize)]
struct Probe {
    leader: i32,
}

impl PeerRequest for Probe {
    const NAME: &'static str = "replication.probe";
    type Response = bool;
}

struct ConnectBack;

impl PeerHandler for ConnectBack {
    type Request = Probe;

    fn handle(
        self: Arc<Self>,
        node: Arc<Node>,
        probe: Probe,
    ) -> BoxFuture<'static, PeerResponse<bool>> {
        Box::pin(async move {
            let leader = NodeId(probe.leader);
            // The probes start now, because a connection that hangs would delay the report.
            node.partitions.connection_failures.add(leader);
            reachability::connect(&node, leader).await.is_ok().into()
        })
    }
}

pub fn register_handler(hooks: &mut Hooks) {
    hooks.on_peer_request(Arc::new(ConnectBack));
}

/// A paused follower fails the probes too, so the default must not undercut a session timeout that was raised to tolerate pauses.
fn timeout_ms(config: &BrokerConfig) -> i64 {
    let own_ms = i64::from(config.replica_unreachable_timeout_ms);
    match config.is_set("replica.unreachable.timeout.ms") {
        true => own_ms,
        false => own_ms.max(i64::from(config.broker_session_timeout_ms) + 1_000),
    }
}

/// Runs until shutdown.
pub async fn run(node: Arc<Node>, mut shutdown: watch::Receiver<bool>) {
    let timeout_ms = timeout_ms(&node.config());
    let silent = &node.partitions.isr_changes().silent;
    silent.report_after(timeout_ms / 3);
    let probes = async {
        loop {
            let followers = silent.take().await.into_iter();
            join_all(followers.map(|follower| check(&node, follower, timeout_ms))).await;
            sleep(RETRY_INTERVAL).await;
        }
    };
    tokio::select! {
        () = probes => {}
        _ = shutdown.wait_for(|stopping| *stopping) => {}
    }
}

async fn check(node: &Node, follower: NodeId, timeout_ms: i64) {
    if !node.metadata().is_active(follower) {
        return;
    }
    let limit = Duration::from_millis(timeout_ms.unsigned_abs()) * 2 / 3;
    let has_responded = AtomicBool::new(false);
    let is_reached = finishes_within(limit, reach(node, follower, &has_responded)).await;
    if !is_reached && has_responded.into_inner() {
        // The fault may be this broker's own. After removing all its followers, it could not hand over.
        finishes_within(REPORT_TIMEOUT, await_report(node, follower)).await;
        finishes_within(REPORT_TIMEOUT, async {
            reachability::hand_over_if_unreachable(node).await;
        })
        .await;
    }
    let (changes, now) = (node.partitions.isr_changes(), monotonic_clock());
    // Without a lease, this broker may be the one that is cut off.
    if is_reached || !changes.lease().holds() || !node.metadata().is_active(follower) {
        return changes.silent.set_unreachable_until(follower, now);
    }
    if !changes.silent.is_unreachable(follower, now) {
        dohle_base::warn!(
            follower = follower.0,
            "follower is unreachable; removing it from the ISR where min.insync.replicas allows"
        );
    }
    changes
        .silent
        .set_unreachable_until(follower, now.plus_ms(2 * timeout_ms));
    long_work::for_partitions(node.metadata().partition_count(), || {
        changes.review_after_broker_change()
    });
}

async fn await_report(node: &Node, follower: NodeId) {
    let is_pending = |image: &MetadataImage| {
        let mut reports = image.connection_failures(node.id);
        image.is_witness(follower) && reports.all(|report| report.witness != follower)
    };
    while is_pending(&node.metadata()) {
        sleep(RETRY_INTERVAL / 4).await;
    }
}

async fn reach(node: &Node, follower: NodeId, has_responded: &AtomicBool) {
    let probe = Probe { leader: node.id.0 };
    loop {
        match peer_requests::send(node, follower, &probe).await {
            Ok(PeerResponse { value: true, .. }) | Err(PeerError::Unsupported) => return,
            Ok(_) => has_responded.store(true, Ordering::Relaxed),
            Err(_) => {}
        }
        sleep(RETRY_INTERVAL).await;
    }
}

async fn finishes_within(limit: Duration, work: impl Future<Output = ()>) -> bool {
    let mut work = std::pin::pin!(work);
    for _ in 0..STEPS {
        if tokio::time::timeout(limit / STEPS, &mut work).await.is_ok() {
            return true;
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_pause_of_the_leader_does_not_count_against_the_follower() {
        let limit = Duration::from_secs(2);
        assert!(!finishes_within(limit, sleep(limit * 2)).await);
        let probe = finishes_within(limit, sleep(limit * 5 + limit / 2));
        assert!(tokio::join!(probe, tokio::time::advance(limit * 5)).0);
    }
}
