//! Broker-side data about clients, groups and health that the Kafka protocol has no API for. It is requested and returned as JSON in a
//! tagged field of DescribeCluster, which other implementations ignore, so every broker can serve it on its client listeners.

use serde::{Deserialize, Serialize};

use dohle_base::cold::ColdSort;

/// The number of the tagged field, in both requests and responses.
pub const TAG: i32 = 9404;

/// The diagnostics that a request asks for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Question {
    /// The [`ClientActivity`] of all connected clients.
    Clients,
    /// The ongoing [`Rebalance`], if any, of a group that the broker coordinates.
    Rebalance(String),
    /// The broker's own [`Health`].
    Health,
}

/// A broker's report of its own health.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct Health {
    pub broker: i32,
    /// Set if the broker has lost the quorum, with one line for each unreachable node.
    pub cut_off: Option<Vec<String>>,
    /// The number of partitions whose logs the broker cannot open or use.
    pub offline: usize,
    /// Produce request times over the last 10 to 20 seconds.
    pub produce: Stages,
}

/// The activity of the connections that share a client id, user and address.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
pub struct ClientActivity {
    pub client_id: String,
    /// The principal, such as `User:alice`.
    pub user: String,
    pub address: String,
    /// The client library and its version. Empty if the client did not report them.
    pub software: String,
    pub connections: u32,
    /// The percentage of the last few seconds for which quotas throttled the client.
    pub throttled_percent: u32,
    pub topics: Vec<TopicActivity>,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
pub struct TopicActivity {
    pub topic: String,
    pub written_bytes_per_second: u64,
    pub read_bytes_per_second: u64,
}

/// The cause and state of a group's rebalance.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Rebalance {
    pub since_ms: i64,
    /// The event that triggered the rebalance, such as `billing-1 joined`.
    pub cause: String,
    /// The members that have not rejoined yet.
    pub waits_for: Vec<String>,
}

/// The total time that requests spent in each stage, in milliseconds.
#[derive(Debug, Clone, Copy, PartialEq, Default, Serialize, Deserialize)]
pub struct Stages {
    pub requests: u64,
    /// Time before the first wait: validation and appending to the log.
    pub local_ms: f64,
    /// Time waiting for disks and replicas.
    pub remote_ms: f64,
    /// Time waiting for earlier responses on the same connection.
    pub queue_ms: f64,
    /// Time throttled by quotas.
    pub throttle_ms: f64,
    /// The total duration of flushes to disk.
    pub flush_ms: f64,
    pub flushes: u64,
}

impl Stages {
    /// The increase since `before`.
    pub fn since(self, before: Self) -> Self {
        Self {
            requests: self.requests.saturating_sub(before.requests),
            local_ms: self.local_ms - before.local_ms,
            remote_ms: self.remote_ms - before.remote_ms,
            queue_ms: self.queue_ms - before.queue_ms,
            throttle_ms: self.throttle_ms - before.throttle_ms,
            flush_ms: self.flush_ms - before.flush_ms,
            flushes: self.flushes.saturating_sub(before.flushes),
        }
    }
}

/// Merges the entries of the same client across brokers and connections.
pub fn merged(all: impl IntoIterator<Item = ClientActivity>) -> Vec<ClientActivity> {
    let mut merged: Vec<ClientActivity> = Vec::new();
    let mut all: Vec<ClientActivity> = all.into_iter().collect();
    all.cold_sort();
    for activity in all {
        let is_same = |last: &&mut ClientActivity| {
            let names = |of: &ClientActivity| {
                (
                    of.client_id.clone(),
                    of.user.clone(),
                    of.address.clone(),
                    of.software.clone(),
                )
            };
            names(last) == names(&activity)
        };
        match merged.last_mut().filter(is_same) {
            None => merged.push(activity),
            Some(last) => {
                last.connections += activity.connections;
                last.throttled_percent = last.throttled_percent.max(activity.throttled_percent);
                for topic in activity.topics {
                    let known = last
                        .topics
                        .iter_mut()
                        .find(|known| known.topic == topic.topic);
                    match known {
                        None => last.topics.push(topic),
                        Some(known) => {
                            known.written_bytes_per_second += topic.written_bytes_per_second;
                            known.read_bytes_per_second += topic.read_bytes_per_second;
                        }
                    }
                }
            }
        }
    }
    merged
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_at_two_brokers_is_one() {
        let of = |client: &str, topic: &str, read| ClientActivity {
            client_id: client.to_owned(),
            connections: 1,
            throttled_percent: 3,
            topics: vec![TopicActivity {
                topic: topic.to_owned(),
                written_bytes_per_second: 0,
                read_bytes_per_second: read,
            }],
            ..ClientActivity::default()
        };
        let merged = merged([
            of("a", "t", 5),
            of("b", "t", 1),
            of("a", "u", 2),
            of("a", "t", 7),
        ]);
        assert_eq!(merged.len(), 2);
        assert_eq!(merged[0].connections, 3);
        let topics = merged[0].topics.iter();
        let topics = topics.map(|topic| (topic.topic.as_str(), topic.read_bytes_per_second));
        assert_eq!(topics.collect::<Vec<_>>(), [("t", 12), ("u", 2)]);
    }

    #[test]
    fn questions_are_short_json() {
        let text = serde_json::to_string(&Question::Rebalance("g".to_owned())).unwrap();
        assert_eq!(text, r#"{"rebalance":"g"}"#);
        assert_eq!(
            serde_json::from_str::<Question>("\"clients\"").unwrap(),
            Question::Clients
        );
    }
}
