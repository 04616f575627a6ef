//! The partitions that `dohle consume` reads: all selected ones, or its assignment in a group.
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
use dohle_client::{
    Client, ClientError, Committed, Fetched, MarkingReader, Member, Position, Range, Read,
    RetryDeadline, When,
};
use dohle_command::connect::Failure;
use dohle_command::terminal::{plain, print_error};
use tokio::time::sleep;

use super::args::Plan;

const COMMIT_INTERVAL: Duration = Duration::from_secs(1);
const DISCOVERY_INTERVAL: Duration = Duration::from_secs(2);
/// How long a member without partitions sleeps, and the delay between retries of the final commit.
const PAUSE: Duration = Duration::from_millis(200);
const LAST_COMMIT_ATTEMPTS: usize = 10;
/// How many consecutive metadata responses must report a topic as unknown before it counts as deleted. A single response may come from a broker that
/// has not learned of a new topic yet.
const RESPONSES_UNTIL_DELETED: u32 = 2;
const MAX_FETCH_BYTES: i32 = 50 << 20;

type Positions = BTreeMap<TopicPartition, Position>;
type Offsets = BTreeMap<TopicPartition, i64>;

pub struct Subscription<'a> {
    client: &'a Client,
    plan: &'a Plan,
    member: Option<Member<'a>>,
    /// The offset range to read in each partition. The group's committed offset, if any, overrides the start of the range.
    selected: Positions,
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

fn names(plan: &Plan) -> Vec<&str> {
    plan.topics.iter().map(String::as_str).collect()
}

impl<'a> Subscription<'a> {
    /// Looks up the range. The group is joined by the first `fetch`.
    pub async fn new(client: &'a Client, plan: &'a Plan) -> Result<Self, Failure> {
        let selected = client.exact_positions(&names(plan), &plan.range).await?;
        if let Moment::Offset(offset) = plan.range.from
            && selected.values().all(|position| position.next < offset)
        {
            print_error(&format!(
                "no partition has reached offset {offset}; for a timestamp in milliseconds, write @{offset}"
            ));
        }
        Ok(Self {
            client,
            plan,
            member: plan.group.as_ref().map(|group| Member::new(client, group)),
            selected,
            assigned: Positions::new(),
            committed: Offsets::new(),
            reader: None,
            last_commit: Instant::now(),
            last_discovery: Instant::now(),
            missing: HashMap::new(),
        })
    }

    pub fn is_done(&self) -> bool {
        self.plan.range.to.is_some() && self.reader.as_ref().is_some_and(MarkingReader::is_done)
    }

    /// The number of offsets until the end of the range.
    pub fn remaining(&self) -> i64 {
        let positions = self.assigned.values();
        let counts = positions.map(|position| position.until.saturating_sub(position.next).max(0));
        counts.fold(0, i64::saturating_add)
    }

