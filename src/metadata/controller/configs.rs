//! AlterConfigs and IncrementalAlterConfigs for topics, brokers, groups and client metrics subscriptions. Error codes, messages and the
//! order of checks follow Kafka's `ConfigurationControlManager`.
//!
//! The options table defines the valid values (`ConfigSchema`). As in Kafka, a broker validates its own per-broker configs before it sends
//! the command. Log level changes never reach the controller.

pub mod client_metrics;
pub mod cluster_options;
pub mod defaults;
pub(crate) mod delivery;
pub mod previous_release;
pub mod quorum;
pub mod schema;
pub mod static_options;
pub(crate) mod tables;
pub(crate) mod transport;

use crate::cluster::features;
use crate::command::{
    AlterConfigOp, AlterResourceConfigs, ApiError, IncrementalAlterConfigs, OpType, ReplaceConfigs,
    ReplaceResourceConfigs,
};
use crate::decide::ConfigSchema;
use crate::image::MetadataImage;
use crate::image::delta::ConfigResource;
use crate::partitions::replay_on_scratch;
use crate::records::{ConfigRecord, ConfigResourceType, Record};
use crate::topics;
use crate::topics::topic_policy::Policy;
use dohle_base::config::topic::validate_delay_change;
use dohle_base::config::{ConfigOverrides, ConfigText, retention_hold, tiered_topic};
use dohle_base::error::ErrorCode;
use dohle_base::types::NodeId;

const MAX_VALUE_LENGTH: usize = 32767;
pub(crate) const MIN_INSYNC_REPLICAS: &str = "min.insync.replicas";

/// A key and its new value; `None` removes it.
type Change = (ConfigText, Option<ConfigText>);

/// AlterConfigs: removes every override that is not listed. Results are in the order of the command.
pub fn replace(
    image: &MetadataImage,
    command: &ReplaceConfigs,
    schema: &dyn ConfigSchema,
) -> (Vec<Record>, Vec<Result<(), ApiError>>) {
    decide_each(
        image,
        &command.resources,
        command.validate_only,
        |image, request: &ReplaceResourceConfigs| {
            let existing = image.configs(request.resource.kind, &request.resource.name);
            let mut changes: Vec<Change> = Vec::new();
            for config in &request.configs {
                let value = config.value.clone();
                changes.push((config.name.clone(), value));
            }
            // A tool that replaces all options must not end the retention hold by omitting its option.
            let removable = |key: &&ConfigText| key.as_str() != retention_hold::OPTION;
            for key in existing.keys().filter(removable) {
                if !request.configs.iter().any(|config| config.name == *key) {
                    changes.push((key.clone(), None));
                }
            }
            change(image, &request.resource, changes, &[], schema)
        },
    )
}

/// IncrementalAlterConfigs (KIP-339). Results are in the order of the command.
pub fn alter_incrementally(
    image: &MetadataImage,
    command: &IncrementalAlterConfigs,
    schema: &dyn ConfigSchema,
) -> (Vec<Record>, Vec<Result<(), ApiError>>) {
    decide_each(
        image,
        &command.resources,
        command.validate_only,
        |image, request: &AlterResourceConfigs| {
            let existing = image.configs(request.resource.kind, &request.resource.name);
            let mut changes: Vec<Change> = Vec::new();
            for op in &request.ops {
                let current = existing.get(&op.name);
                let value = apply(op, current, request.resource.kind, schema)?;
                changes.push((op.name.clone(), value));
            }
            change(image, &request.resource, changes, &request.ops, schema)
        },
    )
}

/// Returns the overrides that result from the operations. Validates only the operations, not the resulting values.
pub fn after(
    before: &ConfigOverrides,
    kind: ConfigResourceType,
    ops: &[AlterConfigOp],
    schema: &dyn ConfigSchema,
) -> Result<ConfigOverrides, ApiError> {
    let mut overrides = before.clone();
    for op in ops {
        match apply(op, before.get(&op.name), kind, schema)? {
            Some(value) => overrides.insert(&op.name, value),
            None => overrides.remove(&op.name),
        };
    }
    Ok(overrides)
}

