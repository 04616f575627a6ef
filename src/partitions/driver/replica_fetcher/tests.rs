//! Tests which task gets a partition that moves between log directories, and when.

use super::*;
use crate::tests::read_committed::partition;

fn task(index: usize) -> TaskId {
    TaskId {
        leader: NodeId(2),
        index,
        kind: FetcherKind::InSync,
    }
}

#[test]
fn a_moved_partition_goes_to_its_new_task_only_after_the_old_task_has_released_it() {
    // Each row has the task and leadership term of each assignment made before the release, the tasks that start before the release, and the tasks
    // that start after it.
    type Row = (&'static [(usize, i32)], &'static [usize], &'static [usize]);
    let rows: [Row; 5] = [
        (&[(1, 0)], &[], &[1]),
        (&[(1, 0), (2, 0)], &[], &[2]),
        (&[(1, 0), (0, 0)], &[], &[0]),
        (&[(1, 0), (1, 1)], &[1], &[]),
        (&[(1, 0), (2, 1)], &[2], &[]),
    ];
    for (assignments, before, after) in rows {
        let (table, partition) = (Arc::<Mutex<Table>>::default(), partition(&[]));
        let mut tasks = [0, 1, 2].map(|index| {
            let (sender, changes) = mpsc::unbounded_channel();
            table.lock().tasks.insert(task(index), sender);
            changes
        });
        let assign = |(index, term): (usize, i32)| {
            let (task, reign) = (task(index), LeaderEpoch(term));
            let assigned = AssignedState {
                task,
                reign,
                epoch: reign,
            };
            table
                .lock()
                .assign(Arc::clone(&partition), assigned, &table);
        };
        let mut receive = || {
            let (mut started, mut released) = (Vec::<usize>::new(), Vec::new());
            for (index, changes) in tasks.iter_mut().enumerate() {
                while let Ok(change) = changes.try_recv() {
                    match change {
                        Change::Follow(_) | Change::NewEpoch(_) => started.push(index),
                        Change::Release(handover) => released.push(handover),
                        _ => {}
                    }
                }
            }
            (started, released)
        };
        assign((0, 0));
        assert_eq!(receive().0, [0]);
        assignments.iter().copied().for_each(assign);
        let (started, released) = receive();
        assert_eq!(
            (&started[..], released.len()),
            (before, 1),
            "{assignments:?}"
        );
        released.into_iter().for_each(Handover::complete);
        assert_eq!(receive().0, after, "{assignments:?}");
    }
}
