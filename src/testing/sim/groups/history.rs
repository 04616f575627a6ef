//! Records and checks what the coordinator's responses report to members: each partition's owner in each epoch, and the committed offsets.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::runner::count;
use dohle_base::types::TopicId;

type Group = Arc<str>;

/// A topic id and partition index.
pub(super) type Partition = (TopicId, i32);

#[derive(Debug, Default)]
pub(super) struct History {
    owners: BTreeMap<(Group, i32, i32), Arc<str>>,
    /// The highest offset that any member has tried to commit.
    tried: BTreeMap<(Group, Partition), i64>,
    /// The highest offset that was reported as committed.
    committed: BTreeMap<(Group, Partition), i64>,
}

impl History {
    /// Records that a member was assigned a partition in an epoch.
    pub(super) fn owns(
        &mut self,
        group: &Group,
        epoch: i32,
        partition: i32,
        member: &Arc<str>,
    ) -> Result<(), String> {
        let key = (Arc::clone(group), epoch, partition);
        match self.owners.insert(key, Arc::clone(member)) {
            Some(other) if other != *member => Err(format!(
                "{member} and {other} both own partition {partition} of {group} in epoch {epoch}"
            )),
            _ => Ok(()),
        }
    }

    pub(super) fn committed(&self, group: &Group, partition: Partition) -> i64 {
        let key = (Arc::clone(group), partition);
        self.committed.get(&key).copied().unwrap_or(-1)
    }

    /// Records a commit attempt.
    pub(super) fn commits(&mut self, group: &Group, partition: Partition, offset: i64) {
        let tried = self.tried.entry((Arc::clone(group), partition));
        let tried = tried.or_insert(-1);
        *tried = offset.max(*tried);
    }

    pub(super) fn is_committed(&mut self, group: &Group, partition: Partition, offset: i64) {
        let key = (Arc::clone(group), partition);
        let known = self.committed.entry(key).or_insert(-1);
        *known = offset.max(*known);
        count("offset commits", 1);
    }

    /// Checks a fetched offset. `before` is the offset that was committed when the request was sent.
    pub(super) fn fetched(
        &mut self,
        group: &Group,
        partition: Partition,
        offset: i64,
        before: i64,
    ) -> Result<(), String> {
        let (topic, index) = partition;
        if offset < before {
            return Err(format!(
                "partition {index} of {group} was committed up to {before}, and is up to {offset} now"
            ));
        }
        let tried = self.tried.get(&(Arc::clone(group), partition));
        if offset > tried.copied().unwrap_or(-1) {
            return Err(format!(
                "partition {index} of {group} is said to be committed up to {offset}, and nobody did that in {topic}"
            ));
        }
        self.is_committed(group, partition, offset);
        Ok(())
    }
}
