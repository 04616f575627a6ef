//! The part of a set of topics to read: a start and an end position, in all or selected partitions.

use std::collections::BTreeMap;

use futures_util::future::BoxFuture;

use super::log_position::{self};
use super::{Client, ClientError, FoundOffsets, Position, Refusal, When};
use crate::log_position::Moment;
use dohle_base::cold::CollectMap;
use dohle_base::types::TopicPartition;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Range {
    pub from: Moment,
    /// `None` means that the range is unbounded.
    pub to: Option<Moment>,
    /// Empty means all partitions.
    pub partitions: Vec<i32>,
    /// Reads only committed records, and does not wait for open transactions.
    pub committed: bool,
}

impl Client {
    /// The start and end of the range in each partition.
    pub fn positions<'a>(
        &'a self,
        topics: &'a [&'a str],
        range: &'a Range,
    ) -> BoxFuture<'a, Result<BTreeMap<TopicPartition, Position>, ClientError>> {
        Box::pin(async move {
            let leaders = self.leaders(topics, &range.partitions).await?;
            let to = range.to.unwrap_or(Moment::End);
            let wanted = [range.from, to].map(|moment| match moment {
                Moment::Ago(ms) => Moment::Time(log_position::before_now(ms).max(0)),
                // ListOffsets gives negative timestamps other meanings, such as the end of the log.
                Moment::Time(..0) => Moment::Time(0),
                moment => moment,
            });
            let committed = range.committed;
            // Sequential requests are faster here than opening another connection.
            let starts = self.offsets(&leaders, When::Start, false).await?;
            let ends = self.offsets(&leaders, When::End, committed).await?;
            let from = self.offsets_by_time(&leaders, wanted[0], committed).await?;
            let to = self.offsets_by_time(&leaders, wanted[1], committed).await?;
            let mut positions = BTreeMap::new();
            for (partition, leader) in &leaders {
                let of = |found: &FoundOffsets| match found.get(partition) {
                    Some(Ok(found)) => Ok(found.offset),
                    Some(Err(refusal)) => Err(refusal.clone().about(partition)),
                    None => Ok(-1),
                };
                let (start, end) = (of(&starts)?, of(&ends)?);
                let until = offset(wanted[1], start, end, of(&to)?);
                let position = Position {
                    leader: *leader,
                    next: offset(wanted[0], start, end, of(&from)?),
                    until: if range.to.is_none() { i64::MAX } else { until },
                };
                positions.insert(partition.clone(), position);
            }
            Ok(positions)
        })
    }

    /// Empty unless `moment` is a time.
    async fn offsets_by_time(
        &self,
        leaders: &BTreeMap<TopicPartition, i32>,
        moment: Moment,
        committed: bool,
    ) -> Result<FoundOffsets, ClientError> {
        match moment {
            Moment::Time(ms) => self.offsets(leaders, When::Time(ms), committed).await,
            _ => Ok(FoundOffsets::new()),
        }
    }

    /// The leaders of the given partitions, or of all. Fails if a topic or partition does not exist.
    async fn leaders(
        &self,
        topics: &[&str],
        partitions: &[i32],
    ) -> Result<BTreeMap<TopicPartition, i32>, ClientError> {
        let mut leaders = BTreeMap::new();
        for topic in self.metadata(Some(topics), false).await?.topics {
            let name = topic.name.as_ref().map_or("", |name| name.as_str());
            if let Some(refusal) = Refusal::of(topic.error_code, None) {
                return Err(refusal.about(format!("topic {name}")));
            }
            let count = topic.partitions.len();
            let states = topic.partitions.iter();
            let all: BTreeMap<i32, i32> = states
                .map(|partition| (partition.partition_index, partition.leader_id.0))
                .collect_map();
            if let Some(missing) = partitions.iter().find(|index| !all.contains_key(index)) {
                return Err(ClientError::Other(format!(
                    "{name} has no partition {missing} (partition count: {count})"
                )));
            }
            for (index, leader) in all {
                if partitions.is_empty() || partitions.contains(&index) {
                    leaders.insert(TopicPartition::new(name, index), leader);
                }
            }
        }
        Ok(leaders)
    }
}

/// Resolves `moment` to an offset within the log. `by_time` is the ListOffsets result for a time, which is -1 if every record is older.
fn offset(moment: Moment, start: i64, end: i64, by_time: i64) -> i64 {
    let offset = match moment {
        Moment::Start => start,
        Moment::Offset(offset) => offset,
        Moment::Last(count) => end.saturating_sub(count),
        Moment::Time(_) | Moment::Ago(_) if by_time >= 0 => by_time,
        Moment::End | Moment::Time(_) | Moment::Ago(_) => end,
    };
    offset.clamp(start, end.max(start))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_moment_is_an_offset_within_the_log() {
        let (start, end) = (10, 100);
        let table = [
            (Moment::Start, -1, 10),
            (Moment::End, -1, 100),
            (Moment::Offset(50), -1, 50),
            (Moment::Offset(5), -1, 10),
            (Moment::Offset(500), -1, 100),
            (Moment::Last(5), -1, 95),
            (Moment::Last(500), -1, 10),
            (Moment::Time(1), 42, 42),
            (Moment::Time(1), -1, 100),
        ];
        for (moment, by_time, expected) in table {
            assert_eq!(offset(moment, start, end, by_time), expected, "{moment:?}");
        }
    }
}
