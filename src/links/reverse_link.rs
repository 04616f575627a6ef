//! The reverse link (`dohle link reverse`): copies new records of promoted topics back to the source cluster, to allow failback.
//!
//! Each partition's leader writes them as a producer. Progress is stored on the source cluster as group offsets, and
//! `replication::reverse_link` determines how to resume from them. Two leaders may briefly write at the same time; the source cluster accepts
//! each record from only one. If another producer has written to a source partition, that partition is stopped and reported while the
//! others continue.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::offset_lookup::{self, NOTES};
use super::{LinkState, Part, current, submit};
use dohle_base::error::ErrorCode;
use dohle_base::types::{Offset, TopicPartition};
use dohle_client::{
    Client, ClientError, Committed, Fetched, NewRecord, Placed, Position, Producer,
    ProducerOptions, Read, Reader, When, each_record,
};
use dohle_controller::links::{
    Link, LinkCommand, Note, PartitionTrouble, Report, Returns, Trouble,
};
use dohle_controller::records::ConfigResourceType;
use dohle_protocol::compression::Compression;
use dohle_protocol::record::Header;
use dohle_replication::mirrored_offsets::Owner;
use dohle_replication::reverse_link::{self, Digest, Written, behind_others, recognize};
use dohle_runtime::Node;

const LOOK_EVERY: Duration = Duration::from_millis(250);
/// A partition that has stopped is looked at again so often.
const TRY_AGAIN_AFTER: Duration = Duration::from_secs(5);
/// Everything is noted again so often: Kafka forgets offsets that nobody commits.
const NOTE_AGAIN_AFTER: Duration = Duration::from_secs(3600);
/// Of what is read here at once.
const MAX_BYTES: i32 = 8 << 20;

/// Partitions of promoted topics, and where this cluster's own records begin in each.
type Own = BTreeMap<TopicPartition, i64>;
pub(super) type Noted = BTreeMap<TopicPartition, Written>;

/// Whether the other cluster is told where a group is, instead of being asked.
pub(super) fn is_told(owner: Owner, is_promoted: bool) -> bool {
    owner == Owner::Here || owner == Owner::Both && is_promoted
}

/// What a note begins with. Another cluster, or an earlier move, may have had a link of the same name.
fn mark(node: &Node, own_from: i64) -> String {
    format!("{} {own_from} ", node.metadata().cluster_id())
}

/// How far each partition is written back. The committed offset is of this cluster, and its metadata ends with the other one.
pub(super) async fn noted(node: &Node, there: &Client, link: &Link) -> Result<Noted, ClientError> {
    let group = format!("{NOTES}{}", link.name);
    let coordinator = there.coordinator(&group).await?;
    let committed = there.committed(&group, coordinator).await?.into_iter();
    let image = node.metadata();
    let written = committed.filter_map(|(partition, at)| {
        let linked = image.links().topic(&partition.topic)?;
        let mark = mark(node, linked.own_from(partition.partition)?);
        let there = at.metadata.strip_prefix(&mark)?.parse().ok()?;
        let here = at.offset;
        Some((partition, Written { here, there }))
    });
    Ok(written.collect())
}

pub(super) fn is_compacted(node: &Node, partition: &TopicPartition) -> bool {
    let image = node.metadata();
    let overrides = image.configs(ConfigResourceType::Topic, &partition.topic);
    let config = dohle_base::config::topic::resolve(&node.config(), overrides);
    config.cleanup_policy.compact
}

/// What is to be written back from here now.
fn own(node: &Node, link: &Link) -> Own {
    let image = node.metadata();
    let mut found = Own::new();
    if !current(node, link).is_some_and(|link| link.writes_back()) {
        return found;
    }
    for linked in image.links().topics_of(&link.name) {
        let Some(topic) = image.topic(&linked.name) else {
            continue;
        };
        for (index, state) in topic.partitions() {
            if let Some(from) = linked.own_from(index).filter(|_| state.leader == node.id) {
                found.insert(TopicPartition::new(Arc::clone(&topic.name), index.0), from);
            }
        }
    }
    found
}

