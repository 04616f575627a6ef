//! The active controller's next step in a rebalance: start a few of the plan's reassignments, or record that the rebalance is complete.
//! Each step is derived from the image alone, so a new controller resumes where the previous one stopped.

use std::collections::BTreeSet;

use super::{Plan, Scope, plan};
use crate::command::{AlterReassignments, Command, MarkBrokers, Reassignment};
use crate::image::MetadataImage;
use crate::image::topic_image::PartitionState;
use dohle_base::types::{NodeId, PartitionId, TopicId};

/// The maximum number of preferred leader changes per command. They copy no data.
pub(super) const TURNS: usize = 1_000;

/// The reason for a rebalance.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Task {
    pub scope: Scope,
    /// Brokers to drain.
    pub leaving: BTreeSet<NodeId>,
}

/// The brokers that must have no replicas, including those that are already empty.
pub(super) fn drained_brokers(image: &MetadataImage) -> BTreeSet<NodeId> {
    image
        .brokers()
        .filter(|broker| broker.draining || broker.observes)
        .map(|broker| broker.id)
        .collect()
}

/// The unsettled brokers that can receive their share now.
pub(super) fn awaiting_share(image: &MetadataImage) -> impl Iterator<Item = NodeId> {
    let unsettled = image.brokers().filter(|broker| broker.unsettled);
    unsettled
        .map(|broker| broker.id)
        .filter(|id| image.is_proved(*id))
}

/// Returns a task if a broker is new or has changed racks, or if a broker to be drained still has replicas. `gone` lists brokers that are not
/// expected to return. If `enabled` is false, only work that a user requested counts.
pub fn task(image: &MetadataImage, gone: &BTreeSet<NodeId>, enabled: bool) -> Option<Task> {
    let mut leaving = drained_brokers(image);
    if enabled {
        leaving.extend(gone);
    }
    let full = |id: &NodeId| image.load(*id).replicas > 0;
    let forgotten = image.loads.keys().any(|id| image.broker(*id).is_none());
    let mut unsettled = awaiting_share(image);
    let scope = if enabled && unsettled.any(|id| !leaving.contains(&id)) {
        Scope::Everything
    } else if leaving.iter().any(full) || enabled && forgotten {
        Scope::Leaving
    } else {
        return None;
    };
    Some(Task { scope, leaving })
}

/// The running and planned moves, and the commands to submit now.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Steps {
    pub moving: usize,
    pub plan: Plan,
    pub commands: Vec<Command>,
    /// Every broker has its share of replicas, so preferred elections can run.
    pub is_settled: bool,
}

/// Counts the partitions that are being reassigned, by the balancer or by users.
pub fn moving(image: &MetadataImage) -> usize {
    let states = image.topics().flat_map(|topic| topic.partitions());
    states.filter(|(_, state)| state.is_reassigned()).count()
}

/// Whether a reassignment can progress: it has a leader to copy from, and a broker that is copying.
pub(super) fn can_progress(image: &MetadataImage, state: &PartitionState) -> bool {
    let mut copies = state.adding_replicas().iter();
    state.leader != NodeId::NONE && copies.any(|id| !state.isr.contains(id) && image.is_active(*id))
}

