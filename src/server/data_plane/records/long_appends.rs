//! Finds the produce requests whose batches take long to decompress or recompress, and limits how many of them run at once.

use std::time::Duration;

use crate::RequestContext;
use dohle_host::long_work;
use dohle_host::sharing::{Application, Permit};
use dohle_protocol::produce::ProduceRequest;
use dohle_protocol::record_batch::BatchHeader;
use dohle_protocol::validation_cost;

/// Shorter work stays on the network thread. A change of threads costs about a twentieth of this.
const LONG: Duration = Duration::from_millis(1);
/// No codec needs that long for a smaller request, except at levels that are meant for archives.
const SMALL_REQUEST_BYTES: usize = 2048;

#[derive(Debug, Default)]
pub(super) struct CodecWork {
    pub(super) is_long: bool,
    /// Batches are recompressed one at a time, so this is the largest need.
    pub(super) compressor_bytes: usize,
}

pub(super) fn estimate(ctx: &RequestContext, request: &ProduceRequest, bytes: usize) -> CodecWork {
    if bytes < SMALL_REQUEST_BYTES {
        return CodecWork::default();
    }
    let mut compressor_bytes = 0;
    let (image, mut cost) = (ctx.node.peek_metadata(), Duration::ZERO);
    for topic in &request.topics {
        let by_id = image.topic_by_id(topic.topic_id);
        let name = by_id.map_or(topic.name.as_str(), |topic| &topic.name);
        let mut batches = topic.partitions.iter();
        let local = batches.find_map(|batch| ctx.node.partition_by_name(name, batch.index).ok());
        let stored = local.and_then(|partition| partition.stored_codec());
        let batches = topic.partitions.iter();
        for batch in batches.filter_map(|batch| batch.records.as_deref()) {
            if let Ok(Ok(codec)) = BatchHeader::parse(batch).map(|header| header.compression()) {
                cost += validation_cost::estimate(batch.len(), codec, stored);
                compressor_bytes =
                    compressor_bytes.max(validation_cost::compressor_bytes(codec, stored));
            }
        }
    }
    CodecWork {
        is_long: cost >= LONG,
        compressor_bytes,
    }
}

/// Waits for a processor. No later request of the connection starts meanwhile. The caller must append before it awaits anything else.
pub(super) async fn take_turn(ctx: &RequestContext) -> Permit {
    let _unsettled = ctx.unsettled.hold();
    long_work::codec_turn(Application::current()).await
}
