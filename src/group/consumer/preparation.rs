//! Identifies heartbeats whose cost grows with the number of topics, so that the driver can keep them from delaying other requests.
//!
//! Preparation only fills a cache. A heartbeat has the same result without it.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::ConsumerGroup;
use super::pattern_cache::{MAX_INLINE_TOPICS, PatternCache};
use crate::GroupCoordinatorState;
use crate::command::ConsumerGroupHeartbeat;
use crate::shard::GroupCoordinatorShard;
use dohle_controller::image::MetadataImage;

/// The part of an expensive heartbeat that does not need the shard.
#[derive(Debug)]
struct Preparation {
    cache: Arc<PatternCache>,
    image: Arc<MetadataImage>,
    patterns: BTreeSet<Arc<str>>,
}

impl Preparation {
    fn run(self) {
        for pattern in &self.patterns {
            // An error is cached too, and the heartbeat returns it.
            let _ = self.cache.matching(pattern, &self.image);
        }
    }
}

impl GroupCoordinatorShard {
    /// Returns `None` if the heartbeat is cheap. Otherwise the driver calls the returned function without holding the shard's lock,
    /// and runs both the function and the heartbeat off the network threads.
    #[doc(hidden)]
    pub fn prepare_heartbeat(
        &self,
        hard: &GroupCoordinatorState,
        request: &ConsumerGroupHeartbeat,
    ) -> Option<impl FnOnce() + Send + use<>> {
        let group = hard.consumer_group(&request.group_id);
        let seen = self.seen.get(&request.group_id);
        let seen = seen.copied().unwrap_or_default();
        let (image, version) = (&self.cluster.image, self.cluster.version);
        let mut patterns = match group {
            Some(group) if seen.regex_version != version => group.subscribed_regexes(),
            _ => BTreeSet::new(),
        };
        let is_new = |pattern: &Arc<str>| {
            !pattern.is_empty() && group.is_none_or(|group| group.regex(pattern).is_none())
        };
        patterns.extend(request.subscribed_topic_regex.clone().filter(is_new));
        patterns.retain(|pattern| self.patterns.is_expensive(pattern, image));
        let named = request.subscribed_topic_names.as_ref();
        let topics = group.map_or(0, ConsumerGroup::subscription_count);
        let topics = topics.max(named.map_or(0, |names| names.len()));
        let hashes_topics = request.member_epoch <= 0 || seen.version != version;
        if patterns.is_empty() && !(hashes_topics && topics > MAX_INLINE_TOPICS) {
            return None;
        }
        let preparation = Preparation {
            cache: self.patterns.clone(),
            image: image.clone(),
            patterns,
        };
        Some(move || preparation.run())
    }
}
