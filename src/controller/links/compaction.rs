//! Records that the source cluster compacted a partition ahead of its mirror. `replication/mirror_compaction.rs` decides what that implies.

use minicbor::{Decode, Encode};

use crate::image::MetadataImage;
use crate::image::topic_image::TopicImage;
use crate::records::Record;
use crate::records::services::{OpaqueRecord, ServiceRecord};
use dohle_base::types::{Offset, PartitionId, TimestampMs, TopicId};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct CompactedAhead {
    /// A mirror that ends before this offset may lack keys: their old records were compacted, and their new ones are not copied yet.
    #[n(0)]
    pub complete_at: Offset,
    /// No tombstone that the mirror still needs started to expire before this time.
    #[n(1)]
    pub safe_since: TimestampMs,
    #[n(2)]
    pub may_lack_tombstones: bool,
}

impl ServiceRecord for CompactedAhead {
    const NAME: &'static str = "link.compaction";
    type Key = (TopicId, PartitionId);
}

impl OpaqueRecord for CompactedAhead {}

impl CompactedAhead {
    pub fn of(image: &MetadataImage, key: (TopicId, PartitionId)) -> Option<Self> {
        image.service_record(&key).ok().flatten()
    }
}

pub(crate) fn on_deletion(
    image: &MetadataImage,
    topic: &TopicImage,
) -> impl Iterator<Item = Record> {
    let keys = topic.partitions().map(|(index, _)| (topic.id, index));
    let stored = keys.filter(|key| CompactedAhead::of(image, *key).is_some());
    stored.map(|key| CompactedAhead::to_record(&key, None))
}
