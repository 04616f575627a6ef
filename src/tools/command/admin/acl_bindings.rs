//! ACL requests shared by `dohle acls` and `kafka-acls`. The numeric codes are Kafka's.

use dohle_client::{Client, ClientError, Refusal, To};
use dohle_protocol::messages::create_acls_request::AclCreation;
use dohle_protocol::messages::delete_acls_request::DeleteAclsFilter;
use dohle_protocol::messages::{CreateAclsRequest, DeleteAclsRequest, DescribeAclsRequest};

use crate::admin::text;

/// In a filter, matches any value.
pub const ANY: i8 = 1;
/// In a filter, matches every pattern that applies to a name.
pub const MATCH: i8 = 2;
pub const LITERAL: i8 = 3;
pub const PREFIXED: i8 = 4;
pub const DENY: i8 = 2;
pub const ALLOW: i8 = 3;

/// The resource pattern of an ACL.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Pattern {
    pub kind: i8,
    pub name: String,
    /// [`LITERAL`] or [`PREFIXED`]. Filters may also use [`MATCH`] and [`ANY`].
    pub pattern: i8,
}

/// An access control entry, which allows or denies an operation to a principal.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Entry {
    pub principal: String,
    pub host: String,
    pub operation: i8,
    pub permission: i8,
}

pub type Binding = (Pattern, Entry);

/// An ACL filter. A field that is `None` matches any value.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Filter {
    pub resource: Option<Pattern>,
    pub principal: Option<String>,
    pub host: Option<String>,
    pub operation: Option<i8>,
    pub permission: Option<i8>,
}

impl Filter {
    pub fn of_resource(resource: Pattern) -> Self {
        Self {
            resource: Some(resource),
            ..Self::default()
        }
    }

    pub fn of((resource, entry): &Binding) -> Self {
        Self {
            resource: Some(resource.clone()),
            principal: Some(entry.principal.clone()),
            host: Some(entry.host.clone()),
            operation: Some(entry.operation),
            permission: Some(entry.permission),
        }
    }
}

pub async fn described(client: &Client, filter: &Filter) -> Result<Vec<Binding>, ClientError> {
    let resource = filter.resource.as_ref();
    let request = DescribeAclsRequest::default()
        .with_resource_type_filter(resource.map_or(ANY, |resource| resource.kind))
        .with_resource_name_filter(resource.map(|resource| text(&resource.name)))
        .with_pattern_type_filter(resource.map_or(ANY, |resource| resource.pattern))
        .with_principal_filter(filter.principal.as_deref().map(text))
        .with_host_filter(filter.host.as_deref().map(text))
        .with_operation(filter.operation.unwrap_or(ANY))
        .with_permission_type(filter.permission.unwrap_or(ANY));
    let response = client.call(To::Any, &request).await?;
    if let Some(refusal) = Refusal::of(response.error_code, response.error_message.as_deref()) {
        return Err(refusal.about("ACLs"));
    }
    let mut found = Vec::new();
    for resource in response.resources {
        let pattern = Pattern {
            kind: resource.resource_type,
            name: resource.resource_name.to_string(),
            pattern: resource.pattern_type,
        };
        found.extend(resource.acls.into_iter().map(|acl| {
            let entry = Entry {
                principal: acl.principal.to_string(),
                host: acl.host.to_string(),
                operation: acl.operation,
                permission: acl.permission_type,
            };
            (pattern.clone(), entry)
        }));
    }
    Ok(found)
}

/// Creates ACLs, and returns the error of each, if any.
pub async fn create(
    client: &Client,
    bindings: &[Binding],
) -> Result<Vec<Option<Refusal>>, ClientError> {
    let creations = bindings.iter().map(|(resource, entry)| {
        AclCreation::default()
            .with_resource_type(resource.kind)
            .with_resource_name(text(&resource.name))
            .with_resource_pattern_type(resource.pattern)
            .with_principal(text(&entry.principal))
            .with_host(text(&entry.host))
            .with_operation(entry.operation)
            .with_permission_type(entry.permission)
    });
    let request = CreateAclsRequest::default().with_creations(creations.collect());
    let response = client.call(To::Controller, &request).await?;
    let results = response.results.iter();
    let results =
        results.map(|result| Refusal::of(result.error_code, result.error_message.as_deref()));
    Ok(results.collect())
}

/// Deletes ACLs, and returns the number deleted for each filter.
pub async fn delete(
    client: &Client,
    filters: &[Filter],
) -> Result<Vec<Result<usize, Refusal>>, ClientError> {
    let filters = filters.iter().map(|filter| {
        let resource = filter.resource.as_ref();
        DeleteAclsFilter::default()
            .with_resource_type_filter(resource.map_or(ANY, |resource| resource.kind))
            .with_resource_name_filter(resource.map(|resource| text(&resource.name)))
            .with_pattern_type_filter(resource.map_or(ANY, |resource| resource.pattern))
            .with_principal_filter(filter.principal.as_deref().map(text))
            .with_host_filter(filter.host.as_deref().map(text))
            .with_operation(filter.operation.unwrap_or(ANY))
            .with_permission_type(filter.permission.unwrap_or(ANY))
    });
    let request = DeleteAclsRequest::default().with_filters(filters.collect());
    let response = client.call(To::Controller, &request).await?;
    let results = response.filter_results.iter().map(|result| {
        let refused = Refusal::of(result.error_code, result.error_message.as_deref());
        refused.map_or(Ok(result.matching_acls.len()), Err)
    });
    Ok(results.collect())
}
