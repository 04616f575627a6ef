//! Asks the brokers whether their clocks disagree with the other nodes.

use futures_util::future::BoxFuture;

use super::query_report;
use crate::{Client, To};
use dohle_base::cold::join_all;
use dohle_explain::Finding;
use dohle_explain::broker::{BrokerFacts, State};
use dohle_explain::clocks::{TAG, UnconfirmedClock, explain};

/// Appends the findings about the clocks of these brokers.
pub fn with_clocks<'a>(
    client: &'a Client,
    brokers: &'a [BrokerFacts],
    mut findings: Vec<Finding>,
) -> BoxFuture<'a, Vec<Finding>> {
    Box::pin(async move {
        let alive = brokers.iter().filter(|facts| facts.state == State::Alive);
        let ids: Vec<i32> = alive.map(|facts| facts.id).collect();
        let requests = ids.into_iter().map(|id| async move {
            let clock = query_report::<Option<UnconfirmedClock>>(client, To::Broker(id), TAG);
            Some(explain(id, &clock.await.unwrap_or_default()?))
        });
        findings.extend(join_all(requests).await.into_iter().flatten());
        findings
    })
}