/// At most `max_moves` partitions are copied at a time, including those reassigned by users. A reassignment that waits for an unavailable broker
/// does not block others.
pub fn next(
    image: &MetadataImage,
    task: &Task,
    max_moves: usize,
    bytes: &dyn Fn(TopicId, PartitionId) -> u64,
) -> Steps {
    let states = image.topics().flat_map(|topic| topic.partitions());
    let copying = states
        .filter(|(_, state)| can_progress(image, state))
        .count();
    let plan = plan(image, &task.leaving, task.scope, bytes);
    let copied = plan
        .moves
        .iter()
        .filter(|planned_move| planned_move.copies > 0);
    let copied = copied.take(max_moves.saturating_sub(copying));
    let turned = plan
        .moves
        .iter()
        .filter(|planned_move| planned_move.copies == 0);
    let partitions = copied
        .chain(turned.take(TURNS))
        .map(|planned_move| Reassignment {
            topic: planned_move.topic.to_string(),
            partition: planned_move.partition,
            replicas: Some(planned_move.replicas.clone()),
        });
    let partitions: Vec<Reassignment> = partitions.collect();
    let mut commands = Vec::new();
    let has_moved = partitions.is_empty() && plan.moves.is_empty() && copying == 0;
    let is_settled = has_moved && task.scope == Scope::Everything;
    if !partitions.is_empty() {
        commands.push(Command::AlterReassignments(AlterReassignments {
            partitions,
            allow_replication_factor_change: false,
            throttled: Some(true),
        }));
    } else if is_settled {
        commands.push(Command::MarkBrokers(MarkBrokers {
            ids: awaiting_share(image).collect(),
            draining: None,
            unsettled: Some(false),
        }));
    }
    Steps {
        moving: moving(image),
        plan,
        commands,
        is_settled,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::RegisterBroker;
    use crate::records::{PartitionChangeRecord, Record};
    use crate::testing::{cluster_of, commit, fence, make, registration, run, topic};
    use uuid::Uuid;

    /// Completes all running reassignments.
    fn copy(image: &mut MetadataImage) {
        let mut records = Vec::new();
        for topic in image.topics() {
            for (partition, state) in topic.partitions() {
                if state.is_reassigned() {
                    let kept = state.replicas.iter();
                    let kept = kept.filter(|id| !state.removing_replicas().contains(id));
                    let kept: crate::image::node_list::NodeList = kept.copied().collect();
                    let mut change = PartitionChangeRecord::new(topic.id, partition);
                    change.isr = Some(kept.clone());
                    change.replicas = Some(kept);
                    change.adding_replicas = Some([].into());
                    change.removing_replicas = Some([].into());
                    records.push(Record::PartitionChange(change));
                }
            }
        }
        commit(image, &records);
    }

    /// Runs until no work remains. Returns the number of rounds.
    fn settle(image: &mut MetadataImage, max_moves: usize) -> usize {
        for round in 0..100 {
            let Some(task) = task(image, &BTreeSet::new(), true) else {
                return round;
            };
            let steps = next(image, &task, max_moves, &|_, _| 0);
            if steps.commands.is_empty() {
                return round;
            }
            assert_eq!(steps.is_settled, steps.plan.moves.is_empty());
            for command in steps.commands {
                // Manual leader management is not overridden.
                assert!(!matches!(command, Command::RebalanceLeaders(_)));
                run(image, command);
            }
            let again = next(image, &task, max_moves, &|_, _| 0);
            assert!(again.moving <= max_moves);
            copy(image);
        }
        panic!("it never ends");
    }

    #[test]
    fn a_new_broker_is_filled_a_few_partitions_at_a_time_and_then_left_alone() {
        let mut image = cluster_of(&[(1, None), (2, None)]);
        assert_eq!(
            task(&image, &BTreeSet::new(), true),
            None,
            "a new cluster is even"
        );
        make(&mut image, vec![topic("a", 30, 1)]);
        run(&mut image, Command::RegisterBroker(registration(3, None)));
        assert_eq!(task(&image, &BTreeSet::new(), false), None);
        // Ten partitions, three at a time, and a final check.
        assert!((4..=6).contains(&settle(&mut image, 3)));
        assert_eq!(image.load(NodeId(3)).replicas, 10);
        // A later manual reassignment is not reverted.
        assert_eq!(task(&image, &BTreeSet::new(), true), None);
    }

    #[test]
    fn a_partition_that_cannot_be_copied_blocks_no_other_move() {
        let mut image = cluster_of(&[(1, None), (2, None), (3, None)]);
        make(&mut image, vec![topic("a", 9, 1)]);
        run(&mut image, Command::RegisterBroker(registration(4, None)));
        let begin = |image: &mut MetadataImage, gone: &BTreeSet<NodeId>| {
            let steps = next(image, &task(image, gone, true).unwrap(), 1, &|_, _| 0);
            for command in steps.commands {
                run(image, command);
            }
            steps.plan
        };
        let none = BTreeSet::new();
        begin(&mut image, &none);
        assert_eq!(image.load(NodeId(4)).replicas, 1);
        // The destination broker is fenced, so the replica moves to another one.
        fence(&mut image, 4);
        begin(&mut image, &[NodeId(4)].into());
        assert_eq!(image.load(NodeId(4)).replicas, 0);
        // Partitions that only the dead broker could lead stay there, but a new broker still gets replicas.
        fence(&mut image, 3);
        run(&mut image, Command::RegisterBroker(registration(5, None)));
        let before = image.load(NodeId(3)).replicas;
        assert!(before > 0);
        begin(&mut image, &[NodeId(3), NodeId(4)].into());
        copy(&mut image);
        settle(&mut image, 1);
        assert_eq!(image.load(NodeId(3)).replicas, before);
        assert!(image.load(NodeId(5)).replicas > 1);
    }

    #[test]
    fn a_move_that_waits_for_an_offline_broker_blocks_no_other_move() {
        let mut image = cluster_of(&[(1, None), (2, None), (3, None)]);
        make(&mut image, vec![topic("a", 9, 1)]);
        let none = BTreeSet::new();
        for new in [4, 5] {
            run(&mut image, Command::RegisterBroker(registration(new, None)));
            let steps = next(&image, &task(&image, &none, true).unwrap(), 1, &|_, _| 0);
            for command in steps.commands {
                run(&mut image, command);
            }
            assert_eq!(image.load(NodeId(new)).replicas, 1);
            // The broker will return, but nothing is copied until then.
            fence(&mut image, new);
        }
        assert_eq!(moving(&image), 2);
    }

    #[test]
    fn a_broker_that_observes_holds_no_replicas() {
        let mut image = cluster_of(&[(1, None), (2, None), (3, None)]);
        make(&mut image, vec![topic("a", 9, 2)]);
        let restarted = RegisterBroker {
            incarnation: Uuid::from_u128(4711),
            observes: Some(true),
            ..registration(3, None)
        };
        run(&mut image, Command::RegisterBroker(restarted));
        settle(&mut image, 4);
        make(&mut image, vec![topic("b", 9, 2)]);
        assert_eq!(image.load(NodeId(3)).replicas, 0);
        let decoded = MetadataImage::from_snapshot(&image.to_snapshot(), image.applied()).unwrap();
        assert!(decoded.broker(NodeId(3)).unwrap().observes);
    }

    #[test]
    fn a_broker_is_drained_even_where_nothing_moves_by_itself() {
        let mut image = cluster_of(&[(1, None), (2, None), (3, None)]);
        make(&mut image, vec![topic("a", 9, 2)]);
        let drain = |draining| {
            Command::MarkBrokers(MarkBrokers {
                ids: vec![NodeId(3)],
                draining: Some(draining),
                unsettled: None,
            })
        };
        run(&mut image, drain(true));
        let due = task(&image, &BTreeSet::new(), false).unwrap();
        assert_eq!(due.scope, Scope::Leaving);
        settle(&mut image, 4);
        assert_eq!(image.load(NodeId(3)).replicas, 0);
        make(&mut image, vec![topic("b", 9, 2)]);
        assert_eq!(
            image.load(NodeId(3)).replicas,
            0,
            "nothing new is placed there"
        );
        run(&mut image, drain(false));
        settle(&mut image, 4);
        assert_eq!(
            image.load(NodeId(3)).replicas,
            12,
            "it gets its share again"
        );
    }

    fn start_drain(image: &mut MetadataImage, id: i32) {
        let mark = MarkBrokers {
            ids: vec![NodeId(id)],
            draining: Some(true),
            unsettled: None,
        };
        run(image, Command::MarkBrokers(mark));
    }

    #[test]
    fn a_replaced_broker_leaves_the_leaders_evenly_spread() {
        for (drained, max_moves) in (1..=3).flat_map(|id| [1, 2, 5, 20].map(|n| (id, n))) {
            for is_new_broker_filled in [false, true] {
                let mut image = cluster_of(&[(1, None), (2, None), (3, None)]);
                make(&mut image, vec![topic("orders", 12, 3)]);
                run(&mut image, Command::RegisterBroker(registration(4, None)));
                if is_new_broker_filled {
                    settle(&mut image, max_moves);
                }
                start_drain(&mut image, drained);
                settle(&mut image, max_moves);
                let remaining = (1..=4).filter(|id| *id != drained);
                let leaders = remaining.map(|id| image.load(NodeId(id)).preferred_leaders);
                assert_eq!(
                    leaders.collect::<Vec<_>>(),
                    [4, 4, 4],
                    "broker {drained}, {max_moves} at once, filled: {is_new_broker_filled}"
                );
            }
        }
    }

    #[test]
    fn a_drain_spreads_only_the_leaderships_of_the_drained_broker() {
        for (brokers, replicas) in [(4, 1), (4, 2), (4, 3), (5, 2), (5, 3), (6, 3), (7, 4)] {
            let ids: Vec<_> = (1..=brokers).map(|id| (id, None)).collect();
            let mut image = cluster_of(&ids);
            make(&mut image, vec![topic("a", 60, replicas)]);
            let preferred = |image: &MetadataImage| -> Vec<NodeId> {
                let partitions = image.topic("a").unwrap().partitions();
                partitions.map(|(_, state)| state.replicas[0]).collect()
            };
            let before = preferred(&image);
            start_drain(&mut image, 1);
            settle(&mut image, 5);
            for (old, new) in before.into_iter().zip(preferred(&image)) {
                assert!(
                    old == new || old == NodeId(1),
                    "{old} was replaced by {new}"
                );
            }
            let leaders = (2..=brokers).map(|id| image.load(NodeId(id)).preferred_leaders);
            let leaders: Vec<u32> = leaders.collect();
            let difference = leaders.iter().max().unwrap() - leaders.iter().min().unwrap();
            assert!(difference <= 1, "{replicas} replicas: {leaders:?}");
        }
    }
}
