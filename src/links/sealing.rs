//! A partition leader's final steps after a promotion: aborts the transactions that the source cluster left open, and reports the offset at
//! which this cluster's own records start.
//!
//! Both steps remain to be done after a promotion that did not wait (`--as-it-is`). Neither needs the source cluster.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use super::submit;
use dohle_base::types::{LeaderEpoch, PartitionId, TopicId};
use dohle_controller::image::MetadataImage;
use dohle_controller::links::{LinkCommand, MirrorState, OwnFrom};
use dohle_runtime::Node;

const LOOK_EVERY: Duration = Duration::from_millis(100);

/// Partitions that need nothing more, each with the epoch under which it is led here.
type Sealed = HashSet<(TopicId, PartitionId, LeaderEpoch)>;

/// The task's life.
pub(super) async fn run(node: Arc<Node>) {
    let mut sealed = Sealed::new();
    let mut done_with = None;
    loop {
        let image = node.metadata();
        if done_with != Some(image.applied()) && seal(&node, &image, &mut sealed).await {
            done_with = Some(image.applied());
        }
        sleep(LOOK_EVERY).await;
    }
}

/// Whether nothing is left.
async fn seal(node: &Node, image: &MetadataImage, sealed: &mut Sealed) -> bool {
    let before = std::mem::take(sealed);
    let mut is_done = true;
    let mut found = Vec::new();
    for link in image.links().links() {
        for linked in image.links().topics_of(&link.name) {
            let topic = image.topic(&linked.name);
            let Some(topic) = topic.filter(|_| linked.state == MirrorState::Own) else {
                continue;
            };
            let mut offsets = Vec::new();
            for ((index, state), last) in topic.partitions().zip(&linked.last_epochs) {
                let key = (topic.id, index, state.leader_epoch);
                if state.leader != node.id {
                    continue;
                }
                if before.contains(&key) {
                    sealed.insert(key);
                    continue;
                }
                let partition = node.partitions.by_id(topic.id, index).ok();
                match partition.and_then(|partition| partition.seal(*last, node.now())) {
                    None => is_done = false,
                    Some(own) if linked.own_from(index).is_none() => offsets.push((index, own.0)),
                    Some(_) => sealed.extend([key]),
                }
            }
            if !offsets.is_empty() {
                let topic = linked.name.clone();
                found.push(OwnFrom { topic, offsets });
            }
        }
    }
    for found in found {
        is_done &= submit(node, LinkCommand::OwnFrom(found)).await.is_ok();
    }
    is_done
}