/// Ends with what does not go away by itself.
pub(super) async fn run(node: &Node, there: &Client, link: &Link) -> ClientError {
    // What was deleted here before it was written back.
    let mut lost = BTreeMap::new();
    let mut generations = BTreeMap::new();
    loop {
        let own = own(node, link);
        if own.is_empty() {
            LinkState::of(node).set_notes(link, Part::Returning, Vec::new());
            sleep(LOOK_EVERY).await;
            continue;
        }
        // Who leads no more stops at once, also in the middle of a retry: the next leader writes the same records.
        let changed = async {
            while own == self::own(node, link) {
                sleep(LOOK_EVERY).await;
            }
        };
        let mut writing = Writing {
            node,
            there,
            link,
            own: &own,
            written: Noted::new(),
            stopped: BTreeMap::new(),
            lost: &mut lost,
            generations: &mut generations,
            compared: BTreeSet::new(),
            is_overtaken: false,
        };
        let outcome = tokio::select! {
            biased;
            () = changed => Ok(()),
            outcome = writing.run() => outcome,
        };
        if let Err(error) = outcome {
            if !error.is_retriable() {
                return error;
            }
            LinkState::of(node).fail(link, Part::Returning, &error);
            sleep(LOOK_EVERY).await;
        }
    }
}

struct Writing<'a> {
    node: &'a Node,
    there: &'a Client,
    link: &'a Link,
    own: &'a Own,
    /// Of the partitions that go on.
    written: Noted,
    /// Why the others do not.
    stopped: BTreeMap<TopicPartition, String>,
    lost: &'a mut BTreeMap<TopicPartition, i64>,
    /// Of the producer of each partition, where it is not the first.
    generations: &'a mut BTreeMap<TopicPartition, u32>,
    /// Compacted partitions whose first records were seen to have arrived.
    compared: BTreeSet<TopicPartition>,
    /// A partition has got records there that this node has not seen arrive.
    is_overtaken: bool,
}

impl<'a> Writing<'a> {
    /// Until it is time to begin again.
    async fn run(&mut self) -> Result<(), ClientError> {
        let here = offset_lookup::own_client(self.node)?;
        self.begin(&here).await?;
        let began = Instant::now();
        let mut positions = BTreeMap::new();
        for (partition, written) in &self.written {
            let position = Position {
                leader: self.node.id.0,
                next: written.here,
                until: i64::MAX,
            };
            positions.insert(partition.clone(), position);
        }
        let mut reader = Reader::new(&here, positions, true).with_max_bytes(MAX_BYTES);
        let mut producers = BTreeMap::new();
        loop {
            self.report_notes();
            if self.is_overtaken {
                sleep(LOOK_EVERY).await;
                return Ok(());
            }
            // The end waits for the notes, and a leader before this one may have left the last.
            let returns = current(self.node, self.link).and_then(|link| link.returns);
            let lasts = match self.stopped.is_empty() && returns != Some(Returns::Finishing) {
                true => NOTE_AGAIN_AFTER,
                false => TRY_AGAIN_AFTER,
            };
            if began.elapsed() > lasts {
                return Ok(());
            }
            if self.written.is_empty() {
                sleep(LOOK_EVERY).await;
                continue;
            }
            let reads = reader.next().await?;
            // What came after the end is not written back.
            if !current(self.node, self.link).is_some_and(|link| link.writes_back()) {
                return Ok(());
            }
            let moved = self.write(reads, &mut producers).await?;
            for (partition, written) in &moved {
                reader.seen(partition, written.here);
            }
            for partition in self.stopped.keys() {
                reader.seen(partition, i64::MAX);
            }
            self.note(&moved).await?;
        }
    }

    fn report_notes(&self) {
        let stopped = self.stopped.iter();
        let stopped = stopped.map(|(partition, why)| {
            format!("cannot copy {partition} back to the source cluster: {why}")
        });
        let lost = self.lost.iter().map(|(partition, before)| {
            format!("{partition}: records before offset {before} were deleted before they could be copied back to the source cluster")
        });
        let notes = stopped.map(Note::Fails).chain(lost.map(Note::Lacks));
        let notes = notes.collect();
        LinkState::of(self.node).set_notes(self.link, Part::Returning, notes);
    }

