//! The initial checks shared by AlterShareGroupOffsets and DeleteShareGroupOffsets, with Kafka's error messages.

use super::share_acks::is_enabled;
use crate::RequestContext;
use crate::groups::group_text::check_group;
use dohle_base::error::ErrorCode;
use dohle_group::consumer::Refusal;
use dohle_security::Operation;

pub(crate) fn check(
    ctx: &RequestContext,
    operation: Operation,
    group: &str,
) -> Result<(), Refusal> {
    if !is_enabled(ctx) {
        let why = "The version of API is not supported.";
        return Err(Refusal::new(ErrorCode::UnsupportedVersion, why));
    }
    check_group(ctx, operation, group).map_err(|error| {
        let why = match error {
            ErrorCode::InvalidGroupId => "The group id is invalid.",
            _ => "Group authorization failed.",
        };
        Refusal::new(error, why)
    })
}
