//! Requests the brokers' memory reports.

use futures_util::future::BoxFuture;

use super::query_report;
use crate::{Client, ClientError, To};
use dohle_base::cold::join_all;
use dohle_explain::Finding;
use dohle_explain::broker::{BrokerFacts, State};
use dohle_explain::capacity::correct_outages;
use dohle_explain::client_state::IsVisible;
use dohle_explain::memory::{Report, TAG, explain_all, unknown};

type Diagnosis = (Vec<Report>, Vec<Finding>);

/// The reports of all live brokers, ordered by id, and their findings. A missing report is a finding too.
pub fn memory<'a>(
    client: &'a Client,
    is_visible: IsVisible<'a>,
) -> BoxFuture<'a, Result<Diagnosis, ClientError>> {
    Box::pin(async move {
        let brokers = client.live_brokers().await?;
        let mut ids: Vec<i32> = brokers.iter().map(|broker| broker.node_id.0).collect();
        ids.sort_unstable();
        let reports = query_brokers(client, ids.clone(), is_visible).await;
        ids.retain(|id| reports.iter().all(|report| report.broker != *id));
        let findings = explain_all(&reports)
            .into_iter()
            .chain(ids.into_iter().map(unknown))
            .collect();
        Ok((reports, findings))
    })
}

/// Appends the findings about these brokers' memory. They come last, because clients often wait for memory as a result of a slow disk or replica.
pub fn with_memory<'a>(
    client: &'a Client,
    brokers: &'a [BrokerFacts],
    is_visible: IsVisible<'a>,
    findings: Vec<Finding>,
) -> BoxFuture<'a, Vec<Finding>> {
    let alive = brokers.iter().filter(|facts| facts.state == State::Alive);
    let ids = alive.map(|facts| facts.id).collect();
    Box::pin(async move {
        let reports = query_brokers(client, ids, is_visible).await;
        let mut findings = with_admin_only(client, findings).await;
        findings.extend(explain_all(&reports));
        findings
    })
}

/// Corrects the findings that take an admin-only broker to be down.
pub fn with_admin_only(client: &Client, mut findings: Vec<Finding>) -> BoxFuture<'_, Vec<Finding>> {
    Box::pin(async move {
        if !findings.is_empty()
            && let Some(report) = query_report::<Report>(client, To::Any, TAG).await
        {
            correct_outages(&report.admin_only_brokers, &mut findings);
        }
        findings
    })
}

async fn query_brokers(client: &Client, ids: Vec<i32>, is_visible: IsVisible<'_>) -> Vec<Report> {
    let requests = ids.into_iter().map(|id| async move {
        let mut report = query_report::<Report>(client, To::Broker(id), TAG).await?;
        report.hide_names_unless(is_visible);
        Some(report)
    });
    join_all(requests).await.into_iter().flatten().collect()
}
