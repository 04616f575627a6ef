//! Drives the production `LifeCycle` and `Sealer`. A query reads both clusters at once, and its response arrives some time later.

use std::collections::BTreeMap;

use super::cluster::{Body, GROUPS, GroupPartition, Source, Stored, partitions};
use super::mutation::Mutation;
use super::tasks::{Broker, Tasks};
use super::world::{LINK, World};
use dohle_base::error::ErrorCode;
use dohle_base::state_machine::Tick;
use dohle_base::types::{LeaderEpoch, NodeId, TopicPartition};
use dohle_controller::links::{MirrorState, Note};
use dohle_links_logic::link_lifecycle::query::{
    Action, GroupOffsets, NextRecords, Query, Response, ReverseProgress, SourceLog, TopicEnds,
};
use dohle_links_logic::link_lifecycle::{LifeCycle, owner};
use dohle_links_logic::mirrored_commits::{self, Commit, Return, Reverse};
use dohle_links_logic::reverse_link::{Translation, Written, translation, would_rewind};
use dohle_partition_logic::mirror_rules;

pub(super) struct Driver {
    pub(super) machine: LifeCycle,
    /// A response, and the time of its arrival.
    in_flight: Option<(u64, Response)>,
    /// The previous action was `Query::Groups`.
    has_read_groups: bool,
    /// The commits that both clusters last agreed on.
    sent: BTreeMap<GroupPartition, Commit>,
}

impl Driver {
    pub(super) fn new(id: NodeId) -> Self {
        Self {
            machine: LifeCycle::new(LINK, id),
            in_flight: None,
            has_read_groups: false,
            sent: BTreeMap::new(),
        }
    }
}

fn failed(error: &str, is_retriable: bool) -> Response {
    let error = error.to_owned();
    Response::Failed {
        error,
        is_retriable,
    }
}

impl World {
    pub(super) fn seal(&mut self, broker: &mut Broker) {
        let mut sealed = Vec::new();
        for seal in broker.sealer.pending(&self.image, broker.id) {
            let partition = &seal.partition;
            if self.mutation == Mutation::SealOnlyWithLink
                && self.mirror_state(&partition.topic).is_none()
            {
                continue;
            }
            let log = &self.logs[partition];
            let own_from = log.end_of_epoch(seal.last_epoch.0).1;
            let is_final = mirror_rules::is_final(own_from, log.high_watermark);
            let mut open = log.open_transactions(log.end());
            open.retain(|_, first| {
                let epoch = LeaderEpoch(log.records[*first as usize].epoch);
                let epoch = (*first >= log.start).then_some(epoch);
                mirror_rules::is_copied(*first, epoch, seal.last_epoch, seal.own_from)
            });
            for producer in open.into_keys() {
                let commits = false;
                self.append_locally(partition, Body::Marker { producer, commits });
                self.history.count("transaction aborted");
            }
            if is_final || self.mutation == Mutation::SealBeforeReplication {
                sealed.push((seal, own_from));
            }
        }
        for command in broker.sealer.on_sealed(sealed) {
            self.submit(command).unwrap();
        }
    }

    pub(super) fn drive(&mut self, tasks: &mut Tasks) -> Result<(), String> {
        while tasks
            .driver
            .in_flight
            .as_ref()
            .is_none_or(|(arrival, _)| *arrival <= self.now)
        {
            let response = tasks.driver.in_flight.take().map(|(_, response)| response);
            let action = tasks
                .driver
                .machine
                .next(&self.image, response, Tick(self.now));
            let reads_groups = action == Action::Query(Query::Groups);
            let response = match action {
                Action::Wait => None,
                Action::Query(query) => Some(self.perform(query, tasks)),
                Action::Submit(_) if self.chance.permille(self.profile.faults) => {
                    Some(Response::Submitted(vec!["timed out".to_owned()]))
                }
                Action::Submit(commands) => {
                    let mut errors = Vec::new();
                    for command in commands {
                        match self.submit(command.clone()) {
                            Ok(()) => self.check_completion(&command)?,
                            Err(error) => errors.push(error),
                        }
                    }
                    Some(Response::Submitted(errors))
                }
            };
            tasks.driver.has_read_groups = reads_groups;
            let Some(response) = response else {
                break;
            };
            let latency = if self.chance.permille(700) {
                0
            } else {
                self.chance.latency(60)
            };
            tasks.driver.in_flight = Some((self.now + latency, response));
        }
        Ok(())
    }

