//! A broker's data tasks for the link: mirror topics, records and group offsets, and the reverse link's records.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::cluster::{
    Body, GROUPS, GroupPartition, MAX_BATCH_BYTES, MAX_REQUEST_BYTES, REMOTE_LOG_METADATA, Record,
    Source, Stored, partitions,
};
use super::lifecycle::Driver;
use super::mutation::Mutation;
use super::world::{LINK, World};
use dohle_base::error::ErrorCode;
use dohle_base::state_machine::Tick;
use dohle_base::types::{LeaderEpoch, NodeId, Offset, TopicPartition};
use dohle_controller::links::source::news;
use dohle_controller::links::{
    GroupNews, Link, LinkCommand, MirrorState, MirrorTopic, PartitionTrouble, RaiseEpoch, Report,
    Trouble,
};
use dohle_links_logic::link_lifecycle::sealing::Sealer;
use dohle_links_logic::link_lifecycle::{self, owner};
use dohle_links_logic::mirrored_commits::{self, Commit, CommitSize, Forward};
use dohle_links_logic::mirroring::{self, Next, Outside, SourceQuota};
use dohle_links_logic::reverse_batches::{Placement, RoundSize};
use dohle_links_logic::reverse_link::{Promotion, Written};
use dohle_links_logic::reverse_resume::Recount;
use dohle_partition_logic::diverging::LeadersEpoch;
use dohle_partition_logic::fetcher::Position;
use dohle_partition_logic::mirror_rules;

/// The local `retention.ms` and `offsets.retention.minutes`.
const RETENTION_MS: u64 = 10_000;
pub(super) const OFFSETS_RETENTION_MS: u64 = 10_000;
const REQUEST_TIMEOUT_MS: u64 = 3_000;
/// The number of records in a fetch response.
const FETCH_RECORDS: i64 = 8;

/// The state that a broker loses when it restarts.
pub(super) struct Broker {
    pub(super) id: NodeId,
    pub(super) sealer: Sealer,
    pub(super) tasks: Option<Tasks>,
}

/// The state that a broker loses when the link's tasks restart.
pub(super) struct Tasks {
    pub(super) link: Arc<Link>,
    /// The trust store as of the start of the tasks.
    trusted: u32,
    pub(super) driver: Driver,
    /// The status notes of the data tasks.
    pub(super) notes: BTreeMap<String, &'static str>,
    quota: SourceQuota,
    muted_until: u64,
    /// The source's commits in the previous round.
    before: BTreeMap<GroupPartition, Commit>,
    round_size: RoundSize,
}

impl Broker {
    pub(super) fn new(id: NodeId) -> Self {
        Self {
            id,
            sealer: Sealer::default(),
            tasks: None,
        }
    }
}

impl Tasks {
    pub(super) fn reaches(&self, source: &Source) -> bool {
        !source.is_down && self.trusted == source.authority
    }
}

impl World {
    /// Replicates the local logs, and applies retention to those of mirror topics if the rules allow it.
    pub(super) fn maintain_logs(&mut self) {
        for partition in partitions() {
            if self.leader(&partition).is_none() || !self.chance.permille(400) {
                continue;
            }
            let is_mirrored = self.is_mirrored(&partition);
            let log = self.logs.get_mut(&partition).unwrap();
            log.replicate();
            let is_seen_as_mirror = self.mutation != Mutation::ApplyLocalRetention;
            if is_mirrored && mirror_rules::may_delete_records(is_seen_as_mirror) {
                let is_expired = |record: &Record| record.time + RETENTION_MS < self.now;
                log.start = log
                    .start
                    .max(log.records.partition_point(is_expired) as i64);
            }
        }
    }

    pub(super) fn run_brokers(&mut self) -> Result<(), String> {
        for id in (1..=3).map(NodeId) {
            let Some(mut broker) = self.brokers.remove(&id) else {
                continue;
            };
            self.supervise(&mut broker);
            self.seal(&mut broker);
            if let Some(tasks) = &mut broker.tasks {
                self.run_data_tasks(id, tasks)?;
                self.drive(tasks)?;
            }
            self.brokers.insert(id, broker);
        }
        Ok(())
    }

    fn supervise(&self, broker: &mut Broker) {
        let link = self.image.links().link(LINK);
        let rereads = self.mutation != Mutation::NeverRereadFiles;
        match (&mut broker.tasks, link) {
            (Some(tasks), Some(link))
                if link_lifecycle::is_same_link(&tasks.link, link)
                    && (tasks.trusted == self.trusted || !rereads) =>
            {
                tasks.link = Arc::clone(link);
            }
            (tasks, link) => {
                *tasks = link.map(|link| Tasks {
                    link: Arc::clone(link),
                    trusted: self.trusted,
                    driver: Driver::new(broker.id),
                    notes: BTreeMap::new(),
                    quota: SourceQuota::default(),
                    muted_until: 0,
                    before: BTreeMap::new(),
                    round_size: RoundSize::default(),
                });
            }
        }
    }