    /// Finds where each partition goes on. That is noted before anything is written.
    async fn begin(&mut self, here: &Client) -> Result<(), ClientError> {
        let noted = noted(self.node, self.there, self.link).await?;
        let own = self.own;
        let leaders = self.there.leaders_of(own.keys()).await?;
        let ends = self.there.offsets(&leaders, When::End, false).await?;
        for (partition, from) in own {
            let known = noted.get(partition).copied();
            let known = known.unwrap_or(Written::at_promotion(*from));
            let resumed = match (ends.get(partition), leaders.get(partition)) {
                (Some(Ok(end)), Some(leader)) => {
                    let at = (*leader, end.offset);
                    let resumed = self.resume(here, partition, known, at).await?;
                    resumed.ok_or_else(|| foreign(known, end.offset))
                }
                (Some(Err(refusal)), _) => Err(refusal.to_string()),
                _ => Err(
                    "the partition does not exist on the source cluster; create it there"
                        .to_owned(),
                ),
            };
            match resumed {
                Ok(written) => self.written.extend([(partition.clone(), written)]),
                Err(why) => self.stopped.extend([(partition.clone(), why)]),
            }
        }
        self.note(&self.written).await
    }

    /// Passes over what has arrived there without being noted. `None`: the partition does not end there with records from here.
    async fn resume(
        &self,
        here: &Client,
        partition: &TopicPartition,
        mut written: Written,
        (leader, end): (i32, i64),
    ) -> Result<Option<Written>, ClientError> {
        while written.there < end {
            let at = |leader, next, until| Position {
                leader,
                next,
                until,
            };
            let ours = at(self.node.id.0, written.here, i64::MAX);
            let (ours, next) = digests(here, partition, ours).await?;
            if ours.is_empty() && next > written.here {
                written.here = next;
                continue;
            }
            let theirs = at(leader, written.there, end);
            let (theirs, _) = digests(self.there, partition, theirs).await?;
            match recognize(written, &theirs, &ours) {
                Some(further) => written = further,
                // A cleaner may have removed what would be compared. Nothing here is skipped: some records may arrive twice.
                None if is_compacted(self.node, partition) => {
                    let Some(behind) = behind_others(&theirs, &ours) else {
                        return Ok(None);
                    };
                    self.pass(partition, written.there).await;
                    written.there = behind;
                }
                None => return Ok(None),
            }
        }
        Ok(Some(written).filter(|written| written.there == end))
    }

    /// Offsets there are no longer the same as here, or lower, and somebody may miss the records in between.
    async fn pass(&self, partition: &TopicPartition, from: i64) {
        let image = self.node.metadata();
        let linked = image.links().topic(&partition.topic);
        if linked.is_none_or(|linked| linked.passed_at(partition.partition).is_some()) {
            return;
        }
        let trouble = PartitionTrouble {
            partition: partition.partition,
            trouble: Trouble::Passed,
            from: Offset(from),
            to: Offset(from),
        };
        dohle_base::warn!(%partition, "{}", trouble.what());
        let topic = partition.topic.to_string();
        let report = LinkCommand::Report(Report { topic, trouble });
        if let Err(why) = submit(self.node, report).await {
            dohle_base::warn!(%partition, why, "failed to record the problem for dohle link status");
        }
    }

    /// Writes what was read, and says which partitions have got how far by that.
    async fn write(
        &mut self,
        reads: Vec<Read>,
        producers: &mut BTreeMap<Arc<str>, Producer<'a>>,
    ) -> Result<Noted, ClientError> {
        let mut by_topic: BTreeMap<Arc<str>, Vec<Fetched>> = BTreeMap::new();
        let mut moved = Noted::new();
        for read in reads {
            match read {
                Read::Records(fetched) => {
                    let topic = Arc::clone(&fetched.partition.topic);
                    by_topic.entry(topic).or_default().push(fetched);
                }
                Read::Gone {
                    partition, begins, ..
                } => {
                    if let Some(written) = self.written.get_mut(&partition) {
                        written.here = begins;
                        moved.insert(partition.clone(), *written);
                    }
                    self.lost.insert(partition, begins);
                }
            }
        }
        for (topic, all) in by_topic {
            let mut producer = match producers.remove(&topic) {
                Some(producer) => producer,
                None => Producer::new(self.there, &topic, ProducerOptions::default()).await?,
            };
            moved.extend(self.send(&mut producer, &all).await?);
            producers.insert(topic, producer);
        }
        Ok(moved)
    }

