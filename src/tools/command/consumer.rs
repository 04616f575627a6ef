//! The consumer of `dohle consume` and of Kafka's tools. It reads all selected partitions, or its assignment in a group.
//!
//! A position moves only in `advance`, which the caller invokes after printing, so a commit never covers a record that is still to be
//! printed.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::{Duration, Instant};

use dohle_base::cold::CollectMap;
use dohle_base::error::ErrorCode;
use dohle_base::types::TopicPartition;
use dohle_client::facts::soon;
use dohle_client::log_position::Moment;
use dohle_client::offset_reset::Offsets;
use dohle_client::{
    Client, ClientError, Committed, Fetched, MarkingReader, Member, Position, Range, Read,
    RetryDeadline, When,
};
use regex::Regex;
use tokio::time::sleep;

use crate::terminal::{eprint_text, plain, print_error};

const COMMIT_INTERVAL: Duration = Duration::from_secs(1);
const DISCOVERY_INTERVAL: Duration = Duration::from_secs(2);
/// Kafka's `auto.commit.interval.ms`.
const KAFKA_COMMIT_INTERVAL: Duration = Duration::from_secs(5);
const KAFKA_DISCOVERY_INTERVAL: Duration = Duration::from_secs(30);
/// How long a member without partitions sleeps, and the delay between retries of the final commit.
const PAUSE: Duration = Duration::from_millis(200);
const LAST_COMMIT_ATTEMPTS: usize = 10;
/// How many consecutive metadata responses must report a topic as unknown before it counts as deleted. A single response may come from a broker that
/// has not learned of a new topic yet.
const RESPONSES_UNTIL_DELETED: u32 = 2;
const MAX_FETCH_BYTES: i32 = 50 << 20;

type Positions = BTreeMap<TopicPartition, Position>;
type PartitionCounts = BTreeMap<String, usize>;

pub struct Subscription {
    /// Empty if a pattern selects the topics.
    pub topics: Vec<String>,
    /// The group's committed offset, if any, overrides the start of the range.
    pub range: Range,
    pub group: Option<String>,
    pub dialect: Dialect,
}

pub enum Dialect {
    /// Resolves the range once, marks aborted records, and prints notices. `has_start` is true if the user chose the start of the range.
    Dohle { has_start: bool },
    /// Resolves the range at each assignment, and only warns about a failed commit. `commits` is `enable.auto.commit`.
    Kafka {
        include: Option<Regex>,
        commits: bool,
    },
}

pub struct Consumer<'a> {
    client: &'a Client,
    subscription: &'a Subscription,
    /// The topics of `Dialect::Kafka` at the last discovery.
    matched: PartitionCounts,
    /// The offset range to read in each partition.
    selected: Positions,
    member: Option<Member<'a>>,
    assigned: Positions,
    /// The group's offsets, as far as this member knows.
    committed: Offsets,
    /// `None` until the partitions are assigned, and whenever they must be assigned again.
    reader: Option<MarkingReader<'a>>,
    last_commit: Instant,
    last_discovery: Instant,
    /// For each topic, the number of consecutive metadata responses in which it was unknown.
    missing: HashMap<String, u32>,
}

/// The offset at which a member continues. `printed` is its own position if it had the partition before a rebalance.
fn resume_offset(committed: Option<i64>, printed: Option<i64>, start: i64) -> i64 {
    committed.max(printed).unwrap_or(start)
}

fn names<'a>(subscription: &'a Subscription, matched: &'a PartitionCounts) -> Vec<&'a str> {
    match subscription.topics.is_empty() {
        true => matched.keys().map(String::as_str).collect(),
        false => subscription.topics.iter().map(String::as_str).collect(),
    }
}

impl<'a> Consumer<'a> {
    /// Looks up the range. Kafka's tools join the group here, and `dohle consume` in its first `fetch`.
    pub async fn new(
        client: &'a Client,
        subscription: &'a Subscription,
    ) -> Result<Self, ClientError> {
        let Subscription { range, group, .. } = subscription;
        let mut consumer = Self {
            client,
            subscription,
            matched: PartitionCounts::new(),
            selected: Positions::new(),
            member: group.as_ref().map(|group| Member::new(client, group)),
            assigned: Positions::new(),
            committed: Offsets::new(),
            reader: None,
            last_commit: Instant::now(),
            last_discovery: Instant::now(),
            missing: HashMap::new(),
        };
        if consumer.is_kafka() {
            consumer.matched = consumer.match_topics().await?;
            consumer.assign().await?;
            return Ok(consumer);
        }
        let topics = names(subscription, &consumer.matched);
        consumer.selected = client.exact_positions(&topics, range).await?;
        if let Moment::Offset(offset) = range.from
            && consumer.selected.values().all(|at| at.next < offset)
        {
            print_error(&format!(
                "no partition has reached offset {offset}; for a timestamp in milliseconds, write @{offset}"
            ));
        }
        Ok(consumer)
    }

