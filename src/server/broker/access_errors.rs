//! The controller's errors for ACLs, SCRAM credentials and quotas that are declared in options or imported.

use dohle_controller::command::ApiError;
use dohle_controller::security_changes::{self, SecurityCommand, SecurityReply};
use dohle_controller::security_image::SecurityImage;

pub fn first_error(reply: SecurityReply) -> Option<ApiError> {
    match reply {
        SecurityReply::CreateAcls(results) | SecurityReply::AlterQuotas(results) => {
            results.into_iter().find_map(|result| result.err())
        }
        SecurityReply::AlterScram(results) => {
            results.into_iter().find_map(|(_, result)| result.err())
        }
        _ => None,
    }
}

/// The error with which an empty cluster would reject the command.
pub fn rejection(command: &SecurityCommand) -> Option<ApiError> {
    first_error(security_changes::decide(&SecurityImage::default(), command).1)
}
