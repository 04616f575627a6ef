//! The wire form of ACLs in CreateAcls, DeleteAcls and DescribeAcls, and the authorization check for these requests.

use super::RequestContext;
use crate::controller::command::ApiError;
use crate::error::ErrorCode;
use crate::protocol::messages::StrBytes;
use crate::security::acl::{AclFilter, PatternFilter, Permission};
use crate::security::{Operation, ResourceType};

/// In filters: whatever it is.
const ANY: i8 = 1;

/// The fields of a filter on the wire.
pub(super) struct FilterCodes<'a> {
    pub(super) resource: i8,
    pub(super) pattern: i8,
    pub(super) name: &'a Option<StrBytes>,
    pub(super) principal: &'a Option<StrBytes>,
    pub(super) host: &'a Option<StrBytes>,
    pub(super) operation: i8,
    pub(super) permission: i8,
}

/// Why there is no filter, in Kafka's words.
pub(super) const UNKNOWN_PATTERN: &str = "Unknown patternFilter.";
const UNKNOWN_ENTRY: &str = "Unknown entryFilter.";

/// `None`: a code that nobody knows.
fn choice<T>(code: i8, known: impl Fn(i8) -> Option<T>) -> Option<Option<T>> {
    if code == ANY {
        return Some(None);
    }
    known(code).map(Some)
}

impl FilterCodes<'_> {
    pub(super) fn filter(&self) -> Result<AclFilter, &'static str> {
        let text = |text: &Option<StrBytes>| text.as_ref().map(ToString::to_string);
        let resource = choice(self.resource, ResourceType::from_code);
        let pattern = PatternFilter::from_code(self.pattern);
        let operation = choice(self.operation, Operation::from_code);
        let permission = choice(self.permission, Permission::from_code);
        Ok(AclFilter {
            resource: resource.ok_or(UNKNOWN_PATTERN)?,
            pattern: pattern.ok_or(UNKNOWN_PATTERN)?,
            name: text(self.name),
            principal: text(self.principal),
            host: text(self.host),
            operation: operation.ok_or(UNKNOWN_ENTRY)?,
            permission: permission.ok_or(UNKNOWN_ENTRY)?,
        })
    }
}

/// Who may not do this with the cluster hears that, and who asks where nobody is asked hears that.
pub(super) fn check(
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
