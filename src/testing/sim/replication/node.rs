//! One node of the simulation: its disk, and its replica of the partition if it has one. Its replication logic is in `fetches`.

use std::path::PathBuf;
use std::sync::Arc;

use uuid::Uuid;

use super::broker::{LogDirs, SimBroker, delete_strangers, forget_numbers, format, has_album};
use super::fetches::Fetch;
use super::mutation::Mutation;
use super::versions::{TOPIC, Version};
use crate::chance::{Chance, digest};
use crate::disk::{CrashOutcome, new_disk};
use dohle_base::disk::crash::CrashStorage;
use dohle_base::disk::log_dir_storage::is_damage;
use dohle_base::disk::storage::read_exact_at;
use dohle_base::error::ErrorCode;
use dohle_base::types::{
    AppendOrigin, LeaderEpoch, NodeId, Offset, TimestampMs, TopicId, TopicPartition, Zxid,
};
use dohle_controller::command::DirectoryAssignment;
use dohle_controller::image::MetadataImage;
use dohle_controller::records::DirectoryId;
use dohle_controller::testing::CLUSTER_ID;
use dohle_log::integrity::DamagedRange;
use dohle_log::{FetchedSlice, LogManager, PartitionLog, ReadError};
use dohle_metadata_driver::lease::HeldLease;
use dohle_partition_driver::partition::{Appended, Partition, ProduceError, ReadRequest};
use dohle_partition_driver::partitions::Partitions;
use dohle_partition_logic::flush_pipeline::FlushPipeline;
use dohle_protocol::record_batch::{Batches, Records};
use dohle_zones_logic::cache::BatchCache;

const MAX_BATCH: usize = 1 << 20;
/// The limit on the changes that still reach the disk when the power fails during an operation.
const LAST_CHANGES: u64 = 12;

/// The result of a consumer's fetch.
#[derive(Debug)]
pub(super) struct Read {
    pub(super) records: Vec<SimRecord>,
    pub(super) high_watermark: i64,
    /// Whether the response reports a diverging epoch.
    pub(super) diverges: bool,
}

/// A record, identified by the number in its value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct SimRecord {
    pub(super) offset: i64,
    pub(super) value: u64,
    pub(super) epoch: LeaderEpoch,
}

/// The topic's records on a node's disk after a crash.
#[derive(Debug)]
pub(super) struct CrashRemains {
    pub(super) topic: TopicId,
    /// Records below this offset must be present, because the node was in sync when it crashed.
    pub(super) owed: i64,
    pub(super) records: Vec<SimRecord>,
}

pub(crate) struct SimNode {
    pub(crate) id: i32,
    pub(super) disk: CrashStorage,
    /// The node's log directories, each on its own disk.
    dirs: Vec<(PathBuf, DirectoryId)>,
    pub(crate) is_running: bool,
    /// The number of crashes.
    pub(crate) deaths: u64,
    /// The number of disk replacements.
    pub(super) disks: u64,
    /// `None` while the node is down.
    pub(super) broker: Option<SimBroker>,
    /// `None` while the node is down or has no replica of the partition.
    pub(crate) partition: Option<Arc<Partition>>,
    pub(super) fetch: Fetch,
    /// The batches that have arrived through the bucket.
    pub(super) cache: BatchCache,
    /// The epoch in which the log was last compared with the leader's.
    pub(super) compared: LeaderEpoch,
    pub(super) pipeline: FlushPipeline,
    /// The log end offset that was last passed to the flush pipeline.
    pub(super) tracked: Offset,
    /// The leader that this node is connected to, and that leader's crash count when the connection opened.
    pub(super) connection: Option<(NodeId, u64)>,
    /// Whether the node runs a release without durable offsets.
    pub(super) is_old_release: bool,
    /// The last metadata version that the node has applied.
    pub(crate) applied: usize,
    /// The metadata version that the node must apply before it receives the response to its ISR change.
    pub(super) isr_response_at: Option<usize>,
    /// The process that has requested registration, and the metadata version that contains the registration.
    pub(super) registration: Option<(u64, Option<usize>)>,
    /// The offset up to which the history has recorded this node's visible records.
    pub(super) shown: i64,
    /// One of its files was damaged, and it has not healed yet.
    pub(super) is_damaged: bool,
    /// The topic and offset up to which the node's disk must have all records.
    pub(super) owes: (TopicId, i64),
    pub(super) found: Option<CrashRemains>,
    /// The node is paused until this time.
    pub(super) paused_until: u64,
    /// The node does not restart before this time.
    pub(super) away_until: u64,
    /// The node does not restart, even after the faults have ended.
    pub(super) stays_down: bool,
    /// While the node is down, it is not fenced before this time.
    pub(super) session_until: u64,
    /// The metadata from before the starting process has registered.
    pub(super) before_registration: Option<MetadataImage>,
    /// The node's leadership lease. It never expires unless the simulation manages leases.
    pub(super) lease: Arc<HeldLease>,
    lag_ms: i64,
    /// Whether the disk is slow or hanging, so that no flush completes.
    pub(super) is_disk_busy: bool,
}

