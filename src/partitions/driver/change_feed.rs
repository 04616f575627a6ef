//! Tells a background task which of its partitions have changed, so that it need not poll them.

use super::change_inbox::OwnedInbox;
use super::partition::Partition;
use dohle_base::types::{PartitionId, TopicId};
use dohle_partition_logic::fetch_session::FetchTopic;
use dohle_partition_logic::partition_changes::Interest;

#[derive(Debug)]
pub struct ChangeFeed(OwnedInbox);

impl ChangeFeed {
    pub fn new(interest: Interest) -> Self {
        Self(OwnedInbox::new(interest, None))
    }

    /// Subscribes to the partition's next change. Call this before every look at the partition.
    pub fn subscribe(&self, partition: &Partition) {
        partition.subscribe(
            &self.0,
            &(FetchTopic::Id(partition.topic_id), partition.index.0),
        );
    }

    pub fn unsubscribe(&self, partition: &Partition) {
        partition.unsubscribe(&self.0);
    }

    /// The partitions that have changed since the last call.
    pub fn take(&self) -> Vec<(TopicId, PartitionId)> {
        let keys = self.0.take(0).into_iter();
        let keys = keys.filter_map(|(topic, index)| match topic {
            FetchTopic::Id(id) => Some((id, PartitionId(index))),
            FetchTopic::Name(_) => None,
        });
        keys.collect()
    }
}
