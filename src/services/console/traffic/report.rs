//! Reports this broker's traffic to the consoles of the cluster. All values come from counters that the broker keeps anyway.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::node::Node;
use dohle_explain::traffic::{Query, Report, TopicReport};
use dohle_host::long_work;

/// The result of a query, as JSON. It names all topics, groups and clients, so only cluster nodes may receive it.
pub fn respond(node: &Node, query: &Query) -> Option<Vec<u8>> {
    let now_ms = node.now().0;
    let json = match query {
        Query::Current => long_work::run_immediately(|| serde_json::to_vec(&report(node))),
        Query::History => serde_json::to_vec(&node.rates.intervals(now_ms)),
        Query::LagHistory(group) => serde_json::to_vec(&node.group_lag.samples(group, now_ms)),
    };
    json.ok()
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
    for (topic, throughput) in super::rates::of_topics(node) {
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