impl SimNode {
    pub(super) fn new(id: i32, dirs: usize, lag_ms: i64) -> Self {
        let mut node = Self {
            id,
            disk: new_disk(),
            dirs: Vec::new(),
            is_running: false,
            deaths: 0,
            disks: 0,
            broker: None,
            partition: None,
            fetch: Fetch::Idle,
            cache: BatchCache::default(),
            compared: LeaderEpoch::UNKNOWN,
            pipeline: FlushPipeline::default(),
            tracked: Offset::ZERO,
            connection: None,
            is_old_release: false,
            applied: 0,
            isr_response_at: None,
            registration: None,
            shown: 0,
            is_damaged: false,
            owes: (TopicId::ZERO, 0),
            found: None,
            paused_until: 0,
            away_until: 0,
            stays_down: false,
            session_until: 0,
            before_registration: None,
            lease: Arc::default(),
            lag_ms,
            is_disk_busy: false,
        };
        (0..dirs).for_each(|at| node.format(at));
        node
    }

    /// Formats a new log directory, or the replacement disk of an existing one.
    fn format(&mut self, at: usize) {
        let id = 1000 + self.id as u128 + 10_000 * u128::from(self.disks) + 100 * at as u128;
        let id = DirectoryId(Uuid::from_u128(id));
        let path = PathBuf::from(format!("/disk-{at}/data"));
        self.disk.replace(&path);
        format(&self.disk, &path, NodeId(self.id), CLUSTER_ID, id);
        match self.dirs.get_mut(at) {
            Some(dir) => *dir = (path, id),
            None => self.dirs.push((path, id)),
        }
    }

    pub(super) fn directories(&self) -> Vec<DirectoryId> {
        self.dirs.iter().map(|(_, id)| *id).collect()
    }

    pub(super) fn paths(&self) -> Vec<PathBuf> {
        self.dirs.iter().map(|(path, _)| path.clone()).collect()
    }

    /// Opens the log directories, as at startup.
    fn logs(&self) -> LogManager {
        LogManager::open(Arc::new(self.disk.clone()), self.paths()).unwrap()
    }

    /// The previous process's broker epoch, if it closed its logs cleanly.
    pub(super) fn ended_cleanly(&self) -> Option<Zxid> {
        self.logs().ended_cleanly()
    }

    pub(super) fn owns_disks(&self) -> bool {
        self.logs().claim(NodeId(self.id), Some(CLUSTER_ID)).is_ok()
    }

    pub(super) fn exchange_disks(&mut self, other: &mut Self) {
        std::mem::swap(&mut self.disk, &mut other.disk);
    }

