//! Reports this broker's traffic to the consoles of the cluster. All values come from counters that the broker keeps anyway.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use serde_json::value::{RawValue, to_raw_value};

use dohle_explain::traffic::{Query, Report, TAG, TopicReport};
use dohle_host::long_work;
use dohle_node::Node;
use dohle_node::monitoring::rates;
use dohle_node::peer_requests::{PeerRequest, QueryHandler, Sender};
use dohle_security::authorizer::CLUSTER;
use dohle_security::{Operation, ResourceType};

#[derive(Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct TrafficQuery(pub(super) Query);

impl PeerRequest for TrafficQuery {
    const NAME: &'static str = "console.traffic";
    const TAG: i32 = TAG;
    /// The type depends on the query.
    type Response = Box<RawValue>;
}

pub(crate) struct TrafficReports;

impl QueryHandler for TrafficReports {
    type Request = TrafficQuery;

    /// The response names all topics, groups and clients, so only nodes may receive it. Their consoles filter it for each viewer.
    async fn respond(
        &self,
        node: &Node,
        sender: &dyn Sender,
        TrafficQuery(query): TrafficQuery,
    ) -> Option<Box<RawValue>> {
        if !sender.authorize(Operation::ClusterAction, ResourceType::Cluster, CLUSTER) {
            return None;
        }
        let now_ms = node.now().0;
        let json = match &query {
            Query::Current => long_work::run_immediately(|| to_raw_value(&report(node))),
            Query::History => to_raw_value(&node.rates.intervals(now_ms)),
            Query::LagHistory(group) => to_raw_value(&node.group_lag.samples(group, now_ms)),
        };
        json.ok()
    }
}

fn report(node: &Node) -> Report {
    let mut topics: BTreeMap<Arc<str>, TopicReport> = BTreeMap::new();
    for partition in node.partitions.all() {
        if partition.leader_epoch().is_ok() {
            let topic = topics.entry(Arc::clone(&partition.topic)).or_default();
            topic.led_partitions += 1;
            topic.size_bytes += partition.offsets().size_bytes;
        }
    }
    for (topic, throughput) in rates::of_topics(node) {
        topics.entry(topic).or_default().throughput = Some(throughput);
    }
    let topics = topics.into_iter().map(|(name, report)| TopicReport {
        topic: name.to_string(),
        ..report
    });
    Report {
        topics: topics.collect(),
        groups: node.group_lag.reports(),
        clients: node.clients.shown(),
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use dohle_node::hooks::Hooks;
    use dohle_node::peer_requests::serve_queries;
    use dohle_node::testing::node_with_hooks;

    use super::*;

    struct Allowed(Operation);

    impl Sender for Allowed {
        fn authorize(&self, operation: Operation, kind: ResourceType, name: &str) -> bool {
            self.may(operation, kind, name)
        }

        fn may(&self, operation: Operation, _: ResourceType, _: &str) -> bool {
            operation == self.0
        }
    }

    #[tokio::test]
    async fn the_query_keeps_its_bytes_and_requires_cluster_action() {
        let mut hooks = Hooks::default();
        hooks.on_query(TrafficReports);
        let node = node_with_hooks(Default::default(), hooks).await;
        let fields = |json: &'static str| BTreeMap::from([(9437, Bytes::from(json))]);
        let request = fields(r#"{"lag_history":"g"}"#);
        let served = serve_queries(&node, &request, &Allowed(Operation::ClusterAction)).await;
        assert_eq!(served, fields("[]"));
        let denied = serve_queries(&node, &request, &Allowed(Operation::Describe)).await;
        assert!(denied.is_empty());
    }
}
