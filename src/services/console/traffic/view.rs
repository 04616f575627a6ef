//! The response of `GET /traffic`: a snapshot, limited to the topics and groups that the viewer may describe.
//!
//! Rates are per second. An unknown value is `null`.

use serde::Serialize;

use super::collect::MissingBroker;
use super::snapshot::Snapshot;
use crate::admission::viewer::Viewer;
use dohle_explain::diagnostics::{ClientActivity, TopicActivity};
use dohle_explain::lag::Lag;
use dohle_explain::traffic::{GroupTopic, Throughput};

#[derive(Debug, Serialize)]
pub(super) struct TrafficView {
    /// The time of the snapshot, in milliseconds since 1970.
    at: i64,
    missing_brokers: Vec<MissingBroker>,
    total: Rates,
    topics: Vec<TopicView>,
    clients: Vec<ClientView>,
    groups: Vec<GroupView>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize)]
pub(crate) struct Rates {
    pub(crate) records_in: Option<f64>,
    pub(crate) bytes_in: Option<f64>,
    pub(crate) records_out: Option<f64>,
    pub(crate) bytes_out: Option<f64>,
}

impl From<Option<Throughput>> for Rates {
    fn from(rates: Option<Throughput>) -> Self {
        Self {
            records_in: rates.map(|rates| rates.records_in),
            bytes_in: rates.map(|rates| rates.bytes_in),
            records_out: rates.map(|rates| rates.records_out),
            bytes_out: rates.map(|rates| rates.bytes_out),
        }
    }
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize)]
pub(crate) struct TopicFigures {
    pub(crate) size_bytes: Option<u64>,
    #[serde(flatten)]
    pub(crate) rates: Rates,
    /// The number of clients that wrote to the topic in the last ten seconds.
    pub(crate) producers: Option<usize>,
    /// The number of groups that have offsets in the topic.
    pub(crate) groups: Option<usize>,
}

#[derive(Debug, Serialize)]
struct TopicView {
    topic: String,
    #[serde(flatten)]
    figures: TopicFigures,
}

/// A client's traffic. Brokers count only bytes per client, not records.
#[derive(Debug, Serialize)]
struct ClientView {
    client_id: String,
    user: String,
    address: String,
    software: String,
    connections: u32,
    throttled_percent: u32,
    bytes_in: Option<u64>,
    bytes_out: Option<u64>,
    topics: Vec<ClientTopicView>,
}

#[derive(Debug, Serialize)]
struct ClientTopicView {
    topic: String,
    bytes_in: Option<u64>,
    bytes_out: Option<u64>,
}

/// A group's traffic. The rates are derived from its offsets, so they count only records, not bytes.
#[derive(Debug, Serialize)]
struct GroupView {
    group: String,
    #[serde(flatten)]
    lag: LagFields,
    records_in: Option<f64>,
    records_out: Option<f64>,
    topics: Vec<String>,
}

/// The lag of a group in all JSON responses.
#[derive(Debug, Clone, Copy, Serialize)]
pub(crate) struct LagFields {
    /// `None` if the lag of any partition is unknown.
    pub(crate) lag: Option<u64>,
    pub(crate) lag_at_least: u64,
    pub(crate) unknown_partitions: u32,
}

impl From<Lag> for LagFields {
    fn from(lag: Lag) -> Self {
        Self {
            lag: lag.exact(),
            lag_at_least: lag.at_least,
            unknown_partitions: lag.unknown_partitions,
        }
    }
}

/// A snapshot as one viewer may see it.
pub(crate) struct Visible<'a> {
    snapshot: &'a Snapshot,
    /// By index into `Snapshot::groups`.
    may_describe_group: Vec<bool>,
}

impl<'a> Visible<'a> {
    pub(crate) fn new(snapshot: &'a Snapshot, viewer: &Viewer) -> Self {
        let groups = snapshot.groups.iter();
        Self {
            snapshot,
            may_describe_group: groups
                .map(|(group, _)| viewer.may_describe_group(group))
                .collect(),
        }
    }

    /// The caller has checked that the viewer may describe the topic.
    pub(crate) fn figures(&self, topic: &str) -> TopicFigures {
        let Some(traffic) = self.snapshot.topics.get(topic) else {
            return TopicFigures::default();
        };
        let groups = traffic.groups.iter();
        let groups = groups.filter(|index| self.may_describe_group.get(**index) == Some(&true));
        TopicFigures {
            size_bytes: traffic.size_bytes,
            rates: traffic.throughput.into(),
            producers: traffic.throughput.map(|_| traffic.producers.len()),
            groups: self.snapshot.has_all_groups.then_some(groups.count()),
        }
    }
}

pub(super) fn of(snapshot: &Snapshot, viewer: &Viewer) -> TrafficView {
    let visible = Visible::new(snapshot, viewer);
    let topics = snapshot
        .topics
        .keys()
        .filter(|topic| viewer.may_describe(topic));
    let topics = topics.map(|topic| TopicView {
        topic: topic.to_string(),
        figures: visible.figures(topic),
    });
    let clients = snapshot.clients.iter();
    let groups = snapshot.groups.iter().zip(&visible.may_describe_group);
    let groups = groups.filter(|(_, may_describe)| **may_describe);
    TrafficView {
        at: snapshot.at_ms,
        missing_brokers: snapshot.missing_brokers.clone(),
        total: snapshot.total.into(),
        topics: topics.collect(),
        clients: clients
            .map(|activity| client(snapshot, activity, viewer))
            .collect(),
        groups: groups
            .map(|((name, topics), _)| group(name, topics, viewer))
            .collect(),
    }
}

fn client(snapshot: &Snapshot, client: &ClientActivity, viewer: &Viewer) -> ClientView {
    let topics = client
        .topics
        .iter()
        .filter(|topic| viewer.may_describe(&topic.topic));
    let topics: Vec<&TopicActivity> = topics.collect();
    let total = |field: fn(&TopicActivity) -> u64| {
        let sum: u64 = topics.iter().copied().map(field).sum();
        snapshot.total.is_some().then_some(sum)
    };
    let by_topic = topics.iter().map(|topic| {
        let is_known = snapshot.has_rates_of(&topic.topic);
        ClientTopicView {
            topic: topic.topic.clone(),
            bytes_in: is_known.then_some(topic.written_bytes_per_second),
            bytes_out: is_known.then_some(topic.read_bytes_per_second),
        }
    });
    ClientView {
        client_id: client.client_id.clone(),
        user: client.user.clone(),
        address: client.address.clone(),
        software: client.software.clone(),
        connections: client.connections,
        throttled_percent: client.throttled_percent,
        bytes_in: total(|topic_activity| topic_activity.written_bytes_per_second),
        bytes_out: total(|topic_activity| topic_activity.read_bytes_per_second),
        topics: by_topic.collect(),
    }
}

fn group(name: &str, topics: &[GroupTopic], viewer: &Viewer) -> GroupView {
    let topics = topics
        .iter()
        .filter(|topic| viewer.may_describe(&topic.topic));
    let topics: Vec<&GroupTopic> = topics.collect();
    let mut lag = Lag::default();
    for topic in &topics {
        lag.merge(topic.lag);
    }
    let total = |field: fn(&GroupTopic) -> Option<f64>| {
        let sum: Option<f64> = topics.iter().copied().map(field).sum();
        sum.filter(|_| !topics.is_empty())
    };
    GroupView {
        group: name.to_owned(),
        lag: lag.into(),
        records_in: total(|topic| topic.records_in),
        records_out: total(|topic| topic.records_out),
        topics: topics.iter().map(|topic| topic.topic.clone()).collect(),
    }
}
