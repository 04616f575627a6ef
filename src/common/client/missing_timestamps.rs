//! Finds records without a timestamp, which producers of message format 0 write.
//!
//! A lookup by time passes over these records, however young they are. The offsets before its result are therefore old only if their records have
//! timestamps. Brokers do not report that, so the records are read. If a range is too large to read in time, the rest of it is sampled.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::time::{Instant, timeout, timeout_at};

use crate::{Client, ClientError, Fetched, Position, Read, Reader, each_record};
use dohle_base::cold::CollectMap;
use dohle_base::types::TopicPartition;

const FETCH_BYTES: i32 = 4 << 20;
const SAMPLE_BYTES: i32 = 64 << 10;
/// The number of evenly spaced samples in a whole range.
const SAMPLES: i64 = 16;
const DIAGNOSIS_READ_TIME: Duration = Duration::from_millis(300);
const DIAGNOSIS_TIMEOUT: Duration = Duration::from_secs(3);

/// The offsets from `next` to `until` in each partition.
pub type Ranges = BTreeMap<TopicPartition, Position>;

#[derive(Debug, Default)]
pub struct Found {
    /// The first offset without a timestamp, for the partitions that have one. After sampling, it is the first offset that may lack one.
    pub first: BTreeMap<TopicPartition, i64>,
    /// Whether the result for some partition rests on samples.
    pub is_sampled: bool,
}

/// The search in one partition.
#[derive(Debug)]
struct Search {
    range: Position,
    /// The offset after the last record that was read and has a timestamp.
    checked: i64,
    is_found: bool,
}

impl Search {
    /// Returns the next offset to fetch. The search ends at the first record without a timestamp.
    fn read(&mut self, fetched: &Fetched, skips_ahead: bool) -> Result<i64, ClientError> {
        let next = each_record(fetched, |_, record| {
            if record.timestamp.0 < 0 {
                self.is_found = true;
                return ControlFlow::Break(());
            }
            self.checked = record.offset.0 + 1;
            ControlFlow::Continue(())
        });
        let next =
            next.map_err(|error| ClientError::Other(format!("{}: {error}", fetched.partition)))?;
        Ok(match (self.is_found, skips_ahead) {
            (true, _) => self.range.until,
            (false, true) => next.saturating_add((self.range.until - self.range.next) / SAMPLES),
            (false, false) => next,
        })
    }
}

/// Reads from `start` of each range to its end. Returns whether it took samples, which it does from `samples_from` on.
async fn read(
    client: &Client,
    searches: &mut BTreeMap<TopicPartition, Search>,
    start: fn(&Position) -> i64,
    samples_from: Instant,
) -> Result<bool, ClientError> {
    let positions = searches.iter().map(|(partition, search)| {
        let next = start(&search.range);
        (
            partition.clone(),
            Position {
                next,
                ..search.range
            },
        )
    });
    let mut reader =
        Reader::new(client, positions.collect_map(), false).with_max_bytes(FETCH_BYTES);
    let mut is_sampling = false;
    while !reader.is_done() {
        if Instant::now() >= samples_from {
            is_sampling = true;
            reader = reader.with_max_bytes(SAMPLE_BYTES);
        }
        for read in reader.next().await? {
            if let Read::Records(fetched) = read
                && let Some(search) = searches.get_mut(&fetched.partition)
            {
                reader.seen(&fetched.partition, search.read(&fetched, is_sampling)?);
            }
        }
    }
    Ok(is_sampling)
}

/// Reads every record for up to `read_time`, and then takes samples for up to twice as long.
pub fn find<'a>(
    client: &'a Client,
    ranges: &'a Ranges,
    read_time: Duration,
) -> BoxFuture<'a, Result<Found, ClientError>> {
    Box::pin(async move {
        let searches = || {
            let ranges = ranges.iter().filter(|(_, range)| range.next < range.until);
            let searches = ranges.map(|(partition, range)| {
                let search = Search {
                    range: *range,
                    checked: range.next,
                    is_found: false,
                };
                (partition.clone(), search)
            });
            searches.collect_map()
        };
        // The last record is the youngest, so it is read however long the others take.
        let (mut last, mut all) = (searches(), searches());
        read(client, &mut last, |range| range.until - 1, Instant::now()).await?;
        let samples_from = Instant::now() + read_time;
        let reading = read(client, &mut all, |range| range.next, samples_from);
        let is_sampled = timeout_at(samples_from + 2 * read_time, reading)
            .await
            .unwrap_or(Ok(true))?;
        all.retain(|partition, search| {
            search.is_found || last.get(partition).is_some_and(|last| last.is_found)
        });
        let first = all
            .into_iter()
            .map(|(partition, search)| (partition, search.checked));
        Ok(Found {
            first: first.collect_map(),
            is_sampled,
        })
    })
}

/// `Found::first` for a diagnosis or a warning, which must be quick. It is empty if the records cannot be read.
pub async fn find_quickly(client: &Client, ranges: &Ranges) -> BTreeMap<TopicPartition, i64> {
    match timeout(DIAGNOSIS_TIMEOUT, find(client, ranges, DIAGNOSIS_READ_TIME)).await {
        Ok(Ok(found)) => found.first,
        Ok(Err(_)) | Err(_) => BTreeMap::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dohle_base::types::{Offset, TimestampMs};
    use dohle_protocol::batch_builder::BatchBuilder;
    use dohle_protocol::compression::Compression;

    fn fetched(from: i64, timestamps: &[i64]) -> Fetched {
        let mut batch = BatchBuilder::new(Offset(from), Compression::None);
        for timestamp in timestamps {
            batch.append(TimestampMs(*timestamp), None, None, &[]);
        }
        Fetched {
            partition: TopicPartition::new("t", 0),
            from,
            until: 1600,
            committed: false,
            aborted: Vec::new(),
            records: batch.build().into(),
        }
    }

    #[test]
    fn offsets_that_were_skipped_before_a_missing_timestamp_may_lack_one_too() {
        for (sample, expected) in [([-1, 5], 4), ([5, -1], 105)] {
            let range = Position {
                leader: 1,
                next: 0,
                until: 1600,
            };
            let mut search = Search {
                range,
                checked: 0,
                is_found: false,
            };
            assert_eq!(search.read(&fetched(0, &[5, 5]), false).unwrap(), 2);
            assert_eq!(search.read(&fetched(2, &[5, 5]), true).unwrap(), 104);
            assert_eq!(search.read(&fetched(104, &sample), true).unwrap(), 1600);
            assert_eq!((search.is_found, search.checked), (true, expected));
        }
    }
}