fn decide_each<T>(
    image: &MetadataImage,
    requests: &[T],
    validate_only: bool,
    decide: impl Fn(&MetadataImage, &T) -> Result<Vec<Record>, ApiError>,
) -> (Vec<Record>, Vec<Result<(), ApiError>>) {
    let mut image = image.clone();
    let mut records = Vec::new();
    let last = requests.len().saturating_sub(1);
    let decided = requests.iter().enumerate().map(|(index, request)| {
        let new = decide(&image, request)?;
        if index < last {
            replay_on_scratch(&mut image, &new);
        }
        records.extend(new);
        Ok(())
    });
    let results = decided.collect();
    if validate_only {
        records.clear();
    }
    (records, results)
}

/// The value of a key after one operation.
fn apply(
    op: &AlterConfigOp,
    current: Option<&ConfigText>,
    kind: ConfigResourceType,
    schema: &dyn ConfigSchema,
) -> Result<Option<ConfigText>, ApiError> {
    let value = match (op.op, &op.value) {
        (OpType::Delete, _) => return Ok(None),
        (_, None) => {
            return Err(ApiError::new(
                ErrorCode::InvalidRequest,
                format!("Null value not supported for : {}", op.name),
            ));
        }
        (OpType::Set, Some(value)) => return Ok(Some(value.clone())),
        (OpType::Append | OpType::Subtract, Some(value)) => value,
    };
    if !schema.is_list(kind, &op.name) {
        return Err(ApiError::new(
            ErrorCode::InvalidConfig,
            format!(
                "Can't {} to key {} because its type is not LIST.",
                op.op.name(),
                op.name
            ),
        ));
    }
    let before = match current {
        Some(current) => Some(current.to_string()),
        None => schema.default_value(kind, &op.name),
    };
    let before = before.unwrap_or_default();
    let mut parts: Vec<&str> = before.split(',').filter(|part| !part.is_empty()).collect();
    for part in split_as_java(value) {
        let found = parts.iter().position(|existing| *existing == part);
        match (op.op, found) {
            (OpType::Append, None) => parts.push(part),
            (OpType::Subtract, Some(at)) => {
                parts.remove(at);
            }
            _ => {}
        }
    }
    Ok(Some(parts.join(",").into()))
}

/// Java's `String.split(",")` drops trailing empty strings.
fn split_as_java(value: &str) -> impl Iterator<Item = &str> {
    let trimmed = value.trim_end_matches(',');
    let none = trimmed.is_empty() && !value.is_empty();
    trimmed.split(',').filter(move |_| !none)
}

fn change(
    image: &MetadataImage,
    resource: &ConfigResource,
    mut changes: Vec<Change>,
    ops: &[AlterConfigOp],
    schema: &dyn ConfigSchema,
) -> Result<Vec<Record>, ApiError> {
    let mut overrides = image.configs(resource.kind, &resource.name).clone();
    let mut records = Vec::new();
    if resource.kind == ConfigResourceType::Topic
        && let Some(topic) = image.topic(&resource.name)
    {
        let broker = schema.broker_config().unwrap_or_default();
        records.extend(defaults::apply(image, topic, &mut changes, ops, &broker));
    }
    let has_stored_defaults = !records.is_empty();
    for (key, value) in changes {
        // Broker configs are written even if unchanged, because rewriting one is the signal to reload a key store.
        if overrides.get(&key) == value.as_ref() && resource.kind != ConfigResourceType::Broker {
            continue;
        }
        check_min_insync_replicas(image, resource, &key, value.as_deref())?;
        // AlterConfigs repeats every stored value, which is no choice.
        let is_repeated = ops.is_empty() && overrides.get(&key) == value.as_ref();
        if resource.kind == ConfigResourceType::Broker
            && key.as_str() == MIN_INSYNC_REPLICAS
            && !is_repeated
        {
            records.push(topics::replication::on_minimum_changed(value.is_some()));
        }
        match &value {
            Some(value) => overrides.insert(&key, value.clone()),
            None => overrides.remove(&key),
        };
        records.push(Record::Config(ConfigRecord {
            resource_type: resource.kind,
            resource_name: resource.name.clone(),
            key,
            value,
        }));
    }
    check_value_sizes(&overrides)?;
    check_name(resource)?;
    schema.validate(resource, &overrides)?;
    if resource.kind == ConfigResourceType::Topic {
        let before = image.configs(resource.kind, &resource.name);
        let broker = schema.broker_config().unwrap_or_default();
        tiered_topic::validate_change(before, &overrides)
            .and_then(|()| validate_delay_change(&broker, before, &overrides))
            .map_err(|error| ApiError::new(ErrorCode::InvalidConfig, error.to_string()))?;
        defaults::check_essentials(&resource.name, before, &overrides)?;
        let unmarked = image
            .topic_id(&resource.name)
            .filter(|_| !has_stored_defaults && *before != overrides);
        records.extend(unmarked.and_then(|id| defaults::mark_as_chosen(image, id, &overrides)));
        transport::check(image, &resource.name, &overrides, schema)?;
        tables::check(image, &resource.name, &overrides, schema)?;
        delivery::check(image, &resource.name, &overrides)?;
    }
    check_existence(image, resource, schema)?;
    quorum::check(image, resource, &overrides, schema)?;
    Policy::of(schema).check_configs(image, resource, &overrides)?;
    Ok(records)
}

