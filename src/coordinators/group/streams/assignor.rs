//! The sticky task assignor: members' active task counts differ by at most one, with as few moves as that allows.
//!
//! A task goes to its previous owner, otherwise to a member with a copy of its state, otherwise to the least loaded member. A stateful task
//! stays with its owner until the next owner has warmed up, which requires members that report their progress. Standby tasks go to other
//! processes, preferably with different tags.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::task::{Duties, Role, Task};
use dohle_base::cold::{ColdSort, CollectMap};

/// A standby task goes to the best candidate among this many least loaded members.
const MAX_CANDIDATES: usize = 256;

#[derive(Debug, Clone, Default)]
pub struct MemberSpec {
    pub process_id: Arc<str>,
    /// The member's value for each tag over which a task's copies are spread.
    pub tags: Vec<Option<Arc<str>>>,
    /// The member's previous target assignment.
    pub before: Arc<Duties>,
    pub reports_progress: bool,
    /// The tasks for which the member has some local state, and those for which it has caught up.
    pub stored: BTreeSet<Task>,
    pub warm: BTreeSet<Task>,
    /// The subtopologies whose tasks move to this member without a warm-up.
    pub skips_warmup: BTreeSet<Arc<str>>,
}

impl MemberSpec {
    pub fn previously_had(&self, role: Role, task: &Task) -> bool {
        self.before.contains(&(role, task.clone()))
    }
}

#[derive(Debug, Clone, Copy)]
pub struct AssignorOptions {
    /// Per stateful task.
    pub standby_replicas: usize,
    /// The maximum for the whole group at any time.
    pub warmup_replicas: usize,
}

/// A member and its index among all members.
#[derive(Clone, Copy)]
struct RankedMember<'a> {
    /// The member's rank. The first threads of all processes come before the second threads, so round-robin assignment alternates between processes.
    turn: usize,
    at: usize,
    spec: &'a MemberSpec,
}

/// One task, with the members that had it and the members that get it.
struct Slot<'a> {
    task: &'a Task,
    has_state: bool,
    owner: Option<RankedMember<'a>>,
    warming: Option<RankedMember<'a>>,
    /// Members that have a copy of the task's state, with standby holders first.
    copies: Vec<RankedMember<'a>>,
    given: Vec<(Role, RankedMember<'a>)>,
}

impl Slot<'_> {
    fn is_on_same_process(&self, member: RankedMember<'_>) -> bool {
        let mut given = self.given.iter();
        given.any(|(_, other)| other.spec.process_id == member.spec.process_id)
    }

    /// The number of tag values that this member shares with the members that already have the task, excluding warm-up copies.
    fn shared_tag_count(&self, member: RankedMember<'_>) -> usize {
        let others = self.given.iter().filter(|(role, _)| *role != Role::Warmup);
        let pairs = others.flat_map(|(_, other)| other.spec.tags.iter().zip(&member.spec.tags));
        pairs.filter(|(a, b)| a.is_some() && a == b).count()
    }
}

/// The number of tasks of each member.
struct Loads<'a> {
    by_turn: Vec<usize>,
    /// The load and turn of each member.
    by_load: BTreeSet<(usize, usize)>,
    ranked: Vec<RankedMember<'a>>,
}

impl<'a> Loads<'a> {
    fn new(ranked: &[RankedMember<'a>]) -> Self {
        Self {
            by_turn: vec![0; ranked.len()],
            by_load: ranked.iter().map(|member| (0, member.turn)).collect_set(),
            ranked: ranked.to_vec(),
        }
    }

    fn of(&self, member: RankedMember<'_>) -> usize {
        self.by_turn.get(member.turn).copied().unwrap_or(0)
    }

    fn assign_task(&mut self, slot: &mut Slot<'a>, role: Role, member: RankedMember<'a>) {
        if let Some(load) = self.by_turn.get_mut(member.turn) {
            self.by_load.remove(&(*load, member.turn));
            *load += 1;
            self.by_load.insert((*load, member.turn));
        }
        slot.given.push((role, member));
    }

    fn by_ascending_load(&self) -> impl Iterator<Item = RankedMember<'a>> {
        let turns = self.by_load.iter();
        turns.filter_map(|(_, turn)| self.ranked.get(*turn).copied())
    }
}

