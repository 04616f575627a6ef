//! Reports partitions that an unclean election restarts with an empty log, because clients do not notice the loss. If another replica has all the
//! records, they are replicated and nothing is lost.

use std::collections::{BTreeSet, HashMap};

use parking_lot::Mutex;

use super::Partitions;
use dohle_base::types::{NodeId, PartitionId, TopicId};
use dohle_controller::image::MetadataImage;
use dohle_controller::records::DirectoryId;
use dohle_controller::topic_image::{PartitionState, TopicImage};

#[derive(Debug, Default)]
pub(super) struct RecreatedReplicas {
    /// Partitions for which it is not yet known whether another replica has all records.
    waiting: Mutex<HashMap<TopicId, BTreeSet<PartitionId>>>,
}

impl RecreatedReplicas {
    fn add(&self, topic: TopicId, index: PartitionId) {
        self.waiting.lock().entry(topic).or_default().insert(index);
    }

    pub(super) fn forget(&self, topic: TopicId) {
        self.waiting.lock().remove(&topic);
    }

    /// Takes the waiting partitions that this node now leads, so that each is returned only once. Partitions that have caught up with another leader
    /// have lost nothing, and are dropped from the list.
    fn take_led(&self, topic: &TopicImage, me: NodeId) -> Vec<i32> {
        let mut all = self.waiting.lock();
        let Some(waiting) = all.get_mut(&topic.id) else {
            return Vec::new();
        };
        let mut led = Vec::new();
        waiting.retain(|index| {
            let Some(state) = topic.partition(*index) else {
                return false;
            };
            if state.leader == me {
                led.push(index.0);
            }
            state.leader == NodeId::NONE || !state.isr.contains(&me)
        });
        if waiting.is_empty() {
            all.remove(&topic.id);
        }
        led
    }
}

impl Partitions {
    /// Must be called before this process registers, while the metadata still has the previous process's disks.
    pub fn compare_disks(&self, image: &MetadataImage) {
        self.record_startup_losses(image, self.has_other_disks(image));
    }

    /// Called when an empty log was created for a partition that may have had records here.
    pub(super) fn note_created(&self, topic: TopicId, index: PartitionId, state: &PartitionState) {
        let before = state.directory(self.me);
        let is_gone = !before.is_reserved() && !self.is_local_directory(before);
        // An unclean election has restarted the partition with an empty log.
        if is_gone || state.recovering && state.leader == self.me {
            self.recreated.add(topic, index);
        }
    }

    pub(super) fn log_recreated(&self, topic: &TopicImage) {
        let partitions = self.recreated.take_led(topic, self.me);
        if !partitions.is_empty() {
            dohle_base::warn!(
                topic = %topic.name,
                ?partitions,
                "recreating partitions with empty logs: their disk is missing, and no other replica has all of their records"
            );
        }
    }

    pub(super) fn is_local_directory(&self, directory: DirectoryId) -> bool {
        let mut places = self.dirs.places().iter();
        places.any(|place| place.id() == Some(directory))
    }

    /// Whether this node's last registration has none of its current directories.
    fn has_other_disks(&self, image: &MetadataImage) -> bool {
        let registered = image.broker(self.me);
        registered.is_some_and(|broker| {
            !broker
                .directories
                .iter()
                .any(|dir| self.is_local_directory(*dir))
        })
    }
}
