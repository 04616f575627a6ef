//! Aborts an open transaction as its timeout would. The coordinator checks that it is still the previewed one.

use maud::{Html, html};

use super::apply::{Change, Effect, rejected};
use super::forms::Form;
use crate::transactions::{ONGOING, age, partitions, seconds};
use dohle_base::error::ErrorCode;
use dohle_client::facts::soon;
use dohle_pages::components::{Tone, tile, warning};
use dohle_pages::fields::{VERSION, version_of};
use dohle_pages::response::PageError;
use dohle_protocol::messages::describe_transactions_response::TransactionState;

/// The open transaction, and a version that distinguishes it from the producer's next one.
async fn find_open(form: Form<'_>) -> Result<(TransactionState, String), PageError> {
    let (id, client) = (form.name(), form.client()?);
    let state = match soon(client.transaction(id)).await {
        Err(error) if error.code() == Some(ErrorCode::TransactionalIdNotFound) => {
            return Err(PageError::NotFound(format!("transactional id {id}")));
        }
        found => found?.1,
    };
    let name = state.transaction_state.as_str();
    if name != ONGOING {
        return Err(PageError::Conflict(format!(
            "transactional id {id} has no open transaction: its state is {name}. If consumers are still blocked, check their topic under Hanging transactions on the Transactions page"
        )));
    }
    let version = version_of(&(
        state.producer_id.0,
        state.producer_epoch,
        state.transaction_start_time_ms,
    ));
    Ok((state, version))
}

pub(super) async fn page(form: Form<'_>) -> Result<Html, PageError> {
    let (state, version) = find_open(form).await?;
    let content = html! {
        dl.tiles {
            (tile("open for", &age(&state), Tone::Plain, ""))
            (tile("timeout", &seconds(state.transaction_timeout_ms.into()), Tone::Plain, ""))
        }
        h2 { "Partitions" }
        (partitions(form.viewer, &state))
        @if !form.viewer.caller().may_describe_all() { p.quiet { "Topics that you may not describe are not listed." } }
        (warning("read_committed consumers continue, and never receive the records of this transaction. Its producer fails as after a transaction timeout, and may need a restart."))
    };
    Ok(form.confirmation(&[(VERSION, &version)], content))
}

pub(super) async fn prepare(form: Form<'_>) -> Result<Change, PageError> {
    let (state, version) = find_open(form).await?;
    form.fields.require_version(&version)?;
    Ok(Change {
        details: format!(
            "producer_id={} epoch={}",
            state.producer_id.0, state.producer_epoch
        ),
        effect: Effect::AbortTransaction(Box::new(state)),
    })
}

pub(super) async fn execute(form: Form<'_>, state: &TransactionState) -> Result<(), PageError> {
    let client = form.client()?;
    match client.abort_transaction(state).await {
        Err(error) if error.code() == Some(ErrorCode::InvalidTxnState) => Err(PageError::Conflict(
            "the transaction has ended since the preview; no later transaction was aborted"
                .to_owned(),
        )),
        outcome => outcome.map_err(rejected),
    }
}
