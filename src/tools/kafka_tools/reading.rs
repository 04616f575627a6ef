//! The consumer behind `kafka-console-consumer` and `kafka-consumer-perf-test`. It reads all partitions of the topics, or its assignment in a group.

use std::collections::BTreeMap;
use std::time::Duration;

use dohle_base::cold::CollectMap;
use dohle_base::types::TopicPartition;
use dohle_client::log_position::Moment;
use dohle_client::{Client, Committed, Fetched, Member, Position, Range, Read, Reader};
use regex::Regex;
use tokio::time::{Instant, sleep};

use super::ToolExit;

/// Kafka's `auto.commit.interval.ms`.
const COMMIT_INTERVAL: Duration = Duration::from_secs(5);
/// How often to check for new topics and partitions.
const REFRESH_INTERVAL: Duration = Duration::from_secs(30);
/// How long a reader without partitions sleeps between polls.
const IDLE_FOR: Duration = Duration::from_millis(200);

pub struct ReadOptions {
    pub topic: Option<String>,
    pub include: Option<Regex>,
    pub partition: Option<i32>,
    /// The starting position for partitions without a committed offset.
    pub from: Moment,
    pub group: Option<String>,
    /// `enable.auto.commit`
    pub commits: bool,
    pub most: u64,
    /// Reading stops after this long without records.
    pub silence: Duration,
    /// `isolation.level=read_committed`
    pub committed: bool,
}

pub struct ReadSession<'a> {
    client: &'a Client,
    options: &'a ReadOptions,
    member: Option<Member<'a>>,
    /// The partition count of each topic.
    topics: BTreeMap<String, usize>,
    reader: Option<Reader<'a>>,
    /// The next offset of each assigned partition.
    next: BTreeMap<TopicPartition, i64>,
    saved: Instant,
    refreshed_at: Instant,
}

async fn topics(
    client: &Client,
    options: &ReadOptions,
) -> Result<BTreeMap<String, usize>, ToolExit> {
    let found = match &options.topic {
        Some(topic) => vec![client.topic_soon(topic).await?],
        None => client.metadata(None, false).await?.topics,
    };
    let found = found.iter().filter_map(|topic| {
        let name = topic.name.as_ref()?.as_str();
        let fits = |include: &Regex| !topic.is_internal && include.is_match(name);
        let fits = options.include.as_ref().is_none_or(fits);
        fits.then(|| (name.to_owned(), topic.partitions.len()))
    });
    Ok(found.collect_map())
}

impl<'a> ReadSession<'a> {
    pub async fn begin(client: &'a Client, options: &'a ReadOptions) -> Result<Self, ToolExit> {
        let mut reading = Self {
            client,
            options,
            member: options
                .group
                .as_ref()
                .map(|group| Member::new(client, group)),
            topics: topics(client, options).await?,
            reader: None,
            next: BTreeMap::new(),
            saved: Instant::now(),
            refreshed_at: Instant::now(),
        };
        reading.take_share().await?;
        Ok(reading)
    }

    async fn positions(
        &self,
        from: Moment,
    ) -> Result<BTreeMap<TopicPartition, Position>, ToolExit> {
        let topics: Vec<&str> = self.topics.keys().map(String::as_str).collect();
        let range = Range {
            from,
            to: None,
            partitions: self.options.partition.into_iter().collect(),
            committed: self.options.committed,
        };
        Ok(self.client.positions(&topics, &range).await?)
    }

    /// Determines the assigned partitions and their starting offsets.
    async fn take_share(&mut self) -> Result<(), ToolExit> {
        let topics: Vec<&str> = self.topics.keys().map(String::as_str).collect();
        let share = match &mut self.member {
            Some(member) => Some(member.join(&topics).await?),
            None => None,
        };
        let mut positions = self.positions(self.options.from).await?;
        positions.retain(|partition, _| share.iter().all(|share| share.contains(partition)));
        let mut known = std::mem::take(&mut self.next);
        if let Some(group) = &self.options.group {
            let coordinator = self.client.coordinator(group).await?;
            let ends = self.positions(Moment::End).await?;
            for (partition, at) in self.client.committed(group, coordinator).await? {
                // Ignore a committed offset beyond the log end offset, because it refers to a log that no longer exists.
                if ends
                    .get(&partition)
                    .is_some_and(|end| self.options.committed || at.offset <= end.next)
                {
                    let next = known.entry(partition).or_insert(at.offset);
                    *next = at.offset.max(*next);
                }
            }
        }
        for (partition, position) in &mut positions {
            position.next = known.get(partition).copied().unwrap_or(position.next);
            self.next.insert(partition.clone(), position.next);
        }
        let is_idle = positions.is_empty();
        self.reader =
            (!is_idle).then(|| Reader::new(self.client, positions, self.options.committed));
        Ok(())
    }

    async fn has_changed(&mut self) -> Result<bool, ToolExit> {
        if self.refreshed_at.elapsed() > REFRESH_INTERVAL {
            self.refreshed_at = Instant::now();
            // Ignore errors. The next fetch detects an unreachable cluster.
            let found = topics(self.client, self.options).await.ok();
            if let Some(found) = found.filter(|found| *found != self.topics) {
                self.topics = found;
                return Ok(true);
            }
        }
        match &mut self.member {
            Some(member) => Ok(!member.is_current().await?),
            None => Ok(false),
        }
    }

    /// Returns the fetched records, or an empty list after half a second. The caller reports its progress by calling `seen`.
    pub async fn next(&mut self) -> Result<Vec<Fetched>, ToolExit> {
        if self.has_changed().await? {
            self.commit().await?;
            self.take_share().await?;
        } else if self.saved.elapsed() > COMMIT_INTERVAL {
            self.commit().await?;
        }
        let Some(reader) = &mut self.reader else {
            sleep(IDLE_FOR).await;
            return Ok(Vec::new());
        };
        let reads = match &mut self.member {
            Some(member) => member.during(reader.next()).await?,
            None => Some(reader.next().await?),
        };
        let Some(reads) = reads else {
            self.commit().await?;
            return self.take_share().await.map(|()| Vec::new());
        };
        let records = reads.into_iter().filter_map(|read| match read {
            Read::Records(fetched) => Some(fetched),
            Read::Gone { .. } => None,
        });
        Ok(records.collect())
    }

    pub fn seen(&mut self, partition: TopicPartition, next: i64) {
        if let Some(reader) = &mut self.reader {
            reader.seen(&partition, next);
        }
        self.next.insert(partition, next);
    }

    /// Also commits partitions without new records, so that the group resumes at their starting offsets.
    async fn commit(&mut self) -> Result<(), ToolExit> {
        self.saved = Instant::now();
        let member = self.member.as_ref();
        let Some(member) = member.filter(|_| self.options.commits && !self.next.is_empty()) else {
            return Ok(());
        };
        let offsets = self.next.iter().map(|(partition, offset)| {
            let at = Committed {
                offset: *offset,
                leader_epoch: -1,
                metadata: String::new(),
            };
            (partition.clone(), at)
        });
        if !member.commit(&offsets.collect_map()).await? {
            super::print_plain_error(
                "WARN: offsets could not be committed: some records may be read again",
            );
        }
        Ok(())
    }

    /// Commits, and leaves the group.
    pub async fn end(mut self) -> Result<(), ToolExit> {
        let committed = self.commit().await;
        if let Some(member) = self.member {
            member.leave().await;
        }
        committed
    }
}
