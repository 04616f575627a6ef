//! DescribeAcls (29), versions 1–3: lists the ACLs that match a filter.
//!
//! v2 is flexible; v3 adds the User resource type (KIP-373). As in Apache Kafka 4.4.0, the request fails if there is no authorizer.

use std::collections::BTreeMap;

use kafka_protocol::messages::describe_acls_response::{AclDescription, DescribeAclsResource};
use kafka_protocol::messages::{DescribeAclsRequest, DescribeAclsResponse};

use super::acl_codes::{FilterCodes, InvalidFilter, check};
use crate::submit::message;
use dohle_controller::command::ApiError;
use dohle_data_plane::RequestContext;
use dohle_protocol::messages::StrBytes;
use dohle_security::Operation;
use dohle_security::acl::{Acl, AclFilter};

pub(crate) async fn handle(
    ctx: RequestContext,
    request: DescribeAclsRequest,
) -> DescribeAclsResponse {
    let response = DescribeAclsResponse::default();
    let without = "No Authorizer is configured on the broker";
    if let Err(error) = check(&ctx, Operation::Describe, without) {
        return failed(error);
    }
    match filter(&request) {
        Ok(filter) => {
            let image = ctx.node.metadata();
            let acls = image.security().acls().matching(&filter);
            response.with_resources(by_resource(acls.into_iter()))
        }
        // An unknown pattern type matches no ACL.
        Err(InvalidFilter::Pattern) => response,
        Err(invalid) => failed(invalid.into()),
    }
}

fn failed(error: ApiError) -> DescribeAclsResponse {
    DescribeAclsResponse::default()
        .with_error_code(error.error.code())
        .with_error_message(message(error))
}

fn filter(request: &DescribeAclsRequest) -> Result<AclFilter, InvalidFilter> {
    let codes = FilterCodes {
        resource: request.resource_type_filter,
        pattern: request.pattern_type_filter,
        name: &request.resource_name_filter,
        principal: &request.principal_filter,
        host: &request.host_filter,
        operation: request.operation,
        permission: request.permission_type,
    };
    codes.filter()
}

fn by_resource<'a>(acls: impl Iterator<Item = &'a Acl>) -> Vec<DescribeAclsResource> {
    let mut resources: BTreeMap<_, Vec<AclDescription>> = BTreeMap::new();
    for acl in acls {
        let resource = (acl.resource, acl.pattern, acl.name.as_str());
        let entry = AclDescription::default()
            .with_principal(StrBytes::from_string(acl.principal.clone()))
            .with_host(StrBytes::from_string(acl.host.clone()))
            .with_operation(acl.operation.code())
            .with_permission_type(acl.permission.code());
        resources.entry(resource).or_default().push(entry);
    }
    let resources = resources.into_iter();
    let resources = resources.map(|((kind, pattern, name), acls)| {
        DescribeAclsResource::default()
            .with_resource_type(kind.code())
            .with_pattern_type(pattern.code())
            .with_resource_name(StrBytes::from_string(name.to_owned()))
            .with_acls(acls)
    });
    resources.collect()
}
