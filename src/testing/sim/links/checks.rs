//! The checks of a run. They apply after every tick, when the link's life cycle completes a step, and after the faults have ended.

use std::collections::{BTreeMap, BTreeSet};

use super::cluster::{Body, GroupPartition, REMOTE_LOG_METADATA, partitions};
use super::mutation::Mutation;
use super::tasks::OFFSETS_RETENTION_MS;
use super::world::{LINK, World};
use dohle_base::types::TopicPartition;
use dohle_controller::links::{LinkCommand, MirrorState, Promoted, Returns};
use dohle_links_logic::link_lifecycle::blocker::Blocker;
use dohle_links_logic::link_lifecycle::owner;
use dohle_links_logic::mirrored_offsets::Owner;

/// How long a step may be pending without a reported blocker, as long as no fault or operator action interferes.
const MAX_SILENCE_MS: u64 = 8_000;

#[derive(Debug, Default)]
pub(super) struct History {
    pub(super) counts: BTreeMap<&'static str, u64>,
    /// When the promotion of each topic or group was first requested.
    pub(super) requested: BTreeMap<String, u64>,
    finish_requested: Option<u64>,
    /// When a client last committed on the source, and whether the offset was beyond the log's end.
    pub(super) moved_on_source: BTreeMap<GroupPartition, (u64, bool)>,
    pub(super) moved_here: BTreeMap<GroupPartition, u64>,
    /// The groups with local commits that the link has not seen yet.
    pub(super) unnoticed: BTreeSet<&'static str>,
    /// The topics in which the source has lost records. The link must report the loss, but cannot prevent it.
    pub(super) truncated: BTreeSet<String>,
    pub(super) operated_at: u64,
    pub(super) disturbed_at: u64,
    /// The last time at which no step was pending, or a blocker was reported.
    explained_at: u64,
    /// A group whose offset on the source was rewound by the reverse link, so that it would reread records that only the source has.
    rewound: Option<GroupPartition>,
}

impl History {
    pub(super) fn count(&mut self, name: &'static str) {
        *self.counts.entry(name).or_default() += 1;
    }

    pub(super) fn on_reverse(&mut self, returns: Returns, now: u64) {
        if returns == Returns::Finishing {
            self.finish_requested.get_or_insert(now);
        }
    }

    pub(super) fn on_topic_deleted(&mut self, name: &str) {
        self.requested.remove(name);
        self.moved_here.retain(|(_, it), _| &*it.topic != name);
    }
}

fn ensure(holds: bool, message: impl FnOnce() -> String) -> Result<(), String> {
    if holds { Ok(()) } else { Err(message()) }
}

impl World {
    /// The names of the topics and groups that are being promoted.
    pub(super) fn pending_promotions(&self) -> Vec<String> {
        let links = self.image.links();
        let topics = links.topics_of(LINK).map(|it| (&it.name, it.state));
        let groups = links.groups_of(LINK).map(|it| (&it.name, it.state));
        let pending = topics
            .chain(groups)
            .filter(|(_, state)| *state == MirrorState::Promoting);
        pending.map(|(name, _)| name.clone()).collect()
    }

    pub(super) fn is_finishing(&self) -> bool {
        let link = self.image.links().link(LINK);
        link.is_some_and(|link| link.returns == Some(Returns::Finishing))
    }

    fn blockers(&self) -> Vec<&Blocker> {
        let tasks = self
            .brokers
            .values()
            .filter_map(|broker| broker.tasks.as_ref());
        let tasks = tasks.filter(|_| self.mutation != Mutation::HideBlockers);
        tasks
            .flat_map(|tasks| tasks.driver.machine.blockers())
            .collect()
    }

    fn is_intact(&self, partition: &TopicPartition) -> bool {
        !self.history.truncated.contains(&*partition.topic)
    }

    fn own_from(&self, partition: &TopicPartition) -> Option<i64> {
        let linked = self.image.links().copied_topic(&partition.topic)?;
        linked.own_from(partition.partition)
    }

    /// Checks whether committing `wanted` on the source would rewind the group. Called before the reverse link commits. Any violation is reported
    /// later, by `check_invariants`.
    pub(super) fn check_not_rewound(&mut self, key: &GroupPartition, wanted: i64) {
        let Some((own_from, stored)) = self.own_from(&key.1).zip(self.source.offsets.get(key))
        else {
            return;
        };
        let repeated = wanted.max(own_from)..stored.commit.offset;
        let mut records = (0..).zip(&self.source.logs[&key.1].records);
        if self.is_intact(&key.1)
            && records.any(|(offset, it)| repeated.contains(&offset) && !it.is_local)
        {
            self.history.rewound = Some(key.clone());
        }
    }

