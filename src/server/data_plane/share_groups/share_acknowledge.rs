//! ShareAcknowledge (79), versions 1–2 (KIP-932): a share group member acknowledges its records.
//!
//! v2 can renew acquisition locks (KIP-1222). The response is sent once all changes are stored. The final request of a session releases
//! the records that the member still holds. Matches Apache Kafka 4.4.0.

use bytes::Bytes;
use kafka_protocol::messages::BrokerId;

use super::share_acks::{AckSender, Batch, acknowledge, check, lock_ms};
use crate::codec::serve_message;
use crate::groups::group_text::wire;
use crate::{RequestContext, ServedRequest};
use dohle_base::error::ErrorCode;
use dohle_base::types::{PartitionId, TopicId};
use dohle_group::share::session::{FINAL_EPOCH, Place, SessionKey};
use dohle_protocol::messages::share_acknowledge_response::{
    LeaderIdAndEpoch, NodeEndpoint, PartitionData, ShareAcknowledgeTopicResponse,
};
use dohle_protocol::messages::{ShareAcknowledgeRequest, ShareAcknowledgeResponse};

pub fn start(ctx: RequestContext, body: Bytes) -> ServedRequest {
    serve_message(ctx, body, handle)
}

pub async fn handle(
    ctx: RequestContext,
    request: ShareAcknowledgeRequest,
) -> ShareAcknowledgeResponse {
    match serve(&ctx, request).await {
        Ok(response) => response,
        Err(error) => ShareAcknowledgeResponse {
            error_code: error.code(),
            ..ShareAcknowledgeResponse::default()
        },
    }
}

pub fn advance_session(
    ctx: &RequestContext,
    request: &ShareAcknowledgeRequest,
) -> Result<SessionKey, ErrorCode> {
    let (group, member) = check(ctx, request.group_id.as_deref(), request.member_id.as_ref())?;
    let (key, epoch) = (SessionKey { group, member }, request.share_session_epoch);
    ctx.node.shares.sessions.lock().step_on(&key, epoch)?;
    Ok(key)
}

async fn serve(
    ctx: &RequestContext,
    request: ShareAcknowledgeRequest,
) -> Result<ShareAcknowledgeResponse, ErrorCode> {
    let key = advance_session(ctx, &request)?;
    let epoch = request.share_session_epoch;
    let sender = AckSender {
        group: &key.group,
        member: &key.member,
        renews: request.is_renew_ack,
    };
    let answers = acknowledge(ctx, &sender, acknowledgements(request)).await;
    if epoch == FINAL_EPOCH {
        ctx.node.shares.close(&ctx.node, &key);
    }
    let lock_ms = lock_ms(ctx, &key.group);
    let mut response = ShareAcknowledgeResponse::default();
    if ctx.version >= 2 {
        response.acquisition_lock_timeout_ms = lock_ms;
    }
    for ((topic, index), answer) in answers {
        let mut partition = PartitionData {
            partition_index: index,
            error_code: answer.error.code(),
            error_message: answer.message.map(wire),
            ..PartitionData::default()
        };
        if answer.error == ErrorCode::NotLeaderOrFollower
            && let Some((leader, endpoint)) = ctx.real_leader(topic, PartitionId(index))
        {
            partition.current_leader = LeaderIdAndEpoch {
                leader_id: leader.leader_id.0,
                leader_epoch: leader.leader_epoch.0,
                ..LeaderIdAndEpoch::default()
            };
            let node_id = BrokerId(leader.leader_id.0);
            if let Some(endpoint) = endpoint
                && response
                    .node_endpoints
                    .iter()
                    .all(|known| known.node_id != node_id)
            {
                response.node_endpoints.push(NodeEndpoint {
                    node_id,
                    host: endpoint.host,
                    port: endpoint.port,
                    rack: endpoint.rack,
                    ..NodeEndpoint::default()
                });
            }
        }
        match response.responses.last_mut() {
            Some(last) if last.topic_id == topic.0 => last.partitions.push(partition),
            _ => response.responses.push(ShareAcknowledgeTopicResponse {
                topic_id: topic.0,
                partitions: vec![partition],
                ..ShareAcknowledgeTopicResponse::default()
            }),
        }
    }
    Ok(response)
}

fn acknowledgements(request: ShareAcknowledgeRequest) -> Vec<(Place, Vec<Batch>)> {
    let topics = request.topics.into_iter();
    let acks = topics.flat_map(|topic| {
        let id = TopicId(topic.topic_id);
        topic.partitions.into_iter().map(move |partition| {
            let batches = partition.acknowledgement_batches.into_iter();
            let batches = batches.map(|batch| {
                (
                    batch.first_offset,
                    batch.last_offset,
                    batch.acknowledge_types,
                )
            });
            ((id, partition.partition_index), batches.collect())
        })
    });
    acks.collect()
}
