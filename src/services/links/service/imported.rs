//! Restores the replication factor of imported topics. An import fills a single broker; as more brokers join, each topic gets as many
//! replicas as it had in Kafka.
//!
//! One node adds the replicas, a few partitions at a time, as for internal topics. A topic that has reached its replication factor is not
//! changed again.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use super::submit;
use dohle_controller::balance::coordinators::missing_copies;
use dohle_controller::image::MetadataImage;
use dohle_controller::links::LinkCommand;
use dohle_links_logic::link_lifecycle::is_coordinator;
use dohle_node::Node;

const POLL_INTERVAL: Duration = Duration::from_millis(250);

pub(super) async fn run(node: Arc<Node>) {
    let mut seen = None;
    loop {
        sleep(POLL_INTERVAL).await;
        let image = node.metadata();
        let is_new = seen != Some(image.applied());
        if !is_new || image.brokers().count() < 2 || !is_coordinator(&image, node.id) {
            continue;
        }
        match check_import(&node, &image).await {
            Ok(()) => seen = Some(image.applied()),
            Err(error) => {
                dohle_base::debug!(%error, "cannot add replicas to imported topics at the moment")
            }
        }
    }
}

async fn check_import(node: &Node, image: &MetadataImage) -> Result<(), String> {
    let wanted: Vec<(&str, i16)> = image.links().wanted_copies().collect();
    let max_moves = node.config().auto_rebalance_partitions_at_once;
    if let Some(command) = missing_copies(image, &wanted, usize::try_from(max_moves).unwrap_or(1)) {
        let submitted = node.submit(command).await;
        submitted.map_err(|error| error.to_string())?;
    }
    for (name, count) in wanted {
        if has_copies(image, name, count) {
            submit(node, LinkCommand::HasCopies(name.to_owned())).await?;
        }
    }
    Ok(())
}

fn has_copies(image: &MetadataImage, name: &str, count: i16) -> bool {
    let count = usize::try_from(count).unwrap_or(0);
    let mut states = image.topic(name).into_iter().flat_map(|t| t.partitions());
    states.all(|(_, state)| !state.is_reassigned() && state.replicas.len() >= count)
}