    pub(super) fn check_invariants(&mut self) -> Result<(), String> {
        if let Some(key) = &self.history.rewound {
            return Err(format!(
                "{key:?} is rewound over records that only the source has"
            ));
        }
        let is_copied = self.image.topic(REMOTE_LOG_METADATA).is_some();
        ensure(!is_copied, || "an internal topic is mirrored".to_owned())?;
        for (partition, log) in &self.logs {
            let start = self.source.logs[partition].start;
            ensure(log.start <= start, || {
                format!(
                    "{partition} starts at {}, but the source still serves {start}",
                    log.start
                )
            })?;
            let own_from = self.own_from(partition).unwrap_or(0);
            let copied = log.records.get(..own_from as usize);
            ensure(
                copied.is_some_and(|copied| copied.iter().all(|record| !record.is_local)),
                || format!("{partition}: an offset below {own_from} counts as copied, but was not"),
            )?;
        }
        for (key, stored) in &self.offsets {
            let known = self.state(&key.1).unwrap().leader_epoch.0;
            ensure(stored.commit.leader_epoch <= known, || {
                format!("{key:?} has an unknown leader epoch: {stored:?}")
            })?;
        }
        let mut tasks = self
            .brokers
            .values()
            .filter_map(|broker| broker.tasks.as_ref());
        let is_reported = tasks.any(|tasks| !tasks.notes.is_empty()) || !self.blockers().is_empty();
        if is_reported || (self.pending_promotions().is_empty() && !self.is_finishing()) {
            self.history.explained_at = self.now;
        }
        let silent_since = self.history.explained_at.max(self.history.disturbed_at);
        ensure(self.now <= silent_since + MAX_SILENCE_MS, || {
            format!("a step has been pending since {silent_since} and reports no blocker")
        })
    }

    /// Checks a command of the life cycle that the controller has just accepted.
    pub(super) fn check_completion(&mut self, command: &LinkCommand) -> Result<(), String> {
        match command {
            LinkCommand::Promoted(promoted) => {
                self.history.count("topic promoted");
                self.check_topic_promotion(promoted)
            }
            LinkCommand::GroupPromoted(news) => {
                self.history.count("group promoted");
                let requested = self.history.requested[&news.group];
                let keys = self.source.offsets.keys().filter(|key| key.0 == news.group);
                // Skip the check if the operator has acted since the request, because the promotion does not cover topics that were mirrored later.
                let mut keys = keys.filter(|_| self.history.operated_at == requested);
                keys.try_for_each(|key| self.check_copied_offset(key, requested))
            }
            LinkCommand::Reverse(reverse) => self.check_failback(reverse.returns),
            other => Err(format!("unexpected command {other:?}")),
        }
    }

    fn check_topic_promotion(&self, promoted: &Promoted) -> Result<(), String> {
        let requested = self.history.requested[&promoted.topic];
        for partition in partitions() {
            if *partition.topic != *promoted.topic || !self.is_intact(&partition) {
                continue;
            }
            let (theirs, ours) = (&self.source.logs[&partition], &self.logs[&partition]);
            for (offset, record) in (0..).zip(&theirs.records).skip(theirs.start as usize) {
                let copy = ours
                    .records
                    .get(offset as usize)
                    .filter(|_| offset < ours.high_watermark);
                let is_same =
                    copy.is_some_and(|it| (it.body, it.epoch) == (record.body, record.epoch));
                ensure(is_same || record.time >= requested, || {
                    format!("{partition} was promoted without offset {offset}")
                })?;
            }
            for key in self.source.offsets.keys().filter(|key| key.1 == partition) {
                if owner(&self.image, LINK, key.0) == Owner::Here {
                    continue;
                }
                self.check_copied_offset(key, requested)?;
                let age = self
                    .offsets
                    .get(key)
                    .map_or(0, |stored| self.now - stored.time);
                ensure(age < OFFSETS_RETENTION_MS / 2, || {
                    format!("{key:?} is about to expire at its promotion")
                })?;
            }
        }
        Ok(())
    }

    /// An offset that was committed on the source before `requested` must have been copied, unless a local client has overwritten it.
    fn check_copied_offset(&self, key: &GroupPartition, requested: u64) -> Result<(), String> {
        let (stored, partition) = (&self.source.offsets[key], &key.1);
        let Some(linked) = self.image.links().topic(&partition.topic) else {
            return Ok(());
        };
        if stored.time >= requested
            || self.history.moved_here.contains_key(key)
            || !self.is_intact(partition)
        {
            return Ok(());
        }
        let is_beyond = self.history.moved_on_source.get(key).is_some_and(|it| it.1);
        let limit = linked
            .own_from(partition.partition)
            .unwrap_or(if is_beyond { 0 } else { i64::MAX });
        let here = self.offsets.get(key).map(|stored| stored.commit.offset);
        ensure(here >= Some(stored.commit.offset.min(limit)), || {
            format!("{key:?} was promoted at {here:?}, but the source has {stored:?}")
        })
    }

