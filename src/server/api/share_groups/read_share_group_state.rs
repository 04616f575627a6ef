//! ReadShareGroupState (84), version 0 (KIP-932): a partition's new leader reads a group's state from the share coordinator. This fences
//! writes from earlier leaders. Matches Apache Kafka 4.4.0.

use kafka_protocol::messages::read_share_group_state_response::{
    PartitionResult, ReadStateResult, StateBatch,
};
use kafka_protocol::messages::{ReadShareGroupStateRequest, ReadShareGroupStateResponse};

use dohle_base::types::TopicId;
use dohle_data_plane::RequestContext;
use dohle_data_plane::groups::group_text::wire;
use dohle_data_plane::share_groups::share_states::{error_of, submit_all};
use dohle_group::share::coordinator::{Answer, StateOperation};

pub(crate) async fn handle(
    ctx: RequestContext,
    request: ReadShareGroupStateRequest,
) -> ReadShareGroupStateResponse {
    let topics = request.topics.iter().map(|topic| {
        let partitions = topic.partitions.iter().map(|entry| {
            let leader_epoch = entry.leader_epoch;
            (entry.partition, StateOperation::Read { leader_epoch })
        });
        (TopicId(topic.topic_id), partitions.collect())
    });
    let answers = submit_all(&ctx, &request.group_id, topics.collect()).await;
    let results = answers.into_iter().map(|(topic, partitions)| {
        let partitions = partitions.into_iter().map(|(partition, reply)| {
            let (code, message) = error_of(&reply);
            let result = PartitionResult::default()
                .with_partition(partition)
                .with_error_code(code)
                .with_error_message(message.map(wire));
            let Ok(Answer::State(state)) = reply else {
                return result;
            };
            let batches = state.batches.iter().map(|batch| {
                StateBatch::default()
                    .with_first_offset(batch.first)
                    .with_last_offset(batch.last)
                    .with_delivery_state(batch.state.code())
                    .with_delivery_count(batch.deliveries)
            });
            result
                .with_state_epoch(state.state_epoch)
                .with_start_offset(state.start_offset)
                .with_state_batches(batches.collect())
        });
        ReadStateResult::default()
            .with_topic_id(topic.0)
            .with_partitions(partitions.collect())
    });
    ReadShareGroupStateResponse::default().with_results(results.collect())
}
