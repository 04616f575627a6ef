//! The target task assignment for the group epoch: when it is computed, from which inputs, and which records store it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::assignor::{self, AssignorOptions, MemberSpec};
use super::command::{Progress, Status, StatusCode};
use super::draft::Draft;
use super::group::Member;
use super::plan::Plan;
use super::task::{Duties, Role, Task};
use super::topology::Topology;
use super::warmup::{self, Warmup};
use dohle_base::cold::CollectMap;

fn gathers_for_ms(draft: &Draft) -> i64 {
    let left_ms = draft.seen.gathers_until.0.saturating_sub(draft.now.tick.0);
    i64::try_from(left_ms).unwrap_or(i64::MAX)
}

/// The time until the pending target assignment may be computed.
pub(super) fn due_in_ms(draft: &Draft) -> i64 {
    match draft.is_assigned() {
        true => 0,
        false => draft.assignment_delay_ms().max(gathers_for_ms(draft)),
    }
}

/// Computes the pending target assignment, or returns the reason for delaying it.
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
    let idle = idle_subtopologies(draft);
    let specs: Vec<MemberSpec> = members
        .iter()
        .map(|other_member| spec(draft, other_member, &idle))
        .collect();
    let wishes = AssignorOptions {
        standby_replicas: usize::try_from(draft.settings.standby_replicas).unwrap_or(0),
        warmup_replicas: usize::try_from(draft.settings.warmup_replicas).unwrap_or(0),
    };
    let tasks = plan.all_tasks(topology);
    let assignment = assignor::assign(&specs, &tasks, wishes);
    let (before, now) = (std::mem::take(&mut draft.seen.warming), draft.now.tick);
    for (spec, target) in specs.iter().zip(&assignment) {
        for task in warmups(target) {
            let running = before
                .get(task)
                .filter(|_| spec.previously_had(Role::Warmup, task));
            let warmup = running.copied().unwrap_or(Warmup::new(now));
            draft.seen.warming.insert(task.clone(), warmup);
        }
    }
    let member_ids = members.iter().map(|member| member.member_id.clone());
    draft.set_targets(member_ids.zip(assignment), !tasks.is_empty());
    None
}

fn warmups(duties: &Duties) -> impl Iterator<Item = &Task> {
    // Warm-up tasks sort last.
    let last = duties.iter().rev();
    let last = last.take_while(|(role, _)| *role == Role::Warmup);
    last.map(|(_, task)| task)
}

/// Subtopology ids by process id.
type IdleSubtopologies = BTreeMap<Arc<str>, BTreeSet<Arc<str>>>;

/// For each process, the subtopologies in which a warm-up task of unknown lag had nothing to restore.
///
/// Their other tasks skip the warm-up. They probably have nothing to restore either, and measuring them a few at a time would take seconds per round.
fn idle_subtopologies(draft: &Draft) -> IdleSubtopologies {
    let mut idle = IdleSubtopologies::new();
    for member in draft.group.members() {
        let target = draft.group.target(&member.member_id);
        for task in warmups(&target) {
            let was_idle = draft.seen.warming.get(task).is_some_and(Warmup::was_idle);
            if was_idle && lag(draft, &member.member_id, task).is_none() {
                let of_process = idle.entry(member.metadata.process_id.clone()).or_default();
                of_process.insert(task.subtopology.clone());
            }
        }
    }
    idle
}

fn spec(draft: &Draft, member: &Member, idle: &IdleSubtopologies) -> MemberSpec {
    let (member_id, process_id) = (&member.member_id, &member.metadata.process_id);
    let before = draft.group.target(member_id);
    let progress = draft.seen.progress.get(member_id);
    let stored = progress.into_iter().flat_map(|known| known.offsets.keys());
    let stored: BTreeSet<Task> = stored.cloned().collect_set();
    let caught_up = stored.iter();
    let caught_up = caught_up.filter(|task| is_caught_up(draft, member_id, task));
    let warmed_up = warmups(&before).filter(|task| is_warmed_up(draft, member_id, task));
    let tags = draft.settings.spread_over.iter();
    MemberSpec {
        process_id: process_id.clone(),
        tags: tags
            .map(|tag| member.metadata.tags.get(tag).cloned())
            .collect(),
        // A member that has a warm-up task must have reported its progress before, possibly to a previous coordinator.
        reports_progress: progress.is_some() || warmups(&before).next().is_some(),
        warm: caught_up.chain(warmed_up).cloned().collect_set(),
        skips_warmup: idle.get(process_id).cloned().unwrap_or_default(),
        stored,
        before,
    }
}

fn lag(draft: &Draft, member_id: &str, task: &Task) -> Option<i64> {
    warmup::lag(draft.seen.progress.get(member_id)?, task)
}

fn is_caught_up(draft: &Draft, member_id: &str, task: &Task) -> bool {
    lag(draft, member_id, task).is_some_and(|lag| lag <= draft.settings.acceptable_recovery_lag)
}

/// `task` must be a warm-up task of this member.
fn is_warmed_up(draft: &Draft, member_id: &str, task: &Task) -> bool {
    let is_over =
        |warmup: &Warmup| warmup.has_timed_out(lag(draft, member_id, task), draft.now.tick);
    is_caught_up(draft, member_id, task) || draft.seen.warming.get(task).is_some_and(is_over)
}

/// Records the member's progress. Returns whether a warm-up has ended that requires a new target assignment.
pub(super) fn observe_warmups(draft: &mut Draft, member_id: &str) -> bool {
    let (target, now) = (draft.group.target(member_id), draft.now.tick);
    let none = Progress::default();
    let progress = draft.seen.progress.get(member_id).cloned();
    for task in warmups(&target) {
        let warmup = draft.seen.warming.entry(task.clone());
        let warmup = warmup.or_insert(Warmup::new(now));
        warmup.observe(progress.as_deref().unwrap_or(&none), task, now);
    }
    draft.is_assigned() && warmups(&target).any(|task| is_warmed_up(draft, member_id, task))
}

/// The upper limit for the member's heartbeat and offset report intervals.
///
/// There is a limit only while the lag of a warm-up task is unknown. Once the client knows the lag, it reports by itself when the lag becomes acceptable.
pub(super) fn max_interval_ms(draft: &Draft, member_id: &str) -> i32 {
    let target = draft.group.target(member_id);
    let has_unknown_lag = warmups(&target).any(|task| lag(draft, member_id, task).is_none());
    match has_unknown_lag {
        true => warmup::REPORT_INTERVAL_MS,
        false => i32::MAX,
    }
}