    /// The same of one topic. What has not arrived whole is read and sent again.
    async fn send(
        &mut self,
        producer: &mut Producer<'_>,
        all: &[Fetched],
    ) -> Result<Noted, ClientError> {
        let mut sent = Vec::new();
        for fetched in all {
            let partition = &fetched.partition;
            let known = self.written.get(partition).zip(self.own.get(partition));
            let Some((&before, &own_from)) = known else {
                continue;
            };
            let generation = self.generations.get(partition).copied().unwrap_or(0);
            let id = reverse_link::producer(&mark(self.node, own_from), generation);
            let sequence = reverse_link::sequence(own_from, before);
            producer.go_on_as(partition.partition.0, id, sequence);
            sent.push((partition, before, add(producer, fetched)?));
        }
        let mut placed = Vec::new();
        let flushed = producer.flush(&mut placed).await;
        let refused = match (flushed, producer.refused_partition()) {
            (Ok(()), _) => None,
            (Err(error), Some(index)) => Some((index, error)),
            (Err(error), None) => return Err(error),
        };
        let mut moved = Noted::new();
        for (partition, mut before, (next, count)) in sent {
            let index = partition.partition.0;
            // A compacted partition goes on behind somebody else's records.
            let first = placed.iter().find(|batch| batch.partition == index);
            let further = first.filter(|batch| batch.first_offset > before.there);
            if let Some(batch) = further.filter(|_| is_compacted(self.node, partition)) {
                self.pass(partition, before.there).await;
                before.there = batch.first_offset;
                self.compared.remove(partition);
            }
            let Some(there) = end_of(&placed, index, before.there) else {
                self.stop(partition, foreign(before, i64::MAX));
                continue;
            };
            if let Some((_, error)) = refused.as_ref().filter(|(of, _)| *of == index) {
                match error.code() {
                    Some(ErrorCode::OutOfOrderSequenceNumber) => {
                        self.out_of_turn(partition, there).await?;
                    }
                    _ => self.stop(partition, without_subject(error)),
                }
            } else if there == before.there + count {
                let written = Written { here: next, there };
                let Some(written) = self.arrived(partition, before, written).await? else {
                    self.is_overtaken = true;
                    continue;
                };
                self.written.insert(partition.clone(), written);
                moved.insert(partition.clone(), written);
            }
        }
        Ok(moved)
    }

    /// How far a batch has really got. The leader before this one may have sent one with the same numbers, which the other cluster then takes for the same.
    /// It has other records only if the two logs were compacted differently.
    async fn arrived(
        &mut self,
        partition: &TopicPartition,
        before: Written,
        sent: Written,
    ) -> Result<Option<Written>, ClientError> {
        let is_empty = sent.there == before.there;
        if is_empty || self.compared.contains(partition) || !is_compacted(self.node, partition) {
            return Ok(Some(sent));
        }
        let leaders = self.there.leaders_of([partition].into_iter()).await?;
        let Some(leader) = leaders.get(partition) else {
            return Ok(None);
        };
        let (here, end) = (offset_lookup::own_client(self.node)?, (*leader, sent.there));
        let found = self.resume(&here, partition, before, end).await?;
        if found.is_some_and(|found| found.here > before.here) {
            self.compared.insert(partition.clone());
        }
        Ok(found)
    }

    fn stop(&mut self, partition: &TopicPartition, why: String) {
        self.written.remove(partition);
        self.stopped.insert(partition.clone(), why);
    }