/// Computes each member's target assignment. `tasks` maps each task to whether it is stateful.
pub fn assign(
    members: &[MemberSpec],
    tasks: &BTreeMap<Task, bool>,
    options: AssignorOptions,
) -> Vec<Duties> {
    let mut assignment = vec![Duties::new(); members.len()];
    if members.is_empty() {
        return assignment;
    }
    let ranked = ranked_members(members);
    let mut slots = slots(&ranked, tasks);
    let mut loads = Loads::new(&ranked);
    assign_active(&mut slots, &mut loads);
    hold_back(&mut slots, options.warmup_replicas);
    let processes: BTreeSet<_> = members
        .iter()
        .map(|member| &member.process_id)
        .collect_set();
    let replicas = options.standby_replicas.min(processes.len() - 1);
    assign_standby(&mut slots, &mut loads, replicas);
    for slot in slots {
        for (role, candidate) in slot.given {
            if let Some(duties) = assignment.get_mut(candidate.at) {
                duties.insert((role, slot.task.clone()));
            }
        }
    }
    assignment
}

fn ranked_members(members: &[MemberSpec]) -> Vec<RankedMember<'_>> {
    let mut threads: BTreeMap<&str, usize> = BTreeMap::new();
    let mut order = Vec::with_capacity(members.len());
    for (at, spec) in members.iter().enumerate() {
        let thread = threads.entry(&spec.process_id).or_default();
        order.push((*thread, at, spec));
        *thread += 1;
    }
    order.cold_sort_by_key(|(thread, ..)| *thread);
    let ranked = order.into_iter().enumerate();
    let ranked = ranked.map(|(turn, (_, at, spec))| RankedMember { turn, at, spec });
    ranked.collect()
}

/// Sorted by subtopology and partition.
fn slots<'a>(ranked: &[RankedMember<'a>], tasks: &'a BTreeMap<Task, bool>) -> Vec<Slot<'a>> {
    let slots = tasks.iter().map(|(task, has_state)| Slot {
        task,
        has_state: *has_state,
        owner: None,
        warming: None,
        copies: Vec::new(),
        given: Vec::new(),
    });
    let mut slots: Vec<Slot<'a>> = slots.collect();
    for member in ranked {
        for (role, task) in member.spec.before.iter() {
            match (role, slot_of(&mut slots, task)) {
                (Role::Active, Some(slot)) => slot.owner = Some(*member),
                (Role::Standby, Some(slot)) => slot.copies.push(*member),
                (Role::Warmup, Some(slot)) => slot.warming = Some(*member),
                (_, None) => {}
            }
        }
    }
    for member in ranked {
        for task in &member.spec.stored {
            if let Some(slot) = slot_of(&mut slots, task) {
                slot.copies.push(*member);
            }
        }
    }
    slots
}

fn slot_of<'s, 'a>(slots: &'s mut [Slot<'a>], task: &Task) -> Option<&'s mut Slot<'a>> {
    let index = slots.binary_search_by_key(&task, |slot| slot.task).ok()?;
    slots.get_mut(index)
}

