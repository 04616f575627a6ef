//! The initial checks shared by AlterShareGroupOffsets and DeleteShareGroupOffsets, with Kafka's error messages.

use dohle_base::error::ErrorCode;
use dohle_data_plane::RequestContext;
use dohle_data_plane::groups::group_text::check_group;
use dohle_data_plane::share_groups::share_acks::is_enabled;
use dohle_group::consumer::Refusal;
use dohle_security::Operation;

pub(crate) fn check(
    ctx: &RequestContext,
    operation: Operation,
    group: &str,
) -> Result<(), Refusal> {
    if !is_enabled(ctx) {
        let reason = "The version of API is not supported.";
        return Err(Refusal::new(ErrorCode::UnsupportedVersion, reason));
    }
    check_group(ctx, operation, group).map_err(|error| {
        let reason = match error {
            ErrorCode::InvalidGroupId => "The group id is invalid.",
            _ => "Group authorization failed.",
        };
        Refusal::new(error, reason)
    })
}