    fn run_data_tasks(&mut self, id: NodeId, tasks: &mut Tasks) -> Result<(), String> {
        if !self.chance.permille(400) {
            return Ok(());
        }
        tasks.notes.clear();
        let is_coordinator = link_lifecycle::is_coordinator(&self.image, id);
        if is_coordinator {
            self.maintain_groups();
        }
        if !tasks.reaches(&self.source) {
            tasks.notes.insert(LINK.to_owned(), "source unreachable");
            return Ok(());
        }
        if is_coordinator {
            self.create_topics(&tasks.link);
            for group in GROUPS {
                self.copy_offsets(group, tasks);
            }
        }
        let mut led = partitions();
        led.retain(|partition| self.leader(partition) == Some(id));
        self.fetch(&led, tasks)?;
        for partition in led
            .iter()
            .filter(|_| tasks.link.writes_back())
            .collect::<Vec<_>>()
        {
            if let Err(note) = self.copy_back(partition, &mut tasks.round_size) {
                tasks.notes.insert(partition.to_string(), note);
            }
        }
        Ok(())
    }

    fn create_topics(&mut self, link: &Link) {
        // `news` compiles a regular expression, which would dominate the run time.
        let is_known =
            |name| self.image.topic(name).is_some() || self.image.links().was_deleted(LINK, name);
        if is_known("a") && is_known("b") {
            return;
        }
        let mut commands = news(&self.image, link, &self.source.topics());
        if self.mutation == Mutation::MirrorRemoteLogMetadata {
            commands.push(LinkCommand::MirrorTopic(MirrorTopic {
                link: LINK.to_owned(),
                name: REMOTE_LOG_METADATA.to_owned(),
                source_id: Source::topic_id(REMOTE_LOG_METADATA),
                epochs: vec![LeaderEpoch(0)],
                configs: Vec::new(),
                replicas: 1,
            }));
        }
        for command in commands {
            self.submit(command).unwrap();
        }
    }

    fn fetch(&mut self, led: &[TopicPartition], tasks: &mut Tasks) -> Result<(), String> {
        let now = Tick(self.now);
        if tasks.quota.is_reported(now) {
            tasks.notes.insert(LINK.to_owned(), "throttled");
        }
        if !tasks.quota.allows_fetch(now) && self.mutation != Mutation::IgnoreFetchQuota {
            return Ok(());
        }
        if tasks.muted_until > self.now + REQUEST_TIMEOUT_MS {
            return Err("a fetch times out, so the quota is reported as an outage".to_owned());
        }
        let mut has_records = false;
        for partition in led {
            let linked = self.image.links().topic(&partition.topic);
            let is_stopped = linked.is_none_or(|it| it.is_stopped(partition.partition));
            if self.is_mirrored(partition) && !is_stopped {
                has_records |= self.mirror(partition);
            }
        }
        if has_records {
            tasks.quota.on_response(self.source.throttle_ms, now);
            tasks.muted_until = self.now + self.source.throttle_ms as u64;
        }
        Ok(())
    }

    /// Handles the source's fetch response for one partition. Returns whether it had records.
    fn mirror(&mut self, partition: &TopicPartition) -> bool {
        if self.mutation != Mutation::CopyUnknownEpoch {
            self.raise_epoch(partition, self.source.epochs[partition]);
        }
        let (theirs, ours) = (&self.source.logs[partition], &self.logs[partition]);
        let last_epoch = ours.records.last().map_or(-1, |record| record.epoch);
        let position = Position {
            offset: Offset(ours.end()),
            log_start: Offset(ours.start),
            last_fetched_epoch: LeaderEpoch(last_epoch),
            leader_epoch: LeaderEpoch(self.source.epochs[partition]),
            alert: None,
        };
        let (epoch, end) = theirs.end_of_epoch(last_epoch);
        let diverging = (last_epoch >= 0 && (epoch < last_epoch || end < ours.end())).then(|| {
            let own = ours.end_of_epoch(epoch);
            let (epoch, end) = (LeaderEpoch(epoch), Offset(end));
            (
                LeadersEpoch { epoch, end },
                Some((LeaderEpoch(own.0), Offset(own.1))),
            )
        });
        let error = match diverging.is_some() || (theirs.start..=theirs.end()).contains(&ours.end())
        {
            true => ErrorCode::None,
            false => ErrorCode::OffsetOutOfRange,
        };
        let trouble = match mirroring::next(position, error, diverging) {
            Next::Take => return self.append_from_source(partition),
            Next::Stop(trouble, offsets) => Some((trouble, offsets)),
            Next::FindEnds => {
                match mirroring::outside(position, Offset(theirs.start), Offset(theirs.end())) {
                    Outside::Stop(trouble, offsets) => Some((trouble, offsets)),
                    Outside::BeginAt(start, missed) => {
                        self.restart_log(partition, start.0);
                        missed.map(|offsets| (Trouble::Missed, offsets))
                    }
                    Outside::AskWithoutEpoch => None,
                }
            }
            Next::LookAgain | Next::Rest => None,
        };
        if let Some((trouble, (from, to))) = trouble {
            let trouble = PartitionTrouble {
                partition: partition.partition,
                trouble,
                from,
                to,
            };
            let topic = partition.topic.to_string();
            self.submit(LinkCommand::Report(Report { topic, trouble }))
                .unwrap();
        }
        false
    }

