//! The wire form of ACLs in CreateAcls, DeleteAcls and DescribeAcls, and the authorization check for these requests.

use dohle_base::error::ErrorCode;
use dohle_controller::command::ApiError;
use dohle_data_plane::RequestContext;
use dohle_protocol::messages::StrBytes;
use dohle_security::acl::{AclFilter, PatternFilter, Permission};
use dohle_security::{Operation, ResourceType};

/// In a filter, matches any value.
const ANY: i8 = 1;

/// The fields of a filter on the wire.
pub(crate) struct FilterCodes<'a> {
    pub(crate) resource: i8,
    pub(crate) pattern: i8,
    pub(crate) name: &'a Option<StrBytes>,
    pub(crate) principal: &'a Option<StrBytes>,
    pub(crate) host: &'a Option<StrBytes>,
    pub(crate) operation: i8,
    pub(crate) permission: i8,
}

/// The part of a filter that has an unknown code.
#[derive(Debug, Clone, Copy)]
pub(crate) enum InvalidFilter {
    Pattern,
    Entry,
}

impl From<InvalidFilter> for ApiError {
    fn from(invalid: InvalidFilter) -> Self {
        // The messages are Kafka's.
        let message = match invalid {
            InvalidFilter::Pattern => "Unknown patternFilter.",
            InvalidFilter::Entry => "Unknown entryFilter.",
        };
        Self::new(ErrorCode::InvalidRequest, message)
    }
}

/// Returns `None` for an unknown code.
fn choice<T>(code: i8, known: impl Fn(i8) -> Option<T>) -> Option<Option<T>> {
    if code == ANY {
        return Some(None);
    }
    known(code).map(Some)
}

impl FilterCodes<'_> {
    pub(crate) fn filter(&self) -> Result<AclFilter, InvalidFilter> {
        let text = |text: &Option<StrBytes>| text.as_ref().map(ToString::to_string);
        let resource = choice(self.resource, ResourceType::from_code);
        let pattern = PatternFilter::from_code(self.pattern);
        let operation = choice(self.operation, Operation::from_code);
        let permission = choice(self.permission, Permission::from_code);
        Ok(AclFilter {
            resource: resource.ok_or(InvalidFilter::Pattern)?,
            pattern: pattern.ok_or(InvalidFilter::Pattern)?,
            name: text(self.name),
            principal: text(self.principal),
            host: text(self.host),
            operation: operation.ok_or(InvalidFilter::Entry)?,
            permission: permission.ok_or(InvalidFilter::Entry)?,
        })
    }
}

/// Checks the permission on the cluster, and then fails with SECURITY_DISABLED if there is no authorizer.
pub(crate) fn check(
    ctx: &RequestContext,
    operation: Operation,
    without_authorizer: &str,
) -> Result<(), ApiError> {
    ctx.authorize_cluster(operation)?;
    if !ctx.node.authorizer.is_on() {
        return Err(ApiError::new(
            ErrorCode::SecurityDisabled,
            without_authorizer,
        ));
    }
    Ok(())
}
