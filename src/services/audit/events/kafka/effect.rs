//! Finds the part of a request's changes that belongs to one of its entries.

use crate::changes::{Changes, Resource, quota_name};
use crate::json::Value;
use dohle_base::error::ErrorCode;
use dohle_security::acl::{Acl, PatternType, Permission};
use dohle_security::{Operation, ResourceType};

const NAMED_TYPES: [&str; 6] = [
    "TOPIC",
    "BROKER",
    "CLIENT_METRICS",
    "GROUP",
    "USER",
    "QUOTA",
];

pub(super) fn of_entry(
    changes: &Changes,
    kind: &str,
    name: Option<&str>,
    entry: &Value,
    result: &Value,
) -> Changes {
    if let Some(Value::List(deleted)) = result.get("matching_acls") {
        return changes.of(deleted.iter().filter_map(acl));
    }
    changes.of(match kind {
        _ if entry.get("permission_type").is_some() => acl(entry),
        "BROKER_LOGGER" => Some(("BROKER_LOGGER", String::new())),
        _ => NAMED_TYPES
            .into_iter()
            .find(|known| *known == kind)
            .zip(name.map(str::to_owned)),
    })
}

/// Whether the result is that of an ACL filter that matched nothing.
pub(super) fn is_nothing(result: &Value) -> bool {
    result.get_text("error_code") == Some(ErrorCode::None.name())
        && result.get("matching_acls") == Some(&Value::List(Vec::new()))
}

pub(super) fn quota(entry: &Value) -> Option<String> {
    let Value::List(parts) = entry.get("entity")? else {
        return None;
    };
    let parts = parts
        .iter()
        .filter_map(|part| Some((part.get_text("entity_type")?, part.get_text("entity_name"))));
    Some(quota_name(parts))
}

fn acl(entry: &Value) -> Option<Resource> {
    let text = |field| entry.get_text(field);
    let (resource, operation) = (text("resource_type")?, text("operation")?);
    let acl = Acl {
        resource: (0..i8::MAX)
            .filter_map(ResourceType::from_code)
            .find(|known| known.name() == resource)?,
        operation: (0..i8::MAX)
            .filter_map(Operation::from_code)
            .find(|known| known.name() == operation)?,
        pattern: match text("resource_pattern_type").or(text("pattern_type")) {
            Some("PREFIXED") => PatternType::Prefixed,
            _ => PatternType::Literal,
        },
        permission: match text("permission_type")? {
            "DENY" => Permission::Deny,
            _ => Permission::Allow,
        },
        name: text("resource_name")?.to_owned(),
        principal: text("principal")?.to_owned(),
        host: text("host")?.to_owned(),
    };
    Some(("ACL", acl.to_string()))
}
