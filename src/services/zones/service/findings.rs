//! Requests the brokers' reports on traffic between zones, for `dohle explain` and the console.

use futures_util::future::BoxFuture;

use dohle_base::cold::join_all;
use dohle_client::facts::services::{Explainer, Inquiry, Target};
use dohle_client::facts::{query_report, soon};
use dohle_client::{Client, ClientError, To};
use dohle_explain::Finding;
use dohle_explain::broker::State;
use dohle_protocol::messages::DescribeClusterRequest;
use dohle_zones_logic::report::{Report, Summary, TAG, problems, summarize};

/// Whether a topic may be named. The brokers apply the client's ACLs, but the console's viewer may have fewer permissions.
type Visibility<'a> = &'a (dyn Fn(&str) -> bool + Sync);

/// The cost of all live brokers' traffic.
pub fn summary<'a>(
    client: &'a Client,
    is_visible: Visibility<'a>,
) -> BoxFuture<'a, Result<Summary, ClientError>> {
    Box::pin(async move {
        let brokers = client.live_brokers().await?;
        let mut ids: Vec<i32> = brokers.iter().map(|broker| broker.node_id.0).collect();
        ids.sort_unstable();
        let reports = query_brokers(client, ids.clone(), is_visible).await;
        ids.retain(|id| reports.iter().all(|report| report.broker != *id));
        if reports.is_empty() {
            let request =
                DescribeClusterRequest::default().with_include_cluster_authorized_operations(true);
            let response = soon(client.call(To::Any, &request)).await?;
            require_describe(response.cluster_authorized_operations)?;
        }
        Ok(summarize(&reports, &ids))
    })
}

/// A broker reports no authorized operations to a user without Describe on the cluster.
fn require_describe(authorized_operations: i32) -> Result<(), ClientError> {
    const DENIED: &str =
        "not authorized to see the traffic between zones; grant this user Describe on the cluster";
    match authorized_operations {
        0 => Err(ClientError::Other(DENIED.to_owned())),
        _ => Ok(()),
    }
}

struct ZoneFindings;

// These findings belong last, because they affect only the cost.
dohle_client::explainer!(ZoneFindings, position 90);

impl Explainer for ZoneFindings {
    fn findings<'a>(&self, inquiry: Inquiry<'a>) -> BoxFuture<'a, Vec<Finding>> {
        let Target::Cluster(brokers) = inquiry.target else {
            return Box::pin(std::future::ready(Vec::new()));
        };
        let alive = brokers.iter().filter(|facts| facts.state == State::Alive);
        let ids = alive.map(|facts| facts.id).collect();
        Box::pin(async move {
            let is_visible = |topic: &str| inquiry.may_describe(topic);
            problems(&query_brokers(inquiry.client, ids, &is_visible).await)
        })
    }
}

async fn query_brokers(client: &Client, ids: Vec<i32>, is_visible: Visibility<'_>) -> Vec<Report> {
    let requests = ids
        .into_iter()
        .map(|id| query_report::<Report>(client, To::Broker(id), TAG));
    let mut reports: Vec<Report> = join_all(requests).await.into_iter().flatten().collect();
    for report in &mut reports {
        report.hide_topics(is_visible);
    }
    reports
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_permission_is_named() {
        let error = require_describe(0).unwrap_err().to_string();
        assert!(error.contains("Describe on the cluster"));
        require_describe(1 << 8).unwrap();
    }
}
