//! The retention that each topic last had on this broker. A start compares it with the current options, and so finds a retention that was shortened while
//! the broker was down.
//!
//! The file has one line per topic: its id, and its limits in milliseconds and in bytes. A missing or damaged line only hides such a change.

use std::collections::BTreeMap;
use std::io;

use super::ReplicaStore;
use crate::directory::checkpoint::{SmallFile, read_small_file};
use dohle_base::config::TopicConfig;
use dohle_base::disk::storage::write_atomically;
use dohle_base::types::TopicId;

const FILE_NAME: &str = "retention-checkpoint";

/// The age and the size at which records are deleted. `i64::MAX` is unlimited.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RetentionLimits {
    ms: i64,
    bytes: i64,
}

impl RetentionLimits {
    pub fn of(config: &TopicConfig) -> Self {
        let limit = |value: i64| match config.cleanup_policy.delete && value >= 0 {
            true => value,
            false => i64::MAX,
        };
        Self {
            ms: limit(config.retention_ms),
            bytes: limit(config.retention_bytes),
        }
    }

    /// Whether these limits can delete a record that `other` keeps.
    pub fn is_shorter_than(self, other: Self) -> bool {
        self.ms < other.ms || self.bytes < other.bytes
    }

    /// The limits that keep every record which either one keeps.
    pub fn union(self, other: Self) -> Self {
        Self {
            ms: self.ms.max(other.ms),
            bytes: self.bytes.max(other.bytes),
        }
    }
}

fn parse_line(line: &str) -> Option<(TopicId, RetentionLimits)> {
    let (id, limits) = line.split_once(' ')?;
    let (ms, bytes) = limits.split_once(' ')?;
    let (ms, bytes) = (ms.parse().ok()?, bytes.parse().ok()?);
    Some((id.parse().ok()?, RetentionLimits { ms, bytes }))
}

impl ReplicaStore {
    pub fn read_retention_checkpoint(&self) -> BTreeMap<TopicId, RetentionLimits> {
        match read_small_file(&*self.storage, &self.path().join(FILE_NAME)) {
            Ok(SmallFile::Bytes(bytes)) => {
                let text = String::from_utf8_lossy(&bytes);
                text.lines().filter_map(parse_line).collect()
            }
            _ => BTreeMap::new(),
        }
    }

    pub fn write_retention_checkpoint(
        &self,
        topics: &BTreeMap<TopicId, RetentionLimits>,
    ) -> io::Result<()> {
        let lines = topics.iter();
        let lines = lines.map(|(id, own)| format!("{id} {} {}\n", own.ms, own.bytes));
        let text = String::from_iter(lines);
        write_atomically(
            &*self.storage,
            &self.path().join(FILE_NAME),
            text.as_bytes(),
        )
    }
}
