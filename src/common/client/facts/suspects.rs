//! Asks the brokers for suspect brokers and duplicate processes.

use futures_util::future::BoxFuture;

use super::query_report;
use crate::{Client, To};
use dohle_base::cold::join_all;
use dohle_explain::Finding;
use dohle_explain::broker::{BrokerFacts, State};
use dohle_explain::suspects::{self, Slip, TAG};

/// Adds the slips that `is_selected` accepts.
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
        suspects::explain(slips.filter(is_selected).collect(), findings)
    })
}
