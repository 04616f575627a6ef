//! The reverse link (`dohle link reverse`): copies new records of promoted topics back to the source cluster, to allow failback.
//!
//! Each partition's leader writes them as a producer. Progress is stored on the source cluster as group offsets, and
//! `dohle_links_logic::reverse_resume` determines how to resume from them. Two leaders may briefly write at the same time; the source cluster accepts
//! each record from only one. If another producer has written to a source partition, that partition is stopped and reported while the
//! others continue.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::{ControlFlow, Range};
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::offset_lookup;
use super::reverse_checkpoints::{self, noted, truncated};
use super::reverse_placement::{end_of, foreign, source_ends};
use super::reverse_reads::{contents_of, local_entries, size_of, source_records, unreadable};
use super::reverse_rejections::Rejections;
use super::{LinkState, Part, current, submit};
use dohle_base::error::ErrorCode;
use dohle_base::types::{Offset, TopicPartition};
use dohle_client::{
    Client, ClientError, Fetched, Placed, Position, Producer, ProducerOptions, Read, Reader, When,
    each_record,
};
use dohle_controller::links::{
    Link, LinkCommand, Note, PartitionTrouble, Report, Returns, Trouble,
};
use dohle_controller::records::ConfigResourceType;
use dohle_host::long_work;
use dohle_links_logic::reverse_batches::{Placement, Round, RoundSize};
use dohle_links_logic::reverse_link::{self, Promotion, Written};
use dohle_links_logic::reverse_resume::Recount;
use dohle_node::Node;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How often a stopped partition is retried.
const TRY_AGAIN_AFTER: Duration = Duration::from_secs(5);
/// How often all checkpoints are committed again, so that they do not expire.
const NOTE_AGAIN_AFTER: Duration = Duration::from_secs(3600);
/// How long a produce request is retried before its error appears in the status.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(3);

/// The promoted partitions that this node leads.
pub(super) type LedPromotions = BTreeMap<TopicPartition, Promotion>;
pub(super) type WrittenPositions = BTreeMap<TopicPartition, Written>;

pub(super) fn is_compacted(node: &Node, partition: &TopicPartition) -> bool {
    let image = node.metadata();
    let overrides = image.configs(ConfigResourceType::Topic, &partition.topic);
    let config = dohle_base::config::topic::resolve(&node.config(), overrides);
    config.cleanup_policy.compact
}

/// The partitions that this node must currently copy back.
fn own(node: &Node, link: &Link) -> LedPromotions {
    let image = node.metadata();
    let mut found = LedPromotions::new();
    if !current(node, link).is_some_and(|link| link.writes_back()) {
        return found;
    }
    for linked in image.links().topics_of(&link.name) {
        let Some(topic) = image.topic(&linked.name) else {
            continue;
        };
        for (index, state) in topic.partitions() {
            if state.leader == node.id
                && !state.is_unconfirmed()
                && let Some(promotion) = Promotion::of(&image, &linked.name, index)
            {
                found.insert(
                    TopicPartition::new(Arc::clone(&topic.name), index.0),
                    promotion,
                );
            }
        }
    }
    found
}

/// The state that is kept when copying restarts from the checkpoints.
#[derive(Default)]
struct History {
    /// Partitions whose records below an offset were deleted before they were copied back.
    lost: BTreeMap<TopicPartition, i64>,
    /// The generation of each partition's producer id, if it is not 0.
    generations: HashMap<TopicPartition, u32>,
    /// The last produce error of each partition, until the partition makes progress.
    errors: BTreeMap<TopicPartition, String>,
    rejections: Rejections,
    round_size: RoundSize,
}

/// Runs until an error that is not retriable.
pub(super) async fn run(
    state: &LinkState,
    node: &Node,
    source_client: &Client,
    link: &Link,
) -> ClientError {
    // A produce quota must not delay the link's other requests.
    let source_client = &source_client.with_own_connections();
    let mut history = History::default();
    loop {
        // The link may have been deleted and created again.
        if current(node, link).is_none_or(|link| link.returns.is_none()) {
            history = History::default();
        }
        let own = own(node, link);
        history
            .errors
            .retain(|partition, _| own.contains_key(partition));
        if own.is_empty() {
            state.set_notes(link, Part::Returning, Vec::new());
            sleep(POLL_INTERVAL).await;
            continue;
        }
        // A former leader stops at once, even during a retry, because its successor writes the same records.
        let changed = async {
            let mut is_same = crate::CachedScan::<bool>::default();
            while *is_same.get(&node.metadata(), |_| own == self::own(node, link)) {
                sleep(POLL_INTERVAL).await;
            }
        };
        let mut writing = Writing {
            state,
            node,
            there: source_client,
            link,
            own: &own,
            written: WrittenPositions::new(),
            stopped: BTreeMap::new(),
            history: &mut history,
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
            state.fail(link, Part::Returning, &error);
            sleep(POLL_INTERVAL).await;
        }
    }
}

