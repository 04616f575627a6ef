//! Aborts the hanging transactions of a topic, like `kafka-transactions find-hanging` and `abort`.

use std::collections::BTreeSet;

use maud::{Html, html};

use super::apply::{Change, Effect, rejected};
use super::forms::Form;
use crate::topics::log_offsets::leaders_of;
use crate::transactions::seconds;
use dohle_base::cold::ColdSort;
use dohle_base::internal_topics::TRANSACTION_STATE;
use dohle_base::types::TopicPartition;
use dohle_client::facts::soon;
use dohle_client::hanging_transactions::{self, Marker, OpenTransaction};
use dohle_client::log_position::before_now;
use dohle_pages::components::{empty, warning};
use dohle_pages::fields::{VERSION, version_of};
use dohle_pages::response::PageError;

const MAX_ABORTED: usize = 200;

/// Fails if a coordinator cannot respond, because that coordinator may still have to commit the transaction.
fn partitions(form: Form<'_>) -> Result<BTreeSet<TopicPartition>, PageError> {
    let (name, image) = (form.name(), form.viewer.state().node()?.metadata());
    if let Some(log) = image.topic(TRANSACTION_STATE)
        && let Some((index, _)) = log.partitions().find(|(_, state)| state.leader.0 < 0)
    {
        return Err(PageError::Conflict(format!(
            "cannot identify hanging transactions, because {TRANSACTION_STATE}-{index} has no leader; start its brokers first"
        )));
    }
    let topic = image.topic(name);
    let topic = topic.ok_or_else(|| PageError::NotFound(format!("topic {name}")))?;
    Ok(leaders_of(topic).into_keys().collect())
}

async fn find(form: Form<'_>) -> Result<Vec<OpenTransaction>, PageError> {
    let (client, partitions) = (form.client()?, partitions(form)?);
    let timeout_ms = form
        .viewer
        .state()
        .node()?
        .config()
        .transaction_max_timeout_ms;
    let before_ms = before_now(timeout_ms.into());
    let found = soon(hanging_transactions::find(
        &client,
        &partitions,
        None,
        before_ms,
    ))
    .await;
    let mut found = found.map_err(|error| form.viewer.filter_error(error))?;
    found.cold_sort_by_key(|(at, state)| (at.partition, state.current_txn_start_offset));
    found.truncate(MAX_ABORTED);
    Ok(found)
}

/// Identifies the transactions, for the log and for the version of a preview.
fn details(found: &[OpenTransaction]) -> String {
    let each = found.iter().map(|(at, state)| {
        format!(
            "partition={} producer_id={} epoch={} start_offset={}",
            at.partition, state.producer_id.0, state.producer_epoch, state.current_txn_start_offset
        )
    });
    each.collect::<Vec<_>>().join("; ")
}

pub(super) async fn page(form: Form<'_>) -> Result<Html, PageError> {
    let found = find(form).await?;
    if found.is_empty() {
        return Ok(empty(
            "No hanging transactions found.",
            "A transaction is listed if no coordinator has it open, and its last record is older than transaction.max.timeout.ms.",
        ));
    }
    let now_ms = before_now(0);
    let content = html! {
        div.wide { table {
            thead { tr { th.number { "Partition" } th.number { "Start offset" } th.number { "Producer id" } th.number { "Idle for" } } }
            tbody { @for (at, state) in &found { tr {
                td.number { (at.partition.0) } td.number { (state.current_txn_start_offset) } td.number { (state.producer_id.0) }
                td.number { @if (0..=now_ms).contains(&state.last_timestamp) { (seconds(now_ms - state.last_timestamp)) } @else { "unknown" } }
            } } }
        } }
        @if found.len() == MAX_ABORTED { p.quiet { "At most " (MAX_ABORTED) " transactions are aborted at a time." } }
        (warning("read_committed consumers continue, and never receive the records of these transactions."))
    };
    let version = version_of(&details(&found));
    Ok(form.confirmation(&[(VERSION, &version)], content))
}

pub(super) async fn prepare(form: Form<'_>) -> Result<Change, PageError> {
    let found = find(form).await?;
    let details = details(&found);
    form.fields.require_version(&version_of(&details))?;
    Ok(Change {
        details,
        effect: Effect::AbortHanging(found),
    })
}

pub(super) async fn execute(form: Form<'_>, found: &[OpenTransaction]) -> Result<(), PageError> {
    let client = form.client()?;
    for (partition, state) in found {
        let marker = Marker::of(state);
        if let Some(refusal) = hanging_transactions::abort(&client, partition, marker).await? {
            return Err(rejected(refusal.about(partition)));
        }
    }
    Ok(())
}
