//! The traffic of one broker, which the console of another broker requests as JSON in a tagged field of DescribeCluster.
//!
//! Times are sent as ages, so the brokers' clocks need not agree.

use serde::{Deserialize, Serialize};

use crate::diagnostics::ClientActivity;
use crate::lag::Lag;

/// The tagged field: a `Query` in the request, and its result in the response.
pub const TAG: i32 = 9437;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Query {
    /// A `Report`.
    Current,
    /// A list of `Interval`, oldest first.
    History,
    /// A list of `LagSample` for a group that the broker coordinates, oldest first.
    LagHistory(String),
}

/// Rates per second.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub struct Throughput {
    pub records_in: f64,
    pub bytes_in: f64,
    pub records_out: f64,
    pub bytes_out: f64,
}

impl Throughput {
    pub fn merge(&mut self, other: Self) {
        self.records_in += other.records_in;
        self.bytes_in += other.bytes_in;
        self.records_out += other.records_out;
        self.bytes_out += other.bytes_out;
    }
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Report {
    pub topics: Vec<TopicReport>,
    pub groups: Vec<GroupReport>,
    pub clients: Vec<ClientActivity>,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct TopicReport {
    pub topic: String,
    pub led_partitions: usize,
    /// The local size of the partitions that the broker leads.
    pub size_bytes: u64,
    /// `None` for an idle topic, which keeps the report small.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub throughput: Option<Throughput>,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct GroupReport {
    pub group: String,
    pub topics: Vec<GroupTopic>,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct GroupTopic {
    pub topic: String,
    pub lag: Lag,
    /// The rate at which records arrive for the group. `None` unless two consecutive samples have an exact lag.
    pub records_in: Option<f64>,
    /// The rate at which the group's offsets advance. `None` for the first sample, and if the offsets moved backward.
    pub records_out: Option<f64>,
}

/// The mean rates of a broker between two samples.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub struct Interval {
    pub start_age_ms: i64,
    pub end_age_ms: i64,
    pub throughput: Throughput,
    pub replicated_bytes: f64,
    pub requests: f64,
    pub produce_requests: f64,
    /// The time that produce requests took, in milliseconds per second.
    pub produce_ms: f64,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LagSample {
    pub age_ms: i64,
    pub at_least: u64,
    pub is_exact: bool,
}
