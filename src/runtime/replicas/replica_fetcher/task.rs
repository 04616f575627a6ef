//! One fetcher task: a connection to a leader, its fetch session, and the partitions replicated over it.
//!
//! The fetch offset acts as an acknowledgment, so the task fetches again only when the previous records are as durable as their topics
//! require (flushed, with `durable.acks`). `replication::fetcher` builds the requests, and the partitions append the records. Adding a
//! partition interrupts a waiting fetch, because that partition's producers are waiting for this replica.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc;

use super::{Change, FetcherParts, TaskId};
use crate::peers::broker_connection::{Asks, BrokerConnection, Caller, ConnectionError};
use crate::replicas::partition::Partition;
use crate::replicas::partition::following::{FollowError, FromLeader, OnDisk};
use crate::storage::checkpoints::Beginning;
use crate::{long_work, monotonic_clock, wall_clock};
use dohle_base::error::ErrorCode;
use dohle_base::state_machine::Tick;
use dohle_base::types::{LeaderEpoch, Offset, PartitionId, TopicId};
use dohle_protocol::messages::fetch_request::{
    FetchPartition, FetchTopic, ForgottenTopic, ReplicaState,
};
use dohle_protocol::messages::fetch_response::PartitionData;
use dohle_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use dohle_protocol::messages::{
    BrokerId, FetchRequest, FetchResponse, ListOffsetsRequest, StrBytes, TopicName,
};
use dohle_replication::diverging::LeadersEpoch;
use dohle_replication::fetcher::{Fetcher, FollowedPartition, NextFetch, Position};
use dohle_replication::quota::Side;

/// Between two attempts to reach a leader.
const RECONNECT_AFTER: Duration = Duration::from_millis(50);
/// Partitions come in groups: a fetch that waits is ended once for all of them.
const GATHER: Duration = Duration::from_millis(3);
/// A leader answers a little later than it was asked to wait.
const ANSWER_WITHIN: Duration = Duration::from_secs(30);
const EARLIEST: i64 = -2;

impl Asks for FetchRequest {
    const VERSION: i16 = 17;
}

impl Asks for ListOffsetsRequest {
    const VERSION: i16 = 10;
}

pub(super) struct Task {
    parts: FetcherParts,
    id: TaskId,
    changes: mpsc::UnboundedReceiver<Change>,
    to_self: mpsc::WeakUnboundedSender<Change>,
    partitions: HashMap<FollowedPartition, Arc<Partition>>,
    fetcher: Fetcher,
    connection: Option<BrokerConnection>,
    /// The leader could not be reached, and that was said.
    unreachable: bool,
    /// To be truncated at their damage before the next fetch.
    to_recopy: Vec<Arc<Partition>>,
}

/// What one answer leaves to be done.
#[derive(Default)]
struct Work {
    on_disk: Vec<OnDisk>,
    moved: Vec<(FollowedPartition, Position)>,
    diverging: Vec<(Arc<Partition>, LeaderEpoch, LeadersEpoch)>,
    out_of_range: Vec<Arc<Partition>>,
    begins_within: Vec<BeginsWithin>,
}

/// What an empty log gets whose leader's begins within a batch.
struct BeginsWithin {
    partition: Arc<Partition>,
    offset: Offset,
    leader_epoch: LeaderEpoch,
    data: PartitionData,
}

impl Task {
    pub(super) fn new(
        parts: FetcherParts,
        id: TaskId,
        changes: mpsc::UnboundedReceiver<Change>,
        to_self: mpsc::WeakUnboundedSender<Change>,
    ) -> Self {
        Self {
            parts,
            id,
            changes,
            to_self,
            partitions: HashMap::new(),
            fetcher: Fetcher::default(),
            connection: None,
            unreachable: false,
            to_recopy: Vec::new(),
        }
    }

    /// The task's life: as long as somebody may tell it of partitions.
    pub(super) async fn run(mut self) {
        loop {
            while let Ok(change) = self.changes.try_recv() {
                self.take(change);
            }
            if !self.to_recopy.is_empty() {
                self.recopy().await;
            }
            self.hold_back();
            let Some(next) = self.fetcher.next_fetch(monotonic_clock()) else {
                if !self.wait_for_change().await {
                    return;
                }
                continue;
            };
            match self.fetch(next).await {
                Ok(Some(answer)) => self.take_answer(answer).await,
                // There is news of partitions.
                Ok(None) => {}
                Err(error) => {
                    self.lose_connection(&error);
                    tokio::time::sleep(RECONNECT_AFTER).await;
                }
            }
        }
    }

