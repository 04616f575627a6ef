//! AddOffsetsToTxn (25), versions 0–4: prepares a transaction for committing a group's offsets (KIP-98).
//!
//! Adds the group's `__consumer_offsets` partition to the transaction. v2 adds PRODUCER_FENCED; v3 is flexible; v4 adds
//! TRANSACTION_ABORTABLE. KIP-890 clients do not send this request, because TxnOffsetCommit adds the partition.

use std::sync::Arc;

use bytes::Bytes;
use kafka_protocol::messages::{AddOffsetsToTxnRequest, AddOffsetsToTxnResponse};

use super::txn_text::{fenced_before, transactional_id};
use crate::codec::serve_message;
use crate::{RequestContext, ServedRequest};
use dohle_base::error::ErrorCode;
use dohle_base::types::{ProducerEpoch, ProducerId, TopicPartition};
use dohle_controller::topics::CONSUMER_OFFSETS;
use dohle_security::{Operation, ResourceType};
use dohle_txn::command::{AddPartitions, Request};

pub fn start(ctx: RequestContext, body: Bytes) -> ServedRequest {
    serve_message(ctx, body, handle)
}

pub async fn handle(
    ctx: RequestContext,
    request: AddOffsetsToTxnRequest,
) -> AddOffsetsToTxnResponse {
    let error = add(&ctx, &request).await.err().unwrap_or(ErrorCode::None);
    let error = fenced_before(2, ctx.version, error);
    AddOffsetsToTxnResponse::default().with_error_code(error.code())
}

async fn add(ctx: &RequestContext, request: &AddOffsetsToTxnRequest) -> Result<(), ErrorCode> {
    let (name, group) = (&request.transactional_id, &request.group_id);
    if !ctx.authorize(Operation::Write, ResourceType::TransactionalId, name) {
        return Err(ErrorCode::TransactionalIdAuthorizationFailed);
    }
    if !ctx.authorize(Operation::Read, ResourceType::Group, group) {
        return Err(ErrorCode::GroupAuthorizationFailed);
    }
    let id = transactional_id(name)?;
    let offsets = TopicPartition {
        topic: CONSUMER_OFFSETS.into(),
        partition: ctx.node.groups.partition_of(group),
    };
    let add = Request::AddPartitions(AddPartitions {
        transactional_id: Arc::clone(&id),
        producer_id: ProducerId(request.producer_id.0),
        epoch: ProducerEpoch(request.producer_epoch),
        partitions: [offsets].into(),
        client_version: 0,
        verify_only: false,
    });
    ctx.node.transactions.request(&id, add).await.map(|_| ())
}