    fn perform(&mut self, query: Query, tasks: &mut Tasks) -> Response {
        if !tasks.reaches(&self.source) {
            return failed("source unreachable", true);
        }
        match query {
            Query::CopySettings(_) => Response::CopySettings,
            Query::Ends(names) => {
                // Only a group promotion queries the log end offsets right after it has queried the groups.
                let is_unbounded =
                    self.mutation == Mutation::WaitBeyondLogEnd && tasks.driver.has_read_groups;
                let ends = names.into_iter().map(|name| {
                    let mut ends = self.topic_ends(&name);
                    for log in ends.source.iter_mut().flatten().filter(|_| is_unbounded) {
                        log.end = i64::MAX;
                    }
                    (name, ends)
                });
                Response::Ends(ends.collect())
            }
            Query::Groups => {
                let is_omitted = mirrored_commits::is_omitted(ErrorCode::GroupAuthorizationFailed)
                    && self.mutation != Mutation::FailOnHiddenGroups;
                if self.profile.has_hidden_group && !is_omitted {
                    return failed("not authorized to describe a group", false);
                }
                Response::Groups(
                    GROUPS
                        .map(|group| (group.to_owned(), self.group_offsets(group)))
                        .into(),
                )
            }
            Query::ReverseProgress(names) => {
                let mut all = partitions();
                all.retain(|partition| names.iter().any(|name| **name == *partition.topic));
                let progress = all
                    .into_iter()
                    .map(|it| (it.clone(), self.reverse_progress(&it)));
                Response::ReverseProgress(progress.collect())
            }
            Query::NextRecords(positions) => {
                let records = positions.into_iter().filter_map(|(partition, written)| {
                    let records = NextRecords {
                        source: self.source.logs[&partition].source_records(written.there),
                        here: self.logs.get(&partition)?.local_entries(written.here),
                        is_compacted: false,
                    };
                    Some((partition, records))
                });
                Response::NextRecords(records.collect())
            }
            Query::ReturnGroups { is_first, is_last } => {
                if is_first {
                    tasks.driver.sent.clear();
                }
                // The groups task notices local commits within the quiet period.
                self.maintain_groups();
                let notes =
                    GROUPS.map(|group| self.return_group(group, is_last, &mut tasks.driver));
                Response::ReturnGroups(notes.into_iter().flatten().collect())
            }
        }
    }

    fn topic_ends(&self, name: &str) -> TopicEnds {
        let mut all = partitions();
        all.retain(|partition| &*partition.topic == name);
        let here = all
            .iter()
            .map(|it| self.leader(it).map(|_| self.logs[it].high_watermark));
        TopicEnds {
            source_id: Some(Source::topic_id(name)),
            source: Some(all.iter().map(|it| self.source.logs[it].ends()).collect()),
            here: here.collect(),
        }
    }

    fn group_offsets(&self, group: &'static str) -> GroupOffsets {
        let mut found = GroupOffsets {
            has_members: self.source.active.contains(group),
            ..GroupOffsets::default()
        };
        for partition in partitions()
            .into_iter()
            .filter(|it| self.mirror_state(&it.topic).is_some())
        {
            let key = (group, partition.clone());
            if let Some(stored) = self.source.offsets.get(&key) {
                found
                    .source
                    .insert(partition.clone(), Some(stored.commit.offset));
            }
            if let Some(stored) = self.offsets.get(&key) {
                found.here.insert(partition, stored.commit.offset);
            }
        }
        found
    }

