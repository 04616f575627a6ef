//! Asks the brokers for differences between the nodes' options and the cluster's state.

use futures_util::future::BoxFuture;

use super::query_report;
use crate::{Client, To};
use dohle_base::cold::join_all;
use dohle_explain::Finding;
use dohle_explain::broker::{BrokerFacts, State};
use dohle_explain::options::{Difference, Subject, TAG};

/// Appends the differences that `findings` lacks.
///
/// Queries every live broker, because only a broker itself knows its `create.topics`.
pub fn with_option_differences<'a>(
    client: &'a Client,
    brokers: &'a [BrokerFacts],
    is_visible: &'a (dyn Fn(&Subject) -> bool + Sync),
    mut findings: Vec<Finding>,
) -> BoxFuture<'a, Vec<Finding>> {
    Box::pin(async move {
        let alive = brokers.iter().filter(|facts| facts.state == State::Alive);
        let queries =
            alive.map(|facts| query_report::<Vec<Difference>>(client, To::Broker(facts.id), TAG));
        for found in join_all(queries).await.into_iter().flatten().flatten() {
            let is_new = findings.iter().all(|known| known.cause != found.cause);
            if is_new && is_visible(&found.subject) {
                findings.push(found.into());
            }
        }
        findings
    })
}
