//! Schedules the copying of group offsets on a reverse link, and finishes the reverse link (`dohle link reverse --finish`).
//!
//! Finishing is a promotion in the other direction: it waits until writes have stopped and all records are on the source, and then copies the group
//! offsets. A partition that has diverged on the source can never be copied back. In that case everything else is completed first, and then the
//! reverse link returns to the running state, which makes the waiting command fail.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use super::blocker::Blocker;
use super::query::{Action, NextRecords, Query, Response, ReverseProgress, SourceLog};
use super::sealing::seal_blocker;
use super::{Context, Step};
use crate::cutover::{self, Progress, SourceEnd, Watch};
use crate::reverse_link::Written;
use crate::reverse_resume::Recount;
use dohle_base::state_machine::Tick;
use dohle_base::types::{TopicId, TopicPartition};
use dohle_controller::links::{LinkCommand, MirrorState, Note, Returns, Reverse};

/// A partition is checked for divergence after it has made no progress for this long.
const STALLED_AFTER_MS: u64 = 2_000;
/// The pause between two passes over the groups is a multiple of a pass's duration, within these limits.
const GROUP_PAUSE_MS: (u64, u64) = (1_000, 10_000);
const GROUP_PAUSE_FACTOR: u64 = 4;
/// Limits the duration of a round, because each comparison takes two fetches.
const MAX_COMPARISONS: usize = 16;

#[derive(Debug, Default)]
pub(super) struct Failback {
    has_returned_groups: bool,
    groups_due: Tick,
    group_notes: Vec<Note>,
    finishing: Finishing,
}

#[derive(Debug, Default)]
struct Finishing {
    /// The promoted topics and their partition counts at the start of the round.
    topics: Vec<(String, TopicId, usize)>,
    /// The partitions in the order of `topics`.
    partitions: Vec<(TopicPartition, SourceEnd, Written)>,
    stalls: BTreeMap<TopicPartition, Stall>,
    watch: Watch,
    observed: (Tick, Tick),
    is_last_pass: bool,
}

/// A partition that is incomplete on the source.
#[derive(Debug, Clone, Copy)]
struct Stall {
    written: Written,
    /// The end of the source's log relative to `written`. `None` while the partition has no leader there.
    position: Option<Ordering>,
    since: Tick,
    has_diverged: bool,
}

fn promoted_topics(context: &Context<'_>) -> Vec<(String, TopicId, usize)> {
    let topics = context.image.links().topics_of(&context.link.name);
    let promoted = topics.filter(|linked| linked.state == MirrorState::Own);
    let promoted = promoted.filter_map(|linked| {
        let topic = context.image.topic(&linked.name)?;
        Some((linked.name.clone(), topic.id, topic.partition_count()))
    });
    promoted.collect()
}

impl Step for Failback {
    fn start(&mut self, context: &mut Context<'_>) -> Action {
        match context.link.returns {
            None | Some(Returns::Stopped) => {
                *self = Self::default();
                Action::Wait
            }
            Some(Returns::Running) => {
                self.finishing = Finishing::default();
                self.return_groups_if_due(context)
            }
            Some(Returns::Finishing) => {
                let topics = promoted_topics(context);
                let names = topics.iter().map(|(name, ..)| name.clone()).collect();
                if topics != self.finishing.topics {
                    self.finishing = Finishing::default();
                }
                (self.finishing.topics, self.finishing.is_last_pass) = (topics, false);
                Action::Query(Query::ReverseProgress(names))
            }
        }
    }

    fn on_response(&mut self, response: Response, context: &mut Context<'_>) -> Action {
        match response {
            Response::ReverseProgress(progress) => {
                if let Err(blocker) = self.finishing.on_progress(&progress, context) {
                    context.blockers.push(blocker);
                    return self.return_groups_if_due(context);
                }
                let suspects = self.finishing.suspects(context.now);
                match suspects.is_empty() {
                    true => self.check_records(context),
                    false => Action::Query(Query::NextRecords(suspects)),
                }
            }
            Response::NextRecords(records) => {
                self.finishing.on_records(&records, context.now);
                self.check_records(context)
            }
            Response::ReturnGroups(notes) => self.on_groups(notes, context),
            _ => Action::Wait,
        }
    }

    fn on_failure(&mut self) {
        self.finishing = Finishing::default();
        self.groups_due = Tick(0);
    }
}

impl Failback {
    fn return_groups(&mut self, is_last: bool) -> Action {
        self.finishing.is_last_pass = is_last;
        let is_first = !std::mem::replace(&mut self.has_returned_groups, true);
        Action::Query(Query::ReturnGroups { is_first, is_last })
    }

    /// Keeps copying group offsets while the finish is waiting for records.
    fn return_groups_if_due(&mut self, context: &mut Context<'_>) -> Action {
        if context.now >= self.groups_due {
            return self.return_groups(false);
        }
        self.report_groups(context);
        Action::Wait
    }

    fn report_groups(&self, context: &mut Context<'_>) {
        let notes = self.group_notes.iter().cloned();
        context
            .blockers
            .extend(notes.map(Blocker::GroupNotReturned));
    }

    fn check_records(&mut self, context: &mut Context<'_>) -> Action {
        match self.finishing.are_records_done(context) {
            true => self.return_groups(true),
            false => self.return_groups_if_due(context),
        }
    }

