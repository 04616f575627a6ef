use proptest::prelude::*;

use super::*;

const NO_COPIES: AssignorOptions = AssignorOptions {
    standby_replicas: 0,
    warmup_replicas: 2,
};

/// Subtopologies with the given task counts. Every second one is stateful.
fn tasks(counts: &[i32]) -> BTreeMap<Task, bool> {
    let mut tasks = BTreeMap::new();
    for (id, count) in counts.iter().enumerate() {
        for partition in 0..*count {
            let subtopology = id.to_string().into();
            let task = Task {
                subtopology,
                partition,
            };
            tasks.insert(task, id % 2 == 0);
        }
    }
    tasks
}

fn member(process: usize) -> MemberSpec {
    MemberSpec {
        process_id: process.to_string().into(),
        ..MemberSpec::default()
    }
}

fn adopt(members: &mut [MemberSpec], assignment: &[Duties]) {
    for (member, duties) in members.iter_mut().zip(assignment) {
        member.before = Arc::new(duties.clone());
    }
}

fn of_role(duties: &Duties, role: Role) -> BTreeSet<Task> {
    let duties = duties.iter().filter(|(its, _)| *its == role);
    duties.map(|(_, task)| task.clone()).collect()
}

fn counts(assignment: &[Duties], role: Role) -> Vec<usize> {
    let counts = assignment.iter().map(|duties| of_role(duties, role).len());
    counts.collect()
}

proptest! {
    #[test]
    fn tasks_are_even_and_stay_where_they_can(
        sizes in prop::collection::vec(1..20, 1..5),
        processes in prop::collection::vec(0..5usize, 1..9),
        joining in 0..6usize,
        standby_replicas in 0..3usize,
    ) {
        let tasks = tasks(&sizes);
        let wishes = AssignorOptions { standby_replicas, ..NO_COPIES };
        let mut members: Vec<_> = processes.into_iter().map(member).collect();
        let first = assign(&members, &tasks, wishes);
        adopt(&mut members, &first);
        members.push(member(joining));
        let second = assign(&members, &tasks, wishes);
        let active = counts(&second, Role::Active);
        prop_assert!(active.iter().max().unwrap() - active.iter().min().unwrap() <= 1);
        for (before, after) in first.iter().zip(&second) {
            prop_assert!(of_role(after, Role::Active).is_subset(&of_role(before, Role::Active)));
        }
        let all: BTreeSet<_> = members.iter().map(|one| &one.process_id).collect();
        for (task, has_state) in &tasks {
            let holders = |role| {
                let holders = members.iter().zip(&second);
                let holders = holders.filter(|(_, duties)| duties.contains(&(role, task.clone())));
                holders.map(|(member, _)| &member.process_id).collect::<Vec<_>>()
            };
            let (active, standby) = (holders(Role::Active), holders(Role::Standby));
            let wanted = if *has_state { standby_replicas.min(all.len() - 1) } else { 0 };
            prop_assert_eq!((active.len(), standby.len()), (1, wanted));
            let apart: BTreeSet<_> = active.iter().chain(&standby).collect();
            prop_assert_eq!(apart.len(), 1 + wanted);
        }
        adopt(&mut members, &second);
        let third = assign(&members, &tasks, wishes);
        for (before, after) in second.iter().zip(&third) {
            prop_assert_eq!(of_role(before, Role::Active), of_role(after, Role::Active));
        }
    }
}

#[test]
fn tasks_of_a_departed_member_move_to_their_standbys() {
    let tasks = tasks(&[6]);
    let wishes = AssignorOptions {
        standby_replicas: 1,
        ..NO_COPIES
    };
    let all: Vec<_> = tasks.keys().cloned().collect();
    let had = |process, active: [usize; 2], standby: usize| {
        let active = active.map(|at| (Role::Active, all[at].clone()));
        let duties = active
            .into_iter()
            .chain([(Role::Standby, all[standby].clone())]);
        MemberSpec {
            before: Arc::new(duties.collect()),
            ..member(process)
        }
    };
    let assignment = assign(&[had(0, [0, 1], 5), had(1, [2, 3], 4)], &tasks, wishes);
    assert!(assignment[0].contains(&(Role::Active, all[5].clone())));
    assert!(assignment[1].contains(&(Role::Active, all[4].clone())));
}

#[test]
fn a_process_that_starts_again_gets_what_it_has_on_its_disk() {
    let tasks = tasks(&[4]);
    let mut members = vec![member(0), member(1)];
    members[0].stored = tasks.keys().skip(2).cloned().collect();
    let assignment = assign(&members, &tasks, NO_COPIES);
    assert_eq!(of_role(&assignment[0], Role::Active), members[0].stored);
}

#[test]
fn standbys_are_in_other_zones() {
    let zoned = |process: usize| MemberSpec {
        tags: vec![Some((process / 2).to_string().into())],
        ..member(process)
    };
    let members: Vec<_> = (0..6).map(zoned).collect();
    let tasks = tasks(&[30]);
    let wishes = AssignorOptions {
        standby_replicas: 2,
        ..NO_COPIES
    };
    let assignment = assign(&members, &tasks, wishes);
    for task in tasks.keys() {
        let holders = members.iter().zip(&assignment);
        let holders = holders.filter(|(_, duties)| duties.iter().any(|(_, duty)| duty == task));
        let zones: BTreeSet<_> = holders.map(|(member, _)| &member.tags).collect();
        assert_eq!(zones.len(), 3, "{task:?}");
    }
    assert_eq!(counts(&assignment, Role::Standby), [10; 6]);
}

#[test]
fn tasks_with_state_move_when_they_are_warm_and_a_few_at_a_time() {
    let tasks = tasks(&[10]);
    let mut members = vec![member(0)];
    let first = assign(&members, &tasks, NO_COPIES);
    adopt(&mut members, &first);
    members.push(MemberSpec {
        reports_progress: true,
        ..member(1)
    });
    for (active, warming) in [([10, 0], 2), ([8, 2], 2), ([6, 4], 1), ([5, 5], 0)] {
        let assignment = assign(&members, &tasks, NO_COPIES);
        assert_eq!(counts(&assignment, Role::Active), active);
        assert_eq!(counts(&assignment, Role::Warmup), [0, warming]);
        adopt(&mut members, &assignment);
        assert_eq!(assign(&members, &tasks, NO_COPIES), assignment);
        members[1].warm = of_role(&assignment[1], Role::Warmup);
    }
}