    /// Starts the node with the given metadata version.
    pub(super) fn start(&mut self, version: &Version, mutation: Mutation) {
        if mutation == Mutation::BelieveNames {
            let dirs = self.dirs.iter();
            dirs.for_each(|(dir, _)| forget_numbers(&self.disk, dir));
        }
        if mutation == Mutation::DeleteStrangers {
            let dirs = self.dirs.iter();
            dirs.for_each(|(dir, _)| delete_strangers(&self.disk, dir));
        }
        let (topic, owed) = std::mem::take(&mut self.owes);
        let (mut records, mut end) = (Vec::new(), -1);
        let paths = self.paths();
        let look = |log: &PartitionLog| {
            // An unfinished move leaves two copies of the log.
            if log.topic_id() == topic && log.log_end_offset().0 > end {
                end = log.log_end_offset().0;
                records = records_of(log, 0, owed);
            }
        };
        let dirs = LogDirs {
            disk: &self.disk,
            dirs: &paths,
        };
        let before = self.before_registration.take();
        let recovered = dirs.recover(NodeId(self.id), &version.image, before.as_ref(), look);
        let partitions = recovered.unwrap();
        let partitions = partitions.with_replica_lag(self.lag_ms, false, &self.lease);
        self.broker = Some(SimBroker::start(partitions, version));
        self.found = Some(CrashRemains {
            topic,
            owed,
            records,
        });
        self.is_running = true;
        self.find_partition(version.topic);
        self.cut_as_of_old(None, version, mutation);
    }

    /// Whether the unrelated files in the log directories still exist.
    pub(super) fn has_unrelated_files(&self) -> bool {
        self.dirs.iter().all(|(dir, _)| has_album(&self.disk, dir))
    }

    /// Looks up the node's replica of the current topic.
    fn find_partition(&mut self, topic: TopicId) {
        let broker = self.broker.as_ref();
        let partition = broker.and_then(|broker| broker.partition(topic));
        let place = |one: &Option<Arc<Partition>>| one.as_ref().map(Arc::as_ptr);
        if place(&self.partition) != place(&partition) {
            self.partition = partition;
            self.fetch = Fetch::Idle;
            self.compared = LeaderEpoch::UNKNOWN;
            self.pipeline = FlushPipeline::default();
            self.isr_response_at = None;
            self.shown = 0;
        }
    }

    /// Starts an operation that the coming crash will interrupt.
    pub(super) fn begins_something(&mut self, chance: &mut Chance) {
        if let Some(broker) = &mut self.broker {
            self.disk
                .fail_after(Some(chance.below(LAST_CHANGES) as usize));
            match chance.below(8) {
                0..=3 => broker.flush(),
                4 => broker.stop(None),
                which => broker.upkeep(which - 5, TimestampMs(0)),
            }
        }
    }

    /// Kills the process. `outcome` determines whether the machine also loses power.
    pub(super) fn crash(&mut self, outcome: CrashOutcome, chance: &mut Chance) {
        self.end();
        self.disk = outcome.apply(&self.disk, chance);
    }

    /// Flushes everything and records a clean shutdown. `outcome` determines whether the machine then loses power.
    pub(super) fn stop(&mut self, epoch: Option<Zxid>, outcome: CrashOutcome, chance: &mut Chance) {
        if let Some(broker) = &self.broker {
            broker.stop(epoch);
        }
        self.end();
        self.disk = outcome.apply(&self.disk, chance);
    }

    fn end(&mut self) {
        if let Some(partition) = self.partition.take() {
            partition.close(ErrorCode::NotLeaderOrFollower);
        }
        self.broker = None;
        self.cache = BatchCache::default();
        self.fetch = Fetch::Idle;
        self.isr_response_at = None;
        self.is_running = false;
        self.deaths += 1;
    }

    /// Replaces the disk at index `which`, or all disks if the index is out of range.
    pub(super) fn replace_disks(&mut self, which: usize) {
        self.disks += 1;
        self.owes = (TopicId::ZERO, 0);
        match which < self.dirs.len() {
            true => self.format(which),
            false => (0..self.dirs.len()).for_each(|at| self.format(at)),
        }
    }

    /// Deletes a stopped node's logs, and keeps its other files.
    pub(super) fn lose_logs(&mut self) {
        self.owes = (TopicId::ZERO, 0);
        for (dir, _) in &self.dirs {
            super::broker::remove_logs(&self.disk, dir);
        }
    }

