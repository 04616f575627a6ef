//! The state of tiered partitions for the command line and the console.

use std::fmt::Debug;
use std::sync::Arc;

use crate::Node;
use dohle_base::config::tiered_topic;
use dohle_controller::image::MetadataImage;
use dohle_controller::records::ConfigResourceType;
use dohle_controller::topic_image::TopicImage;
use dohle_explain::tiers::{Problem, Query, Usage, Usages};

/// Implemented by the tiered storage service.
pub trait TierMonitor: Debug + Send + Sync {
    /// The tiered partitions that this broker leads.
    fn usages(&self, query: &Query) -> Usages;

    fn problems(&self, node: &Node, query: &Query) -> Vec<Problem>;

    /// `None` if this broker writes no backup, and the cluster has no bucket.
    fn backup_problems(&self, node: &Node, query: &Query) -> Option<Vec<Problem>>;
}

pub fn is_tiered(image: &MetadataImage, topic: &str) -> bool {
    tiered_topic::is_enabled(image.configs(ConfigResourceType::Topic, topic))
}

pub fn tiered_topics<'a>(image: &'a MetadataImage, query: &Query) -> Vec<&'a Arc<TopicImage>> {
    let topics = image.topics();
    topics
        .filter(|topic| query.selects(&topic.name) && is_tiered(image, &topic.name))
        .collect()
}

/// The remote sizes of all tiered partitions, including those without a leader.
pub fn remote_usages(image: &MetadataImage, query: &Query) -> Usages {
    let mut usages = Usages::new();
    for topic in tiered_topics(image, query) {
        let partitions = topic.partitions().map(|(index, _)| {
            let head = image.tier((topic.id, index));
            let list = head.and_then(|head| head.live_list());
            let usage = Usage {
                remote_bytes: list.map_or(0, |list| list.bytes),
                ..Usage::default()
            };
            (index.0, usage)
        });
        usages.insert(topic.name.to_string(), partitions.collect());
    }
    usages
}