    fn check_failback(&mut self, returns: Returns) -> Result<(), String> {
        let requested = self.history.finish_requested.take().unwrap();
        let mut has_diverged = false;
        for partition in partitions() {
            let linked = self.image.links().topic(&partition.topic);
            let Some(own_from) = linked.and_then(|it| it.own_from(partition.partition)) else {
                continue;
            };
            let theirs = &self.source.logs[&partition];
            let mut later = theirs.records.iter().skip(own_from as usize);
            // The source also counts as changed if it deletes records before the reverse link has recognized them, or if an open transaction hides
            // them.
            let is_changed = later.any(|record| !record.is_local)
                || theirs.start > own_from
                || theirs.ends().stable < own_from
                || self.has_earlier_failback(&partition, own_from)
                || !self.is_intact(&partition);
            has_diverged |= is_changed;
            if returns == Returns::Stopped || !is_changed {
                self.check_returned(&partition, own_from, requested)?;
            }
        }
        let is_finished = returns == Returns::Stopped;
        self.history.count(if is_finished {
            "failback finished"
        } else {
            "failback refused"
        });
        ensure(is_finished || has_diverged, || {
            "the failback was refused without a cause".to_owned()
        })
    }

    /// Whether the source has records of an earlier reverse link that a forced promotion did not copy.
    fn has_earlier_failback(&self, partition: &TopicPartition, own_from: i64) -> bool {
        let ours = self.logs[partition].committed(own_from);
        let theirs = self.source.logs[partition].committed(own_from);
        theirs
            .iter()
            .any(|record| ours.iter().all(|own| own.1 != record.1))
    }

    fn check_returned(
        &self,
        partition: &TopicPartition,
        own_from: i64,
        requested: u64,
    ) -> Result<(), String> {
        let (theirs, ours) = (&self.source.logs[partition], &self.logs[partition]);
        for (offset, value, _) in ours.committed(own_from) {
            let record = ours.records[offset as usize];
            let copies = theirs
                .records
                .iter()
                .filter(|it| matches!(it.body, Body::Data { value: found, .. } if found == value));
            let copies = copies.count();
            // A transaction may have committed after the request.
            let decided = ours.records[offset as usize..]
                .iter()
                .find(|it| matches!(it.body, Body::Marker { .. }));
            let is_due =
                record.is_local && decided.unwrap_or(&record).time.max(record.time) < requested;
            ensure(
                copies == 1 || (copies == 0 && !is_due) || !self.is_intact(partition),
                || {
                    format!(
                        "the source has {copies} copies of {partition} offset {offset} after the failback"
                    )
                },
            )?;
        }
        for (key, moved) in self
            .history
            .moved_here
            .iter()
            .filter(|it| it.0.1 == *partition)
        {
            let on_source = self.history.moved_on_source.get(key).map_or(0, |it| it.0);
            let is_ours = owner(&self.image, LINK, key.0) != Owner::Source;
            if *moved >= requested || on_source >= *moved || !is_ours || !self.is_intact(partition)
            {
                continue;
            }
            let offset = self.offsets[key].commit.offset;
            let expected = offset.min(own_from) + self.count(partition, own_from, offset);
            let found = self
                .source
                .offsets
                .get(key)
                .map(|stored| stored.commit.offset);
            // A group whose offset is past the records that were copied back counts as having resumed on the source.
            let has_resumed = found > self.written(partition).map(|it| it.there);
            ensure(found == Some(expected) || has_resumed, || {
                format!("{key:?} resumes at {found:?} instead of {expected} after the failback")
            })?;
        }
        Ok(())
    }

    /// Checks the final state. After the faults have ended, only two cases may need an operator: data loss on the source, and a group that has
    /// committed offsets on both clusters.
    pub(super) fn check_outcome(&self) -> Result<(), String> {
        let blockers = self.blockers();
        ensure(!self.is_finishing(), || {
            format!("the reverse link never finishes: {blockers:?}")
        })?;
        for name in self.pending_promotions() {
            let needs_operator = blockers.iter().any(|blocker| match blocker {
                Blocker::Stopped(_) | Blocker::SourceLostRecords(_) => {
                    !self.history.truncated.is_empty()
                }
                Blocker::GroupIsAheadOnSource(group) => {
                    *group == name && self.image.links().has_promoted(LINK)
                }
                _ => false,
            });
            ensure(needs_operator, || {
                format!("{name} is never promoted: {blockers:?}")
            })?;
        }
        for (partition, log) in &self.logs {
            if self.is_mirrored(partition) {
                self.check_mirror(partition)?;
                continue;
            }
            let open = log.open_transactions(log.end());
            ensure(open.is_empty(), || {
                format!("{partition}: a transaction stays open: {open:?}")
            })?;
            ensure(self.own_from(partition).is_some(), || {
                format!("{partition} is never sealed")
            })?;
        }
        Ok(())
    }

    fn check_mirror(&self, partition: &TopicPartition) -> Result<(), String> {
        if !self.is_intact(partition) {
            return Ok(());
        }
        let end = self.source.logs[partition].end();
        ensure(self.logs[partition].end() == end, || {
            format!("{partition} never catches up")
        })?;
        for (key, source) in self
            .source
            .offsets
            .iter()
            .filter(|offset| offset.0.1 == *partition)
        {
            let here = self
                .offsets
                .get(key)
                .map(|offset| (offset.commit.offset, &offset.commit.metadata));
            let expected = (source.commit.offset.min(end), &source.commit.metadata);
            let follows = owner(&self.image, LINK, key.0) == Owner::Source;
            ensure(!follows || here == Some(expected), || {
                format!("{key:?} has the stale commit {here:?} instead of {expected:?}")
            })?;
        }
        Ok(())
    }
}
