//! AlterClientQuotas (49), versions 0–1 (KIP-546): sets and removes quotas for users, client ids and IP addresses.
//!
//! v1 is flexible. Matches Apache Kafka 4.4.0, except that an IP entity must be a literal address: host names are not resolved.

use kafka_protocol::messages::alter_client_quotas_request::EntryData as Wanted;
use kafka_protocol::messages::alter_client_quotas_response::{EntityData, EntryData};
use kafka_protocol::messages::{AlterClientQuotasRequest, AlterClientQuotasResponse};

use crate::submit::{message, submit_undeclared, unexpected};
use dohle_controller::client_quotas::{AlterClientQuotas, AlterQuotaEntity};
use dohle_controller::command::{ApiError, Reply};
use dohle_controller::security_changes::{SecurityCommand, SecurityReply};
use dohle_data_plane::RequestContext;
use dohle_security::Operation;
use dohle_security::quota::Limit;

pub(crate) async fn handle(
    ctx: RequestContext,
    request: AlterClientQuotasRequest,
) -> AlterClientQuotasResponse {
    let outcomes = match ctx.authorize_cluster(Operation::AlterConfigs) {
        Ok(()) => alter(&ctx, &request).await,
        Err(denied) => vec![Err(denied); request.entries.len()],
    };
    let entries = request.entries.into_iter().zip(outcomes);
    let entries = entries.map(|(requested, outcome)| {
        let entity = requested.entity.into_iter().map(|part| {
            EntityData::default()
                .with_entity_type(part.entity_type)
                .with_entity_name(part.entity_name)
        });
        let entry = EntryData::default().with_entity(entity.collect());
        match outcome {
            Ok(()) => entry.with_error_message(None),
            Err(error) => entry
                .with_error_code(error.error.code())
                .with_error_message(message(error)),
        }
    });
    AlterClientQuotasResponse::default().with_entries(entries.collect())
}

fn read(requested: &Wanted) -> AlterQuotaEntity {
    let entity = requested.entity.iter().map(|part| {
        let name = part.entity_name.as_ref().map(ToString::to_string);
        (part.entity_type.to_string(), name)
    });
    let ops = requested.ops.iter().map(|op| {
        let limit = (!op.remove).then(|| Limit::new(op.value));
        (op.key.to_string(), limit)
    });
    AlterQuotaEntity {
        entity: entity.collect(),
        ops: ops.collect(),
    }
}

async fn alter(
    ctx: &RequestContext,
    request: &AlterClientQuotasRequest,
) -> Vec<Result<(), ApiError>> {
    let count = request.entries.len();
    if count == 0 {
        return Vec::new();
    }
    let command = SecurityCommand::AlterQuotas(AlterClientQuotas {
        entries: request.entries.iter().map(read).collect(),
        validate_only: request.validate_only,
    });
    match submit_undeclared(ctx, command).await {
        Ok((Reply::Security(SecurityReply::AlterQuotas(results)), rejected)) => {
            rejected.merge(count, results)
        }
        Ok(_) => vec![Err(unexpected()); count],
        Err(error) => vec![Err(error); count],
    }
}
