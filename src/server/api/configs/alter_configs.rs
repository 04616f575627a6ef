//! AlterConfigs (33), versions 0–2: replaces all config overrides of a resource.
//!
//! v2 is flexible. Deprecated in favor of IncrementalAlterConfigs, but still used by old tools. As in Apache Kafka 4.4.0, each broker
//! validates its own configs, and this API cannot set log levels.

use kafka_protocol::messages::alter_configs_request::AlterConfigsResource;
use kafka_protocol::messages::alter_configs_response::AlterConfigsResourceResponse;
use kafka_protocol::messages::{AlterConfigsRequest, AlterConfigsResponse};
use kafka_protocol::protocol::StrBytes;

use super::config_changes::{
    Prepared, check_authorized, check_broker, check_keys, join, kind, repeated, repeated_resource,
    split,
};
use crate::submit::{message, submit, unexpected};
use dohle_base::config::{ConfigOverrides, TOPIC_OPTIONS, scope};
use dohle_base::error::ErrorCode;
use dohle_controller::command::{
    ApiError, Command, ConfigEntry, ReplaceConfigs, ReplaceResourceConfigs, Reply,
};
use dohle_controller::delta::ConfigResource;
use dohle_controller::records::ConfigResourceType;
use dohle_data_plane::RequestContext;
use dohle_security::Operation;

pub(crate) async fn handle(
    ctx: RequestContext,
    request: AlterConfigsRequest,
) -> AlterConfigsResponse {
    let names = request.resources.iter();
    let twice = repeated(names.map(|r| (r.resource_type, r.resource_name.as_str())));
    let prepared = request.resources.iter().map(|resource| {
        if twice.contains(&(resource.resource_type, resource.resource_name.as_str())) {
            return Prepared::Answered(Err(repeated_resource()));
        }
        prepare(&ctx, resource).into()
    });
    let (changes, known) = split(prepared.collect());
    let decided = decide(&ctx, changes, request.validate_only).await;
    let outcomes = join(known, decided);
    let responses = request.resources.iter().zip(outcomes);
    let responses = responses.map(|(resource, outcome)| {
        let response = AlterConfigsResourceResponse::default()
            .with_resource_type(resource.resource_type)
            .with_resource_name(resource.resource_name.clone())
            .with_error_message(None);
        match outcome {
            Ok(()) => response,
            Err(error) => response
                .with_error_code(error.error.code())
                .with_error_message(message(error)),
        }
    });
    AlterConfigsResponse::default().with_responses(responses.collect())
}

fn prepare(
    ctx: &RequestContext,
    resource: &AlterConfigsResource,
) -> Result<ReplaceResourceConfigs, ApiError> {
    let configs = &resource.configs;
    let nulls: Vec<&str> = configs
        .iter()
        .filter(|config| config.value.is_none())
        .map(|config| config.name.as_str())
        .collect();
    check_keys(configs.iter().map(|config| config.name.as_str()), &nulls)?;
    let kind = kind(resource.resource_type)?;
    let name = resource.resource_name.as_str();
    if kind == ConfigResourceType::BrokerLogger {
        return Err(ApiError::new(
            ErrorCode::InvalidRequest,
            format!("Unknown resource type {}", resource.resource_type),
        ));
    }
    check_authorized(ctx, kind, name, Operation::AlterConfigs)?;
    let value = |value: &Option<StrBytes>| value.as_ref().map(|value| value.as_str().into());
    if kind == ConfigResourceType::Broker {
        let overrides: ConfigOverrides = configs
            .iter()
            .filter_map(|config| Some((config.name.as_str(), value(&config.value)?)))
            .collect();
        check_broker(ctx, name, &overrides)?;
    }
    let configs = configs.iter().map(|config| ConfigEntry {
        name: config.name.as_str().into(),
        value: value(&config.value),
    });
    Ok(ReplaceResourceConfigs {
        resource: ConfigResource::new(kind, name),
        configs: configs.collect(),
    })
}

async fn decide(
    ctx: &RequestContext,
    resources: Vec<ReplaceResourceConfigs>,
    validate_only: bool,
) -> Result<Vec<Result<(), ApiError>>, ApiError> {
    if resources.is_empty() {
        return Ok(Vec::new());
    }
    let image = ctx.node.metadata();
    let resets = resources.iter().map(|one| {
        let (kind, name) = (one.resource.kind, &one.resource.name);
        (
            one.resource.clone(),
            omitted_retention(image.configs(kind, name), &one.configs),
        )
    });
    let resets = Vec::from_iter(resets);
    drop(image);
    let command = Command::ReplaceConfigs(ReplaceConfigs {
        resources,
        validate_only,
    });
    let Reply::AlterConfigs(outcomes) = submit(ctx, command, None).await? else {
        return Err(unexpected());
    };
    for ((resource, previous), outcome) in resets.iter().zip(&outcomes) {
        if outcome.is_ok() && !validate_only && !previous.is_empty() {
            dohle_base::warn!(
                resource_type = ?resource.kind,
                resource_name = %resource.name,
                %previous,
                client_id = ctx.client_id(),
                "AlterConfigs has reset the retention configs that it omitted; unless this is intended, set them again"
            );
        }
    }
    Ok(outcomes)
}

/// Whether a topic config or a dynamic broker config decides what is deleted.
fn config_deletes(name: &str) -> bool {
    let option = TOPIC_OPTIONS.iter().find(|option| option.name == name);
    let default = option.and_then(|option| option.synonyms.first());
    scope::of_cluster(default.unwrap_or(&name)).is_some_and(|safer| !safer.restricts_clients())
}

/// The `stored` configs that decide what is deleted, and that the request omits, as `name=value`.
fn omitted_retention(stored: &ConfigOverrides, requested: &[ConfigEntry]) -> String {
    let omitted = stored.iter().filter(|(name, _)| {
        config_deletes(name) && requested.iter().all(|config| config.name != **name)
    });
    Vec::from_iter(omitted.map(|(name, value)| format!("{name}={value}"))).join(" ")
}