    fn raise_epoch(&mut self, partition: &TopicPartition, epoch: i32) {
        if self.state(partition).unwrap().leader_epoch.0 < epoch {
            let raise = RaiseEpoch {
                topic_id: self.image.topic_id(&partition.topic).unwrap(),
                partition: partition.partition,
                epoch: LeaderEpoch(epoch),
            };
            self.submit(LinkCommand::RaiseEpoch(raise)).unwrap();
        }
    }

    fn append_from_source(&mut self, partition: &TopicPartition) -> bool {
        let (theirs, from) = (&self.source.logs[partition], self.logs[partition].end());
        let until = theirs.end().min(from + FETCH_RECORDS);
        let (records, start) = (
            theirs.records[from as usize..until as usize].to_vec(),
            theirs.start,
        );
        if let Some(last) = records.last() {
            self.raise_epoch(partition, last.epoch);
        }
        let log = self.logs.get_mut(partition).unwrap();
        let copied = records.into_iter().map(|record| Record {
            is_local: false,
            ..record
        });
        log.records.extend(copied);
        log.start = log.start.max(start.min(log.high_watermark));
        until > from
    }

    fn restart_log(&mut self, partition: &TopicPartition, start: i64) {
        let gap = Record {
            body: Body::Gap,
            epoch: -1,
            time: 0,
            is_local: false,
        };
        let log = self.logs.get_mut(partition).unwrap();
        (log.records, log.start) = (vec![gap; start as usize], start);
        log.replicate();
    }

    /// Records the groups for which local clients have committed offsets, and renews copied offsets. Neither step needs the source cluster.
    pub(super) fn maintain_groups(&mut self) {
        for group in std::mem::take(&mut self.history.unnoticed) {
            let (link, group) = (LINK.to_owned(), group.to_owned());
            self.submit(LinkCommand::GroupIsRead(GroupNews { link, group }))
                .unwrap();
        }
        for ((group, partition), stored) in &mut self.offsets {
            let linked = self.image.links().topic(&partition.topic);
            let is_promoted = linked.is_none_or(|it| it.state == MirrorState::Own);
            let (age, retention) = ((self.now - stored.time) as i64, OFFSETS_RETENTION_MS as i64);
            let owner = owner(&self.image, LINK, group);
            if mirrored_commits::needs_renewal(age, retention, owner, is_promoted)
                && self.mutation != Mutation::NeverRenewOffsets
            {
                stored.time = self.now;
            }
        }
    }

    fn copy_offsets(&mut self, group: &'static str, tasks: &mut Tasks) {
        let wanted = partitions().into_iter().filter_map(|partition| {
            let key = (group, partition);
            Some((self.commit_to_copy(&key, tasks)?, key))
        });
        let mut wanted: Vec<(Commit, GroupPartition)> = wanted.collect();
        let mut size = CommitSize::default();
        while !wanted.is_empty() {
            let sizes = wanted.iter().map(|(commit, (_, partition))| {
                mirrored_commits::commit_bytes(group, &partition.topic, &commit.metadata)
            });
            let count = size.count(sizes);
            if count <= self.profile.max_commit_offsets {
                let time = self.now;
                let commits = wanted.drain(..count);
                self.offsets
                    .extend(commits.map(|(commit, key)| (key, Stored { commit, time })));
            } else if self.mutation == Mutation::CommitAllTogether
                || !size.shrink(count, ErrorCode::InvalidCommitOffsetSize)
            {
                tasks.notes.insert(group.to_owned(), "commit too large");
                return;
            }
        }
    }

