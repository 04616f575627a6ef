//! InitProducerId (22), versions 0–5: assigns an id to an idempotent producer (KIP-98), or a new epoch to a transactional one.
//!
//! v2 is flexible; v3 lets a producer send its previous id and epoch (KIP-360); v4 adds PRODUCER_FENCED. The previous id matters only
//! for transactional producers: as in Kafka, a producer without a transactional id always gets a new id.
//!
//! With dohle's `ABORT_TAG`, the request only aborts one transaction, and returns no producer id.

use kafka_protocol::messages::{
    InitProducerIdRequest, InitProducerIdResponse, ProducerId as WireProducerId,
};

use dohle_base::error::ErrorCode;
use dohle_base::types::{ProducerEpoch, ProducerId, TimestampMs};
use dohle_client::ABORT_TAG;
use dohle_data_plane::RequestContext;
use dohle_data_plane::transactions::txn_text::{fenced_before, transactional_id};
use dohle_security::authorizer::CLUSTER;
use dohle_security::{Operation, ResourceType};
use dohle_txn::command::{Answer, InitProducerId};

pub(crate) async fn handle(
    ctx: RequestContext,
    request: InitProducerIdRequest,
) -> InitProducerIdResponse {
    match init(&ctx, &request).await {
        Ok((id, epoch)) => InitProducerIdResponse::default()
            .with_producer_id(WireProducerId(id.0))
            .with_producer_epoch(epoch.0),
        Err(code) => InitProducerIdResponse::default()
            .with_error_code(fenced_before(4, ctx.version, code).code())
            .with_producer_id(WireProducerId(-1))
            .with_producer_epoch(-1),
    }
}

async fn init(
    ctx: &RequestContext,
    request: &InitProducerIdRequest,
) -> Result<(ProducerId, ProducerEpoch), ErrorCode> {
    if let Some(id) = &request.transactional_id {
        if !ctx.authorize(Operation::Write, ResourceType::TransactionalId, id) {
            return Err(ErrorCode::TransactionalIdAuthorizationFailed);
        }
    } else if !may_write_idempotently(ctx) {
        return Err(ErrorCode::ClusterAuthorizationFailed);
    }
    let (id, epoch) = (request.producer_id.0, request.producer_epoch);
    if (id == -1) != (epoch == -1) {
        return Err(ErrorCode::InvalidRequest);
    }
    let Some(name) = &request.transactional_id else {
        let id = ctx.node.generate_producer_id().await?;
        return Ok((id, ProducerEpoch(0)));
    };
    if let Some(tag) = request.unknown_tagged_fields.get(&ABORT_TAG) {
        let bytes = tag.first_chunk::<8>().ok_or(ErrorCode::InvalidRequest)?;
        let started = TimestampMs(i64::from_be_bytes(*bytes));
        ctx.node
            .transactions
            .abort(&transactional_id(name)?, started)
            .await?;
        return Ok((ProducerId::NONE, ProducerEpoch::NONE));
    }
    let init = InitProducerId {
        transactional_id: transactional_id(name)?,
        timeout_ms: request.transaction_timeout_ms,
        expected: (id != -1).then_some((ProducerId(id), ProducerEpoch(epoch))),
        fresh_id: None,
    };
    match ctx
        .node
        .txn_context
        .init_transactional_producer(ctx.sender(), init)
        .await?
    {
        Answer::Producer(id, epoch) => Ok((id, epoch)),
        _ => Err(ErrorCode::UnknownServerError),
    }
}

/// A client that may write to any topic may also write idempotently (KIP-679).
fn may_write_idempotently(ctx: &RequestContext) -> bool {
    ctx.may_with_any(Operation::Write, ResourceType::Topic)
        || ctx.authorize(Operation::IdempotentWrite, ResourceType::Cluster, CLUSTER)
}
