//! Moves one member toward its target assignment: first it revokes partitions, then it receives those that are free.
//!
//! The member stays in its epoch until it has revoked every partition that it lost. It then moves to the target epoch, receives the target
//! partitions that no other member owns, and waits for the rest.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::MemberTimer;
use super::draft::{Draft, Refusal};
use super::group::Member;
use super::records::{
    AssignedPartitions, ConsumerRecord, CurrentAssignment, MemberState, TopicPartitions,
};
use dohle_base::cold::CollectMap;
use dohle_base::error::ErrorCode;
use dohle_base::types::TopicId;

/// The inputs for reconciling a member, other than its group.
struct Step<'a> {
    member: &'a Member,
    subscribed: BTreeSet<TopicId>,
    /// The partitions that the member reports owning, or `None` if it did not report them.
    owned: Option<&'a TopicPartitions>,
}

/// Moves the member toward its target assignment, if possible. With `subscription_changed`, partitions of unsubscribed topics are revoked immediately.
pub(super) fn reconcile(
    draft: &mut Draft,
    member: &Arc<Member>,
    subscription_changed: bool,
    owned: Option<&TopicPartitions>,
) -> Result<(), Refusal> {
    let target_epoch = draft.group.target_metadata.epoch;
    if !subscription_changed && member.is_reconciled_to(target_epoch) {
        return Ok(());
    }
    let step = Step {
        member,
        subscribed: subscribed_topic_ids(draft, member),
        owned,
    };
    let current = &member.current;
    let next = match current.state {
        MemberState::Stable if current.epoch != target_epoch => step.next(draft, current.epoch),
        MemberState::Stable if subscription_changed => step.drop_unsubscribed(),
        MemberState::Stable => return Ok(()),
        MemberState::UnrevokedPartitions if step.still_owns(&current.pending_revocation) => {
            match subscription_changed {
                true => step.drop_unsubscribed(),
                false => return Ok(()),
            }
        }
        MemberState::UnrevokedPartitions | MemberState::UnreleasedPartitions => {
            step.next(draft, current.epoch)
        }
        MemberState::Unknown(_) if owned.is_some_and(TopicPartitions::is_empty) => {
            step.next(draft, target_epoch)
        }
        MemberState::Unknown(_) => {
            let reason = "The consumer group member is in a unknown state. The member must abandon all its partitions and rejoin.";
            return Err(Refusal::new(ErrorCode::FencedMemberEpoch, reason));
        }
    };
    if next == **current {
        return Ok(());
    }
    if member.metadata.classic.is_none() {
        match next.state {
            MemberState::UnrevokedPartitions => {
                let timeout_ms = member.metadata.rebalance_timeout_ms;
                draft.schedule(MemberTimer::Revocation, &member.member_id, timeout_ms);
            }
            _ => draft.cancel(MemberTimer::Revocation, &member.member_id),
        }
    }
    draft.emit(ConsumerRecord::Current(
        member.member_id.clone(),
        Some(Arc::new(next)),
    ));
    Ok(())
}

/// The existing topics to which the member subscribes, by name or by regular expression.
pub(super) fn subscribed_topic_ids(draft: &Draft, member: &Member) -> BTreeSet<TopicId> {
    let resolved = member.regex().and_then(|regex| draft.group.regex(regex));
    let matched = resolved.into_iter().flat_map(|resolved| &resolved.topics);
    let names = member.metadata.subscribed_topic_names.iter().chain(matched);
    names
        .filter_map(|name| draft.cluster.image.topic_id(name))
        .collect_set()
}

impl Step<'_> {
    fn still_owns(&self, partitions: &AssignedPartitions) -> bool {
        let Some(owned) = self.owned else {
            return true;
        };
        owned.iter().any(|(topic, owned)| {
            let Some(partitions) = partitions.get(topic) else {
                return false;
            };
            owned
                .iter()
                .any(|partition| partitions.contains_key(partition))
        })
    }

    fn with(
        &self,
        epoch: i32,
        state: MemberState,
        assigned: AssignedPartitions,
    ) -> CurrentAssignment {
        CurrentAssignment {
            epoch,
            previous_epoch: self.member.current.epoch,
            state,
            assigned,
            pending_revocation: AssignedPartitions::new(),
        }
    }

    /// Revokes only the partitions of topics to which the member no longer subscribes.
    fn drop_unsubscribed(&self) -> CurrentAssignment {
        let current = &*self.member.current;
        let (kept, dropped): (AssignedPartitions, AssignedPartitions) = current
            .assigned
            .clone()
            .into_iter()
            .partition(|(topic, _)| self.subscribed.contains(topic));
        if dropped.is_empty() {
            return current.clone();
        }
        let mut pending = current.pending_revocation.clone();
        for (topic, partitions) in dropped {
            pending.entry(topic).or_default().extend(partitions);
        }
        if self.still_owns(&pending) {
            return CurrentAssignment {
                pending_revocation: pending,
                ..self.with(current.epoch, MemberState::UnrevokedPartitions, kept)
            };
        }
        CurrentAssignment {
            pending_revocation: current.pending_revocation.clone(),
            ..self.with(current.epoch, current.state, kept)
        }
    }

    fn next(&self, draft: &Draft, epoch: i32) -> CurrentAssignment {
        let target_epoch = draft.group.target_metadata.epoch;
        let target = draft.group.target(&self.member.member_id);
        let current = &self.member.current;
        let is_target = |topic: &TopicId, partition: &i32| {
            let partitions = target.get(topic);
            self.subscribed.contains(topic)
                && partitions.is_some_and(|partitions| partitions.contains(partition))
        };
        let (mut assigned, mut revoked) = (AssignedPartitions::new(), AssignedPartitions::new());
        for (topic, partitions) in &current.assigned {
            for (partition, since) in partitions {
                let place = match is_target(topic, partition) {
                    true => &mut assigned,
                    false => &mut revoked,
                };
                place.entry(*topic).or_default().insert(*partition, *since);
            }
        }
        if !revoked.is_empty() && self.still_owns(&revoked) {
            return CurrentAssignment {
                pending_revocation: revoked,
                ..self.with(epoch, MemberState::UnrevokedPartitions, assigned)
            };
        }
        let mut state = MemberState::Stable;
        for (topic, partitions) in target.iter().filter(|(id, _)| self.subscribed.contains(id)) {
            for partition in partitions {
                let has = |held: &AssignedPartitions| {
                    held.get(topic)
                        .is_some_and(|held| held.contains_key(partition))
                };
                if has(&assigned) {
                    continue;
                }
                // A partition that this member itself is revoking counts as free.
                if draft.group.is_owned(*topic, *partition) && !has(&current.pending_revocation) {
                    state = MemberState::UnreleasedPartitions;
                } else {
                    let partitions = assigned.entry(*topic).or_default();
                    partitions.insert(*partition, target_epoch);
                }
            }
        }
        self.with(target_epoch, state, assigned)
    }
}
