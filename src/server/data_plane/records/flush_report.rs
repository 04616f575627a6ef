//! A follower's flush report (`common/protocol/durable_offsets.rs`): applies its durable offsets to the partitions that this broker leads.
//!
//! A report is not a Kafka API. It has no response, and is applied while the follower's fetch is still waiting. An empty report ends that wait.

use crate::{RequestContext, RequestError};
use dohle_host::long_work;
use dohle_partition_logic::replicas::Durable;
use dohle_protocol::durable_offsets::{DurableOffsets, FlushReport, REPORT_KEY};
use dohle_security::Operation;

/// Applies a report, given its frame without the length. An error closes the connection.
pub fn apply_flush_report(ctx: &RequestContext, frame: &[u8]) -> Result<(), RequestError> {
    if ctx.authorize_cluster(Operation::ClusterAction).is_err() {
        return Err(RequestError::UnknownApi { key: REPORT_KEY });
    }
    let report = FlushReport::parse(frame).map_err(|error| RequestError::Decode {
        api: "FlushReport",
        version: 0,
        reason: error.to_string(),
    })?;
    let DurableOffsets { fetch, offsets } = report.durable;
    if offsets.is_empty() {
        ctx.activity.fetch_interrupt.interrupt(fetch);
    }
    long_work::for_partitions(offsets.len(), || {
        for ((topic_id, index), offset) in offsets {
            // Skip a partition that is not on this broker. The follower's fetch gets the error for it.
            if let Ok(partition) = ctx.node.partition_by_id(topic_id, index) {
                partition.on_flush_report(report.follower, Durable { fetch, offset });
            }
        }
    });
    Ok(())
}
