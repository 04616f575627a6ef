//! The load reports that the active controller requests from brokers. They never enter the metadata log.
//!
//! A report does not depend on earlier ones, so any controller can request the next. Later releases may only add fields with defaults.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use dohle_base::cold::CollectMap;
use dohle_base::types::{PartitionId, TopicId};

pub type PartitionKey = (TopicId, PartitionId);

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReportRequest {
    /// Whether to include idle partitions, whose sizes change through retention and compaction.
    pub all_partitions: bool,
    /// The partitions that are being copied.
    pub copying: ByPartition<()>,
    /// Brokers remember this value, so that it survives controller failovers and rolling restarts.
    pub cluster_uptime_ms: u64,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoadReport {
    /// The time since the broker's previous report, or since its start.
    pub elapsed_ms: u64,
    pub cluster_uptime_ms: u64,
    /// The file systems of the online, uncordoned log directories, each listed once.
    pub file_systems: Vec<FileSystem>,
    /// The partitions that the broker leads.
    pub led: ByPartition<Sample>,
    /// The local sizes of the partitions in `ReportRequest::copying`.
    pub copied: ByPartition<u64>,
}

/// Why a broker returned no report.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NoReport {
    /// The broker has rejected the request.
    Unsupported,
    Unreachable,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileSystem {
    /// Equal for all directories and brokers that share the file system.
    pub id: String,
    pub total_bytes: u64,
    pub free_bytes: u64,
    /// Writes are rejected when less space than this is free.
    pub min_free_bytes: u64,
}

impl FileSystem {
    pub fn capacity_bytes(&self) -> u64 {
        self.total_bytes.saturating_sub(self.min_free_bytes)
    }

    pub fn writable_bytes(&self) -> u64 {
        self.free_bytes.saturating_sub(self.min_free_bytes)
    }
}

/// A partition's size, and its client traffic since the previous report.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sample {
    /// Excludes the remote tier, which a move does not copy.
    #[serde(rename = "s")]
    pub local_bytes: u64,
    #[serde(rename = "p")]
    pub produced_bytes: u64,
    #[serde(rename = "c")]
    pub consumed_bytes: u64,
}

/// Values by topic id and partition.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ByPartition<T>(BTreeMap<String, Vec<(i32, T)>>);

impl<T> ByPartition<T> {
    pub fn iter(&self) -> impl Iterator<Item = (PartitionKey, &T)> {
        let topics = self.0.iter();
        let topics = topics.filter_map(|(id, values)| Some((id.parse::<TopicId>().ok()?, values)));
        topics.flat_map(|(id, values)| {
            values
                .iter()
                .map(move |(index, value)| ((id, PartitionId(*index)), value))
        })
    }
}

impl<T> FromIterator<(PartitionKey, T)> for ByPartition<T> {
    fn from_iter<I: IntoIterator<Item = (PartitionKey, T)>>(values: I) -> Self {
        let mut topics: BTreeMap<TopicId, Vec<(i32, T)>> = BTreeMap::new();
        for ((topic, partition), value) in values {
            topics.entry(topic).or_default().push((partition.0, value));
        }
        Self(
            topics
                .into_iter()
                .map(|(id, values)| (id.to_string(), values))
                .collect_map(),
        )
    }
}
