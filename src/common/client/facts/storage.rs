//! Asks the brokers for their stray logs and for the losses of files that they have handled.

use futures_util::future::BoxFuture;

use super::query_report;
use crate::{Client, To};
use dohle_base::cold::join_all;
use dohle_explain::Answer;
use dohle_explain::broker::{BrokerFacts, State};
use dohle_explain::storage::{Report, TAG, add};

/// Appends the findings about the files of these brokers.
pub fn with_storage<'a>(
    client: &'a Client,
    brokers: &'a [BrokerFacts],
    mut answer: Answer,
) -> BoxFuture<'a, Answer> {
    Box::pin(async move {
        let alive = brokers.iter().filter(|facts| facts.state == State::Alive);
        let ids: Vec<i32> = alive.map(|facts| facts.id).collect();
        let requests = ids.into_iter().map(|id| async move {
            (
                id,
                query_report::<Report>(client, To::Broker(id), TAG).await,
            )
        });
        for (id, report) in join_all(requests).await {
            add(&mut answer, id, &report.unwrap_or_default());
        }
        answer
    })
}
