//! Where the adopted records of a topic end. Another cluster may have written them, with producer ids that this cluster has issued too.
//!
//! `dohle log adopt`, `dohle standalone` and a topic restore write the record, and it is removed with its topic.

use std::collections::BTreeMap;

use minicbor::{Decode, Encode};

use crate::image::MetadataImage;
use crate::records::Record;
use crate::records::services::ServiceRecord;
use dohle_base::types::{Offset, PartitionId, ProducerId, TopicId};

#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
pub struct AdoptedLogs {
    /// The lower ids were issued before the adoption, which has retired them.
    #[n(0)]
    pub next_producer_id: i64,
    #[n(1)]
    pub ends: BTreeMap<PartitionId, Offset>,
    /// This cluster's producers wrote the records, to another topic. Only their sequence numbers can conflict.
    #[cbor(n(2), default)]
    pub has_own_producers: bool,
}

impl ServiceRecord for AdoptedLogs {
    const NAME: &'static str = "adopted.logs";
    type Key = TopicId;
}

impl AdoptedLogs {
    pub fn of(image: &MetadataImage, topic: TopicId) -> Option<Self> {
        image.service_record(&topic).ok().flatten()
    }

    /// The topic's record, if `producer` got its id before the adoption.
    pub fn affecting(image: &MetadataImage, topic: &str, producer: ProducerId) -> Option<Self> {
        // Produce calls this for every batch, so skip the lookup unless the id is retired.
        if !(0..image.producer_id_floor).contains(&producer.0) {
            return None;
        }
        Self::of(image, image.topic_id(topic)?).filter(|logs| producer.0 < logs.next_producer_id)
    }

    /// 0 for a partition that was not adopted.
    pub fn end(&self, partition: PartitionId) -> i64 {
        self.ends.get(&partition).map_or(0, |end| end.0)
    }

    pub(crate) fn removal(image: &MetadataImage, topic: TopicId) -> Option<Record> {
        Self::of(image, topic).map(|_| Self::to_record(&topic, None))
    }
}
