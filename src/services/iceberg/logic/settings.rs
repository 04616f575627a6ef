//! The options and metadata of a topic that its committer needs.

use crate::rows::{Mode, TIMESTAMP, ValueFormat};
use dohle_iceberg_format::{PartitionTerm, Transform};

use crate::progress::Identity;
use crate::restores::Ancestor;

/// The records among which a key identifies one row.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeyScope {
    Topic,
    Partition,
}

#[derive(Debug, Clone, PartialEq)]
pub struct Settings {
    pub topic: String,
    pub identity: Identity,
    /// The topics that this one was restored from. It continues their tables.
    pub ancestors: Vec<Ancestor>,
    /// The leader of each partition.
    pub leaders: Vec<Option<i32>>,
    /// `None` lets the first records decide.
    pub mode: Option<Mode>,
    /// `None` lets the records decide.
    pub key_scope: Option<KeyScope>,
    pub value_format: ValueFormat,
    /// `None` selects the mode's default.
    pub partition_by: Option<Vec<PartitionTerm>>,
    pub commit_interval_ms: i64,
    pub cleanup_interval_ms: i64,
    pub target_file_bytes: usize,
    pub snapshot_retention_ms: i64,
    pub max_snapshots: usize,
    /// The topic sets `max_snapshots`, which then overrides the table's property.
    pub is_max_snapshots_set: bool,
    /// The catalog's limit on the size of the table's metadata file.
    pub max_metadata_bytes: Option<usize>,
    /// An option sets `max_metadata_bytes`. Otherwise it is the catalog's usual limit, which its operator may have raised.
    pub is_max_metadata_bytes_set: bool,
    /// How long deleted rows may remain in the current data files. `None` is unlimited.
    pub max_compaction_lag_ms: Option<i64>,
    /// An update that cannot be applied becomes a dead letter, instead of pausing its partition.
    pub allows_stale_rows: bool,
    pub is_maintained: bool,
    /// The number of jobs among which a broker's partitions are divided while the table has a backlog.
    pub jobs_per_broker: usize,
}

impl Settings {
    pub fn ancestor(&self, topic_id: &str) -> Option<&Ancestor> {
        self.ancestors
            .iter()
            .find(|ancestor| ancestor.topic_id == topic_id)
    }

    pub(crate) fn partition_terms(&self, mode: Mode) -> Vec<PartitionTerm> {
        match (&self.partition_by, mode) {
            (Some(terms), _) => terms.clone(),
            (None, Mode::Upsert) => Vec::new(),
            (None, Mode::Append) => vec![PartitionTerm {
                column: TIMESTAMP.to_owned(),
                transform: Transform::Day,
            }],
        }
    }
}
