//! Asks the brokers for log directories that hang or are very slow.

use futures_util::future::BoxFuture;

use super::query_report;
use crate::{Client, To};
use dohle_base::cold::join_all;
use dohle_explain::Finding;
use dohle_explain::broker::{BrokerFacts, State};
use dohle_explain::stalled_disk::{StalledDisk, TAG, explain};

/// Adds findings for the stalled disks of these brokers. They come before the other findings, which a stalled disk often causes.
pub fn with_stalled_disks<'a>(
    client: &'a Client,
    brokers: &'a [BrokerFacts],
    findings: Vec<Finding>,
) -> BoxFuture<'a, Vec<Finding>> {
    Box::pin(async move {
        let alive = brokers.iter().filter(|facts| facts.state == State::Alive);
        let ids: Vec<i32> = alive.map(|facts| facts.id).collect();
        let requests = ids.into_iter().map(|id| async move {
            let disks = query_report::<Vec<StalledDisk>>(client, To::Broker(id), TAG)
                .await
                .unwrap_or_default();
            let found = disks.iter().map(|disk| explain(id, disk));
            found.collect::<Vec<_>>()
        });
        let stalled = join_all(requests).await.into_iter().flatten();
        stalled.chain(findings).collect()
    })
}
