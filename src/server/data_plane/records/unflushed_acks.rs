//! Waits until the end offsets of a request's partitions include the records that were acknowledged before their flush.

use std::collections::HashSet;

use crate::RequestContext;
use dohle_base::types::PartitionId;

/// Returns the partitions whose disk has stalled.
pub async fn wait<'a>(
    ctx: &RequestContext,
    named: &[(&'a str, PartitionId)],
) -> HashSet<(&'a str, PartitionId)> {
    let (mut flushes, mut stalled) = (Vec::new(), HashSet::new());
    for &(topic, index) in named {
        if let Ok(partition) = ctx.node.partition_by_name(topic, index)
            && let Some(flush) = partition.flush_of_acks()
        {
            flushes.push(((topic, index), flush));
        }
    }
    for (name, flush) in flushes {
        if !flush.await {
            stalled.insert(name);
        }
    }
    stalled
}
