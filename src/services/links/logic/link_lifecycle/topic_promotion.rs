//! Promotes a mirror topic once its records (`cutover`) and then the offsets of its groups (`mirrored_offsets`) have been copied.

use std::collections::BTreeMap;

use super::blocker::Blocker;
use super::group_promotion::offsets_blocker;
use super::preconditions::check_on_source;
use super::query::{Action, GroupOffsets, Query, Response, TopicEnds};
use super::{Context, Step, owner};
use crate::cutover::{self, Progress, Watch};
use crate::mirrored_offsets::{Offsets, Owner, has_arrived};
use dohle_base::types::{TopicId, TopicPartition};
use dohle_controller::links::compaction::{Tombstones, partitions_with};
use dohle_controller::links::{
    LinkCommand, LinkedTopic, MirrorState, Promoted, promotion_obstacle,
};

#[derive(Debug, Default)]
pub(super) struct TopicPromotion {
    pending: BTreeMap<String, Pending>,
}

#[derive(Debug)]
struct Pending {
    /// Distinguishes a topic that was deleted and mirrored again.
    id: TopicId,
    has_settings: bool,
    watch: Watch,
    /// Set while all records are copied.
    complete: Option<Promoted>,
    /// The groups' offsets on the source when the topic became complete. If a group keeps consuming there, the promotion waits only for these
    /// offsets.
    targets: BTreeMap<(String, TopicPartition), i64>,
}

impl Step for TopicPromotion {
    fn start(&mut self, context: &mut Context<'_>) -> Action {
        self.drop_stale(context);
        for linked in context.image.links().topics_of(&context.link.name) {
            if linked.state == MirrorState::Promoting
                && !self.pending.contains_key(&linked.name)
                && let Some(id) = context.image.topic_id(&linked.name)
            {
                self.pending.insert(linked.name.clone(), Pending::new(id));
            }
        }
        let new = self.pending.iter().filter(|(_, topic)| !topic.has_settings);
        let new: Vec<String> = new.map(|(name, _)| name.clone()).collect();
        match new.is_empty() {
            true => self.query_ends(),
            false => Action::Query(Query::CopySettings(new)),
        }
    }

    fn on_response(&mut self, response: Response, context: &mut Context<'_>) -> Action {
        self.drop_stale(context);
        match response {
            Response::CopySettings => {
                for topic in self.pending.values_mut() {
                    topic.has_settings = true;
                }
                self.query_ends()
            }
            Response::Ends(ends) => self.on_ends(&ends, context),
            Response::Groups(groups) => self.on_groups(&groups, context),
            _ => Action::Wait,
        }
    }

    fn on_failure(&mut self) {
        self.pending.clear();
    }
}

impl TopicPromotion {
    fn drop_stale(&mut self, context: &Context<'_>) {
        let image = context.image;
        self.pending.retain(|name, topic| {
            let linked = image.links().topic(name);
            linked.is_some_and(|linked| linked.state == MirrorState::Promoting)
                && image.topic_id(name) == Some(topic.id)
        });
    }

    fn query_ends(&self) -> Action {
        match self.pending.is_empty() {
            true => Action::Wait,
            false => Action::Query(Query::Ends(self.pending.keys().cloned().collect())),
        }
    }

    fn on_ends(&mut self, ends: &BTreeMap<String, TopicEnds>, context: &mut Context<'_>) -> Action {
        let mut action = Action::Wait;
        for (name, topic) in &mut self.pending {
            let found = context.image.links().topic(name).zip(ends.get(name));
            let checked = found.map(|(linked, ends)| topic.check(linked, ends, context));
            topic.complete = checked.unwrap_or(Ok(None)).unwrap_or_else(|blocker| {
                context.blockers.push(blocker);
                None
            });
            match topic.complete {
                Some(_) => action = Action::Query(Query::Groups),
                None => topic.targets.clear(),
            }
        }
        action
    }

