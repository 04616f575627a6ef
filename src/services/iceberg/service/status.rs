//! The statuses of the tables that this broker commits, and their metrics.
//!
//! The state and the lag in time are derived for each report, so they stay current while a committer hangs.

pub(crate) mod gather;

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::metrics;
use crate::topic_options::TableOptions;
use dohle_base::cold::CollectMap;
use dohle_base::metrics::Samples;
use dohle_controller::image::MetadataImage;
use dohle_controller::records::ConfigResourceType;
use dohle_host::clock::wall_clock;
use dohle_iceberg_logic::status::TableStatus;
use dohle_node::Node;

/// By topic name.
#[derive(Debug, Default)]
pub struct Statuses(Mutex<BTreeMap<String, Entry>>);

#[derive(Debug)]
struct Entry {
    status: TableStatus,
    started_ms: i64,
    commit_requests: Arc<Notify>,
}

impl Entry {
    fn report(&self, options: &TableOptions, now_ms: i64) -> TableStatus {
        let mut status = self.status.clone();
        status.retention_wait_ms = options.retention_wait_ms;
        status.evaluate(now_ms, self.started_ms, options.commit_interval_ms);
        status
    }
}

pub(crate) fn options_of(image: &MetadataImage, topic: &str) -> TableOptions {
    TableOptions::effective(image.configs(ConfigResourceType::Topic, topic))
}

impl Statuses {
    /// Inserts a status if the topic has none.
    pub fn update(&self, topic: &str, change: impl FnOnce(&mut TableStatus)) {
        let mut entries = self.0.lock();
        let entry = entries.entry(topic.to_owned()).or_insert_with(|| Entry {
            started_ms: wall_clock().0,
            status: TableStatus::default(),
            commit_requests: Arc::default(),
        });
        change(&mut entry.status);
    }

    pub fn commit_requests(&self, topic: &str) -> Arc<Notify> {
        self.0
            .lock()
            .get(topic)
            .map_or_else(Arc::default, |entry| Arc::clone(&entry.commit_requests))
    }

    /// Wakes the topic's committer. Returns false if its table needs an operator.
    pub fn request_commit(&self, topic: &str) -> bool {
        self.0.lock().get(topic).is_none_or(|entry| {
            entry.commit_requests.notify_one();
            !entry.status.needs_operator
        })
    }

    pub fn remove(&self, topic: &str) {
        self.0.lock().remove(topic);
    }

    pub fn collect(&self, node: &Node, samples: &mut Samples) {
        let (image, now_ms) = (node.metadata(), wall_clock().0);
        for (topic, entry) in self.0.lock().iter() {
            let options = options_of(&image, topic);
            let status = entry.report(&options, now_ms);
            let labels = [topic.as_str()];
            for (spec, ms) in [
                (metrics::TABLE_LAG_SECONDS, status.lag_ms),
                (
                    metrics::TABLE_COMMIT_INTERVAL_SECONDS,
                    options.commit_interval_ms,
                ),
            ] {
                samples.push(spec, &labels, ms as f64 / 1000.0);
            }
            // Unknown counts are omitted. A jump from zero after a restart would fire alerts.
            for (spec, count) in [
                (
                    metrics::TABLE_FAILING,
                    Some(u64::from(status.error.is_some())),
                ),
                (metrics::TABLE_ERRORS, Some(status.errors)),
                (metrics::TABLE_LAG, status.known_lag()),
                (metrics::TABLE_ROWS, status.known(status.rows)),
                (metrics::TABLE_FILES, status.known(status.files)),
                (metrics::TABLE_SIZE_BYTES, status.known(status.size_bytes)),
                (
                    metrics::TABLE_DEAD_LETTERS,
                    status.known(status.dead_letters),
                ),
                (
                    metrics::TABLE_MISSING_OFFSETS,
                    status.known(status.missing_offsets),
                ),
            ] {
                if let Some(count) = count {
                    samples.push(spec, &labels, count as f64);
                }
            }
        }
    }

    /// Omits the topics whose committer has not started on this broker.
    fn report(&self, image: &MetadataImage, topics: Vec<String>) -> BTreeMap<String, TableStatus> {
        let (entries, now_ms) = (self.0.lock(), wall_clock().0);
        let reports = topics.into_iter().filter_map(|topic| {
            let status = entries
                .get(&topic)?
                .report(&options_of(image, &topic), now_ms);
            Some((topic, status))
        });
        reports.collect_map()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lag_grows_without_updates() {
        for (caught_up_ms, expected) in [(None, [2000, 8000]), (Some(2000), [1000, 7000])] {
            let entry = Entry {
                status: TableStatus {
                    caught_up_ms,
                    ..TableStatus::default()
                },
                started_ms: 1000,
                commit_requests: Arc::default(),
            };
            let lag_at = |now_ms| {
                entry
                    .report(&TableOptions::of(&Default::default()), now_ms)
                    .lag_ms
            };
            assert_eq!([3000, 9000].map(lag_at), expected);
        }
    }
}
