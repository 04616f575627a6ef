//! Counts the offsets of the topics on one page of the topic list.
//!
//! Every open page refreshes itself, so the counts of pages with many partitions are cached for all users. Callers check ACLs.

use std::collections::{BTreeMap, HashMap};
use std::time::{Duration, Instant};

use tokio::sync::Mutex;

use super::log_offsets::{Leaders, Lookup, leaders_of, look_up};
use dohle_base::cold::CollectMap;
use dohle_base::types::TopicId;
use dohle_client::Client;
use dohle_controller::image::MetadataImage;

/// A page with at most this many partitions is counted on every request.
const MAX_UNCACHED_PARTITIONS: usize = 200;
const MAX_COUNTED_PARTITIONS: usize = 10_000;
const MAX_AGE: Duration = Duration::from_secs(60);
const TIMEOUT: Duration = Duration::from_secs(2);

/// A failed lookup is cached too, so that it is not repeated against an overloaded leader.
#[derive(Default)]
struct Counts(HashMap<TopicId, (Instant, Option<i64>)>);

impl Counts {
    /// Evicts expired counts, and returns the partitions of `topics` that need a lookup.
    fn missing(&mut self, topics: &BTreeMap<TopicId, Leaders>, now: Instant) -> Leaders {
        self.0
            .retain(|_, (at, _)| now.duration_since(*at) < MAX_AGE);
        let missing = topics.iter().filter(|(id, _)| !self.0.contains_key(*id));
        missing
            .flat_map(|(_, leaders)| leaders.clone())
            .collect_map()
    }

    fn add(&mut self, topics: &BTreeMap<TopicId, Leaders>, lookup: &Lookup, now: Instant) {
        for (id, leaders) in topics {
            let logs = leaders
                .keys()
                .map(|partition| lookup.offsets.get(partition));
            let count: Option<i64> = logs.map(|log| log.map(|log| log.end - log.start)).sum();
            self.0.entry(*id).or_insert((now, count));
        }
    }
}

/// The lock is held during a lookup, so that concurrent requests share its result.
#[derive(Default)]
pub(crate) struct RecordCounts(Mutex<Counts>);

impl RecordCounts {
    /// The count of each topic in `names`. It is `None` unless all of the topic's partitions were counted.
    pub(crate) async fn of(
        &self,
        client: &Client,
        image: &MetadataImage,
        names: &[&str],
    ) -> Vec<Option<i64>> {
        let (mut topics, mut partitions) = (BTreeMap::new(), 0_usize);
        for topic in names.iter().filter_map(|name| image.topic(name)) {
            if partitions + topic.partition_count() <= MAX_COUNTED_PARTITIONS
                && topic
                    .partitions()
                    .all(|(_, state)| image.is_active(state.leader))
            {
                partitions += topic.partition_count();
                topics.insert(topic.id, leaders_of(topic));
            }
        }
        let uncached = Self::default();
        let cache = if partitions > MAX_UNCACHED_PARTITIONS {
            self
        } else {
            &uncached
        };
        let mut counts = cache.0.lock().await;
        let missing = counts.missing(&topics, Instant::now());
        let lookup = tokio::time::timeout(TIMEOUT, look_up(client, &missing)).await;
        counts.add(&topics, &lookup.unwrap_or_default(), Instant::now());
        let count = |name: &&str| -> Option<i64> { counts.0.get(&image.topic(name)?.id)?.1 };
        names.iter().map(count).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dohle_base::types::TopicPartition;

    #[test]
    fn refreshes_neither_repeat_a_lookup_nor_postpone_the_next() {
        let leaders = Leaders::from([(TopicPartition::new("t", 0), 1)]);
        let topics = BTreeMap::from([(TopicId::default(), leaders)]);
        let (mut counts, start) = (Counts::default(), Instant::now());
        for (age, lookups) in [(Duration::ZERO, 1), (MAX_AGE / 2, 0), (MAX_AGE, 1)] {
            assert_eq!(counts.missing(&topics, start + age).len(), lookups);
            counts.add(&topics, &Lookup::default(), start + age);
        }
    }
}