    fn on_groups(
        &mut self,
        groups: &BTreeMap<String, GroupOffsets>,
        context: &mut Context<'_>,
    ) -> Action {
        let mut blocked = Vec::new();
        for (name, group) in groups {
            let owner = owner(context.image, &context.link.name, name);
            let mut blocker = None;
            for (partition, source) in &group.source {
                let topic = self.pending.get_mut(&*partition.topic);
                if topic.is_some_and(|topic| topic.awaits(name, group, partition, owner)) {
                    blocked.push(&partition.topic);
                    blocker = Some(offsets_blocker(name, *source, owner));
                }
            }
            context.blockers.extend(blocker);
        }
        for name in blocked {
            if let Some(topic) = self.pending.get_mut(&**name) {
                topic.complete = None;
            }
        }
        let complete = self.pending.values_mut().filter_map(|topic| {
            let mut promoted = topic.complete.take()?;
            promoted.closed_ms += context.now.0.saturating_sub(context.queried_at.0);
            Some(LinkCommand::Promoted(promoted))
        });
        Action::submit(complete.collect())
    }
}

impl Pending {
    fn new(id: TopicId) -> Self {
        Self {
            id,
            has_settings: false,
            watch: Watch::default(),
            complete: None,
            targets: BTreeMap::new(),
        }
    }

    /// `Ok(None)` while the topic is catching up or in its quiet period. The status shows that as lag.
    fn check(
        &mut self,
        linked: &LinkedTopic,
        ends: &TopicEnds,
        context: &Context<'_>,
    ) -> Result<Option<Promoted>, Blocker> {
        let topic = linked.name.clone();
        if let Some(reason) = promotion_obstacle(context.image, linked) {
            return Err(Blocker::Stopped(reason));
        }
        check_on_source(linked, ends.source_id)?;
        let (Some(source), Some(here)) = (&ends.source, &ends.here) else {
            return Err(Blocker::NoLeader(topic));
        };
        match self
            .watch
            .observe(source, here, context.queried_at, context.now)
        {
            Progress::Complete { .. }
                if !partitions_with(context.image, &topic, Tombstones::Unchecked).is_empty() =>
            {
                Err(Blocker::KeysNotCompared(topic))
            }
            Progress::Complete { ends, closed_ms } => Ok(Some(Promoted {
                topic,
                ends,
                closed_ms,
            })),
            _ if source.len() > here.len() => Err(Blocker::MissingPartitions(topic)),
            _ if self.watch.is_written(context.now) => Err(Blocker::SourceIsWritten(topic)),
            _ if cutover::is_held_back(source, here) => Err(Blocker::SourceHasUncommitted(topic)),
            Progress::Open(_) => Err(Blocker::SourceHasOpenTransaction(topic)),
            Progress::Ahead => Err(Blocker::SourceLostRecords(topic)),
            Progress::Copying(_) | Progress::Written => Ok(None),
        }
    }

    /// Whether a complete topic must still wait for a group's offset in `partition`.
    fn awaits(
        &mut self,
        name: &str,
        group: &GroupOffsets,
        partition: &TopicPartition,
        owner: Owner,
    ) -> bool {
        let index = usize::try_from(partition.partition.0).unwrap_or(usize::MAX);
        let end = self
            .complete
            .as_ref()
            .and_then(|completion| completion.ends.get(index));
        let Some(&common) = end else {
            return false;
        };
        let key = (name.to_owned(), partition.clone());
        let source = group.source.get(partition).copied().flatten();
        let before = match source {
            Some(offset) => Some(*self.targets.entry(key).or_insert(offset)),
            None => self.targets.get(&key).copied(),
        };
        let here = group.here.get(partition).copied();
        // While an open transaction hides the group's offset on the source, use the offset that was seen earlier.
        let Some(source) = source.or(before.and(before.max(here))) else {
            return owner != Owner::Here;
        };
        let offsets = Offsets {
            source,
            before,
            here,
            common,
        };
        !has_arrived(offsets, owner)
    }
}