    fn commit_to_copy(&self, key: &GroupPartition, tasks: &mut Tasks) -> Option<Commit> {
        let (group, partition) = key;
        let source = &self.source.offsets.get(key)?.commit;
        let linked = self.image.links().topic(&partition.topic)?;
        let is_promoted = linked.state == MirrorState::Own;
        let common = match is_promoted {
            true => {
                let returned = tasks.link.returns.and_then(|_| self.checkpoint(partition));
                returned
                    .map(|it| it.there)
                    .or(linked.own_from(partition.partition))?
            }
            false if linked.has_stopped() => return None,
            false => self
                .leader(partition)
                .map(|_| self.logs[partition].high_watermark)?,
        };
        let before = tasks.before.insert(key.clone(), source.clone());
        let here = self.offsets.get(key).map(|stored| &stored.commit);
        let owner = owner(&self.image, LINK, group);
        let commit = mirrored_commits::to_copy(&Forward {
            source,
            before: before.as_ref(),
            here,
            common,
            partition_epoch: match self.mutation {
                Mutation::CopyUnknownEpoch => LeaderEpoch(i32::MAX),
                _ => self.state(partition)?.leader_epoch,
            },
            owner,
            is_promoted,
        })?;
        let is_returned =
            tasks.link.writes_back() && mirrored_commits::is_returned(owner, is_promoted);
        let is_ignored = self.mutation == Mutation::IgnoreCommitMetadata
            && here.is_some_and(|here| here.offset == commit.offset);
        (!is_returned && !is_ignored).then_some(commit)
    }

    /// The reverse link's progress as stored on the source.
    pub(super) fn checkpoint(&self, partition: &TopicPartition) -> Option<Written> {
        let mut stored = self.source.checkpoints.get(partition)?.clone();
        let promotion = Promotion::of(&self.image, &partition.topic, partition.partition)?;
        if self.mutation == Mutation::TrustEarlierCheckpoint {
            stored.leader_epoch = promotion.checkpoint(Written::at_promotion(0)).leader_epoch;
        }
        promotion.progress(&stored)
    }

    /// One round of the reverse link for one partition.
    fn copy_back(
        &mut self,
        partition: &TopicPartition,
        size: &mut RoundSize,
    ) -> Result<(), &'static str> {
        let Some(promotion) = Promotion::of(&self.image, &partition.topic, partition.partition)
        else {
            return Ok(());
        };
        let (theirs, ours) = (&self.source.logs[partition], &self.logs[partition]);
        let start = Written::at_promotion(promotion.own_from);
        let mut recount = Recount::new(self.checkpoint(partition).unwrap_or(start), false);
        if recount.position().there > theirs.end() {
            return Err("the source has lost records");
        }
        while recount.position().there < theirs.end() {
            let Written { here, there } = recount.position();
            let records = theirs.source_records(there);
            if records.is_empty() {
                break;
            }
            recount.count(&records, &ours.local_entries(here));
        }
        let mut written = recount
            .finish(theirs.end())
            .ok_or("foreign records")?
            .position;
        let (records, stable) = (ours.committed(written.here), ours.ends().stable);
        self.source
            .checkpoints
            .insert(partition.clone(), promotion.checkpoint(written));
        let (mut round, mut batches, mut count) = (size.round(1), vec![0], 0);
        round.next_partition();
        for (_, _, bytes) in &records {
            match round.place(*bytes, 1) {
                _ if self.mutation == Mutation::SendOneBatch => {}
                Placement::Append => {}
                Placement::NewBatch => batches.push(0),
                Placement::Defer => break,
            }
            *batches.last_mut().unwrap() += bytes;
            count += 1;
        }
        if batches.iter().sum::<usize>() > MAX_REQUEST_BYTES {
            size.on_failure();
            return Err("the source closed the connection");
        }
        if batches.iter().any(|bytes| *bytes > MAX_BATCH_BYTES) {
            return Err("batch too large");
        }
        size.on_success();
        for &(_, value, bytes) in &records[..count] {
            let body = Body::Data {
                value,
                bytes,
                transaction: None,
            };
            self.source.append(partition, body, self.now, true);
        }
        written.there += count as i64;
        written.here = records
            .get(count)
            .map_or(stable.max(written.here), |next| next.0);
        // Sometimes the checkpoint is lost. The next round must then recognize that these records were already copied.
        if !self.chance.permille(self.profile.faults * 3) {
            self.source
                .checkpoints
                .insert(partition.clone(), promotion.checkpoint(written));
        }
        Ok(())
    }
}