fn assign_active<'a>(slots: &mut [Slot<'a>], loads: &mut Loads<'a>) {
    let members = loads.by_turn.len();
    // Every member gets an equal share, and some get one extra task.
    let (share, mut spare) = (slots.len() / members, slots.len() % members);
    // Sort by partition, so that an overloaded member gives up the last partitions of each subtopology, and not one whole subtopology.
    let mut open: Vec<&mut Slot<'a>> = slots.iter_mut().collect();
    open.cold_sort_by_key(|slot| slot.task.partition);
    let mut offer = |pick: &dyn Fn(&Slot<'a>) -> Vec<RankedMember<'a>>, takes_spare: bool| {
        for slot in open.iter_mut().filter(|slot| slot.given.is_empty()) {
            let most = share + usize::from(takes_spare && spare > 0);
            let mut ranked = pick(slot).into_iter();
            if let Some(candidate) = ranked.find(|member| loads.of(*member) < most) {
                spare -= usize::from(loads.of(candidate) == share);
                loads.assign_task(slot, Role::Active, candidate);
            }
        }
    };
    // A move that has started continues.
    offer(&|slot| Vec::from_iter(slot.warming), false);
    offer(&|slot| Vec::from_iter(slot.owner), true);
    offer(&|slot| slot.copies.clone(), true);
    for slot in slots.iter_mut().filter(|slot| slot.given.is_empty()) {
        let least = loads.by_ascending_load().next();
        if let Some(candidate) = least {
            loads.assign_task(slot, Role::Active, candidate);
        }
    }
}

/// Keeps a task active on its current owner if the next owner must first read its changelogs. At most `warmups` tasks warm up at a time.
fn hold_back(slots: &mut [Slot<'_>], mut warmups: usize) {
    if warmups == 0 {
        return;
    }
    let mut slots: Vec<_> = slots.iter_mut().filter(|slot| slot.has_state).collect();
    slots.cold_sort_by_key(|slot| slot.warming.is_none());
    for slot in slots {
        let (Some(owner), Some(&(_, next))) = (slot.owner, slot.given.first()) else {
            continue;
        };
        let is_ready = !next.spec.reports_progress
            || next.spec.process_id == owner.spec.process_id
            || next.spec.warm.contains(slot.task)
            || next.spec.skips_warmup.contains(&slot.task.subtopology)
            || next.spec.previously_had(Role::Standby, slot.task);
        if is_ready {
            continue;
        }
        slot.given = vec![(Role::Active, owner)];
        if warmups > 0 {
            warmups -= 1;
            slot.given.push((Role::Warmup, next));
        }
    }
}

fn assign_standby<'a>(slots: &mut [Slot<'a>], loads: &mut Loads<'a>, replicas: usize) {
    let with_state = slots.iter().filter(|slot| slot.has_state).count();
    let share = (slots.len() + with_state * replicas).div_ceil(loads.by_turn.len());
    let lacks = |slot: &Slot<'_>| {
        let standby = slot.given.iter().filter(|(role, _)| *role == Role::Standby);
        slot.has_state && standby.count() < replicas
    };
    let with_copies = |slot: &Slot<'a>| -> Vec<RankedMember<'a>> {
        let copies = slot.copies.iter().copied();
        copies.chain(slot.owner).chain(slot.warming).collect()
    };
    for slot in slots.iter_mut() {
        for member in with_copies(slot) {
            let fits = !slot.is_on_same_process(member) && slot.shared_tag_count(member) == 0;
            if lacks(slot) && fits && loads.of(member) < share {
                loads.assign_task(slot, Role::Standby, member);
            }
        }
    }
    for slot in slots {
        while lacks(slot) {
            let kept = with_copies(slot).into_iter();
            let kept = kept.filter(|member| loads.of(*member) < share);
            let ranked = kept.chain(loads.by_ascending_load());
            let mut best: Option<(usize, RankedMember<'a>)> = None;
            for member in ranked
                .filter(|member| !slot.is_on_same_process(*member))
                .take(MAX_CANDIDATES)
            {
                let likeness = slot.shared_tag_count(member);
                if best.is_none_or(|(least, _)| likeness < least) {
                    best = Some((likeness, member));
                }
                if likeness == 0 {
                    break;
                }
            }
            let Some((_, candidate)) = best else {
                break;
            };
            loads.assign_task(slot, Role::Standby, candidate);
        }
    }
}

#[cfg(test)]
mod tests;