    fn take(&mut self, change: Change) {
        match change {
            Change::Follow(partition) | Change::GoOn(partition) => {
                let key = (partition.topic_id, partition.index);
                match partition.begin_following() {
                    Some((position, None)) => {
                        self.fetcher.follow(key, position);
                        self.partitions.insert(key, partition);
                    }
                    Some((_, Some(on_disk))) => {
                        self.fetcher.unfollow(key);
                        self.partitions.insert(key, partition);
                        self.follow_after(key, on_disk);
                    }
                    // It leads by now, or is gone: that comes here, too.
                    None => self.fetcher.unfollow(key),
                }
            }
            Change::Recopy(partition) => self.to_recopy.push(partition),
            Change::OnDisk(key) | Change::ReportAgain(key) => {
                if let Some(partition) = self.partitions.get(&key).cloned() {
                    self.take(Change::Follow(partition));
                }
            }
            Change::Unfollow(key) => {
                self.partitions.remove(&key);
                self.fetcher.unfollow(key);
            }
        }
    }

    /// No fetch is in progress: its records would be appended behind a gap.
    async fn recopy(&mut self) {
        let (logs, partitions) = (
            std::mem::take(&mut self.to_recopy),
            Arc::clone(&self.parts.partitions),
        );
        let keys: Vec<FollowedPartition> =
            logs.iter().map(|log| (log.topic_id, log.index)).collect();
        let cut = tokio::task::spawn_blocking(move || {
            // A log that stays as it is keeps its damage, and is reviewed again.
            logs.iter().for_each(|log| drop(log.discard_from_damage()));
            partitions.settle_cuts(&logs);
        });
        if cut.await.is_ok() {
            keys.into_iter()
                .for_each(|key| self.take(Change::ReportAgain(key)));
        }
    }

    fn follow_after(&self, key: FollowedPartition, on_disk: OnDisk) {
        let changes = self.to_self.clone();
        tokio::spawn(async move {
            // What else became of the partition is seen when it is looked at again.
            let _ = on_disk.await;
            if let Some(changes) = changes.upgrade() {
                let _ = changes.send(Change::OnDisk(key));
            }
        });
    }

    /// Throttled replicas that are not in sync are left out while their quota is exceeded.
    fn hold_back(&mut self) {
        let exceeded = self.parts.quotas.exceeded(Side::Follower);
        if !exceeded.is_any() {
            return;
        }
        let waiting = self.fetcher.behind().filter_map(|key| {
            let throttled = self.partitions.get(&key)?.throttled();
            Some((key, exceeded.until(throttled)?))
        });
        for (key, until) in waiting.collect::<Vec<_>>() {
            self.fetcher.hold_back(key, until);
        }
    }

    /// False when there will be no other.
    async fn wait_for_change(&mut self) -> bool {
        let rest = self.fetcher.next_deadline().map(until);
        let change = match rest {
            Some(rest) => match tokio::time::timeout(rest, self.changes.recv()).await {
                Ok(change) => change,
                Err(_) => return true,
            },
            None => {
                // Nobody follows here: the leader need not keep a connection.
                self.connection = None;
                self.fetcher.begin_again();
                self.changes.recv().await
            }
        };
        let more = change.is_some();
        change.into_iter().for_each(|change| self.take(change));
        more
    }

    fn lose_connection(&mut self, error: &ConnectionError) {
        if !std::mem::replace(&mut self.unreachable, true) {
            dohle_base::warn!(leader = self.id.0.0, %error, "cannot fetch from the leader; retrying until it responds or leadership changes");
        }
        self.connection = None;
        self.fetcher.begin_again();
    }

    async fn connect(&mut self) -> Result<BrokerConnection, ConnectionError> {
        if let Some(connection) = self.connection.take() {
            return Ok(connection);
        }
        let client = format!("broker-{}-fetcher-{}", self.parts.me, self.id.1);
        let (image, config) = (self.parts.metadata.image(), self.parts.config.load());
        let caller = Caller {
            me: self.parts.me,
            config: &config,
            keys: &self.parts.own_keys,
        };
        BrokerConnection::to(self.id.0, caller, client, &image).await
    }

