//! Asks all brokers for the speed of their disks and the lag of their followers.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::BoxFuture;

use super::gaps::{in_time, recorded};
use super::send_query;
use crate::{Client, To};
use dohle_base::cold::{CollectMap, join_all};
use dohle_explain::Finding;
use dohle_explain::partition::PartitionFacts;
use dohle_explain::slow_replicas::{Report, TAG, explain};
use dohle_protocol::messages::DescribeClusterRequest;

/// Short, because a hanging broker is asked even if the report is about another.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);

/// The findings for one broker, or for all.
pub fn slow_replicas(client: &Client, broker: Option<i32>) -> BoxFuture<'_, Vec<Finding>> {
    Box::pin(async move {
        explain(&reports(client, "").await, |id| {
            broker.is_none_or(|broker| broker == id)
        })
    })
}

/// The findings for the topic and the brokers of these partitions.
pub fn slow_replicas_in<'a>(
    client: &'a Client,
    partitions: &'a [PartitionFacts],
) -> BoxFuture<'a, Vec<Finding>> {
    let brokers: BTreeSet<i32> = partitions
        .iter()
        .flat_map(|facts| &facts.replicas)
        .copied()
        .collect();
    Box::pin(async move {
        let Some(first) = partitions.first() else {
            return Vec::new();
        };
        explain(&reports(client, &first.partition.topic).await, |id| {
            brokers.contains(&id)
        })
    })
}

/// Omits brokers that run Apache Kafka.
async fn reports(client: &Client, topic: &str) -> BTreeMap<i32, Report> {
    let request = DescribeClusterRequest::default();
    let response = in_time(To::Any, RESPONSE_TIMEOUT, client.call(To::Any, &request)).await;
    let Some(cluster) = response.and_then(|response| recorded("the cluster", response)) else {
        return BTreeMap::new();
    };
    let queries = cluster.brokers.into_iter().map(|broker| async move {
        let id = broker.broker_id.0;
        let query = send_query::<Report>(client, To::Broker(id), TAG, topic.into());
        let mut report = in_time(To::Broker(id), RESPONSE_TIMEOUT, query)
            .await?
            .ok()??;
        // The report must name no topic that the user may not describe, whichever user the broker has checked.
        report.hide_topics(&|topic| client.user_may_describe(topic));
        Some((id, report))
    });
    join_all(queries).await.into_iter().flatten().collect_map()
}
