//! ReadShareGroupStateSummary (87), versions 0–1 (KIP-932): a share group's progress in a partition, without per-record state.
//!
//! v1 adds the number of completed records, for computing lag (KIP-1226). Matches Apache Kafka 4.4.0.

use dohle_base::types::TopicId;
use dohle_data_plane::RequestContext;
use dohle_data_plane::groups::group_text::wire;
use dohle_data_plane::share_groups::share_states::{error_of, submit_all};
use dohle_group::share::coordinator::{Answer, StateOperation};
use dohle_protocol::messages::read_share_group_state_summary_response::{
    PartitionResult, ReadStateSummaryResult,
};
use dohle_protocol::messages::{
    ReadShareGroupStateSummaryRequest, ReadShareGroupStateSummaryResponse,
};

pub(crate) async fn handle(
    ctx: RequestContext,
    request: ReadShareGroupStateSummaryRequest,
) -> ReadShareGroupStateSummaryResponse {
    let topics = request.topics.iter().map(|topic| {
        let partitions = topic.partitions.iter();
        let partitions = partitions.map(|entry| (entry.partition, StateOperation::Summary));
        (TopicId(topic.topic_id), partitions.collect())
    });
    let answers = submit_all(&ctx, &request.group_id, topics.collect()).await;
    let results = answers.into_iter().map(|(topic, partitions)| {
        let partitions = partitions.into_iter().map(|(partition, reply)| {
            let (error_code, message) = error_of(&reply);
            let mut result = PartitionResult {
                partition,
                error_code,
                error_message: message.map(wire),
                ..PartitionResult::default()
            };
            if let Ok(Answer::Summary(summary)) = reply {
                result.state_epoch = summary.state_epoch;
                result.leader_epoch = summary.leader_epoch;
                result.start_offset = summary.start_offset;
                result.delivery_complete_count = summary.complete;
            }
            result
        });
        ReadStateSummaryResult {
            topic_id: topic.0,
            partitions: partitions.collect(),
            ..ReadStateSummaryResult::default()
        }
    });
    ReadShareGroupStateSummaryResponse {
        results: results.collect(),
        ..ReadShareGroupStateSummaryResponse::default()
    }
}
