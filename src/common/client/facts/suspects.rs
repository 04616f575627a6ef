//! Asks the brokers for suspect brokers, duplicate processes, and omitted options and log directories.

use futures_util::future::BoxFuture;

use super::query_report;
use crate::{Client, To};
use dohle_base::cold::join_all;
use dohle_explain::broker::{BrokerFacts, State};
use dohle_explain::suspects::{self, Slip, TAG};
use dohle_explain::unreplicated::{self, Unreplicated};
use dohle_explain::{Answer, Finding};

/// Adds the slips that `is_selected` accepts, except notices.
///
/// Queries every live broker, because only the nodes that were involved know of a duplicate process. The bootstrap broker is queried too, because it
/// may be the only one that the client can reach.
pub fn with_suspects<'a>(
    client: &'a Client,
    brokers: &'a [BrokerFacts],
    is_selected: &'a (dyn Fn(&Slip) -> bool + Sync),
    findings: Vec<Finding>,
) -> BoxFuture<'a, Vec<Finding>> {
    Box::pin(async move {
        let alive = brokers.iter().filter(|facts| facts.state == State::Alive);
        let targets = alive.map(|facts| To::Broker(facts.id)).chain([To::Any]);
        let queries = targets.map(|to| query_report::<Vec<Slip>>(client, to, TAG));
        let slips = join_all(queries).await.into_iter().flatten().flatten();
        let slips = slips.filter(|slip| !slip.is_notice && is_selected(slip));
        suspects::explain(slips.collect(), findings)
    })
}

/// Appends the notices that `is_selected` accepts, and the one about unreplicated topics. Every broker has all of them.
pub fn with_notices<'a>(
    client: &'a Client,
    is_selected: &'a (dyn Fn(&Slip) -> bool + Sync),
    mut answer: Answer,
) -> BoxFuture<'a, Answer> {
    Box::pin(async move {
        let slips = query_report::<Vec<Slip>>(client, To::Any, TAG).await;
        let slips = slips.into_iter().flatten();
        let notices = slips.filter(|slip| slip.is_notice && is_selected(slip));
        answer.findings.extend(notices.map(Slip::into_finding));
        if let Some(mut found) =
            query_report::<Unreplicated>(client, To::Any, unreplicated::TAG).await
        {
            found.topics.retain(|topic| client.user_may_describe(topic));
            answer.findings.extend(unreplicated::explain(&found));
        }
        answer
    })
}
