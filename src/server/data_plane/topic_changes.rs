//! Charges changes of topics to a quota, and logs them. A Metadata request can create topics too.

use crate::RequestContext;
use dohle_controller::command::{Command, Paid, Reply};
use dohle_security::quota::QuotaKey;
use dohle_security::token_bucket::Payer;

/// Wraps a partition change so that it is charged to the client's quota, if there is one (KIP-599).
pub fn with_quota_charge(ctx: &RequestContext, command: Command, is_refused: bool) -> Command {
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
pub fn received(reply: Reply) -> (Reply, i32) {
    match reply {
        Reply::Paid(paid) => {
            let throttle_ms = i32::try_from(paid.throttle_ms).unwrap_or(i32::MAX);
            (*paid.reply, throttle_ms)
        }
        reply => (reply, 0),
    }
}

/// The most topics that one log line lists.
const NAMED: usize = 20;

/// Logs who created or deleted topics, which is the first question when a topic is missing.
pub fn log_topic_change(ctx: &RequestContext, what: &str, topics: &[String]) {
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
