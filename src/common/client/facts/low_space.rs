//! Asks the brokers for log directories that are below their minimum free space.

use std::collections::BTreeSet;

use super::query_report;
use super::services::{Inquiry, Target};
use crate::{Client, To};
use dohle_base::cold::join_all;
use dohle_explain::Finding;
use dohle_explain::broker::{BrokerFacts, State};
use dohle_explain::disk::DirFacts;
use dohle_explain::low_space::{LowSpace, TAG, explain};

/// Adds findings for log directories that are low on space. They come before the other findings, which low space often causes. Queries `brokers` and
/// the brokers that appear in `dirs`.
///
/// The finding for a nearly full disk in `dirs` comes last instead, because that disk already has a more detailed one.
pub async fn with_low_space(
    client: &Client,
    brokers: &[BrokerFacts],
    dirs: &[DirFacts],
    findings: Vec<Finding>,
) -> Vec<Finding> {
    let alive = brokers.iter().filter(|facts| facts.state == State::Alive);
    let mut ids: BTreeSet<i32> = alive.map(|facts| facts.id).collect();
    ids.extend(dirs.iter().map(|dir| dir.broker));
    let responses = join_all(
        ids.iter()
            .map(|id| query_report::<Vec<LowSpace>>(client, To::Broker(*id), TAG)),
    )
    .await;
    let (mut first, mut last) = (Vec::new(), Vec::new());
    for (id, response) in ids.into_iter().zip(responses) {
        for low in response.unwrap_or_default() {
            let is_full =
                |dir: &DirFacts| dir.broker == id && dir.path == low.path && dir.is_full();
            match dirs.iter().any(is_full) {
                true => last.push(explain(id, &low)),
                false => first.push(explain(id, &low)),
            }
        }
    }
    if dirs.iter().any(DirFacts::is_full) {
        last.extend(
            Inquiry::new(client, Target::FullDisks(dirs))
                .findings()
                .await,
        );
    }
    first.into_iter().chain(findings).chain(last).collect()
}
