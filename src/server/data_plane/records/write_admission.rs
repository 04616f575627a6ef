//! Makes a large produce request with `acks=all` wait for room in the write window of its disk (`partitions/driver/storage/write_window.rs`).

use std::sync::Arc;

use crate::RequestContext;
use dohle_host::sharing::Application;
use dohle_partition_driver::partition::Partition;
use dohle_partition_driver::storage::write_window::WritePermit;
use dohle_protocol::produce::ProduceRequest;

/// The size from which a request or a batch is large.
pub(super) const LARGE_BYTES: usize = 64 * 1024;
/// Small batches count with this fraction of their size. They need a longer queue, in which they add up to writes that can skip the journal.
const SMALL_BATCH_DIVISOR: usize = 16;
/// First writes to this many new logs bypass the window. They wait for file creation, and would close the window for seconds.
const MANY_BATCHES: usize = 128;

/// The partition of the largest batch stands for the whole request. No later request of the connection starts during the wait.
pub(super) async fn acquire(
    ctx: &RequestContext,
    request: &ProduceRequest,
) -> Option<(Arc<Partition>, WritePermit)> {
    if ctx.principal.is_server() || ctx.activity.forwarding.is_active() {
        return None;
    }
    let (partition, bytes) = weigh(ctx, request)?;
    let _unsettled = ctx.unsettled.hold();
    let permit = partition
        .write_window()?
        .acquire(Application::current(), bytes)
        .await?;
    Some((partition, permit))
}

fn weigh(ctx: &RequestContext, request: &ProduceRequest) -> Option<(Arc<Partition>, usize)> {
    let batches = request.topics.iter().flat_map(|topic| {
        let partitions = topic.partitions.iter();
        partitions
            .filter_map(move |batch| Some((topic, batch.index, batch.records.as_ref()?.len())))
    });
    let (topic, index, _) = batches.clone().max_by_key(|(.., bytes)| *bytes)?;
    let image = ctx.node.peek_metadata();
    let by_id = image.topic_by_id(topic.topic_id);
    let name = by_id.map_or(topic.name.as_str(), |topic| &topic.name);
    let partition = ctx.node.partition_by_name(name, index).ok()?;
    if batches.clone().count() >= MANY_BATCHES && partition.may_delay_flush() {
        return None;
    }
    let weights = batches.map(|(.., bytes)| match bytes {
        LARGE_BYTES.. => bytes,
        _ => bytes / SMALL_BATCH_DIVISOR,
    });
    Some((partition, weights.sum()))
}
