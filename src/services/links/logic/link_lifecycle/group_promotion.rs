//! Promotes a group once it has no members on the source cluster and its offsets have been copied.
//!
//! A committed offset beyond the end of the source's log is capped at that end when it is copied, so the promotion waits only for the capped offset.

use std::collections::{BTreeMap, BTreeSet};

use super::blocker::Blocker;
use super::preconditions::check_on_source;
use super::query::{Action, GroupOffsets, Query, Response, TopicEnds};
use super::sealing::seal_blocker;
use super::{Context, Step, owner};
use crate::mirrored_offsets::{Offsets, Owner, has_arrived};
use dohle_base::cold::CollectMap;
use dohle_base::types::TopicPartition;
use dohle_controller::links::{GroupNews, LinkCommand, MirrorState};

/// The offsets to wait for, by group, partition and source offset.
type Targets = BTreeMap<(String, TopicPartition, i64), i64>;

#[derive(Debug, Default)]
pub(super) struct GroupPromotion {
    /// The groups of the current round.
    groups: BTreeMap<String, GroupOffsets>,
    /// The offsets to wait for. Each is fixed when first seen, because the end of a log that is being written keeps moving.
    targets: Targets,
}

/// The reason why a group's offset on this cluster does not yet match its offset on the source.
pub(super) fn offsets_blocker(group: &str, source: Option<i64>, owner: Owner) -> Blocker {
    let group = group.to_owned();
    match (source, owner) {
        (None, _) => Blocker::GroupHasOpenTransaction(group),
        (_, Owner::Source) => Blocker::GroupNotCopied(group),
        (_, Owner::Both | Owner::Here) => Blocker::GroupIsAheadOnSource(group),
    }
}

fn is_pending(context: &Context<'_>, group: &str) -> bool {
    let known = context.image.links().group(&context.link.name, group);
    known.is_some_and(|known| known.state == MirrorState::Promoting)
}

/// A partition for which a group has committed an offset on the source cluster.
struct GroupPartition<'a> {
    name: &'a str,
    group: &'a GroupOffsets,
    partition: &'a TopicPartition,
}

impl Step for GroupPromotion {
    fn start(&mut self, context: &mut Context<'_>) -> Action {
        let groups = context.image.links().groups_of(&context.link.name);
        let pending = groups.filter(|group| group.state == MirrorState::Promoting);
        let pending = pending.map(|group| (group.name.clone(), GroupOffsets::default()));
        self.groups = pending.collect_map();
        if self.groups.is_empty() {
            self.targets.clear();
            return Action::Wait;
        }
        Action::Query(Query::Groups)
    }

    fn on_response(&mut self, response: Response, context: &mut Context<'_>) -> Action {
        match response {
            Response::Groups(mut found) => {
                for (name, group) in &mut self.groups {
                    *group = found.remove(name).unwrap_or_default();
                }
                let partitions = self.groups.values().flat_map(|group| group.source.keys());
                let topics: BTreeSet<&str> =
                    partitions.map(|partition| &*partition.topic).collect();
                // Read the log ends after the group offsets, so that a valid offset is never beyond them.
                Action::Query(Query::Ends(topics.into_iter().map(str::to_owned).collect()))
            }
            Response::Ends(ends) => self.on_ends(&ends, context),
            _ => Action::Wait,
        }
    }
}

impl GroupPromotion {
    fn on_ends(&mut self, ends: &BTreeMap<String, TopicEnds>, context: &mut Context<'_>) -> Action {
        let earlier = std::mem::take(&mut self.targets);
        let mut commands = Vec::new();
        for (name, group) in std::mem::take(&mut self.groups) {
            if !is_pending(context, &name) {
                continue;
            }
            let mut blocker = group
                .has_members
                .then(|| Blocker::GroupHasMembers(name.clone()));
            for partition in group.source.keys() {
                let commit = GroupPartition {
                    name: &name,
                    group: &group,
                    partition,
                };
                let ends = ends.get(&*partition.topic);
                let checked = self.check(commit, ends, &earlier, context);
                blocker = blocker.or(checked.err());
            }
            match blocker {
                Some(blocker) => context.blockers.push(blocker),
                None => commands.push(LinkCommand::GroupPromoted(GroupNews {
                    link: context.link.name.clone(),
                    group: name,
                })),
            }
        }
        Action::submit(commands)
    }

    fn check(
        &mut self,
        GroupPartition {
            name,
            group,
            partition,
        }: GroupPartition<'_>,
        ends: Option<&TopicEnds>,
        earlier: &Targets,
        context: &Context<'_>,
    ) -> Result<(), Blocker> {
        let owner = owner(context.image, &context.link.name, name);
        let source = group.source.get(partition).copied().flatten();
        let not_copied = || offsets_blocker(name, source, owner);
        let linked = context.image.links().topic(&partition.topic);
        let (Some(source), Some(linked), Some(ends)) = (source, linked, ends) else {
            return Err(not_copied());
        };
        let is_promoted = linked.state == MirrorState::Own;
        if let Some(reason) = linked.why_stopped().filter(|_| !is_promoted) {
            return Err(Blocker::Stopped(reason));
        }
        match check_on_source(linked, ends.source_id) {
            // The topic was deleted or recreated on the source, so the source's offset does not apply to the local topic.
            Err(_) if is_promoted => return Ok(()),
            checked => checked?,
        }
        let end = if is_promoted {
            if context
                .image
                .partition(&linked.name, partition.partition)
                .is_none()
            {
                return Ok(());
            }
            let own_from = linked.own_from(partition.partition);
            own_from.ok_or_else(|| seal_blocker(context.image, partition))?
        } else {
            let index = usize::try_from(partition.partition.0).unwrap_or(usize::MAX);
            let log = ends.source.as_ref().and_then(|logs| logs.get(index));
            log.ok_or_else(|| Blocker::NoLeader(linked.name.clone()))?
                .end
        };
        let key = (name.to_owned(), partition.clone(), source);
        let target = earlier.get(&key).copied().unwrap_or(source).min(end);
        self.targets.insert(key, target);
        let offsets = Offsets {
            source,
            before: Some(target),
            here: group.here.get(partition).copied(),
            common: end,
        };
        // The link never rewinds a group in a promoted topic.
        match has_arrived(offsets, if is_promoted { Owner::Both } else { owner }) {
            true => Ok(()),
            false => Err(not_copied()),
        }
    }
}