    /// Returns the records of one fetch response, which may be empty. If this future is canceled, only `close` may be called afterwards.
    pub async fn fetch(&mut self) -> Result<Vec<Fetched>, Failure> {
        self.maintain().await?;
        self.discover().await?;
        let reads = match &mut self.reader {
            None => return self.assign().await.map(|()| Vec::new()),
            Some(reader) if reader.is_done() => {
                sleep(PAUSE).await;
                Vec::new()
            }
            Some(reader) => {
                let reads = match &mut self.member {
                    Some(member) => member.during(reader.fetch()).await?,
                    None => Some(reader.fetch().await?),
                };
                if reads.is_none() {
                    self.reader = None;
                }
                reads.unwrap_or_default()
            }
        };
        let mut records = Vec::new();
        for read in reads {
            match read {
                Read::Records(fetched) => records.push(fetched),
                Read::Gone {
                    partition,
                    from,
                    begins,
                } => {
                    print_error(&format!(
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
    pub async fn maintain(&mut self) -> Result<(), Failure> {
        let has_joined = self.reader.is_some() || !self.assigned.is_empty();
        let Some(member) = self.member.as_mut().filter(|_| has_joined) else {
            return Ok(());
        };
        if !member.is_current().await? {
            self.reader = None;
        }
        if self.last_commit.elapsed() >= COMMIT_INTERVAL {
            self.commit().await?;
        }
        Ok(())
    }

    /// Returns false if the group is rebalancing or its coordinator is unavailable.
    async fn commit(&mut self) -> Result<bool, ClientError> {
        self.last_commit = Instant::now();
        let Some(member) = &self.member else {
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
        if !offsets.is_empty() && !member.commit(&offsets).await? {
            return Ok(false);
        }
        for (partition, committed) in offsets {
            self.committed.insert(partition, committed.offset);
        }
        Ok(true)
    }

    /// Reports a deleted topic once, and fails if no other topic remains.
    fn note_missing(&mut self, topic: &str) -> Result<(), Failure> {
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
        if self.plan.topics.iter().all(is_deleted) {
            return Err(message.into());
        }
        print_error(&message);
        Ok(())
    }

    /// Detects deleted topics and new partitions. New partitions are read from their start. If a request fails, the next attempt detects the same
    /// partitions again.
    async fn discover(&mut self) -> Result<(), Failure> {
        let (client, plan) = (self.client, self.plan);
        if plan.range.to.is_some() || self.last_discovery.elapsed() < DISCOVERY_INTERVAL {
            return Ok(());
        }
        let metadata = soon(client.metadata(Some(&names(plan)), false)).await;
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
                committed: plan.range.committed,
            };
            if range.partitions.is_empty() || !plan.range.partitions.is_empty() {
                continue;
            }
            let found = soon(client.positions(&[name], &range)).await;
            if let Ok(positions) = found {
                self.selected.extend(positions);
                self.reader = None;
            }
        }
        self.last_discovery = Instant::now();
        Ok(())
    }

    async fn assign(&mut self) -> Result<(), Failure> {
        let plan = self.plan;
        self.commit().await?;
        let mut assigned = self.selected.clone();
        if let (Some(member), Some(group)) = (&mut self.member, &plan.group) {
            let assignment = member.join(&names(plan)).await?;
            assigned.retain(|partition, _| assignment.contains(partition));
            self.assigned
                .retain(|partition, _| assignment.contains(partition));
            self.load_offsets(group, &assignment).await?;
        }
        for (partition, position) in &mut assigned {
            let printed = self.assigned.get(partition).map(|own| own.next);
            let committed = self.committed.get(partition).copied();
            position.next = resume_offset(committed, printed, position.next);
        }
        let stable: Offsets = match plan.range.committed {
            true => assigned
                .keys()
                .map(|key| (key.clone(), i64::MAX))
                .collect_map(),
            false => end_offsets(self.client, assigned.keys(), true).await,
        };
        let mut positions = BTreeMap::new();
        for (partition, position) in &assigned {
            let last_stable = stable.get(partition).copied().unwrap_or(position.next);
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
    ) -> Result<(), Failure> {
        let mut offsets = group_offsets(self.client, group).await?;
        offsets.retain(|partition, _| assignment.contains(partition));
        let group = plain(group);
        for (partition, end) in end_offsets(self.client, assignment.iter(), false).await {
            if let Some(offset) = offsets.get(&partition).copied().filter(|at| *at > end) {
                print_error(&format!(
                    "{partition}: ignoring offset {offset} of group {group}, because the log ends at {end}"
                ));
                offsets.remove(&partition);
            }
        }
        if assignment.is_empty() {
            print_error(&format!(
                "group {group}: all partitions are assigned to other members"
            ));
        } else if self.plan.has_start && self.assigned.is_empty() && !offsets.is_empty() {
            print_error(&format!(
                "group {group}: resuming at the committed offsets; to start elsewhere, use `dohle groups reset`"
            ));
        }
        self.committed = offsets;
        Ok(())
    }

    /// Commits and leaves the group.
    pub async fn close(mut self) -> Result<(), Failure> {
        let mut outcome = self.commit().await;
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
            false => Err("cannot commit the offsets: the group is rebalancing or its coordinator is unavailable; some records will be read again".into()),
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
