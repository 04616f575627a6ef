//! Tasks, and the roles in which a member can hold them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The maximum number of tasks per application. One member's tasks must fit into a record.
pub const MAX_TASKS: usize = 50_000;

/// The work of one subtopology on one partition of each of its topics.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Task {
    pub subtopology: Arc<str>,
    pub partition: i32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Role {
    /// The member processes the task's records.
    Active,
    /// The member keeps a copy of the task's state.
    Standby,
    /// The member builds a copy of the task's state in order to take over the task.
    Warmup,
}

impl Role {
    /// In the order used by requests and records.
    pub const ALL: [Role; 3] = [Role::Active, Role::Standby, Role::Warmup];
}

/// A task in a role.
pub type Duty = (Role, Task);

pub type Duties = BTreeSet<Duty>;

/// Each duty with the epoch in which it was assigned. The epoch is 0 for tasks that are not active.
pub type HeldDuties = BTreeMap<Duty, i32>;

/// For each task, the sum of the offsets in its changelogs.
pub type TaskOffsets = BTreeMap<Task, i64>;

/// The partitions of the tasks in one role, by subtopology.
pub fn by_subtopology<'a>(
    duties: impl IntoIterator<Item = &'a Duty>,
    role: Role,
) -> BTreeMap<&'a Arc<str>, Vec<i32>> {
    let mut found: BTreeMap<_, Vec<i32>> = BTreeMap::new();
    for (_, task) in duties
        .into_iter()
        .filter(|(task_role, _)| *task_role == role)
    {
        let partitions = found.entry(&task.subtopology).or_default();
        partitions.push(task.partition);
    }
    found
}