/// The ELR depends on `min.insync.replicas` (KIP-966), so the value must be the same for all brokers.
fn check_min_insync_replicas(
    image: &MetadataImage,
    resource: &ConfigResource,
    key: &str,
    value: Option<&str>,
) -> Result<(), ApiError> {
    let elr = image.feature(features::ELIGIBLE_LEADER_REPLICAS) > 0;
    if !elr || resource.kind != ConfigResourceType::Broker || key != MIN_INSYNC_REPLICAS {
        return Ok(());
    }
    let reason = if !resource.name.is_empty() {
        "Broker-level min.insync.replicas cannot be altered while ELR is enabled."
    } else if value.is_none() {
        "Cluster-level min.insync.replicas cannot be removed while ELR is enabled."
    } else {
        return Ok(());
    };
    Err(ApiError::new(ErrorCode::InvalidConfig, reason))
}

pub(crate) fn check_value_sizes(overrides: &ConfigOverrides) -> Result<(), ApiError> {
    // The byte length is an upper bound on the UTF-16 length, so check it first.
    let too_long = |value: &ConfigText| {
        value.len() > MAX_VALUE_LENGTH && value.encode_utf16().count() > MAX_VALUE_LENGTH
    };
    if overrides.values().any(too_long) {
        return Err(ApiError::new(
            ErrorCode::InvalidConfig,
            "The configuration value cannot be added because it exceeds the maximum value size of 32767 bytes.",
        ));
    }
    Ok(())
}

fn check_name(resource: &ConfigResource) -> Result<(), ApiError> {
    let invalid = |reason: &str| Err(ApiError::new(ErrorCode::InvalidRequest, reason));
    let name = resource.name.as_str();
    match resource.kind {
        ConfigResourceType::Topic if name.is_empty() => {
            invalid("Default topic resources are not allowed.")
        }
        ConfigResourceType::Topic => topics::validate_name(name),
        ConfigResourceType::Broker if name.is_empty() => Ok(()),
        ConfigResourceType::Broker => match name.parse::<i32>() {
            Err(_) => invalid("Unable to parse broker name as a base 10 number."),
            Ok(id) if id < 0 => invalid("Invalid negative broker ID."),
            Ok(_) => Ok(()),
        },
        ConfigResourceType::ClientMetrics if name.is_empty() => {
            invalid("Subscription name can't be empty")
        }
        ConfigResourceType::ClientMetrics => Ok(()),
        ConfigResourceType::Group if name.is_empty() => {
            invalid("Default group resources are not allowed.")
        }
        ConfigResourceType::Group => Ok(()),
        ConfigResourceType::BrokerLogger => invalid("Unknown resource type BROKER_LOGGER"),
    }
}

fn check_existence(
    image: &MetadataImage,
    resource: &ConfigResource,
    schema: &dyn ConfigSchema,
) -> Result<(), ApiError> {
    let name = resource.name.as_str();
    match resource.kind {
        ConfigResourceType::Topic if image.topic_id(name).is_none() => Err(ApiError::new(
            ErrorCode::UnknownTopicOrPartition,
            format!("The topic '{name}' does not exist."),
        )),
        ConfigResourceType::Broker if !name.is_empty() => {
            let id = name.parse().map(NodeId).unwrap_or(NodeId::NONE);
            match image.broker(id) {
                Some(_) => Ok(()),
                None if schema.names_voter(id) => Ok(()),
                None => Err(ApiError::new(
                    ErrorCode::BrokerIdNotRegistered,
                    format!("No node with id {id} found."),
                )),
            }
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests;