struct Writing<'a> {
    state: &'a LinkState,
    node: &'a Node,
    there: &'a Client,
    link: &'a Link,
    own: &'a LedPromotions,
    /// The position of each running partition.
    written: WrittenPositions,
    /// The reason for each stopped partition.
    stopped: BTreeMap<TopicPartition, String>,
    history: &'a mut History,
    /// Compacted partitions whose first records were verified on the source.
    compared: BTreeSet<TopicPartition>,
    /// The source may have records for which this node has received no acknowledgment.
    is_overtaken: bool,
}

impl<'a> Writing<'a> {
    /// Copies until the positions must be recomputed from the checkpoints.
    async fn run(&mut self) -> Result<(), ClientError> {
        let local_client = offset_lookup::own_client(self.node)?;
        self.begin(&local_client).await?;
        let started = Instant::now();
        let mut positions = BTreeMap::new();
        for (partition, written) in &self.written {
            let position = Position {
                leader: self.node.id.0,
                next: written.here,
                until: i64::MAX,
            };
            positions.insert(partition.clone(), position);
        }
        let max_bytes = crate::memory::fetch_bytes(self.node, 1);
        let mut reader = Reader::new(&local_client, positions, true).with_max_bytes(max_bytes);
        let mut producers = HashMap::new();
        loop {
            self.report_notes();
            if self.is_overtaken {
                sleep(POLL_INTERVAL).await;
                return Ok(());
            }
            // Restart sooner while the reverse link is finishing. Finishing waits for the checkpoints, and a late commit of the previous leader may
            // have overwritten one.
            let returns = current(self.node, self.link).and_then(|link| link.returns);
            let lasts = match self.stopped.is_empty() && returns != Some(Returns::Finishing) {
                true => NOTE_AGAIN_AFTER,
                false => TRY_AGAIN_AFTER,
            };
            if started.elapsed() > lasts || self.history.rejections.is_due(Instant::now()) {
                return Ok(());
            }
            if self.written.is_empty() {
                sleep(POLL_INTERVAL).await;
                continue;
            }
            let reads = reader.next().await?;
            let _lease = crate::memory::charge_reads(&reads);
            // Records written after the reverse link has ended are not copied.
            if !current(self.node, self.link).is_some_and(|link| link.writes_back()) {
                return Ok(());
            }
            if self.has_replaced_topic(&reads) {
                return Ok(());
            }
            if self.has_unknown_records(&reads).await? {
                self.is_overtaken = true;
                continue;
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
        let errors = self.history.errors.iter();
        let errors = errors.filter(|(partition, _)| !self.stopped.contains_key(*partition));
        let stopped = self.stopped.iter().chain(errors);
        let stopped = stopped.map(|(partition, reason)| {
            format!("cannot copy {partition} back to the source cluster: {reason}")
        });
        let lost = self.history.lost.iter().map(|(partition, before)| {
            format!("{partition}: records before offset {before} were deleted before they could be copied back to the source cluster")
        });
        let notes = stopped.map(Note::Fails).chain(lost.map(Note::Lacks));
        let notes = notes.collect();
        self.state.set_notes(self.link, Part::Returning, notes);
    }

    /// Finds each partition's position, and commits it before any record is written.
    async fn begin(&mut self, local_client: &Client) -> Result<(), ClientError> {
        let noted = noted(self.node, self.there, self.link).await?;
        let own = self.own;
        self.stopped = truncated(self.node, self.there, self.link, |key| {
            own.contains_key(key)
        })
        .await?;
        let leaders = self.there.leaders_of(own.keys()).await?;
        let ends = source_ends(self.there, &leaders, &noted).await?;
        self.history.rejections.on_restart(Instant::now());
        for (partition, promotion) in own {
            if self.stopped.contains_key(partition) {
                continue;
            }
            if let Some(reason) = self.history.rejections.reason(partition) {
                self.stopped.insert(partition.clone(), reason.to_owned());
                continue;
            }
            let known = noted.get(partition).copied();
            let known = known.unwrap_or(Written::at_promotion(promotion.own_from));
            let resumed = match (ends.get(partition), leaders.get(partition)) {
                (Some(Ok(end)), Some(leader)) => {
                    let resumed = self.resume(local_client, partition, known, *leader, end.offset);
                    resumed
                        .await?
                        .ok_or_else(|| foreign(known.there, end.offset))
                }
                (Some(Err(refusal)), _) => Err(refusal.to_string()),
                _ => Err(
                    "the partition does not exist on the source cluster; create it there"
                        .to_owned(),
                ),
            };
            if resumed
                .as_ref()
                .is_ok_and(|resumed| resumed.there > known.there)
            {
                self.history.errors.remove(partition);
            }
            match resumed {
                Ok(written) => self.written.extend([(partition.clone(), written)]),
                Err(reason) => self.stopped.extend([(partition.clone(), reason)]),
            }
        }
        self.note(&self.written).await
    }

    /// Skips records that were written but not checkpointed. `None` if the source's log ends with other records.
    async fn resume(
        &self,
        local_client: &Client,
        partition: &TopicPartition,
        checkpoint: Written,
        leader: i32,
        end: i64,
    ) -> Result<Option<Written>, ClientError> {
        let mut recount = Recount::new(checkpoint, is_compacted(self.node, partition));
        while recount.position().there < end && !recount.has_diverged() {
            let Written { here, there } = recount.position();
            let ours = range(self.node.id.0, here..i64::MAX);
            let (ours, next) = local_entries(local_client, partition, ours).await?;
            if ours.is_empty() && next > here {
                recount.skip_local(next);
                continue;
            }
            let (theirs, _) =
                source_records(self.there, partition, range(leader, there..end)).await?;
            if theirs.is_empty() {
                return Ok(None);
            }
            recount.count(&theirs, &ours);
        }
        let resumed = recount.finish(end);
        if let Some(offset) = resumed.and_then(|resumed| resumed.passed_at) {
            self.pass(partition, offset..offset).await;
        }
        Ok(resumed.map(|resumed| resumed.position))
    }

    /// Records in the metadata that the source has another producer's records at `offsets`. An empty range means that such records may exist from its
    /// start onward.
    async fn pass(&self, partition: &TopicPartition, offsets: Range<i64>) {
        let image = self.node.metadata();
        let linked = image.links().topic(&partition.topic);
        if linked.is_none_or(|linked| linked.passed_at(partition.partition).is_some()) {
            return;
        }
        let trouble = PartitionTrouble {
            partition: partition.partition,
            trouble: Trouble::Passed,
            from: Offset(offsets.start),
            to: Offset(offsets.end),
        };
        dohle_base::warn!(%partition, "{}", trouble.what());
        let topic = partition.topic.to_string();
        let report = LinkCommand::Report(Report { topic, trouble });
        if let Err(why) = submit(self.node, report).await {
            dohle_base::warn!(%partition, %why, "failed to record the problem for dohle link status");
        }
    }

    /// The reader names its topics, so a fetch that was waiting can return the records of a new topic of the same name.
    fn has_replaced_topic(&self, reads: &[Read]) -> bool {
        let image = self.node.metadata();
        reads.iter().any(|read| {
            let (Read::Records(Fetched { partition, .. }) | Read::Gone { partition, .. }) = read;
            let current = Promotion::of(&image, &partition.topic, partition.partition);
            current.as_ref() != self.own.get(partition)
        })
    }

    /// Whether the source has unknown records in a partition of this round. Compacted partitions are exempt, because copying continues after such
    /// records.
    async fn has_unknown_records(&self, reads: &[Read]) -> Result<bool, ClientError> {
        let mut positions = WrittenPositions::new();
        for read in reads {
            if let Read::Records(fetched) = read
                && let Some(written) = self.written.get(&fetched.partition)
                && !is_compacted(self.node, &fetched.partition)
            {
                positions.insert(fetched.partition.clone(), *written);
            }
        }
        if positions.is_empty() {
            return Ok(false);
        }
        let leaders = self.there.leaders_of(positions.keys()).await?;
        let ends = self.there.offsets(&leaders, When::End, false).await?;
        Ok(positions.iter().any(|(partition, written)| {
            let end = ends.get(partition).and_then(|end| end.as_ref().ok());
            end.is_some_and(|end| reverse_link::has_unknown_records(*written, end.offset))
        }))
    }

    /// Writes one round. Returns the new positions.
    async fn write(
        &mut self,
        reads: Vec<Read>,
        producers: &mut HashMap<Arc<str>, Producer<'a>>,
    ) -> Result<WrittenPositions, ClientError> {
        let mut by_topic: BTreeMap<Arc<str>, Vec<Fetched>> = BTreeMap::new();
        let mut moved = WrittenPositions::new();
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
                    self.history.lost.insert(partition, begins);
                }
            }
        }
        let partitions = by_topic.values().map(Vec::len).sum();
        let mut round = self.history.round_size.round(partitions);
        for (topic, all) in by_topic {
            let mut producer = match producers.remove(&topic) {
                Some(producer) => producer,
                None => Producer::new(self.there, &topic, ProducerOptions::default())
                    .await?
                    .with_delivery_timeout(DELIVERY_TIMEOUT),
            };
            moved.extend(self.send(&mut producer, &all, &mut round).await?);
            producers.insert(topic, producer);
        }
        Ok(moved)
    }

    /// Writes one topic's part of a round.
    async fn send(
        &mut self,
        producer: &mut Producer<'_>,
        all: &[Fetched],
        round: &mut Round,
    ) -> Result<WrittenPositions, ClientError> {
        let mut sent = Vec::new();
        for fetched in all {
            round.next_partition();
            let partition = &fetched.partition;
            let known = self.written.get(partition).zip(self.own.get(partition));
            let Some((&before, promotion)) = known else {
                continue;
            };
            let generation = self.history.generations.get(partition).copied();
            let id = promotion.producer(generation.unwrap_or(0));
            let sequence = reverse_link::sequence(promotion.own_from, before);
            producer.resume_as(partition.partition.0, id, sequence);
            let verifies = is_compacted(self.node, partition);
            let added = long_work::run_immediately(|| add(producer, fetched, round, verifies));
            sent.push((partition, before, added?));
        }
        let mut placed = Vec::new();
        let flushed = producer.flush(&mut placed).await;
        let failure = match (flushed, producer.refused_partition()) {
            (Ok(()), _) => {
                self.history.round_size.on_success();
                None
            }
            (Err(error), None) if !error.is_retriable() => return Err(error),
            (Err(error), rejected) => {
                if error.code().is_none() {
                    self.history.round_size.on_failure();
                }
                Some((rejected, error))
            }
        };
        let mut moved = WrittenPositions::new();
        for (partition, before, added) in sent {
            let written = self.settle(partition, before, added, &placed, failure.as_ref());
            if let Some(written) = written.await? {
                self.written.insert(partition.clone(), written);
                moved.insert(partition.clone(), written);
            }
        }
        Ok(moved)
    }

    /// Evaluates a flush for one partition, and returns the new position if all records were written. `failure` has the error and the rejected partition.
    async fn settle(
        &mut self,
        partition: &TopicPartition,
        mut before: Written,
        Added {
            next,
            count,
            contents,
        }: Added,
        placed: &[Placed],
        failure: Option<&(Option<i32>, ClientError)>,
    ) -> Result<Option<Written>, ClientError> {
        let index = partition.partition.0;
        // For a compacted partition, copying continues after another producer's records.
        let first = placed.iter().find(|batch| batch.partition == index);
        let further = first.filter(|batch| batch.first_offset > before.there);
        if let Some(batch) = further.filter(|_| is_compacted(self.node, partition)) {
            self.pass(partition, before.there..before.there).await;
            before.there = batch.first_offset;
            self.compared.remove(partition);
        }
        let there = match end_of(placed, index, before.there) {
            Ok(there) => there,
            Err((expected, found)) => {
                if found > expected {
                    self.pass(partition, expected..found).await;
                }
                self.stop(partition, foreign(expected, found));
                return Ok(None);
            }
        };
        if there == before.there + count {
            if next > before.here {
                self.history.errors.remove(partition);
            }
            let written = Written { here: next, there };
            let written = self.arrived(partition, before, written, &contents).await?;
            self.is_overtaken |= written.is_none();
            return Ok(written);
        }
        match failure {
            Some((Some(rejected), error))
                if *rejected == index
                    && error.code() == Some(ErrorCode::OutOfOrderSequenceNumber) =>
            {
                self.on_out_of_order_sequence(partition, there).await?;
            }
            Some((rejected, error)) if rejected.is_none_or(|rejected| rejected == index) => {
                let reason = explain(error, rejected.is_some());
                self.history
                    .errors
                    .insert(partition.clone(), reason.clone());
                if rejected.is_some() {
                    let retry_at = Instant::now() + TRY_AGAIN_AFTER;
                    let rejections = &mut self.history.rejections;
                    rejections.add(partition.clone(), reason.clone(), retry_at);
                }
                self.stop(partition, reason);
            }
            // Another partition's rejection interrupted the flush, and some batches may have been written.
            _ => self.is_overtaken = true,
        }
        Ok(None)
    }

    /// Verifies the first write to a compacted partition, which is repeated unless the source has stored the `contents` that were sent.
    ///
    /// The source acknowledges a batch as a duplicate if the previous leader used the same sequence numbers. That leader's batch may hold different records if
    /// the two replicas were compacted differently.
    async fn arrived(
        &mut self,
        partition: &TopicPartition,
        before: Written,
        sent: Written,
        contents: &[u64],
    ) -> Result<Option<Written>, ClientError> {
        if contents.is_empty() || self.compared.contains(partition) {
            return Ok(Some(sent));
        }
        let leaders = self.there.leaders_of([partition].into_iter()).await?;
        let Some(leader) = leaders.get(partition) else {
            return Ok(None);
        };
        let (mut stored, mut next) = (Vec::new(), before.there);
        while next < sent.there {
            let position = range(*leader, next..sent.there);
            let (records, after) = source_records(self.there, partition, position).await?;
            if after <= next {
                return Ok(None);
            }
            stored.extend(records.iter().map(|record| record.contents));
            next = after;
        }
        if stored == contents {
            self.compared.insert(partition.clone());
            return Ok(Some(sent));
        }
        self.pass(partition, before.there..before.there).await;
        Ok(Some(Written {
            here: before.here,
            ..sent
        }))
    }

    fn stop(&mut self, partition: &TopicPartition, reason: String) {
        self.written.remove(partition);
        self.stopped.insert(partition.clone(), reason);
    }

    /// Handles OUT_OF_ORDER_SEQUENCE_NUMBER. If the source's log still ends at `there`, no other leader has written, and the sequence has a gap.
    async fn on_out_of_order_sequence(
        &mut self,
        partition: &TopicPartition,
        there: i64,
    ) -> Result<(), ClientError> {
        let leaders = self.there.leaders_of([partition].into_iter()).await?;
        let ends = offset_lookup::ends_of(self.there, &leaders).await?;
        if ends.get(partition).is_some_and(|found| found.end == there) {
            *self
                .history
                .generations
                .entry(partition.clone())
                .or_default() += 1;
        }
        self.is_overtaken = true;
        Ok(())
    }

    async fn note(&self, written: &WrittenPositions) -> Result<(), ClientError> {
        reverse_checkpoints::store(self.node, self.there, self.link, self.own, written).await
    }
}

