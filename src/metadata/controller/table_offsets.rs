//! How far each topic's Iceberg table has been written. The table service publishes these records, and every replica's retention reads them.

use std::collections::BTreeMap;

use minicbor::{Decode, Encode};

use crate::image::MetadataImage;
use crate::records::services::ServiceRecord;
use dohle_base::types::{Offset, PartitionId, TopicId};

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct TableOffsets {
    #[n(0)]
    pub table: String,
    /// The first offset that the table lacks, by partition index.
    #[n(1)]
    pub offsets: Vec<i64>,
    /// The partitions in which the table is behind.
    #[n(2)]
    pub backlogs: BTreeMap<i32, Backlog>,
}

/// The offsets that a table lacked when retention began to wait.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct Backlog {
    #[n(0)]
    start: i64,
    #[n(1)]
    end: i64,
    /// Counts only while a committer runs.
    #[n(2)]
    pub waited_ms: i64,
}

impl ServiceRecord for TableOffsets {
    const NAME: &'static str = "table.offsets";
    type Key = TopicId;
}

impl TableOffsets {
    /// Has no offsets if the topic's record is missing, unreadable or about another table.
    pub fn published(image: &MetadataImage, topic: TopicId, table: String) -> Self {
        match image.service_record::<Self>(&topic) {
            Ok(Some(record)) if record.table == table => record,
            _ => Self {
                table,
                offsets: Vec::new(),
                backlogs: BTreeMap::new(),
            },
        }
    }

    /// A wait starts again when the table has passed its backlog, or lags less than when the wait began.
    pub fn update_backlogs(&mut self, end_offsets: &BTreeMap<i32, i64>, elapsed_ms: i64) {
        for (&partition, &end) in end_offsets {
            let start = self.offset(PartitionId(partition)).0;
            let backlog = match self.backlogs.remove(&partition) {
                _ if start >= end => continue,
                Some(old) if start < old.end && end - start >= old.end - old.start => Backlog {
                    waited_ms: old.waited_ms.saturating_add(elapsed_ms),
                    ..old
                },
                _ => Backlog {
                    start,
                    end,
                    waited_ms: 0,
                },
            };
            self.backlogs.insert(partition, backlog);
        }
    }

    pub fn waited_ms(&self, partition: PartitionId) -> i64 {
        self.backlogs
            .get(&partition.0)
            .map_or(0, |backlog| backlog.waited_ms)
    }

    pub fn offset(&self, partition: PartitionId) -> Offset {
        let index = usize::try_from(partition.0).unwrap_or(usize::MAX);
        Offset(self.offsets.get(index).copied().unwrap_or(0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{cluster_of, commit};
    use crate::tiers::ownership::ClaimedWarehouse;

    #[test]
    fn progress_renews_the_wait_only_if_the_table_keeps_up() {
        let mut record = TableOffsets {
            table: "a".into(),
            offsets: Vec::new(),
            backlogs: BTreeMap::new(),
        };
        for (offset, end, expected) in [
            (0, 100, 0),
            (0, 100, 10),
            (5, 120, 20),
            (50, 130, 0),
            (60, 200, 10),
            (130, 300, 0),
            (130, 300, 10),
            (300, 300, 0),
        ] {
            record.offsets = vec![offset];
            record.update_backlogs(&BTreeMap::from([(0, end)]), 10);
            assert_eq!(record.waited_ms(PartitionId(0)), expected, "{offset}");
        }
        assert!(record.backlogs.is_empty());
    }

    #[test]
    fn offsets_apply_only_to_their_table() {
        let (mut image, id) = (cluster_of(&[(1, None)]), TopicId(uuid::Uuid::from_u128(7)));
        let record = TableOffsets {
            table: "a".into(),
            offsets: vec![5],
            backlogs: BTreeMap::new(),
        };
        let other = ClaimedWarehouse {
            url: "file:///w".into(),
        };
        commit(
            &mut image,
            &[
                TableOffsets::to_record(&id, Some(&record)),
                ClaimedWarehouse::to_record(&(), Some(&other)),
            ],
        );
        assert_eq!(
            Vec::from_iter(image.service_records::<TableOffsets>()),
            [(id, record)]
        );
        assert_eq!(image.service_records::<ClaimedWarehouse>().count(), 1);
        let offset = |table: &str, index| {
            TableOffsets::published(&image, id, table.into())
                .offset(PartitionId(index))
                .0
        };
        assert_eq!([offset("a", 0), offset("a", 1), offset("b", 0)], [5, 0, 0]);
    }
}
