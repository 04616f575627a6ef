//! The last DeleteRecords request of a partition that a replica has missed. That replica can become the leader without ever fetching again.
//!
//! The leader writes the record, every later leader applies it, and it is removed with its topic.

use minicbor::{Decode, Encode};

use crate::image::MetadataImage;
use crate::records::Record;
use crate::records::services::ServiceRecord;
use dohle_base::types::{LeaderEpoch, Offset, PartitionId, TopicId};

/// A greater value supersedes a smaller one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct DeletedRecords {
    /// The epoch of the leader that deleted the records.
    #[n(0)]
    pub leader_epoch: LeaderEpoch,
    #[n(1)]
    pub before: Offset,
}

impl ServiceRecord for DeletedRecords {
    const NAME: &'static str = "deleted.records";
    type Key = (TopicId, PartitionId);
}

impl DeletedRecords {
    pub fn of(image: &MetadataImage, key: (TopicId, PartitionId)) -> Option<Self> {
        image.service_record(&key).ok().flatten()
    }

    /// The log start offset for a log with these epochs. Later epochs are kept, because an unclean election or a restore reuses offsets.
    pub fn log_start(&self, epochs: &[(LeaderEpoch, Offset)], log_end: Offset) -> Offset {
        let later = epochs.iter().find(|(epoch, _)| *epoch > self.leader_epoch);
        self.before.min(later.map_or(log_end, |(_, start)| *start))
    }

    pub(crate) fn removals(image: &MetadataImage, id: TopicId) -> impl Iterator<Item = Record> {
        let topic = image.topic_by_id(id).into_iter();
        topic
            .flat_map(|topic| topic.partitions())
            .map(move |(index, _)| (id, index))
            .filter(move |key| Self::of(image, *key).is_some())
            .map(|key| Self::to_record(&key, None))
    }
}
