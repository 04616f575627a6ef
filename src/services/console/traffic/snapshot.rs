//! Merges the brokers' reports into the current traffic of the cluster. A sum is `None` if one of its terms is missing.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::collect::{MissingBroker, Reason};
use dohle_base::types::NodeId;
use dohle_controller::image::MetadataImage;
use dohle_controller::topics::CONSUMER_OFFSETS;
use dohle_explain::diagnostics::{ClientActivity, merged};
use dohle_explain::traffic::{GroupTopic, Report, Throughput};

#[derive(Debug, Default)]
pub(crate) struct TopicTraffic {
    /// The local size of the leaders' replicas.
    pub(crate) size_bytes: Option<u64>,
    pub(crate) throughput: Option<Throughput>,
    /// Indexes into `Snapshot::clients`. The list is complete if `throughput` is known.
    pub(crate) producers: Vec<usize>,
    /// Indexes into `Snapshot::groups`. The list is complete if `Snapshot::has_all_groups` is set.
    pub(crate) groups: Vec<usize>,
    led_partitions: usize,
}

#[derive(Debug, Default)]
pub(crate) struct Snapshot {
    /// Milliseconds since 1970.
    pub(crate) at_ms: i64,
    pub(crate) missing_brokers: Vec<MissingBroker>,
    pub(crate) total: Option<Throughput>,
    pub(crate) topics: BTreeMap<Arc<str>, TopicTraffic>,
    pub(crate) clients: Vec<ClientActivity>,
    /// Sorted by group id.
    pub(crate) groups: Vec<(String, Vec<GroupTopic>)>,
    pub(crate) has_all_groups: bool,
}

impl Snapshot {
    pub(super) fn merge(
        image: &MetadataImage,
        reports: Vec<Report>,
        missing_brokers: Vec<MissingBroker>,
        at_ms: i64,
    ) -> Self {
        // A fenced broker has no traffic, so its missing report does not make a rate unknown.
        let silent = missing_brokers
            .iter()
            .filter(|broker| broker.reason != Reason::Down);
        let silent: Vec<NodeId> = silent.map(|node| NodeId(node.broker)).collect();
        let mut topics = BTreeMap::new();
        for topic in image.topics() {
            let mut replicas = topic
                .partitions()
                .flat_map(|(_, state)| state.replicas.iter());
            let is_complete = silent.is_empty() || !replicas.any(|id| silent.contains(id));
            let traffic = TopicTraffic {
                size_bytes: Some(0),
                throughput: is_complete.then(Throughput::default),
                ..TopicTraffic::default()
            };
            topics.insert(Arc::clone(&topic.name), traffic);
        }
        let coordinators = image.topic(CONSUMER_OFFSETS).into_iter();
        let has_all_groups = coordinators
            .flat_map(|topic| topic.partitions())
            .all(|(_, state)| image.is_active(state.leader) && !silent.contains(&state.leader));
        let mut snapshot = Self {
            at_ms,
            missing_brokers,
            total: silent.is_empty().then(Throughput::default),
            topics,
            has_all_groups,
            ..Self::default()
        };
        snapshot.add_reports(reports);
        for (name, traffic) in &mut snapshot.topics {
            let count = image.topic(name).map(|topic| topic.partition_count());
            if count != Some(traffic.led_partitions) {
                traffic.size_bytes = None;
            }
        }
        snapshot.index_by_topic();
        snapshot
    }

    fn add_reports(&mut self, reports: Vec<Report>) {
        let (mut clients, mut groups) = (Vec::new(), BTreeMap::new());
        for report in reports {
            clients.extend(report.clients);
            // Two brokers report a group while its coordinator moves.
            for mut group in report.groups {
                group.topics.shrink_to_fit();
                groups.insert(group.group, group.topics);
            }
            for reported in report.topics {
                let throughput = reported.throughput.unwrap_or_default();
                if let Some(total) = &mut self.total {
                    total.merge(throughput);
                }
                let Some(topic) = self.topics.get_mut(reported.topic.as_str()) else {
                    continue;
                };
                topic.led_partitions += reported.led_partitions;
                topic.size_bytes = topic.size_bytes.map(|size| size + reported.size_bytes);
                if let Some(sum) = &mut topic.throughput {
                    sum.merge(throughput);
                }
            }
        }
        self.clients = merged(clients);
        self.groups = groups.into_iter().collect();
    }

    fn index_by_topic(&mut self) {
        for (index, client) in self.clients.iter().enumerate() {
            for used in &client.topics {
                if used.written_bytes_per_second > 0
                    && let Some(topic) = self.topics.get_mut(used.topic.as_str())
                {
                    topic.producers.push(index);
                }
            }
        }
        for (index, (_, topics)) in self.groups.iter().enumerate() {
            for read in topics {
                if let Some(topic) = self.topics.get_mut(read.topic.as_str()) {
                    topic.groups.push(index);
                }
            }
        }
    }

    pub(crate) fn has_rates_of(&self, topic: &str) -> bool {
        self.topics
            .get(topic)
            .is_some_and(|traffic| traffic.throughput.is_some())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dohle_controller::testing::{cluster_of, partition_of};
    use dohle_explain::traffic::TopicReport;

    #[test]
    fn a_sum_is_unknown_if_a_broker_that_contributes_to_it_is_missing() {
        let mut image = cluster_of(&[(1, None), (2, None), (3, None)]);
        partition_of(&mut image, &[1, 2], &[1, 2], 1);
        let name = image.topics().next().unwrap().name.to_string();
        let report = |led_partitions: usize| Report {
            topics: vec![TopicReport {
                topic: name.clone(),
                led_partitions,
                size_bytes: 100 * led_partitions as u64,
                throughput: Some(Throughput {
                    bytes_out: 5.0,
                    ..Throughput::default()
                }),
            }],
            ..Report::default()
        };
        for (led, broker, reason, expected) in [
            (vec![1, 0], 3, Reason::Down, (Some(100), Some(10.0), true)),
            (
                vec![1, 0],
                3,
                Reason::Unsupported,
                (Some(100), Some(10.0), false),
            ),
            (vec![1], 2, Reason::NoResponse, (Some(100), None, false)),
            (vec![0], 1, Reason::Down, (None, Some(5.0), true)),
        ] {
            let reports = led.into_iter().map(report).collect();
            let missing = vec![MissingBroker { broker, reason }];
            let snapshot = Snapshot::merge(&image, reports, missing, 0);
            let topic = &snapshot.topics[name.as_str()];
            let bytes_out = topic.throughput.map(|rates| rates.bytes_out);
            assert_eq!(
                (topic.size_bytes, bytes_out, snapshot.total.is_some()),
                expected
            );
        }
    }
}