    /// `None` when news of partitions came first: the connection is given up then, for its leader goes on waiting.
    async fn fetch(&mut self, next: NextFetch) -> Result<Option<FetchResponse>, ConnectionError> {
        let request = self.request(next);
        let mut connection = self.connect().await?;
        let answered = {
            let answer = tokio::time::timeout(ANSWER_WITHIN, connection.ask(&request));
            tokio::pin!(answer);
            loop {
                let change = tokio::select! {
                    biased;
                    answered = &mut answer => break answered,
                    Some(change) = self.changes.recv() => change,
                };
                let is_new = !matches!(change, Change::Unfollow(_) | Change::GoOn(_));
                self.take(change);
                if is_new {
                    tokio::time::sleep(GATHER).await;
                    self.fetcher.begin_again();
                    return Ok(None);
                }
            }
        };
        let answer = answered.map_err(|_| std::io::Error::from(std::io::ErrorKind::TimedOut))??;
        self.connection = Some(connection);
        if std::mem::take(&mut self.unreachable) {
            dohle_base::info!(leader = self.id.0.0, "resumed fetching from the leader");
        }
        Ok(Some(answer))
    }

    fn request(&self, next: NextFetch) -> FetchRequest {
        let config = self.parts.config.load();
        let image = self.parts.metadata.image();
        let epoch = image.broker(self.parts.me).map(|broker| broker.epoch.0);
        let rest = self
            .fetcher
            .next_deadline()
            .map(|due| until(due).as_millis());
        let rest = rest
            .and_then(|ms| i32::try_from(ms).ok())
            .unwrap_or(i32::MAX);
        let mut topics: Vec<FetchTopic> = Vec::new();
        for ((topic, index), position) in next.partitions {
            let partition = FetchPartition::default()
                .with_partition(index.0)
                .with_current_leader_epoch(position.leader_epoch.0)
                .with_fetch_offset(position.offset.0)
                .with_last_fetched_epoch(position.last_fetched_epoch.0)
                .with_log_start_offset(position.log_start.0)
                .with_partition_max_bytes(config.replica_fetch_max_bytes);
            match topics.last_mut() {
                Some(last) if last.topic_id == topic.0 => last.partitions.push(partition),
                _ => topics.push(
                    FetchTopic::default()
                        .with_topic_id(topic.0)
                        .with_partitions(vec![partition]),
                ),
            }
        }
        let forgotten = next.forgotten.into_iter().map(|(topic, index)| {
            ForgottenTopic::default()
                .with_topic_id(topic.0)
                .with_partitions(vec![index.0])
        });
        let replica = ReplicaState::default()
            .with_replica_id(BrokerId(self.parts.me.0))
            .with_replica_epoch(
                epoch
                    .and_then(|epoch| i64::try_from(epoch).ok())
                    .unwrap_or(-1),
            );
        FetchRequest::default()
            .with_replica_state(replica)
            .with_max_wait_ms(config.replica_fetch_wait_max_ms.min(rest))
            .with_min_bytes(config.replica_fetch_min_bytes)
            .with_max_bytes(config.replica_fetch_response_max_bytes)
            .with_session_id(next.session_id)
            .with_session_epoch(next.session_epoch)
            .with_topics(topics)
            .with_forgotten_topics_data(forgotten.collect())
    }

    async fn take_answer(&mut self, answer: FetchResponse) {
        if answer.error_code != 0 {
            // The session is not known there any more.
            self.fetcher.begin_again();
            return;
        }
        self.fetcher.answered(answer.session_id);
        let mut work = Work::default();
        let topics = answer.responses;
        let partitions = topics.iter().map(|topic| topic.partitions.len()).sum();
        long_work::for_partitions(partitions, || {
            for topic in topics {
                let id = TopicId(topic.topic_id);
                for data in topic.partitions {
                    let key = (id, PartitionId(data.partition_index));
                    if let Some(partition) = self.partitions.get(&key).cloned() {
                        self.take_partition(key, partition, data, &mut work);
                    }
                }
            }
        });
        if !work.begins_within.is_empty() {
            let begins = std::mem::take(&mut work.begins_within);
            self.begin_within(begins, &mut work).await;
        }
        for on_disk in work.on_disk {
            // Who closed the partition, or lost its disk, has said so; its metadata follows.
            let _ = on_disk.await;
        }
        if !work.diverging.is_empty() {
            let moved = self.truncate(work.diverging).await;
            work.moved.extend(moved);
        }
        if !work.out_of_range.is_empty() {
            let moved = self.start_again(work.out_of_range).await;
            work.moved.extend(moved);
        }
        for (key, position) in work.moved {
            self.fetcher.moved(key, position);
        }
    }

