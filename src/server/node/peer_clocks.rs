//! A task that reads the clocks of the active controller and of a few brokers, for this node's `DeletionClock`. It logs when this node's clock disagrees.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::Node;
use crate::hooks::Hooks;
use crate::peer_requests::{self, PeerError, PeerHandler, PeerRequest, PeerResponse};
use dohle_base::cold::join_all;
use dohle_base::state_machine::Now;
use dohle_base::types::{NodeId, TimestampMs};
use dohle_host::clock::{clock_with_sleep, wall_clock};
use dohle_partition_logic::clock_check::TOLERANCE_MS;

const INTERVAL: Duration = Duration::from_secs(5);
/// The interval while this node's clock is unconfirmed.
const SHORT_INTERVAL: Duration = Duration::from_millis(500);
/// A slower response would make a correct clock look late.
const TIMEOUT: Duration = Duration::from_millis(TOLERANCE_MS.unsigned_abs() / 2);
const MAX_BROKERS: usize = 3;

/// The response is the receiver's wall clock, in milliseconds.
#[derive(Serialize, Deserialize)]
struct ReadClock;

impl PeerRequest for ReadClock {
    const NAME: &'static str = "node.clock";
    type Response = i64;
}

impl PeerHandler for ReadClock {
    type Request = Self;

    fn handle(self: Arc<Self>, _: Arc<Node>, _: Self) -> BoxFuture<'static, PeerResponse<i64>> {
        Box::pin(async { wall_clock().0.into() })
    }
}

pub fn register_handler(hooks: &mut Hooks) {
    hooks.on_peer_request(Arc::new(ReadClock));
}

enum Reading {
    Time(NodeId, Now),
    /// There is no node to ask, or the node runs a release that does not report its time.
    Unavailable,
    /// A later attempt may succeed.
    Missing,
}

impl Reading {
    fn received(from: NodeId, wall: TimestampMs) -> Self {
        let tick = clock_with_sleep();
        Self::Time(from, Now { wall, tick })
    }
}

/// Runs until shutdown.
pub async fn run(node: Arc<Node>, mut shutdown: watch::Receiver<bool>) {
    let clock = node.partitions.deletion_clock();
    let comparisons = async {
        let mut has_warned = false;
        loop {
            read_peers(&node).await;
            match clock.report() {
                Some(found) if !has_warned => {
                    has_warned = true;
                    dohle_base::warn!(
                        ahead_ms = ?found.ahead_ms, ahead_of_nodes_ms = ?found.ahead_of_nodes_ms,
                        "the system clock has jumped, or no other node agrees with it; deletion by age may be delayed. Check the time synchronization before you restart this node"
                    );
                }
                None if std::mem::take(&mut has_warned) => {
                    dohle_base::info!("the system clock is confirmed again");
                }
                _ => {}
            }
            let is_confirmed = clock.now().is_confirmed;
            sleep(if is_confirmed {
                INTERVAL
            } else {
                SHORT_INTERVAL
            })
            .await;
        }
    };
    tokio::select! {
        () = comparisons => {}
        _ = shutdown.wait_for(|stopping| *stopping) => {}
    }
}

async fn read_peers(node: &Node) {
    let brokers = join_all(
        next_brokers(node)
            .into_iter()
            .map(|id| read_broker(node, id)),
    );
    let (mut readings, controller) = tokio::join!(brokers, read_controller(node));
    readings.push(controller);
    let (mut times, mut is_unavailable) = (Vec::new(), false);
    for reading in readings {
        match reading {
            Reading::Time(from, at) => times.push((from, at)),
            Reading::Unavailable => is_unavailable = true,
            Reading::Missing => {}
        }
    }
    let clock = node.partitions.deletion_clock();
    if times.is_empty() && is_unavailable {
        clock.start_alone();
    }
    clock.on_readings(times);
}

/// The active brokers that follow this one by id, in a ring. A dedicated controller asks none.
fn next_brokers(node: &Node) -> Vec<NodeId> {
    let image = node.metadata();
    if image.broker(node.id).is_none() {
        return Vec::new();
    }
    let ids = image.brokers().map(|broker| broker.id);
    let mut ids: Vec<_> = ids
        .filter(|id| *id != node.id && image.is_active(*id))
        .collect();
    ids.sort_unstable_by_key(|id| (*id < node.id, *id));
    ids.truncate(MAX_BROKERS);
    ids
}

async fn read_broker(node: &Node, id: NodeId) -> Reading {
    match timeout(TIMEOUT, peer_requests::send(node, id, &ReadClock)).await {
        Ok(Ok(response)) => Reading::received(id, TimestampMs(response.value)),
        Ok(Err(PeerError::Unsupported)) => Reading::Unavailable,
        Ok(Err(PeerError::Connection(_))) | Err(_) => Reading::Missing,
    }
}

async fn read_controller(node: &Node) -> Reading {
    let Ok(Ok((quorum, wall))) = timeout(TIMEOUT, node.metadata.quorum_and_clock()).await else {
        return Reading::Missing;
    };
    if quorum.leader != node.id {
        return wall.map_or(Reading::Unavailable, |wall| {
            Reading::received(quorum.leader, wall)
        });
    }
    // The active controller can ask only brokers. A dedicated one deletes no records, so it needs no witness.
    let image = node.metadata();
    let is_dedicated = node.config().process_roles == ["controller"];
    match is_dedicated || image.brokers().all(|broker| broker.id == node.id) {
        true => Reading::Unavailable,
        false => Reading::Missing,
    }
}
