//! Logs cluster events, which `controller::cluster_events` derives by comparing metadata images taken one second apart.
//!
//! All nodes have the same metadata, so only the ensemble leader logs these events. Each node logs its local events, such as losing the
//! quorum or truncating a log, elsewhere.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;

use crate::node::Node;
use dohle_controller::cluster_events;
use dohle_host::task::spawn_blocking;

const POLL_INTERVAL: Duration = Duration::from_secs(1);

pub async fn run(node: Arc<Node>, mut shutdown: watch::Receiver<bool>) {
    let mut before = node.metadata();
    loop {
        tokio::select! {
            () = tokio::time::sleep(POLL_INTERVAL) => {}
            // A dropped sender also means shutdown.
            _ = shutdown.wait_for(|stopping| *stopping) => return,
        }
        let unclean = node.partitions.isr_changes().take_unclean();
        if !unclean.is_empty() {
            dohle_base::warn!(
                "this broker leads {unclean} after an unclean election; records that only the previous leader had are lost"
            );
        }
        let after = node.metadata();
        if after.shows_the_same_as(&before) {
            continue;
        }
        let was = std::mem::replace(&mut before, Arc::clone(&after));
        if node.controller_id() != node.id {
            continue;
        }
        let events = spawn_blocking(move || cluster_events::between(&was, &after));
        for event in events.await.unwrap_or_default() {
            match event.is_trouble {
                true => dohle_base::warn!("{}", event.text),
                false => dohle_base::info!("{}", event.text),
            }
        }
    }
}
