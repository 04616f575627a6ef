//! CreateAcls (30), versions 1–3: creates ACLs.
//!
//! v2 is flexible; v3 adds the User resource type (KIP-373). As in Apache Kafka 4.4.0, creating an existing ACL is not an error. A host
//! may be an address, a CIDR range, or `*`.

use kafka_protocol::messages::create_acls_request::AclCreation;
use kafka_protocol::messages::create_acls_response::AclCreationResult;
use kafka_protocol::messages::{CreateAclsRequest, CreateAclsResponse};

use super::acl_codes::check;
use crate::submit::{message, submit, unexpected};
use dohle_base::error::ErrorCode;
use dohle_controller::command::{ApiError, Command, Reply};
use dohle_controller::security_changes::{SecurityCommand, SecurityReply};
use dohle_data_plane::RequestContext;
use dohle_security::acl::{Acl, PatternType, Permission, is_host};
use dohle_security::authorizer::CLUSTER;
use dohle_security::{Operation, ResourceType};

pub(crate) async fn handle(ctx: RequestContext, request: CreateAclsRequest) -> CreateAclsResponse {
    let checked = check(&ctx, Operation::Alter, "No Authorizer is configured.");
    let read: Vec<Result<Acl, ApiError>> = match checked {
        Ok(()) => request.creations.iter().map(acl).collect(),
        Err(error) => vec![Err(error); request.creations.len()],
    };
    let acls: Vec<Acl> = read.iter().flatten().cloned().collect();
    let mut created = create(&ctx, acls).await.into_iter();
    let results = read.into_iter().map(|read| {
        let outcome = match read {
            Ok(_) => created.next().unwrap_or_else(|| Err(unexpected())),
            Err(error) => Err(error),
        };
        match outcome {
            Ok(()) => AclCreationResult::default(),
            Err(error) => AclCreationResult::default()
                .with_error_code(error.error.code())
                .with_error_message(message(error)),
        }
    });
    CreateAclsResponse::default().with_results(results.collect())
}

async fn create(ctx: &RequestContext, acls: Vec<Acl>) -> Vec<Result<(), ApiError>> {
    let count = acls.len();
    if count == 0 {
        return Vec::new();
    }
    let command = Command::Security(SecurityCommand::CreateAcls(acls));
    match submit(ctx, command, None).await {
        Ok(Reply::Security(SecurityReply::CreateAcls(results))) => results,
        Ok(_) => vec![Err(unexpected()); count],
        Err(error) => vec![Err(error); count],
    }
}

/// The error message for an invalid CIDR range.
fn bad_range(host: &str) -> String {
    let max = if host.contains(':') { 128 } else { 32 };
    let bits = host
        .split_once('/')
        .and_then(|(_, bits)| bits.parse::<u32>().ok());
    match bits.filter(|bits| *bits > max) {
        Some(bits) => {
            format!("Invalid CIDR notation '{host}': Value [{bits}] not in range [0,{max}]")
        }
        None => format!("Invalid CIDR notation '{host}'"),
    }
}

fn acl(requested: &AclCreation) -> Result<Acl, ApiError> {
    let invalid = |reason: &str| ApiError::new(ErrorCode::InvalidRequest, reason);
    let unknown = |what: &str| invalid(&format!("Invalid {what} UNKNOWN"));
    let resource = ResourceType::from_code(requested.resource_type);
    let resource = resource.ok_or_else(|| unknown("resourceType"))?;
    let name = requested.resource_name.to_string();
    if resource == ResourceType::Cluster && name != CLUSTER {
        let only = "The only valid name for the CLUSTER resource is kafka-cluster";
        return Err(invalid(only));
    }
    if name.is_empty() {
        return Err(invalid("Invalid empty resource name"));
    }
    let host = requested.host.as_str();
    if host.contains('/') && !is_host(host) {
        return Err(invalid(&bad_range(host)));
    }
    let pattern = PatternType::from_code(requested.resource_pattern_type);
    let operation = Operation::from_code(requested.operation);
    let permission = Permission::from_code(requested.permission_type);
    Ok(Acl {
        resource,
        pattern: pattern.ok_or_else(|| unknown("patternType"))?,
        name,
        principal: requested.principal.to_string(),
        host: requested.host.to_string(),
        operation: operation.ok_or_else(|| unknown("operation"))?,
        permission: permission.ok_or_else(|| unknown("permissionType"))?,
    })
}
