//! DescribeClientQuotas (48), versions 0–1 (KIP-546): the quotas of users, client ids and IP addresses.
//!
//! v1 is flexible. Matches Apache Kafka 4.4.0.

use std::collections::BTreeMap;

use kafka_protocol::messages::describe_client_quotas_request::ComponentData;
use kafka_protocol::messages::describe_client_quotas_response::{EntityData, EntryData, ValueData};
use kafka_protocol::messages::{DescribeClientQuotasRequest, DescribeClientQuotasResponse};

use crate::submit::message;
use dohle_base::error::ErrorCode;
use dohle_controller::command::ApiError;
use dohle_data_plane::RequestContext;
use dohle_protocol::messages::StrBytes;
use dohle_security::authorizer::CLUSTER;
use dohle_security::quota::{EntityName, Limit, QuotaEntity, QuotaKey};
use dohle_security::{Operation, ResourceType};

/// Matches any name.
const ANY_NAME: i8 = 2;

pub(crate) async fn handle(
    ctx: RequestContext,
    request: DescribeClientQuotasRequest,
) -> DescribeClientQuotasResponse {
    let response = DescribeClientQuotasResponse::default();
    let allowed = ctx.authorize(Operation::DescribeConfigs, ResourceType::Cluster, CLUSTER);
    let checked = if allowed {
        check_filter(&request.components)
    } else {
        Err(ErrorCode::ClusterAuthorizationFailed.into())
    };
    match checked {
        Ok(()) => {
            let image = ctx.node.metadata();
            let matching = image.security().quotas().iter();
            let matching = matching.filter(|(entity, _)| matches(entity, &request));
            response.with_entries(Some(matching.map(entry).collect()))
        }
        Err(error) => response
            .with_error_code(error.error.code())
            .with_error_message(message(error))
            .with_entries(None),
    }
}

/// The entity's types and names. A default entity has no name.
fn parts(entity: &QuotaEntity) -> impl Iterator<Item = (&'static str, Option<&str>)> {
    let parts = [
        ("user", &entity.user),
        ("client-id", &entity.client_id),
        ("ip", &entity.ip),
    ];
    parts.into_iter().filter_map(|(kind, name)| match name {
        None => None,
        Some(EntityName::Default) => Some((kind, None)),
        Some(EntityName::Named(name)) => Some((kind, Some(name.as_str()))),
    })
}

fn matches(entity: &QuotaEntity, request: &DescribeClientQuotasRequest) -> bool {
    if request.strict && parts(entity).count() != request.components.len() {
        return false;
    }
    request.components.iter().all(|component| {
        let mut parts = parts(entity);
        let found = parts.find(|(kind, _)| *kind == component.entity_type.as_str());
        found.is_some_and(|(_, name)| {
            component.match_type == ANY_NAME || name == component._match.as_deref()
        })
    })
}

fn entry((entity, limits): (&QuotaEntity, &BTreeMap<QuotaKey, Limit>)) -> EntryData {
    let entity = parts(entity).map(|(kind, name)| {
        EntityData::default()
            .with_entity_type(StrBytes::from_static_str(kind))
            .with_entity_name(name.map(|name| StrBytes::from_string(name.to_owned())))
    });
    let values = limits.iter().map(|(key, limit)| {
        ValueData::default()
            .with_key(StrBytes::from_static_str(key.name()))
            .with_value(limit.value())
    });
    EntryData::default()
        .with_entity(entity.collect())
        .with_values(values.collect())
}

/// Uses Kafka's messages and order of checks.
fn check_filter(components: &[ComponentData]) -> Result<(), ApiError> {
    let invalid = |reason: String| Err(ApiError::new(ErrorCode::InvalidRequest, reason));
    let mut seen: Vec<&str> = Vec::new();
    for component in components {
        let kind = component.entity_type.as_str();
        if kind.is_empty() {
            return invalid("Invalid empty entity type.".to_owned());
        }
        if seen.contains(&kind) {
            return invalid(format!(
                "Entity type {kind} cannot appear more than once in the filter."
            ));
        }
        if !["ip", "user", "client-id"].contains(&kind) {
            return Err(ApiError::new(
                ErrorCode::UnsupportedVersion,
                format!("Unsupported entity type {kind}"),
            ));
        }
        match (component.match_type, &component._match) {
            (0, Some(_)) | (1 | 2, None) => {}
            (0, None) => {
                return invalid(
                    "Request specified MATCH_TYPE_EXACT, but set match string to null.".to_owned(),
                );
            }
            (kind @ (1 | 2), Some(_)) => {
                let name = if kind == 1 { "DEFAULT" } else { "SPECIFIED" };
                return invalid(format!(
                    "Request specified MATCH_TYPE_{name}, but also specified a match string."
                ));
            }
            (other, _) => return invalid(format!("Unknown match type {other}")),
        }
        seen.push(kind);
    }
    if seen.contains(&"ip") && seen.len() > 1 {
        return invalid(
            "Invalid entity filter component combination. IP filter component should not be used with user or clientId filter component."
                .to_owned(),
        );
    }
    Ok(())
}
