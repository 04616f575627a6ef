//! Identifies heartbeats whose cost grows with the number of topics, so that the driver can keep them from delaying other requests.
//!
//! Preparing such a heartbeat only fills the pattern cache in advance. The heartbeat has the same result without preparation.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::pattern_cache::{MAX_INLINE_TOPICS, PatternCache};
use super::{ConsumerGroup, regex};
use crate::GroupCoordinatorState;
use crate::command::ConsumerGroupHeartbeat;
use crate::shard::GroupCoordinatorShard;
use dohle_base::cold::CollectMap;
use dohle_base::state_machine::Tick;
use dohle_controller::image::MetadataImage;

/// A refresh that is due this soon is prepared too, because the heartbeat is processed slightly later.
const LOOKAHEAD_MS: i64 = 5;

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
            self.cache.prepare(pattern, &self.image);
        }
    }
}

impl GroupCoordinatorShard {
    /// Returns `None` if the heartbeat is cheap. Otherwise the driver calls the returned function without holding the shard's lock,
    /// and runs both the function and the heartbeat off the network threads.
    pub fn prepare_heartbeat(
        &self,
        hard: &GroupCoordinatorState,
        request: &ConsumerGroupHeartbeat,
        now: Tick,
    ) -> Option<impl FnOnce() + Send + use<>> {
        let group = hard.consumer_group(&request.group_id);
        let is_member = group.is_some_and(|group| group.member(&request.member_id).is_some());
        if request.member_epoch > 0 && !is_member {
            return None;
        }
        let seen = self.seen.get(&request.group_id);
        let seen = seen.copied().unwrap_or_default();
        let (image, version) = (&self.cluster.image, self.cluster.version);
        let is_leaving = request.member_epoch < 0;
        let is_due = regex::is_due(&seen, version, &self.config, now.plus_ms(LOOKAHEAD_MS));
        let mut patterns = match group {
            Some(group) if is_due && !is_leaving => group.subscribed_regexes(),
            _ => BTreeSet::new(),
        };
        let is_new = |pattern: &Arc<str>| {
            let is_resolved = group.is_some_and(|group| group.regex(pattern).is_some());
            !(is_leaving || pattern.is_empty() || is_resolved)
        };
        patterns.extend(request.subscribed_topic_regex.clone().filter(is_new));
        let hashes_many_topics = (request.member_epoch <= 0 || seen.version != version) && {
            let named = request.subscribed_topic_names.as_ref();
            let topics = group.map_or(0, ConsumerGroup::subscription_count);
            topics.max(named.map_or(0, |names| names.len())) > MAX_INLINE_TOPICS
        };
        if !hashes_many_topics && !self.patterns.is_expensive(&patterns, image) {
            return None;
        }
        let preparation = Preparation {
            cache: self.patterns.clone(),
            image: image.clone(),
            patterns,
        };
        Some(move || preparation.run())
    }

    /// Evicts cached patterns. `pending` is the pattern of a heartbeat whose records are not in `hard` yet.
    pub(crate) fn trim_patterns(&self, hard: &GroupCoordinatorState, pending: Option<&Arc<str>>) {
        let groups = hard.consumer_groups().values();
        let mut used: BTreeSet<_> = groups
            .flat_map(|group| group.subscribed_regexes())
            .collect_set();
        used.extend(pending.cloned());
        self.patterns.trim(|pattern| used.contains(pattern));
    }
}