    fn reverse_progress(&self, partition: &TopicPartition) -> ReverseProgress {
        let checkpoint = self.checkpoint(partition);
        let is_hidden = self.mutation == Mutation::WaitForEveryCheckpoint && checkpoint.is_none();
        let leader = self.leader(partition).filter(|_| !is_hidden);
        ReverseProgress {
            checkpoint,
            here: leader.map(|_| self.logs[partition].ends()),
            source: SourceLog::EndsAt(self.source.logs[partition].end()),
        }
    }

    fn return_group(
        &mut self,
        group: &'static str,
        is_last: bool,
        driver: &mut Driver,
    ) -> Option<Note> {
        if is_last && self.active.contains(group) {
            return Some(Note::Waits(format!("group {group} is still consuming")));
        }
        let mut kept = None;
        for partition in partitions() {
            let key = (group, partition);
            let Some(here) = self.translate(&key) else {
                continue;
            };
            if let Some((written, there)) = self.written(&key.1).zip(self.source.offsets.get(&key))
                && would_rewind(written, there.commit.offset, here.offset)
                && self.mutation != Mutation::RewindResumedGroup
            {
                self.history.count("source offset kept");
                kept = Some(Note::Lacks(format!("group {group} keeps its offset")));
                continue;
            }
            let decision = mirrored_commits::to_return(&Reverse {
                here: &here,
                there: self.source.offsets.get(&key).map(|stored| &stored.commit),
                sent: driver.sent.get(&key),
                owner: owner(&self.image, LINK, group),
                is_promoted: self.mirror_state(&key.1.topic) == Some(MirrorState::Own),
                is_last,
            });
            match decision {
                Return::Skip => continue,
                Return::Commit if self.source.active.contains(group) => {
                    return Some(Note::Fails(format!(
                        "group {group} has members on the source"
                    )));
                }
                Return::Commit => {
                    self.log_event(format_args!("returned {key:?}: {}", here.offset));
                    self.check_not_rewound(&key, here.offset);
                    let (commit, time) = (here.clone(), self.now);
                    self.source
                        .offsets
                        .insert(key.clone(), Stored { commit, time });
                }
                Return::InSync | Return::Renew => {}
            }
            driver.sent.insert(key, here);
        }
        kept
    }

    /// The reverse link's progress in copying a promoted partition back to the source.
    pub(super) fn written(&self, partition: &TopicPartition) -> Option<Written> {
        let linked = self.image.links().topic(&partition.topic)?;
        let start = Written::at_promotion(linked.own_from(partition.partition)?);
        Some(self.checkpoint(partition).unwrap_or(start))
    }

    /// Translates a local offset commit to the source cluster's offsets.
    fn translate(&self, key: &GroupPartition) -> Option<Commit> {
        let (commit, partition) = (&self.offsets.get(key)?.commit, &key.1);
        let linked = self.image.links().topic(&partition.topic)?;
        let how = match linked.state {
            MirrorState::Own => {
                let own_from = linked.own_from(partition.partition)?;
                let written = self.written(partition)?;
                translation(commit.offset, own_from, written, None, false)
            }
            _ => Translation::Known(commit.offset),
        };
        let offset = match how {
            Translation::Known(offset) => offset,
            Translation::CountFrom(from) => {
                from.there + self.count(partition, from.here, commit.offset)
            }
            Translation::CountTo(to) => to.there - self.count(partition, commit.offset, to.here),
        };
        Some(Commit {
            offset,
            leader_epoch: -1,
            ..commit.clone()
        })
    }

    /// The number of committed local records in a range of offsets.
    pub(super) fn count(&self, partition: &TopicPartition, from: i64, until: i64) -> i64 {
        let records = self.logs[partition].committed(from);
        records
            .iter()
            .filter(|(offset, ..)| *offset < until)
            .count() as i64
    }
}
