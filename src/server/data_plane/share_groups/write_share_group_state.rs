//! WriteShareGroupState (85), versions 0–1 (KIP-932): a partition leader stores a group's record states with the share coordinator.
//!
//! v1 adds the number of completed records, for computing lag (KIP-1226). Matches Apache Kafka 4.4.0.

use bytes::Bytes;

use super::share_states::{error_of, submit_all};
use crate::codec::serve_message;
use crate::groups::group_text::wire;
use crate::{RequestContext, ServedRequest};
use dohle_base::types::TopicId;
use dohle_group::share::coordinator::{StateOperation, Write};
use dohle_group::share::partition::{DeliveryState, StateBatch};
use dohle_protocol::messages::write_share_group_state_request::PartitionData;
use dohle_protocol::messages::write_share_group_state_response::{
    PartitionResult, WriteStateResult,
};
use dohle_protocol::messages::{WriteShareGroupStateRequest, WriteShareGroupStateResponse};

pub fn start(ctx: RequestContext, body: Bytes) -> ServedRequest {
    serve_message(ctx, body, handle)
}

pub async fn handle(
    ctx: RequestContext,
    request: WriteShareGroupStateRequest,
) -> WriteShareGroupStateResponse {
    let topics = request.topics.iter().map(|topic| {
        let partitions = topic.partitions.iter();
        let partitions =
            partitions.map(|entry| (entry.partition, StateOperation::Write(written(entry))));
        (TopicId(topic.topic_id), partitions.collect())
    });
    let answers = submit_all(&ctx, &request.group_id, topics.collect()).await;
    let results = answers.into_iter().map(|(topic, partitions)| {
        let partitions = partitions.into_iter().map(|(partition, reply)| {
            let (error_code, message) = error_of(&reply);
            PartitionResult {
                partition,
                error_code,
                error_message: message.map(wire),
                ..PartitionResult::default()
            }
        });
        WriteStateResult {
            topic_id: topic.0,
            partitions: partitions.collect(),
            ..WriteStateResult::default()
        }
    });
    WriteShareGroupStateResponse {
        results: results.collect(),
        ..WriteShareGroupStateResponse::default()
    }
}

fn written(partition: &PartitionData) -> Write {
    let batches = partition.state_batches.iter().map(|batch| StateBatch {
        first: batch.first_offset,
        last: batch.last_offset,
        // Records in a state that dohle does not store are redelivered.
        state: DeliveryState::from_code(batch.delivery_state).unwrap_or(DeliveryState::Available),
        deliveries: batch.delivery_count,
    });
    Write {
        state_epoch: partition.state_epoch,
        leader_epoch: partition.leader_epoch,
        start_offset: partition.start_offset,
        complete: partition.delivery_complete_count,
        batches: batches.collect(),
    }
}