    fn is_kafka(&self) -> bool {
        matches!(self.subscription.dialect, Dialect::Kafka { .. })
    }

    fn notify(&self, notice: &str) {
        if !self.is_kafka() {
            print_error(notice);
        }
    }

    pub fn is_done(&self) -> bool {
        let is_bounded = self.subscription.range.to.is_some();
        is_bounded && self.reader.as_ref().is_some_and(MarkingReader::is_done)
    }

    /// The number of offsets until the end of the range.
    pub fn remaining(&self) -> i64 {
        let positions = self.assigned.values();
        let counts = positions.map(|position| position.until.saturating_sub(position.next).max(0));
        counts.fold(0, i64::saturating_add)
    }

    /// Returns the records of one fetch response, which may be empty. If this future is canceled, only `close` may be called afterwards.
    pub async fn fetch(&mut self) -> Result<Vec<Fetched>, ClientError> {
        self.heartbeat().await?;
        self.discover().await?;
        // Without a reader, `assign` commits.
        if self.reader.is_some() {
            self.maintain().await?;
        }
        let reads = match (&mut self.reader, &mut self.member) {
            (None, _) => return self.assign().await.map(|()| Vec::new()),
            (Some(reader), _) if reader.is_done() => {
                sleep(PAUSE).await;
                return Ok(Vec::new());
            }
            (Some(reader), Some(member)) => member.during(reader.fetch()).await?,
            (Some(reader), None) => Some(reader.fetch().await?),
        };
        if reads.is_none() {
            self.reader = None;
        }
        let mut records = Vec::new();
        for read in reads.unwrap_or_default() {
            match read {
                Read::Records(fetched) => records.push(fetched),
                Read::Gone {
                    partition,
                    from,
                    begins,
                } => {
                    self.notify(&format!(
                        "{partition}: skipping offsets {from} to {}, which have been deleted",
                        begins - 1
                    ));
                    self.advance(&partition, begins);
                }
            }
        }
        Ok(records)
    }

    /// Advances the partition's position to `next`. All records before `next` must have been printed or filtered out.
    pub fn advance(&mut self, partition: &TopicPartition, next: i64) {
        if let Some(position) = self.assigned.get_mut(partition) {
            // Cap the position, because skipped batches can extend beyond the range.
            position.next = position.next.max(next.min(position.until));
        }
        if let Some(reader) = &mut self.reader {
            reader.seen(partition, next);
        }
    }

    /// Sends a heartbeat and commits, if they are due.
    pub async fn maintain(&mut self) -> Result<(), ClientError> {
        self.heartbeat().await?;
        let interval = match self.is_kafka() {
            true => KAFKA_COMMIT_INTERVAL,
            false => COMMIT_INTERVAL,
        };
        if self.last_commit.elapsed() >= interval {
            self.commit().await?;
        }
        Ok(())
    }

    async fn heartbeat(&mut self) -> Result<(), ClientError> {
        if let Some(member) = &mut self.member
            && (self.reader.is_some() || !self.assigned.is_empty())
            && !member.is_current().await?
        {
            self.reader = None;
        }
        Ok(())
    }

    /// Also commits partitions without new records, so that the group resumes at their starting offsets. Returns false if the group is rebalancing
    /// or its coordinator is unavailable.
    async fn commit(&mut self) -> Result<bool, ClientError> {
        self.last_commit = Instant::now();
        let is_off = matches!(
            self.subscription.dialect,
            Dialect::Kafka { commits: false, .. }
        );
        let Some(member) = self.member.as_ref().filter(|_| !is_off) else {
            return Ok(true);
        };
        let mut offsets = BTreeMap::new();
        for (partition, position) in &self.assigned {
            if self.committed.get(partition) != Some(&position.next) {
                let committed = Committed {
                    offset: position.next,
                    leader_epoch: -1,
                    metadata: String::new(),
                };
                offsets.insert(partition.clone(), committed);
            }
        }
        if offsets.is_empty() || member.commit(&offsets).await? {
            let offsets = offsets.into_iter().map(|(key, at)| (key, at.offset));
            self.committed.extend(offsets);
            return Ok(true);
        }
        if self.is_kafka() {
            eprint_text("WARN: offsets could not be committed: some records may be read again\n");
        }
        Ok(false)
    }

