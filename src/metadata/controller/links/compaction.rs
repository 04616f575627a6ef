//! Records that the source cluster compacted a partition ahead of its mirror. `services/links/logic/mirror_compaction.rs` decides what that implies.

use minicbor::{Decode, Encode};

use crate::image::MetadataImage;
use crate::image::topic_image::TopicImage;
use crate::records::services::ServiceRecord;
use crate::records::{ConfigResourceType, Record};
use dohle_base::types::{Offset, PartitionId, TopicId};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct CompactedAhead {
    /// A mirror that ends before this offset may lack keys: their old records were compacted, and their new ones are not copied yet.
    #[n(0)]
    pub complete_at: Offset,
    #[n(1)]
    pub tombstones: Tombstones,
    /// The first offset of a copied transaction whose marker may have expired. No comparison can tell whether that transaction was aborted.
    #[n(2)]
    pub doubtful_transaction: Option<Offset>,
}

/// Whether tombstones or transaction markers expired on the source before they were copied.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
#[cbor(index_only)]
pub enum Tombstones {
    #[n(0)]
    Copied,
    /// The two logs have yet to be compared. A promotion waits for that.
    #[n(1)]
    Unchecked,
    /// The mirror has records that the source has deleted or aborted. Only a forced promotion is possible.
    #[n(2)]
    Missed,
    /// The comparison exceeded a memory limit, or a transaction is doubtful. Only a forced promotion is possible.
    #[n(3)]
    Unknown,
}

impl ServiceRecord for CompactedAhead {
    const NAME: &'static str = "link.compaction";
    type Key = (TopicId, PartitionId);
}

impl CompactedAhead {
    pub fn with_verdict(self, verdict: Tombstones) -> Self {
        let tombstones = match verdict {
            Tombstones::Copied if self.doubtful_transaction.is_some() => Tombstones::Unknown,
            verdict => verdict,
        };
        Self { tombstones, ..self }
    }

    pub fn of(image: &MetadataImage, key: (TopicId, PartitionId)) -> Option<Self> {
        image.service_record(&key).ok().flatten()
    }
}

/// The partitions in this state. Empty unless the topic is compacted, because only then does a tombstone delete a key.
pub fn partitions_with(image: &MetadataImage, name: &str, state: Tombstones) -> Vec<PartitionId> {
    let Some(topic) = image.topic(name).filter(|_| is_compacted(image, name)) else {
        return Vec::new();
    };
    let has_state = |index: &PartitionId| {
        CompactedAhead::of(image, (topic.id, *index))
            .is_some_and(|record| record.tombstones == state)
    };
    topic
        .partitions()
        .map(|(index, _)| index)
        .filter(has_state)
        .collect()
}

/// Ignores the broker's default, because a link always copies the policy.
pub fn is_compacted(image: &MetadataImage, topic: &str) -> bool {
    let configs = image.configs(ConfigResourceType::Topic, topic);
    configs
        .get("cleanup.policy")
        .is_some_and(|policy| policy.contains("compact"))
}

/// Explains why a promotion would or could restore deleted keys.
pub fn missed_tombstones(image: &MetadataImage, topic: &str) -> Option<String> {
    let first = |state| partitions_with(image, topic, state).first().copied();
    let (index, has) = match first(Tombstones::Missed) {
        Some(index) => (index, "has"),
        None => (first(Tombstones::Unknown)?, "may have"),
    };
    Some(format!(
        "{topic}-{index} {has} records that the source cluster has deleted or aborted, because tombstones or transaction markers \
         expired before they were copied. Delete the mirror topic to copy it again, or use --as-it-is to promote it with these records"
    ))
}

pub(crate) fn on_deletion(
    image: &MetadataImage,
    topic: &TopicImage,
) -> impl Iterator<Item = Record> {
    let keys = topic.partitions().map(|(index, _)| (topic.id, index));
    let stored = keys.filter(|key| CompactedAhead::of(image, *key).is_some());
    stored.map(|key| CompactedAhead::to_record(&key, None))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::ConfigEntry;
    use crate::testing::{cluster_of, commit, make, topic};

    #[test]
    fn deleted_keys_that_may_remain_block_a_promotion() {
        let (mut image, mut compacted) = (cluster_of(&[(1, None)]), topic("t", 1, 1));
        compacted.configs.push(ConfigEntry {
            name: "cleanup.policy".into(),
            value: Some("compact".into()),
        });
        let key = (make(&mut image, vec![compacted])[0].id, PartitionId(0));
        for (tombstones, is_blocked) in [
            (Tombstones::Copied, false),
            (Tombstones::Missed, true),
            (Tombstones::Unknown, true),
        ] {
            let record = CompactedAhead {
                complete_at: Offset(1),
                tombstones,
                doubtful_transaction: None,
            };
            commit(
                &mut image,
                &[CompactedAhead::to_record(&key, Some(&record))],
            );
            assert_eq!(missed_tombstones(&image, "t").is_some(), is_blocked);
        }
    }
}
