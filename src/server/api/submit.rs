//! Submits admin commands to the controller, and maps an unreachable controller to an error code.

use std::time::Duration;

use kafka_protocol::protocol::StrBytes;

use super::RequestContext;
use dohle_base::error::ErrorCode;
use dohle_controller::command::{ApiError, Command, Paid, Reply};
use dohle_controller::security_changes::SecurityCommand;
use dohle_node::clients::declared_access::Rejected;
use dohle_security::quota::QuotaKey;
use dohle_security::token_bucket::Payer;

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

/// Wraps a partition change so that it is charged to the client's quota, if there is one (KIP-599).
pub(crate) fn with_quota_charge(
    ctx: &RequestContext,
    command: Command,
    is_refused: bool,
) -> Command {
    let image = ctx.node.metadata();
    let (user, client_id) = (ctx.principal.name(), ctx.client_id());
    let quotas = image.security().quotas();
    let key = QuotaKey::ControllerMutationRate;
    if ctx.principal.is_server() || quotas.of_client(key, user, client_id).is_none() {
        return command;
    }
    Command::Paid(Paid {
        by: Payer {
            user: user.to_owned(),
            client_id: client_id.to_owned(),
            is_refused,
        },
        command: Box::new(command),
    })
}

/// Splits a reply into the result of the change and the throttle time in milliseconds.
pub(crate) fn received(reply: Reply) -> (Reply, i32) {
    match reply {
        Reply::Paid(paid) => {
            let throttle_ms = i32::try_from(paid.throttle_ms).unwrap_or(i32::MAX);
            (*paid.reply, throttle_ms)
        }
        reply => (reply, 0),
    }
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

/// The most topics that one log line lists.
const NAMED: usize = 20;

/// Logs who created or deleted topics, which is the first question when a topic is missing.
pub(crate) fn log_topic_change(ctx: &RequestContext, what: &str, topics: &[String]) {
    let Some(named) = topics
        .get(..topics.len().min(NAMED))
        .filter(|named| !named.is_empty())
    else {
        return;
    };
    let more = match topics.len() - named.len() {
        0 => String::new(),
        more => format!(" and {more} more"),
    };
    let named = named.join(", ");
    dohle_base::info!(principal = %ctx.principal, client = %ctx.client, "{what}: {named}{more}");
}

/// The error for a reply of the wrong type. That is a bug, and is reported as Kafka reports bugs.
pub(crate) fn unexpected() -> ApiError {
    ErrorCode::UnknownServerError.into()
}

/// The error's message, in its wire type.
pub(crate) fn message(error: ApiError) -> Option<StrBytes> {
    error.message.map(StrBytes::from_string)
}
