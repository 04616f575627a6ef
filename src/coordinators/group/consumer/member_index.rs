//! Totals over the members of a consumer group, so that a join, heartbeat or leave does not have to visit every member.

use std::sync::Arc;

use imbl::OrdMap;

use super::group::Member;
use super::records::MemberState;

type Counts = OrdMap<Arc<str>, usize>;

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct MemberIndex {
    /// The number of members that subscribe to each topic by name.
    pub topics: Counts,
    /// The number of members that subscribe with each pattern.
    pub regexes: Counts,
    /// The number of members that are revoking partitions or waiting for them.
    pub reconciling: usize,
}

impl MemberIndex {
    /// Accounts for a change of one member. `None` means that the member is not in the group.
    pub fn update(&mut self, before: Option<&Member>, after: Option<&Member>) {
        let reconciling = |member: Option<&Member>| {
            usize::from(member.is_some_and(|member| member.current.state != MemberState::Stable))
        };
        self.reconciling = self.reconciling + reconciling(after) - reconciling(before);
        if let (Some(before), Some(after)) = (before, after)
            && Arc::ptr_eq(&before.metadata, &after.metadata)
        {
            return;
        }
        if let Some(after) = after {
            increment(&mut self.topics, &after.metadata.subscribed_topic_names);
            increment(&mut self.regexes, after.regex());
        }
        if let Some(before) = before {
            decrement(&mut self.topics, &before.metadata.subscribed_topic_names);
            decrement(&mut self.regexes, before.regex());
        }
    }
}

fn increment<'a>(counts: &mut Counts, keys: impl IntoIterator<Item = &'a Arc<str>>) {
    for key in keys {
        *counts.entry(key.clone()).or_insert(0) += 1;
    }
}

fn decrement<'a>(counts: &mut Counts, keys: impl IntoIterator<Item = &'a Arc<str>>) {
    for key in keys {
        match counts.get_mut(key) {
            Some(count) if *count > 1 => *count -= 1,
            _ => drop(counts.remove(key)),
        }
    }
}