    async fn discover(&mut self) -> Result<(), ClientError> {
        let elapsed = self.last_discovery.elapsed();
        match self.is_kafka() {
            true if elapsed >= KAFKA_DISCOVERY_INTERVAL => {
                // Ignore errors. The next fetch detects an unreachable cluster.
                let found = self.match_topics().await.ok();
                if let Some(found) = found.filter(|found| *found != self.matched) {
                    (self.matched, self.reader) = (found, None);
                }
            }
            false if elapsed >= DISCOVERY_INTERVAL && self.subscription.range.to.is_none() => {
                self.discover_partitions().await?;
            }
            _ => return Ok(()),
        }
        self.last_discovery = Instant::now();
        Ok(())
    }

    /// Like Kafka's consumer, lets the broker create a missing topic.
    async fn match_topics(&self) -> Result<PartitionCounts, ClientError> {
        let found = match self.subscription.topics.first() {
            Some(topic) => vec![self.client.topic_soon(topic).await?],
            None => self.client.metadata(None, false).await?.topics,
        };
        let found = found.iter().filter_map(|topic| {
            let name = topic.name.as_ref()?.as_str();
            let fits = |include: &Regex| !topic.is_internal && include.is_match(name);
            let fits = match &self.subscription.dialect {
                Dialect::Kafka { include, .. } => include.as_ref().is_none_or(fits),
                Dialect::Dohle { .. } => true,
            };
            fits.then(|| (name.to_owned(), topic.partitions.len()))
        });
        Ok(found.collect_map())
    }

    /// Reports a deleted topic once, and fails if no other topic remains.
    fn note_missing(&mut self, topic: &str) -> Result<(), ClientError> {
        let count = self.missing.entry(topic.to_owned()).or_default();
        *count = count.saturating_add(1);
        if *count != RESPONSES_UNTIL_DELETED {
            return Ok(());
        }
        let message = format!("topic {} has been deleted", plain(topic));
        let is_deleted = |name: &String| {
            self.missing
                .get(name)
                .is_some_and(|count| *count >= RESPONSES_UNTIL_DELETED)
        };
        if self.subscription.topics.iter().all(is_deleted) {
            return Err(ClientError::Other(message));
        }
        print_error(&message);
        Ok(())
    }

    /// Detects deleted topics and new partitions. New partitions are read from their start. If a request fails, the next attempt detects the same
    /// partitions again.
    async fn discover_partitions(&mut self) -> Result<(), ClientError> {
        let (client, wanted) = (self.client, self.subscription);
        let metadata = soon(client.metadata(Some(&names(wanted, &self.matched)), false)).await;
        for topic in metadata.map(|found| found.topics).unwrap_or_default() {
            let name = topic.name.as_ref().map_or("", |name| name.as_str());
            if topic.error_code == ErrorCode::UnknownTopicOrPartition.code() {
                self.note_missing(name)?;
                continue;
            }
            self.missing.remove(name);
            let is_new = |index: &i32| {
                let partition = TopicPartition::new(name, *index);
                !self.selected.contains_key(&partition)
            };
            let indexes = topic
                .partitions
                .iter()
                .map(|partition| partition.partition_index);
            let range = Range {
                from: Moment::Start,
                to: None,
                partitions: indexes.filter(is_new).collect(),
                committed: wanted.range.committed,
            };
            if range.partitions.is_empty() || !wanted.range.partitions.is_empty() {
                continue;
            }
            let found = soon(client.positions(&[name], &range)).await;
            if let Ok(positions) = found {
                self.selected.extend(positions);
                self.reader = None;
            }
        }
        Ok(())
    }