    fn on_groups(&mut self, notes: Vec<Note>, context: &mut Context<'_>) -> Action {
        let elapsed_ms = context.now.0.saturating_sub(context.queried_at.0);
        let pause_ms = (elapsed_ms * GROUP_PAUSE_FACTOR).clamp(GROUP_PAUSE_MS.0, GROUP_PAUSE_MS.1);
        self.groups_due = Tick(context.now.0 + pause_ms);
        self.group_notes = notes;
        self.report_groups(context);
        let mut notes = self.group_notes.iter();
        let is_done = self.finishing.is_last_pass
            && notes.all(|note| matches!(note, Note::Lacks(_)))
            && context.link.returns == Some(Returns::Finishing)
            && self.finishing.topics == promoted_topics(context);
        if !is_done {
            return Action::Wait;
        }
        // Only diverged partitions can still be incomplete.
        let returns = match self.finishing.stalls.is_empty() {
            true => Returns::Stopped,
            false => Returns::Running,
        };
        let link = context.link.name.clone();
        Action::Submit(vec![LinkCommand::Reverse(Reverse { link, returns })])
    }
}

impl Finishing {
    fn on_progress(
        &mut self,
        progress: &BTreeMap<TopicPartition, ReverseProgress>,
        context: &Context<'_>,
    ) -> Result<(), Blocker> {
        let (image, now) = (context.image, context.now);
        let earlier = std::mem::take(&mut self.stalls);
        self.partitions.clear();
        self.observed = (context.queried_at, now);
        let partitions = self.topics.iter().flat_map(|(name, _, count)| {
            (0..)
                .take(*count)
                .map(|index| TopicPartition::new(name.as_str(), index))
        });
        for partition in partitions {
            let linked = image.links().topic(&partition.topic);
            let own_from = linked.and_then(|linked| linked.own_from(partition.partition));
            let own_from = own_from.ok_or_else(|| seal_blocker(image, &partition))?;
            let found = progress.get(&partition);
            let found = found.and_then(|found| Some((found, found.here?)));
            let (found, here) =
                found.ok_or_else(|| Blocker::NoLeader(partition.topic.to_string()))?;
            // A partition without new records needs no checkpoint.
            let written = found.checkpoint.unwrap_or(Written::at_promotion(own_from));
            let is_truncated = found.source.compare(written) == Some(Ordering::Less);
            if written.here < here.end || (is_truncated && written.there > own_from) {
                let known = earlier.get(&partition).copied();
                // Another producer may keep extending the source's log, which is not progress.
                let known = known.filter(|previous| {
                    (previous.written, previous.position)
                        == (written, found.source.compare(written))
                });
                let mut stall = known.unwrap_or(Stall {
                    written,
                    position: found.source.compare(written),
                    since: now,
                    has_diverged: false,
                });
                stall.has_diverged |= is_truncated && stall.has_timed_out(now);
                self.stalls.insert(partition.clone(), stall);
            }
            self.partitions.push((partition, here, written));
        }
        Ok(())
    }

    /// The stalled partitions that have records on the source which another producer may have written.
    fn suspects(&self, now: Tick) -> Vec<(TopicPartition, Written)> {
        let suspects = self.stalls.iter().filter(|(_, stall)| {
            let is_longer = stall.position == Some(Ordering::Greater);
            is_longer && !stall.has_diverged && stall.has_timed_out(now)
        });
        let suspects = suspects.map(|(partition, stall)| (partition.clone(), stall.written));
        suspects.take(MAX_COMPARISONS).collect()
    }

    fn on_records(&mut self, records: &BTreeMap<TopicPartition, NextRecords>, now: Tick) {
        for (partition, next) in records {
            if let Some(stall) = self.stalls.get_mut(partition) {
                let mut recount = Recount::new(stall.written, next.is_compacted);
                recount.count(&next.source, &next.here);
                stall.has_diverged = next.source.is_empty() || recount.has_diverged();
                stall.since = now;
            }
        }
    }

    /// Whether writes have stopped, and every partition is either copied or has diverged.
    fn are_records_done(&mut self, context: &mut Context<'_>) -> bool {
        let (mut ends, mut copied) = (Vec::new(), Vec::new());
        for (partition, here, written) in &self.partitions {
            let has_diverged = self
                .stalls
                .get(partition)
                .is_some_and(|stall| stall.has_diverged);
            if has_diverged {
                context.blockers.push(Blocker::Diverged(partition.clone()));
            }
            ends.push(*here);
            copied.push(match has_diverged {
                true => here.end,
                false => written.here.min(here.end),
            });
        }
        let (queried_at, observed_at) = self.observed;
        match self.watch.observe(&ends, &copied, queried_at, observed_at) {
            Progress::Complete { .. } => {
                return self.stalls.values().all(|stall| stall.has_diverged);
            }
            _ if self.watch.is_written(context.now) => context.blockers.push(Blocker::LocalWrites),
            Progress::Open(_) => context.blockers.push(Blocker::LocalUncommitted),
            _ if cutover::is_held_back(&ends, &copied) => {
                context.blockers.push(Blocker::LocalUncommitted);
            }
            _ => {}
        }
        false
    }
}

impl SourceLog {
    fn compare(self, written: Written) -> Option<Ordering> {
        match self {
            Self::EndsAt(end) => Some(end.cmp(&written.there)),
            Self::Missing => Some(Ordering::Less),
            Self::Leaderless => None,
        }
    }
}

impl Stall {
    fn has_timed_out(&self, now: Tick) -> bool {
        now.0 >= self.since.0 + STALLED_AFTER_MS
    }
}