    /// Delivers the controller's response once the node has applied the metadata on which it is based.
    pub(super) fn apply_isr_response(&mut self) {
        let answer = self.isr_response_at.take_if(|at| *at <= self.applied);
        if let (Some(_), Some(partition)) = (answer, &self.partition) {
            partition.isr_answered();
        }
    }

    /// Advances `shown` to the high watermark.
    pub(crate) fn see(&mut self) {
        if let Some(partition) = &self.partition {
            self.shown = partition.offsets().high_watermark.0;
        }
    }

    pub(crate) fn flush(&mut self) {
        if !self.is_disk_busy {
            self.broker.iter_mut().for_each(SimBroker::flush);
        }
    }

    pub(crate) fn partitions(&self) -> Option<&Partitions> {
        self.broker.as_ref().map(SimBroker::partitions)
    }

    pub(super) fn upkeep(&self, which: u64, now: TimestampMs) {
        self.broker
            .iter()
            .for_each(|broker| broker.upkeep(which, now));
    }

    pub(super) fn step_move(&self, now: TimestampMs, is_assigned: impl Fn(DirectoryId) -> bool) {
        if let Some(broker) = &self.broker {
            broker.step_move(now, is_assigned);
        }
    }

    /// Takes the directory assignments that must be reported to the controller.
    pub(super) fn take_assignments(&self) -> Vec<DirectoryAssignment> {
        let partitions = self.broker.as_ref().map(SimBroker::partitions);
        partitions.map_or(Vec::new(), |partition| partition.assignments().take_batch())
    }

    /// Returns `None` if there is no such directory.
    pub(super) fn move_log(&self, to: usize, now: TimestampMs) -> Option<Result<(), ErrorCode>> {
        let partitions = self.broker.as_ref()?.partitions();
        let (to, _) = self.dirs.get(to).filter(|_| self.dirs.len() > 1)?;
        Some(partitions.alter_log_dir(&TopicPartition::new(TOPIC, 0), to, now))
    }

    pub(super) fn learn(&mut self, version: &Version, mutation: Mutation) {
        let Some(broker) = &self.broker else { return };
        let position = self.partition.as_ref().and_then(|one| one.position());
        if mutation == Mutation::EndWaitsWithEpoch
            && let Some(partition) = &self.partition
            && partition.topic_id == version.topic
        {
            let (state, me) = (version.state.without_past_epochs(), NodeId(self.id));
            partition.on_metadata(&state, me, broker.partitions().isr_changes());
        }
        broker.learn(version);
        self.find_partition(version.topic);
        let known = position.map(|position| position.leader_epoch);
        self.cut_as_of_old(known, version, mutation);
    }

    /// For a mutation: truncates the log to its high watermark when the node follows a new leader.
    fn cut_as_of_old(&self, known: Option<LeaderEpoch>, version: &Version, mutation: Mutation) {
        let state = &version.state;
        let follows = state.leader != NodeId(self.id) && known != Some(state.leader_epoch);
        if let Some(partition) = &self.partition
            && mutation == Mutation::TruncateToHighWatermark
            && follows
        {
            let high_watermark = partition.offsets().high_watermark;
            partition
                .with_log(|log| log.truncate_to(high_watermark))
                .unwrap();
        }
    }

    pub(super) fn partition_of(&self, topic: TopicId) -> Result<&Arc<Partition>, ErrorCode> {
        let partition = self.partition.as_ref();
        let partition = partition.filter(|partition| partition.topic_id == topic);
        partition.ok_or(ErrorCode::UnknownTopicId)
    }

    /// Appends a client's batch as the leader.
    pub(crate) fn produce(
        &self,
        topic: TopicId,
        batch: &[u8],
        now: TimestampMs,
    ) -> Result<Appended, ErrorCode> {
        let partition = self.partition_of(topic)?;
        let appended = partition.append(batch, AppendOrigin::Client, true, now);
        appended.map_err(|error: ProduceError| error.code())
    }