/// Describes a produce error. `names_partition`: the error is about the partition that the caller's message already names.
fn explain(error: &ClientError, names_partition: bool) -> String {
    match error {
        ClientError::Refused { refusal, .. } if names_partition => refusal.to_string(),
        ClientError::Connection { .. } => format!(
            "{error}. If the broker is otherwise reachable, a record may exceed its socket.request.max.bytes"
        ),
        _ => error.to_string(),
    }
}

/// The records of one partition that were added to the producer, and the next local offset to read.
struct Added {
    next: i64,
    count: i64,
    /// The hashes of the added records, if the partition is compacted.
    contents: Vec<u64>,
}

fn range(leader: i32, offsets: Range<i64>) -> Position {
    Position {
        leader,
        next: offsets.start,
        until: offsets.end,
    }
}

/// Adds as many records to the producer as fit the round.
fn add(
    producer: &mut Producer<'_>,
    fetched: &Fetched,
    round: &mut Round,
    verifies: bool,
) -> Result<Added, ClientError> {
    let mut contents = Vec::new();
    let partition = fetched.partition.partition.0;
    let (mut added, mut count, mut deferred) = (Ok(false), 0, None);
    let next = each_record(fetched, |batch, record| {
        let compression = batch.compression().unwrap_or_default();
        match round.place(size_of(record), compression.id()) {
            Placement::Append => {}
            Placement::NewBatch => producer.start_batch(partition, compression),
            Placement::Defer => {
                deferred = Some(record.offset.0);
                return ControlFlow::Break(());
            }
        }
        count += 1;
        contents.extend(verifies.then(|| contents_of(record)));
        added = producer.add_copy(partition, record);
        match added {
            Ok(_) => ControlFlow::Continue(()),
            Err(_) => ControlFlow::Break(()),
        }
    });
    added?;
    let next = next.map_err(|error| unreadable(fetched, error))?;
    let next = deferred.unwrap_or(next);
    Ok(Added {
        next,
        count,
        contents,
    })
}
