//! Submits admin commands to the controller, and maps an unreachable controller to an error code.

use std::time::Duration;

use kafka_protocol::protocol::StrBytes;

use super::RequestContext;
use dohle_base::error::ErrorCode;
use dohle_controller::command::{ApiError, Command, Paid, Reply};
use dohle_security::quota::QuotaKey;
use dohle_security::token_bucket::Payer;

/// The controller's reply, for at most the time that the client gave; if it gave none, for as long as there is a leader.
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
        // It may still come to pass.
        Err(_) => Err(ErrorCode::RequestTimedOut.into()),
    }
}

/// A change of partitions, to be taken from the quota of who asks for it where there is one (KIP-599).
pub(crate) fn paid(ctx: &RequestContext, command: Command, is_refused: bool) -> Command {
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

/// What became of the change itself, and how long the client has to wait, in milliseconds.
pub(crate) fn received(reply: Reply) -> (Reply, i32) {
    match reply {
        Reply::Paid(paid) => {
            let throttle_ms = i32::try_from(paid.throttle_ms).unwrap_or(i32::MAX);
            (*paid.reply, throttle_ms)
        }
        reply => (reply, 0),
    }
}

/// Such a change for at most the time that the client gave. Since version `refused_since` a client understands that it is
/// refused.
pub(crate) async fn submit_paid(
    ctx: &RequestContext,
    command: Command,
    timeout_ms: i32,
    refused_since: i16,
) -> (Result<Reply, ApiError>, i32) {
    let command = paid(ctx, command, ctx.version >= refused_since);
    match submit(ctx, command, Some(timeout_ms)).await {
        Ok(reply) => {
            let (reply, throttle_ms) = received(reply);
            (Ok(reply), throttle_ms)
        }
        Err(error) => (Err(error), 0),
    }
}

/// Topics that one line names.
const NAMED: usize = 20;

/// A line of the log for topics that somebody has created or deleted. Everybody who misses one wants to know who it was.
pub(crate) fn tell_of_topics(ctx: &RequestContext, what: &str, topics: &[String]) {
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

/// A reply of another command's kind: a bug, told as Kafka tells of one.
pub(crate) fn unexpected() -> ApiError {
    ErrorCode::UnknownServerError.into()
}

/// A message as the wire takes it.
pub(crate) fn message(error: ApiError) -> Option<StrBytes> {
    error.message.map(StrBytes::from_string)
}