    /// Joins the group, if any, and determines the assigned partitions and their starting offsets.
    async fn assign(&mut self) -> Result<(), ClientError> {
        self.commit().await?;
        let Subscription { range, group, .. } = self.subscription;
        let topics = names(self.subscription, &self.matched);
        let mut assignment = BTreeSet::new();
        if let Some(member) = &mut self.member {
            assignment = member.join(&topics).await?;
            self.assigned.retain(|key, _| assignment.contains(key));
        }
        let mut assigned = match self.is_kafka() {
            true => self.client.positions(&topics, range).await?,
            false => self.selected.clone(),
        };
        if let Some(group) = group {
            assigned.retain(|partition, _| assignment.contains(partition));
            self.load_offsets(group, &assignment).await?;
        }
        let stable = match range.committed || self.is_kafka() {
            true => Offsets::new(),
            false => end_offsets(self.client, assigned.keys(), true).await,
        };
        let mut positions = BTreeMap::new();
        for (partition, position) in &mut assigned {
            let printed = self.assigned.get(partition).map(|own| own.next);
            let committed = self.committed.get(partition).copied();
            position.next = resume_offset(committed, printed, position.next);
            let last_stable = match range.committed {
                true => i64::MAX,
                false => stable.get(partition).copied().unwrap_or(position.next),
            };
            positions.insert(partition.clone(), (*position, last_stable));
        }
        self.reader = Some(MarkingReader::new(self.client, positions, MAX_FETCH_BYTES));
        self.assigned = assigned;
        Ok(())
    }

    async fn load_offsets(
        &mut self,
        group: &str,
        assignment: &BTreeSet<TopicPartition>,
    ) -> Result<(), ClientError> {
        let mut offsets = group_offsets(self.client, group).await?;
        offsets.retain(|partition, _| assignment.contains(partition));
        let group = plain(group);
        // Kafka's tools keep an offset beyond the log end under `read_committed`.
        let checks_ends = !self.is_kafka() || !self.subscription.range.committed;
        for (partition, end) in end_offsets(self.client, assignment.iter(), false).await {
            let offset = offsets.get(&partition).copied();
            if let Some(offset) = offset.filter(|at| checks_ends && *at > end) {
                self.notify(&format!(
                    "{partition}: ignoring offset {offset} of group {group}, because the log ends at {end}"
                ));
                offsets.remove(&partition);
            }
        }
        let dialect = &self.subscription.dialect;
        let has_start = matches!(dialect, Dialect::Dohle { has_start: true });
        if assignment.is_empty() {
            self.notify(&format!(
                "group {group}: all partitions are assigned to other members"
            ));
        } else if has_start && self.assigned.is_empty() && !offsets.is_empty() {
            self.notify(&format!(
                "group {group}: resuming at the committed offsets; to start elsewhere, use `dohle groups reset`"
            ));
        }
        self.committed = offsets;
        Ok(())
    }

    /// Commits and leaves the group.
    pub async fn close(mut self) -> Result<(), ClientError> {
        let is_kafka = self.is_kafka();
        let mut outcome = self.commit().await.map(|is_done| is_done || is_kafka);
        for _ in 1..LAST_COMMIT_ATTEMPTS {
            if matches!(outcome, Ok(false)) {
                sleep(PAUSE).await;
                outcome = self.commit().await;
            }
        }
        if let Some(member) = self.member {
            member.leave().await;
        }
        match outcome? {
            true => Ok(()),
            false => Err(ClientError::Other("cannot commit the offsets: the group is rebalancing or its coordinator is unavailable; some records will be read again".to_owned())),
        }
    }
}

async fn group_offsets(client: &Client, group: &str) -> Result<Offsets, ClientError> {
    let deadline = RetryDeadline::default();
    loop {
        let coordinator = client.coordinator(group).await?;
        match client.committed(group, coordinator).await {
            Err(error) if deadline.outlasts(&error) => {}
            found => {
                let found = found?.into_iter();
                return Ok(found.map(|(key, at)| (key, at.offset)).collect_map());
            }
        }
        deadline.wait().await;
    }
}

/// The high watermarks, or with `is_stable` the last stable offsets. Omits partitions whose leader does not respond.
async fn end_offsets<'a>(
    client: &Client,
    partitions: impl Iterator<Item = &'a TopicPartition> + Clone,
    is_stable: bool,
) -> Offsets {
    let leaders = client.leaders_of(partitions).await.unwrap_or_default();
    let found = client.offsets(&leaders, When::End, is_stable).await;
    let found = found.unwrap_or_default().into_iter();
    let known = found.filter_map(|(partition, end)| Some((partition, end.ok()?.offset)));
    known.filter(|(_, end)| *end >= 0).collect_map()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_resumes_after_everything_that_was_committed_or_printed() {
        let table = [
            (None, None, 50),
            (Some(7), None, 7),
            (None, Some(60), 60),
            (Some(7), Some(9), 9),
            (Some(12), Some(9), 12),
        ];
        for (committed, printed, expected) in table {
            assert_eq!(resume_offset(committed, printed, 50), expected);
        }
    }
}