    fn take_partition(
        &mut self,
        key: FollowedPartition,
        partition: Arc<Partition>,
        data: PartitionData,
        work: &mut Work,
    ) {
        let Some(asked) = self.fetcher.asked(key) else {
            return;
        };
        match ErrorCode::from_code(data.error_code) {
            Some(ErrorCode::None) => {}
            Some(ErrorCode::OffsetOutOfRange) => {
                work.out_of_range.push(partition);
                return;
            }
            code => {
                dohle_base::debug!(%partition, leader = self.id.0.0, ?code, "leader returned a fetch error");
                self.fetcher.refused(key, monotonic_clock());
                return;
            }
        }
        if data.diverging_epoch.end_offset >= 0 {
            let leaders = LeadersEpoch {
                epoch: LeaderEpoch(data.diverging_epoch.epoch),
                end: Offset(data.diverging_epoch.end_offset),
            };
            work.diverging
                .push((partition, asked.leader_epoch, leaders));
            return;
        }
        let sent = from_leader(&data, asked.leader_epoch);
        if !sent.records.is_empty() {
            let (throttled, bytes) = (partition.throttled(), sent.records.len());
            self.parts.quotas.record(Side::Follower, throttled, bytes);
        }
        match partition.append_from_leader(sent, wall_clock()) {
            Ok((position, on_disk)) => {
                self.fetcher.heard(key, sent.high_watermark);
                work.on_disk.extend(on_disk);
                work.moved.push((key, position));
            }
            Err(FollowError::BeginsWithin(offset)) => work.begins_within.push(BeginsWithin {
                partition,
                offset,
                leader_epoch: asked.leader_epoch,
                data,
            }),
            // What it follows now is on its way here.
            Err(FollowError::Stale) => self.fetcher.refused(key, monotonic_clock()),
            Err(error) => {
                dohle_base::warn!(%partition, leader = self.id.0.0, %error, "failed to append records from the leader; fetching them again");
                self.fetcher.refused(key, monotonic_clock());
            }
        }
    }

    /// Blocks on the disk, on a thread for that.
    async fn begin_within(&mut self, begins: Vec<BeginsWithin>, work: &mut Work) {
        let partitions = Arc::clone(&self.parts.partitions);
        let taken = tokio::task::spawn_blocking(move || {
            let beginnings = begins.iter().map(|begins| Beginning {
                partition: Arc::clone(&begins.partition),
                leader_epoch: begins.leader_epoch,
                offset: begins.offset,
            });
            partitions.start_again(beginnings.collect());
            let take = |begins: BeginsWithin| {
                let partition = begins.partition;
                let sent = from_leader(&begins.data, begins.leader_epoch);
                let taken = partition.append_from_leader(sent, wall_clock());
                let taken = taken.inspect_err(|error| {
                    dohle_base::warn!(%partition, %error, "failed to start the log at the leader's log start offset, which is in the middle of a batch");
                });
                ((partition.topic_id, partition.index), taken.ok())
            };
            begins.into_iter().map(take).collect::<Vec<_>>()
        });
        for (key, taken) in taken.await.unwrap_or_default() {
            match taken {
                Some((position, on_disk)) => {
                    work.moved.push((key, position));
                    work.on_disk.extend(on_disk);
                }
                None => self.fetcher.refused(key, monotonic_clock()),
            }
        }
    }

    /// Blocks on the disk, on a thread for that.
    async fn truncate(
        &mut self,
        diverging: Vec<(Arc<Partition>, LeaderEpoch, LeadersEpoch)>,
    ) -> Vec<(FollowedPartition, Position)> {
        let partitions = Arc::clone(&self.parts.partitions);
        let cut = tokio::task::spawn_blocking(move || {
            let (mut cut, mut logs) = (Vec::new(), Vec::new());
            for (partition, epoch, leaders) in diverging {
                let before = partition.position();
                let end = before.map(|position| position.offset);
                let position = match partition.truncate_to_leader(epoch, leaders) {
                    Ok(position) => {
                        // One that led and wrote nothing is told so, too.
                        if let Some(end) = end.filter(|end| *end > position.offset) {
                            let (first, last) = (position.offset.0, end.0 - 1);
                            dohle_base::warn!(%partition, first, last, "truncated offsets {first} to {last}, which the leader does not have");
                        }
                        Some(position)
                    }
                    // It has a new leader, or a refusal to report.
                    Err(FollowError::Stale) => {
                        partition.position().filter(|now| Some(*now) != before)
                    }
                    Err(error) => {
                        dohle_base::warn!(%partition, %error, "failed to truncate log");
                        None
                    }
                };
                cut.push(((partition.topic_id, partition.index), position));
                logs.push(partition);
            }
            partitions.settle_cuts(&logs);
            cut
        });
        self.moved_or_refused(cut.await.unwrap_or_default())
    }