    /// The other cluster has not taken records that were to begin at `there`. If its log ends there all the same, nobody has come first: the numbers have a gap.
    async fn out_of_turn(
        &mut self,
        partition: &TopicPartition,
        there: i64,
    ) -> Result<(), ClientError> {
        let leaders = self.there.leaders_of([partition].into_iter()).await?;
        let ends = offset_lookup::ends_of(self.there, &leaders).await?;
        if ends.get(partition).is_some_and(|found| found.end == there) {
            *self.generations.entry(partition.clone()).or_default() += 1;
        }
        self.is_overtaken = true;
        Ok(())
    }

    async fn note(&self, written: &Noted) -> Result<(), ClientError> {
        let mut offsets = BTreeMap::new();
        for (partition, written) in written {
            let own_from = self.own.get(partition).copied().unwrap_or_default();
            let at = Committed {
                offset: written.here,
                leader_epoch: -1,
                metadata: format!("{}{}", mark(self.node, own_from), written.there),
            };
            offsets.insert(partition.clone(), at);
        }
        if offsets.is_empty() {
            return Ok(());
        }
        let group = format!("{NOTES}{}", self.link.name);
        self.there.commit_all(&group, &offsets).await
    }
}

/// Where the batches of a partition end that were to begin at `there`; `None` where they lie elsewhere.
fn end_of(placed: &[Placed], partition: i32, there: i64) -> Option<i64> {
    let mut batches = placed.iter().filter(|at| at.partition == partition);
    batches.try_fold(there, |there, batch| {
        // An old broker does not say where a batch is that it has got twice.
        let is_next = batch.first_offset == there || batch.first_offset < 0;
        is_next.then_some(there + i64::from(batch.count))
    })
}

/// Why a partition stops that was to end at `known` there, and ends at `end`.
fn foreign(known: Written, end: i64) -> String {
    let at = known.there;
    match end < at {
        true => format!("the source cluster has lost the records from offset {end} onward"),
        false => {
            format!(
                "the source cluster has records from offset {at} onward that did not come from this cluster"
            )
        }
    }
}

fn without_subject(error: &ClientError) -> String {
    match error {
        ClientError::Refused { refusal, .. } => refusal.to_string(),
        other => other.to_string(),
    }
}

fn unreadable(fetched: &Fetched, error: impl std::fmt::Display) -> ClientError {
    ClientError::Other(format!("{}: {error}", fetched.partition))
}

/// Hands the records to the producer. Says from which offset to read on, and how many they are.
fn add(producer: &mut Producer<'_>, fetched: &Fetched) -> Result<(i64, i64), ClientError> {
    let (mut added, mut count) = (Ok(false), 0);
    let next = each_record(fetched, |batch, record| {
        count += 1;
        // A record may fit into its topic only because it is compressed.
        producer.compress_by(batch.compression().unwrap_or(Compression::None));
        let headers: Vec<Header<'_>> = record.headers.collect();
        added = producer.add(&NewRecord {
            key: record.key,
            value: record.value,
            headers: &headers,
            timestamp: Some(record.timestamp.0),
            partition: Some(fetched.partition.partition.0),
        });
        match added {
            Ok(_) => ControlFlow::Continue(()),
            Err(_) => ControlFlow::Break(()),
        }
    });
    added?;
    Ok((next.map_err(|error| unreadable(fetched, error))?, count))
}

/// Of the committed records that one fetch gives, and from which offset to read on. Timestamps are left out: a topic may set its own.
pub(super) async fn digests(
    client: &Client,
    partition: &TopicPartition,
    position: Position,
) -> Result<(Vec<Digest>, i64), ClientError> {
    let positions = BTreeMap::from([(partition.clone(), position)]);
    let (mut digests, mut next) = (Vec::new(), position.next);
    let reads = Reader::new(client, positions, true).next().await?;
    for read in reads {
        next = match read {
            Read::Gone { begins, .. } => begins,
            Read::Records(fetched) => each_record(&fetched, |_, record| {
                let mut digest = DefaultHasher::new();
                (record.key, record.value).hash(&mut digest);
                for header in record.headers {
                    (header.key, header.value).hash(&mut digest);
                }
                digests.push((record.offset.0, digest.finish()));
                ControlFlow::Continue(())
            })
            .map_err(|error| unreadable(&fetched, error))?,
        };
    }
    Ok((digests, next))
}
