//! Derives the throughput of each topic from samples of its counters, so the produce and fetch paths need no extra work.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use dohle_explain::traffic::Throughput;
use dohle_partition_driver::partitions::Partitions;

/// Records in, bytes in, records out and bytes out.
type Counters = [u64; 4];

/// The counters of the topics that have had traffic since the broker started.
#[derive(Debug, Default)]
pub(super) struct Sample {
    at_ms: u64,
    topics: BTreeMap<Arc<str>, Counters>,
}

impl Sample {
    pub(super) fn take(partitions: &Partitions) -> Self {
        let mut topics = BTreeMap::new();
        for (topic, counters) in partitions.counters() {
            let values = [
                &counters.messages_in,
                &counters.bytes_in,
                &counters.messages_out,
                &counters.bytes_out,
            ];
            let values = values.map(|value| value.load(Ordering::Relaxed));
            if values != [0; 4] {
                topics.insert(topic, values);
            }
        }
        Self {
            at_ms: dohle_host::monotonic_clock().0,
            topics,
        }
    }

    /// The increase of a topic's counters since this sample. The counters of a recreated topic restart at 0.
    fn increase(&self, topic: &str, mut now: Counters) -> Counters {
        let before = self.topics.get(topic).copied().unwrap_or_default();
        if now.iter().zip(before).all(|(now, before)| *now >= before) {
            for (now, before) in now.iter_mut().zip(before) {
                *now -= before;
            }
        }
        now
    }

    /// The throughput of the topics that had traffic between this sample and `now`.
    pub(super) fn rates_until(&self, now: &Self) -> BTreeMap<Arc<str>, Throughput> {
        let seconds = (now.at_ms.saturating_sub(self.at_ms) as f64 / 1000.0).max(1.0);
        let mut rates = BTreeMap::new();
        for (topic, counters) in &now.topics {
            let increase = self.increase(topic, *counters);
            if increase != [0; 4] {
                let [records_in, bytes_in, records_out, bytes_out] =
                    increase.map(|count| count as f64 / seconds);
                let throughput = Throughput {
                    records_in,
                    bytes_in,
                    records_out,
                    bytes_out,
                };
                rates.insert(Arc::clone(topic), throughput);
            }
        }
        rates
    }
}

#[derive(Debug, Default)]
pub(super) struct Samples {
    older: Option<Arc<Sample>>,
    newer: Option<Arc<Sample>>,
    totals: Counters,
}

impl Samples {
    /// Returns the totals over all topics. They never decrease, even if a topic is deleted.
    pub(super) fn add(&mut self, sample: Sample) -> Counters {
        let previous = self.newer.clone().unwrap_or_default();
        for (topic, counters) in &sample.topics {
            let increase = previous.increase(topic, *counters);
            for (total, increase) in self.totals.iter_mut().zip(increase) {
                *total += increase;
            }
        }
        self.older = self.newer.replace(Arc::new(sample));
        self.totals
    }

    /// The start of the window for current rates, which is between one and two sampling intervals long.
    pub(super) fn baseline(&self) -> Option<Arc<Sample>> {
        self.older.as_ref().or(self.newer.as_ref()).cloned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample(at_ms: u64, topics: &[(&str, u64)]) -> Sample {
        let topics = topics.iter();
        let topics = topics.map(|(topic, records)| (Arc::from(*topic), [*records, 0, 0, 0]));
        Sample {
            at_ms,
            topics: topics.collect(),
        }
    }

    #[test]
    fn rates_cover_new_and_recreated_topics() {
        let before = sample(0, &[("busy", 100), ("idle", 5), ("recreated", 900)]);
        let now = [("busy", 300), ("idle", 5), ("new", 10), ("recreated", 30)];
        let rates = before.rates_until(&sample(10_000, &now));
        let rates = rates
            .iter()
            .map(|(topic, rate)| (&**topic, rate.records_in));
        let expected = [("busy", 20.0), ("new", 1.0), ("recreated", 3.0)];
        assert_eq!(rates.collect::<Vec<_>>(), expected);
    }

    #[test]
    fn deleting_a_topic_does_not_hide_the_traffic_of_others() {
        let mut samples = Samples::default();
        assert_eq!(samples.add(sample(0, &[("a", 1000), ("b", 1)]))[0], 1001);
        assert_eq!(samples.add(sample(10_000, &[("b", 51)]))[0], 1051);
        assert_eq!(samples.baseline().unwrap().at_ms, 0);
    }
}
