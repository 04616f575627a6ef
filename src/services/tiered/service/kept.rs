//! The files that replicas keep after a deletion: discards those that nothing needs any longer, and serves the others to restores and to the backup.

pub(crate) mod periods;
pub(crate) mod requests;

use std::collections::{BTreeMap, BTreeSet};

use dohle_base::kept_log::KeptKind;
use dohle_base::types::TopicId;
use dohle_controller::MetadataImage;
use dohle_controller::kept_topics::{KeptTopic, Trims};
use dohle_node::Node;
use dohle_tiered_logic::topic_restore::Restore;

/// The topics whose backups or files a restore still reads.
pub(crate) fn in_use(image: &MetadataImage) -> BTreeSet<TopicId> {
    let all = image
        .service_records::<Restore>()
        .map(|(_, restore)| restore);
    let active = all.filter(|restore| !restore.is_clean);
    let topics = active.flat_map(|own| {
        own.replaces
            .filter(|_| own.reads_files)
            .into_iter()
            .chain([own.source.id])
    });
    topics.collect()
}

/// Blocks on the disk. `latest` returns the image that the partitions are applying, or a later one.
pub(crate) fn review(node: &Node, latest: impl Fn() -> std::sync::Arc<MetadataImage>) {
    let partitions = &node.partitions;
    for (topic, index) in latest().service_keys::<Trims>() {
        if let Ok(partition) = partitions.by_id(topic, index) {
            partitions.keep_trimmed(&partition, node.now());
        }
    }
    // The image must not be older than the folders.
    let (folders, image) = (partitions.kept(None), latest());
    let (in_use, mut topics) = (in_use(&image), BTreeMap::new());
    for (store, folder) in folders {
        let (log, is_pinned) = (&folder.log, in_use.contains(&folder.log.topic_id));
        let is_needed = match log.kind {
            KeptKind::Deleted => {
                let topic = topics
                    .entry(log.topic_id)
                    .or_insert_with(|| KeptTopic::of(&image, log.topic_id));
                topic
                    .as_ref()
                    .is_some_and(|topic| topic.needs_files(log.partition))
            }
            KeptKind::Trimmed => {
                let kept = Trims::of(&image, log.key()).kept_offsets();
                kept.start < log.offsets.end && log.offsets.start < kept.end
            }
            KeptKind::Snapshot => false,
        };
        match is_pinned || is_needed {
            true => folder.set_pinned(is_pinned),
            false => store.discard_kept(&folder),
        }
    }
}
