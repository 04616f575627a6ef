//! How far each topic's Iceberg table has been written. The table service publishes these records, and every replica's retention reads them.

use minicbor::{Decode, Encode};

use crate::image::MetadataImage;
use crate::records::services::{OpaqueRecord, ServiceRecord};
use dohle_base::types::{Offset, PartitionId, TopicId};

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct TableOffsets {
    #[n(0)]
    pub table: String,
    /// The first offset that the table lacks, by partition index.
    #[n(1)]
    pub offsets: Vec<i64>,
}

impl ServiceRecord for TableOffsets {
    const NAME: &'static str = "table.offsets";
    type Key = TopicId;
}

impl OpaqueRecord for TableOffsets {}

impl TableOffsets {
    /// Has no offsets if the topic's record is missing, unreadable or about another table.
    pub fn published(image: &MetadataImage, topic: TopicId, table: String) -> Self {
        match image.service_record::<Self>(&topic) {
            Ok(Some(record)) if record.table == table => record,
            _ => Self {
                table,
                offsets: Vec::new(),
            },
        }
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
    fn offsets_apply_only_to_their_table() {
        let (mut image, id) = (cluster_of(&[(1, None)]), TopicId(uuid::Uuid::from_u128(7)));
        let record = TableOffsets {
            table: "a".into(),
            offsets: vec![5],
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
