//! Delays the start of a cluster's only voter until every other broker has connected or been fenced. After `dohle standalone`, every
//! node waits until the other brokers have registered again or been fenced.
//!
//! The node may have started from a copy of another cluster's disk. Its metadata then has the addresses of that cluster's brokers, and a client that
//! received them would produce to the original instead of the copy. Fenced brokers are not advertised.
//!
//! The brokers are not simply fenced at once: if they do belong to this cluster, they may have records that this node lacks, and must keep their leadership.

use std::time::{Duration, Instant};

use dohle_base::types::NodeId;
use dohle_controller::MetadataImage;
use dohle_metadata_driver::zab_peer::MetadataHandle;
use dohle_zab::standalone::is_leap;
use dohle_zab::{Role, Status};

const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The controller fences a broker after one session timeout. The rest is a margin for a slow disk.
const MAX_SESSION_TIMEOUTS: u32 = 3;

pub(crate) async fn wait(metadata: &MetadataHandle, session_timeout: Duration) {
    let (started, mut is_logged) = (Instant::now(), false);
    while started.elapsed() < session_timeout * MAX_SESSION_TIMEOUTS
        && let Ok(status) = metadata.status().await
    {
        let brokers = absent(&metadata.image(), &status);
        if brokers.is_empty() {
            return;
        }
        if !is_logged && started.elapsed() > session_timeout / 2 {
            let brokers: Vec<i32> = brokers.iter().map(|broker| broker.0).collect();
            dohle_base::info!(
                ?brokers,
                "waiting up to broker.session.timeout.ms for brokers to connect"
            );
            is_logged = true;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// The unfenced brokers whose registered addresses may belong to another cluster.
fn absent(image: &MetadataImage, status: &Status) -> Vec<NodeId> {
    let is_only_voter = status.role == Role::Leader && status.voters.len() <= 1;
    let is_connected =
        |id| id == status.node || status.learners.iter().any(|learner| learner.node == id);
    let advertised = image.brokers().filter(|broker| !broker.fenced);
    advertised
        .filter(|broker| {
            // The broker registered before `dohle standalone`, so a connected node with its id is a new one, with another address.
            is_leap(broker.epoch.epoch(), status.current_epoch)
                || is_only_voter && !is_connected(broker.id)
        })
        .map(|broker| broker.id)
        .collect()
}
