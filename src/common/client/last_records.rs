//! Finds the offset at which the last N records of a partition start.
//!
//! `end - N` yields too few records if transaction markers, aborted records or compaction gaps occupy some of the offsets. The search therefore
//! counts records in growing windows, from the end backwards. Each offset is read at most once, and the search stops at the log start offset.

use std::collections::{BTreeMap, VecDeque};
use std::ops::ControlFlow;

use futures_util::future::BoxFuture;

use crate::log_position::Moment;
use crate::{Client, ClientError, Position, Range, Read, Reader, each_record};
use dohle_base::cold::CollectMap;
use dohle_base::types::TopicPartition;

const GROWTH: i64 = 4;
const FETCH_BYTES: i32 = 4 << 20;

/// The search in one partition.
#[derive(Debug)]
struct Search {
    /// The offsets whose records have not been counted yet. `next` is the log start offset, and all records from `until` on have been counted.
    uncounted: Position,
    missing: i64,
    width: i64,
    /// The last `missing` records of the current window, as runs of consecutive offsets: the first offset and the length.
    runs: VecDeque<(i64, i64)>,
    found: i64,
}

impl Search {
    fn new(log: Position, count: i64) -> Self {
        let mut search = Self {
            uncounted: log,
            missing: count,
            width: count,
            runs: VecDeque::new(),
            found: 0,
        };
        if count >= log.until - log.next {
            search.uncounted.until = log.next;
        }
        search
    }

    /// The next range of offsets to read. Returns `None` when the search is finished; its result is then `uncounted.until`.
    fn window(&self) -> Option<Position> {
        let Position { next, until, .. } = self.uncounted;
        (self.missing > 0 && next < until).then(|| Position {
            next: until.saturating_sub(self.width).max(next),
            ..self.uncounted
        })
    }

    fn count(&mut self, offset: i64) {
        match self.runs.back_mut() {
            Some((first, length)) if *first + *length == offset => *length += 1,
            _ => self.runs.push_back((offset, 1)),
        }
        if self.found < self.missing {
            self.found += 1;
        } else if let Some((first, length)) = self.runs.pop_front()
            && length > 1
        {
            self.runs.push_front((first + 1, length - 1));
        }
    }

    fn finish_window(&mut self) {
        let Some(window) = self.window() else {
            return;
        };
        self.missing -= std::mem::take(&mut self.found);
        self.uncounted.until = match self.runs.front() {
            Some((first, _)) if self.missing == 0 => *first,
            _ => window.next,
        };
        self.runs.clear();
        self.width = self.width.saturating_mul(GROWTH);
    }
}

impl Client {
    /// Like `positions`, but `Moment::Last(n)` counts the records that a reader with this isolation level receives, not offsets.
    pub fn exact_positions<'a>(
        &'a self,
        topics: &'a [&'a str],
        range: &'a Range,
    ) -> BoxFuture<'a, Result<BTreeMap<TopicPartition, Position>, ClientError>> {
        Box::pin(async move {
            let mut positions = self.positions(topics, range).await?;
            let to = range.to.unwrap_or(Moment::End);
            if !matches!(
                (range.from, to),
                (Moment::Last(_), _) | (_, Moment::Last(_))
            ) {
                return Ok(positions);
            }
            let whole = Range {
                from: Moment::Start,
                to: Some(Moment::End),
                ..range.clone()
            };
            let logs = self.positions(topics, &whole).await?;
            if let Moment::Last(count) = range.from {
                let starts = self.starts_of_last(&logs, count, range.committed).await?;
                for (partition, position) in &mut positions {
                    position.next = starts.get(partition).copied().unwrap_or(position.next);
                    // Use the end offset from which the records were counted. On a busy topic, it is later than the one that the first lookup
                    // returned.
                    if let (Some(Moment::End), Some(log)) = (range.to, logs.get(partition)) {
                        position.until = log.until;
                    }
                }
            }
            if let Moment::Last(count) = to {
                let starts = self.starts_of_last(&logs, count, range.committed).await?;
                for (partition, position) in &mut positions {
                    position.until = starts.get(partition).copied().unwrap_or(position.until);
                }
            }
            Ok(positions)
        })
    }

    async fn starts_of_last(
        &self,
        logs: &BTreeMap<TopicPartition, Position>,
        count: i64,
        committed: bool,
    ) -> Result<BTreeMap<TopicPartition, i64>, ClientError> {
        let mut searches: BTreeMap<TopicPartition, Search> = logs
            .iter()
            .map(|(partition, log)| (partition.clone(), Search::new(*log, count)))
            .collect_map();
        loop {
            let windows: BTreeMap<TopicPartition, Position> = searches
                .iter()
                .filter_map(|(partition, search)| Some((partition.clone(), search.window()?)))
                .collect_map();
            if windows.is_empty() {
                break;
            }
            let mut reader = Reader::new(self, windows, committed).with_max_bytes(FETCH_BYTES);
            while !reader.is_done() {
                for read in reader.next().await? {
                    if let Read::Records(fetched) = read
                        && let Some(search) = searches.get_mut(&fetched.partition)
                    {
                        let next = each_record(&fetched, |_, record| {
                            search.count(record.offset.0);
                            ControlFlow::Continue(())
                        });
                        let next = next.map_err(|error| {
                            ClientError::Other(format!("{}: {error}", fetched.partition))
                        })?;
                        reader.seen(&fetched.partition, next);
                    }
                }
            }
            searches.values_mut().for_each(Search::finish_window);
        }
        let starts = searches.into_iter();
        Ok(starts
            .map(|(partition, search)| (partition, search.uncounted.until))
            .collect_map())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_result_is_followed_by_exactly_n_records() {
        let offsets = [10, 11, 12, 500, 502, 503, 504, 9000, 9998];
        let log = Position {
            leader: 1,
            next: 10,
            until: 10_000,
        };
        for count in 0..12 {
            let (mut search, mut windows) = (Search::new(log, count), 0);
            while let Some(window) = search.window() {
                for offset in offsets {
                    if (window.next..window.until).contains(&offset) {
                        search.count(offset);
                    }
                }
                search.finish_window();
                windows += 1;
            }
            let start = search.uncounted.until;
            let following = offsets.iter().filter(|offset| **offset >= start).count();
            assert_eq!(i64::try_from(following).unwrap(), count.min(9));
            assert!(windows <= 8, "{windows} windows for {count} records");
        }
    }
}