    /// As the leader, deletes records up to a random committed offset. Returns that offset if they were deleted, even if an expired lease
    /// prevents a successful response.
    pub(super) fn delete_records(&self, chance: &mut Chance) -> Option<(TopicId, i64)> {
        let partition = self.partition.as_ref()?;
        let mut deleted = None;
        let _ = partition.with_leader_log(LeaderEpoch::UNKNOWN, |view| {
            let before = chance.below(view.high_watermark.0 as u64 + 1) as i64;
            view.log.delete_records_before(Offset(before)).unwrap();
            deleted = Some(before);
        });
        Some((partition.topic_id, deleted?))
    }

    /// Whether a value is in the log, or may have been among its deleted records.
    pub(super) fn has(&self, value: Option<u64>) -> bool {
        let start = self.partition.as_ref().map(|one| one.offsets().log_start);
        let mut records = self.records(0, i64::MAX).into_iter();
        let is_unreadable = |one: &Arc<Partition>| one.with_log(|log| !log.damage().is_empty());
        start > Some(Offset::ZERO)
            || self.partition.as_ref().is_some_and(is_unreadable)
            || records.any(|record| Some(record.value) == value)
    }

    /// Serves a consumer's fetch.
    pub(super) fn read(&self, topic: TopicId, request: ReadRequest) -> Result<Read, ErrorCode> {
        let read = self.partition_of(topic)?.read(request)?;
        let records = read
            .slice
            .as_ref()
            .map(|slice| records_in(&bytes_of(slice)));
        let mut records = records.unwrap_or_default();
        records.retain(|record| record.offset >= request.offset.0);
        Ok(Read {
            records,
            high_watermark: read.high_watermark.0,
            diverges: read.diverging.is_some(),
        })
    }

    /// The log start offset that the leader returns to a consumer, or `None` after an error.
    pub(super) fn first_offset(&self, topic: TopicId, epoch: LeaderEpoch) -> Option<i64> {
        let partition = self.partition_of(topic).ok()?;
        let first = partition.with_leader_log(epoch, |view| view.log.log_start_offset().0);
        first.ok()
    }

    /// The records from one offset up to another.
    pub(super) fn records(&self, from: i64, to: i64) -> Vec<SimRecord> {
        let partition = self.partition.as_ref();
        let records = partition.map(|one| one.with_log(|log| records_of(log, from, to)));
        records.unwrap_or_default()
    }
}

fn records_of(log: &PartitionLog, from: i64, to: i64) -> Vec<SimRecord> {
    let mut found = Vec::new();
    let mut next = log.log_start_offset().max(Offset(from));
    let end = Offset(to).min(log.log_end_offset());
    while next < end {
        let slice = log.read(next, MAX_BATCH, end, true);
        if let Err(ReadError::Io(error)) = &slice
            && let Some(range) = DamagedRange::of(error)
        {
            next = range.end.max(next.plus(1));
            continue;
        }
        let Some(slice) = slice.unwrap() else { break };
        let read = records_in(&bytes_of(&slice));
        next = read.last().map_or(end, |last| Offset(last.offset + 1));
        found.extend(read);
    }
    found.retain(|record| (from..to).contains(&record.offset));
    found
}

pub(super) fn bytes_of(slice: &FetchedSlice) -> Vec<u8> {
    let mut bytes = vec![0; slice.len as usize];
    match read_exact_at(&*slice.file, &mut bytes, slice.position) {
        // The connection breaks, and the reader gets nothing.
        Err(error) if is_damage(&error) => Vec::new(),
        read => read.map(|()| bytes).unwrap(),
    }
}

fn records_in(bytes: &[u8]) -> Vec<SimRecord> {
    let mut found = Vec::new();
    for batch in Batches::new(bytes) {
        // The requested range may end inside a batch.
        let Ok((header, batch)) = batch else { break };
        for record in &Records::new(batch, MAX_BATCH).unwrap() {
            let record = record.unwrap();
            let value = record.value.unwrap_or_default();
            let number = value.try_into().map(u64::from_be_bytes);
            found.push(SimRecord {
                offset: record.offset.0,
                // Coordinator records do not have numeric values.
                value: number.unwrap_or_else(|_| digest(0, value)),
                epoch: header.leader_epoch,
            });
        }
    }
    found
}