    /// Those that have moved; the others are asked for again after a while.
    fn moved_or_refused(
        &mut self,
        cut: Vec<(FollowedPartition, Option<Position>)>,
    ) -> Vec<(FollowedPartition, Position)> {
        let mut moved = Vec::new();
        for (key, position) in cut {
            match position {
                Some(position) => moved.push((key, position)),
                None => self.fetcher.refused(key, monotonic_clock()),
            }
        }
        moved
    }

    /// Nothing that these logs have is gone on with: they begin where their leader's do.
    async fn start_again(
        &mut self,
        logs: Vec<Arc<Partition>>,
    ) -> Vec<(FollowedPartition, Position)> {
        let mut missing: BTreeSet<FollowedPartition> =
            logs.iter().map(|log| (log.topic_id, log.index)).collect();
        let beginnings = self.find_beginnings(logs).await.unwrap_or_default();
        let partitions = Arc::clone(&self.parts.partitions);
        let begun = tokio::task::spawn_blocking(move || partitions.start_again(beginnings));
        let mut begun = begun.await.unwrap_or_default();
        for (key, _) in &begun {
            missing.remove(key);
        }
        begun.extend(missing.into_iter().map(|key| (key, None)));
        self.moved_or_refused(begun)
    }

    /// Asks the leader where its logs begin. Without those of which it does not say so.
    async fn find_beginnings(&mut self, logs: Vec<Arc<Partition>>) -> Option<Vec<Beginning>> {
        let mut connection = self.connection.take()?;
        let mut asked: HashMap<(Arc<str>, i32), (Arc<Partition>, LeaderEpoch)> = HashMap::new();
        let mut topics: HashMap<Arc<str>, Vec<ListOffsetsPartition>> = HashMap::new();
        for partition in logs {
            let Some(Position { leader_epoch, .. }) = partition.position() else {
                continue;
            };
            let (topic, index) = (Arc::clone(&partition.topic), partition.index.0);
            let of_topic = topics.entry(Arc::clone(&topic)).or_default();
            of_topic.push(ListOffsetsPartition {
                partition_index: index,
                current_leader_epoch: leader_epoch.0,
                timestamp: EARLIEST,
                ..Default::default()
            });
            asked.insert((topic, index), (partition, leader_epoch));
        }
        let topics = topics
            .into_iter()
            .map(|(name, partitions)| ListOffsetsTopic {
                name: TopicName(StrBytes::from_string(name.to_string())),
                partitions,
                ..Default::default()
            });
        let request = ListOffsetsRequest {
            replica_id: BrokerId(self.parts.me.0),
            topics: topics.collect(),
            ..Default::default()
        };
        let answer = connection.ask(&request).await.ok()?;
        self.connection = Some(connection);
        let mut beginnings = Vec::new();
        for topic in answer.topics {
            let name: Arc<str> = topic.name.as_str().into();
            let found = topic.partitions.into_iter();
            for found in found.filter(|found| found.error_code == 0 && found.offset >= 0) {
                let known = asked.remove(&(Arc::clone(&name), found.partition_index));
                beginnings.extend(known.map(|(partition, leader_epoch)| Beginning {
                    partition,
                    leader_epoch,
                    offset: Offset(found.offset),
                }));
            }
        }
        Some(beginnings)
    }
}

fn from_leader(data: &PartitionData, leader_epoch: LeaderEpoch) -> FromLeader<'_> {
    FromLeader {
        leader_epoch,
        records: data.records.as_deref().unwrap_or_default(),
        high_watermark: Offset(data.high_watermark),
        log_start: Offset(data.log_start_offset),
    }
}

fn until(due: Tick) -> Duration {
    Duration::from_millis(due.0.saturating_sub(monotonic_clock().0).max(1))
}
