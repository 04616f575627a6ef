//! The target task assignment for the group epoch: when it is computed, from which inputs, and which records store it.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::assignor::{self, AssignorOptions, MemberSpec};
use super::command::{Status, StatusCode};
use super::draft::Draft;
use super::group::Member;
use super::plan::Plan;
use super::task::{Duties, Role, Task};
use super::topology::Topology;

/// A task moves after so long, however far its warm-up has come: a member that cannot catch up keeps no group uneven for good.
const WARMS_UP_WITHIN_MS: i64 = 600_000;

fn gathers_for_ms(draft: &Draft) -> i64 {
    let left_ms = draft.seen.gathers_until.0.saturating_sub(draft.now.tick.0);
    i64::try_from(left_ms).unwrap_or(i64::MAX)
}

/// In so many milliseconds the assignment that the group lacks may be computed.
pub(super) fn due_in_ms(draft: &Draft) -> i64 {
    match draft.is_assigned() {
        true => 0,
        false => draft.assignment_delay_ms().max(gathers_for_ms(draft)),
    }
}

/// Computes the target if the group lacks one, or says why not yet.
pub(super) fn update(draft: &mut Draft, topology: &Topology, plan: &Plan) -> Option<Status> {
    if draft.is_assigned() {
        return None;
    }
    if due_in_ms(draft) > 0 {
        let by = match gathers_for_ms(draft) {
            0 => "assignment interval",
            _ => "initial rebalance delay",
        };
        let detail = format!("Assignment delayed due to the configured {by}.");
        return Some(Status::new(StatusCode::AssignmentDelayed, detail));
    }
    let members: Vec<Arc<Member>> = draft.group.members().cloned().collect();
    let specs: Vec<MemberSpec> = members.iter().map(|one| spec(draft, one)).collect();
    let wishes = AssignorOptions {
        standby_replicas: usize::try_from(draft.settings.standby_replicas).unwrap_or(0),
        warmup_replicas: usize::try_from(draft.settings.warmup_replicas).unwrap_or(0),
    };
    let tasks = plan.all_tasks(topology);
    let assignment = assignor::assign(&specs, &tasks, wishes);
    let (before, now) = (std::mem::take(&mut draft.seen.warming), draft.now.tick);
    for (spec, target) in specs.iter().zip(&assignment) {
        for task in warmups(target) {
            let since = before.get(task).filter(|_| spec.had(Role::Warmup, task));
            let since = since.copied().unwrap_or(now);
            draft.seen.warming.insert(task.clone(), since);
        }
    }
    let member_ids = members.iter().map(|member| member.member_id.clone());
    draft.set_targets(member_ids.zip(assignment), !tasks.is_empty());
    None
}

fn warmups(duties: &Duties) -> impl Iterator<Item = &Task> {
    // They are the last in the order of duties.
    let last = duties.iter().rev();
    let last = last.take_while(|(role, _)| *role == Role::Warmup);
    last.map(|(_, task)| task)
}

fn spec(draft: &Draft, member: &Member) -> MemberSpec {
    let member_id = &member.member_id;
    let before = draft.group.target(member_id);
    let progress = draft.seen.progress.get(member_id);
    let stored = progress.into_iter().flat_map(|known| known.offsets.keys());
    let stored: BTreeSet<Task> = stored.cloned().collect();
    let candidates = stored.iter().chain(warmups(&before));
    let warm = candidates.filter(|task| is_warm(draft, member_id, task));
    let tags = draft.settings.spread_over.iter();
    MemberSpec {
        process_id: member.metadata.process_id.clone(),
        tags: tags
            .map(|tag| member.metadata.tags.get(tag).cloned())
            .collect(),
        // One that warms up has told a coordinator before this one.
        tells_progress: progress.is_some() || warmups(&before).next().is_some(),
        warm: warm.cloned().collect(),
        stored,
        before,
    }
}

/// Whether the member's copy of the task's state is near enough to the end of the changelogs, or has had its time.
fn is_warm(draft: &Draft, member_id: &str, task: &Task) -> bool {
    let lag = draft.seen.progress.get(member_id).and_then(|progress| {
        let (end, at) = (progress.end_offsets.get(task)?, progress.offsets.get(task)?);
        Some(end.saturating_sub(*at)).filter(|_| *end >= 0)
    });
    let since = draft.seen.warming.get(task);
    lag.is_some_and(|lag| lag <= draft.settings.acceptable_recovery_lag)
        || since.is_some_and(|since| since.plus_ms(WARMS_UP_WITHIN_MS) <= draft.now.tick)
}

/// Whether the member can take over a task that it warms up, and the group is not about to be assigned anew anyway.
pub(super) fn has_warmed_up(draft: &mut Draft, member_id: &str) -> bool {
    let target = draft.group.target(member_id);
    for task in warmups(&target) {
        let since = draft.seen.warming.entry(task.clone());
        since.or_insert(draft.now.tick);
    }
    draft.is_assigned() && warmups(&target).any(|task| is_warm(draft, member_id, task))
}
