//! Submits admin commands to the controller, and maps an unreachable controller to an error code.

use std::time::Duration;

use kafka_protocol::protocol::StrBytes;

use dohle_base::error::ErrorCode;
use dohle_controller::command::{ApiError, Command, Reply};
use dohle_controller::security_changes::SecurityCommand;
use dohle_data_plane::RequestContext;
use dohle_data_plane::topic_changes::{received, with_quota_charge};
use dohle_node::clients::declared_access::Rejected;

/// Submits a command and waits for the controller's reply. Without a timeout, it waits for as long as the ensemble has a leader.
pub(crate) async fn submit(
    ctx: &RequestContext,
    command: Command,
    timeout_ms: Option<i32>,
) -> Result<Reply, ApiError> {
    let Some(timeout_ms) = timeout_ms.and_then(|ms| u64::try_from(ms).ok()) else {
        return Ok(ctx.node.submit_while_led(command).await?);
    };
    let submitted = ctx.node.submit(command);
    match tokio::time::timeout(Duration::from_millis(timeout_ms), submitted).await {
        Ok(reply) => Ok(reply?),
        // The command may still take effect.
        Err(_) => Err(ErrorCode::RequestTimedOut.into()),
    }
}

/// Submits a change to users, ACLs or quotas, without the entries that contradict a `declared.*` option.
pub(crate) async fn submit_undeclared(
    ctx: &RequestContext,
    command: SecurityCommand,
) -> Result<(Reply, Rejected), ApiError> {
    let (command, rejected) = ctx.node.screen_declared(command).await?;
    Ok((
        submit(ctx, Command::Security(command), None).await?,
        rejected,
    ))
}

/// Submits a quota-charged change with the client's timeout. From version `refused_since`, the client understands a rejection for exceeding the quota.
pub(crate) async fn submit_with_quota(
    ctx: &RequestContext,
    command: Command,
    timeout_ms: i32,
    refused_since: i16,
) -> (Result<Reply, ApiError>, i32) {
    let command = with_quota_charge(ctx, command, ctx.version >= refused_since);
    match submit(ctx, command, Some(timeout_ms)).await {
        Ok(reply) => {
            let (reply, throttle_ms) = received(reply);
            (Ok(reply), throttle_ms)
        }
        Err(error) => (Err(error), 0),
    }
}

/// The error for a reply of the wrong type. That is a bug, and is reported as Kafka reports bugs.
pub(crate) fn unexpected() -> ApiError {
    ErrorCode::UnknownServerError.into()
}

/// The error's message, in its wire type.
pub(crate) fn message(error: ApiError) -> Option<StrBytes> {
    error.message.map(StrBytes::from_string)
}
