//! The state of a partition after each kind of event.

use super::*;
use crate::testing::{SETTINGS, cluster_of, commit, fence, lies_in, partition_of};

type Ids = &'static [i32];

/// Replicas, ISR and leader; the event; the expected ISR, ELR and leader, or `None` if nothing changes.
type Row<'a> = ((Ids, Ids, i32), Event<'a>, Option<(Ids, Ids, i32)>);

#[test]
fn events_move_leadership_only_among_complete_replicas() {
    use Event::{DirectoriesFailed, Emptied, Returned};
    let n = NodeId;
    let left = |id| Event::Left(n(id), &[]);
    let restarted = |id| Event::Restarted(n(id), PreviousIncarnation::default());
    let emptied = |id| Emptied(n(id), PreviousIncarnation::default());
    let lost_its_end = |id| {
        let past = PreviousIncarnation {
            durable_acks: Some(false),
            ..PreviousIncarnation::default()
        };
        Event::Restarted(n(id), past)
    };
    let lost_a_directory = |id| {
        let past = PreviousIncarnation {
            lost_directory: true,
            ..PreviousIncarnation::default()
        };
        Event::Restarted(n(id), past)
    };
    let both = [n(1), n(2)];
    let failed = [DirectoryId(uuid::Uuid::from_u128(1001))];
    // Brokers 1, 2, 3 are active; 4 is fenced.
    let table: &[Row] = &[
        // Followers leave the ISR, leaders hand over to the first in-sync replica.
        (
            (&[1, 2, 3], &[1, 2, 3], 1),
            left(2),
            Some((&[1, 3], &[], 1)),
        ),
        (
            (&[1, 2, 3], &[1, 2, 3], 1),
            left(1),
            Some((&[2, 3], &[], 2)),
        ),
        ((&[1, 2, 3], &[3, 1], 1), left(1), Some((&[3], &[], 3))),
        ((&[1, 2, 3], &[1, 3], 1), left(2), None),
        // The last in-sync replica stays eligible, but does not lead.
        ((&[1, 2], &[1], 1), left(1), Some((&[], &[1], -1))),
        // The only remaining ISR member is fenced.
        ((&[1, 4], &[1, 4], 1), left(1), Some((&[4], &[], -1))),
        // A broker that fails at the same time does not take over, and all of the failed brokers stay eligible.
        (
            (&[1, 2, 3], &[1, 2, 3], 1),
            Event::Left(n(1), &both),
            Some((&[2, 3], &[], 3)),
        ),
        (
            (&[1, 2, 3], &[1, 2], 1),
            Event::Left(n(1), &both),
            Some((&[], &[1, 2], -1)),
        ),
        // A restarted broker with all its records on disk stays in the ISR. If it was the leader, it leads in a new epoch.
        ((&[1], &[1], 1), restarted(1), Some((&[1], &[], 1))),
        ((&[1], &[1], -1), restarted(1), Some((&[1], &[], 1))),
        ((&[1, 2], &[1, 2], 1), restarted(1), Some((&[1, 2], &[], 1))),
        ((&[1, 2], &[1, 2], 1), restarted(2), None),
        ((&[1, 4], &[1, 4], 4), restarted(1), Some((&[1, 4], &[], 1))),
        // Unflushed records are lost.
        ((&[1], &[1], 1), lost_its_end(1), Some((&[1], &[], 1))),
        ((&[1, 2], &[1, 2], 1), lost_its_end(1), Some((&[2], &[], 2))),
        ((&[1, 2], &[1, 2], 1), lost_its_end(2), Some((&[1], &[], 1))),
        // A broker without an earlier registration does not lead if other replicas may have more records.
        ((&[1], &[1], 1), emptied(1), Some((&[1], &[], 1))),
        ((&[1, 2], &[1], 1), emptied(1), Some((&[], &[], -1))),
        ((&[1, 2], &[1, 2], 1), emptied(1), Some((&[2], &[], 2))),
        // A returning broker affects only leaderless partitions.
        ((&[2, 1], &[1], -1), Returned(n(1)), Some((&[1], &[], 1))),
        ((&[1, 2], &[1, 2], 2), Returned(n(1)), None),
        ((&[1, 4], &[4], -1), Returned(n(1)), None),
        // Broker 1's replica is in directory 1001. The directories of the other replicas are unknown.
        (
            (&[1, 2], &[1, 2], 1),
            DirectoriesFailed(n(1), &failed),
            Some((&[2], &[], 2)),
        ),
        (
            (&[1, 2], &[1, 2], 2),
            DirectoriesFailed(n(1), &failed),
            Some((&[2], &[], 2)),
        ),
        (
            (&[1], &[1], 1),
            DirectoriesFailed(n(1), &failed),
            Some((&[], &[1], -1)),
        ),
        ((&[1], &[1], 1), DirectoriesFailed(n(1), &[]), None),
        ((&[2, 1], &[2], 2), DirectoriesFailed(n(1), &failed), None),
        ((&[2], &[2], 2), DirectoriesFailed(n(2), &failed), None),
        // The broker restarts without one of its directories, which may have held the replica.
        ((&[1, 2], &[1, 2], 2), lost_a_directory(1), None),
        (
            (&[1, 2], &[1, 2], 2),
            lost_a_directory(2),
            Some((&[1], &[], 1)),
        ),
        ((&[2], &[2], 2), lost_a_directory(2), Some((&[2], &[], 2))),
    ];
    for (index, ((replicas, isr, leader), event, expected)) in table.iter().enumerate() {
        let mut image = cluster_of(&[(1, None), (2, None), (3, None), (4, None)]);
        fence(&mut image, 4);
        partition_of(&mut image, replicas, isr, *leader);
        let at = replicas.iter().position(|id| *id == 1);
        if let Some(at) = at.filter(|_| !matches!(event, Emptied(..))) {
            lies_in(&mut image, at, failed[0]);
        }
        let records = on_event(&image, *event, &SETTINGS);
        assert_eq!(
            records.len(),
            usize::from(expected.is_some()),
            "row {index}"
        );
        commit(&mut image, &records);
        if let Some((isr, elr, leader)) = expected {
            let state = image.partition("t", PartitionId(0)).unwrap();
            let ids = |list: &[NodeId]| list.iter().map(|node| node.0).collect::<Vec<_>>();
            let after = (ids(&state.isr), ids(state.elr()), state.leader.0);
            assert_eq!(after, (isr.to_vec(), elr.to_vec(), *leader), "row {index}");
        }
    }
}

#[test]
fn an_in_sync_replica_in_an_offline_directory_is_not_elected() {
    for (directory, leader) in [(DirectoryId::UNASSIGNED, 1), (DirectoryId::LOST, -1)] {
        let mut image = cluster_of(&[(1, None), (2, None)]);
        partition_of(&mut image, &[1, 2], &[1, 2], 2);
        lies_in(&mut image, 0, directory);
        let records = on_event(&image, Event::Left(NodeId(2), &[]), &SETTINGS);
        commit(&mut image, &records);
        let state = image.partition("t", PartitionId(0)).unwrap();
        assert_eq!(
            (state.leader, &*state.isr),
            (NodeId(leader), &[NodeId(1)][..])
        );
    }
}

#[test]
fn an_eligible_replica_leads_when_another_replicas_directory_is_offline() {
    use crate::testing::restarted;

    let directory = |id| DirectoryId(uuid::Uuid::from_u128(id));
    // Columns: the brokers fenced, in order, before 1 returns without its log; the expected ELR; the expected leader once 2 returns.
    let table: &[(Ids, Ids, i32)] = &[(&[2], &[2], 2), (&[2, 1], &[2], 2), (&[1], &[], 2)];
    for (fenced, eligible, leader) in table {
        let mut image = cluster_of(&[(1, None), (2, None)]);
        restarted(&mut image, 1, vec![directory(111), directory(112)]);
        partition_of(&mut image, &[1, 2], &[1, 2], 1);
        lies_in(&mut image, 0, directory(111));
        let minimum = Record::topic_config("t", MIN_INSYNC_REPLICAS, "2");
        commit(&mut image, &[minimum]);
        fenced.iter().for_each(|id| fence(&mut image, *id));
        restarted(&mut image, 1, vec![directory(112), directory(113)]);
        let state = |image: &MetadataImage| image.partition("t", PartitionId(0)).unwrap().clone();
        let ids = |list: &[NodeId]| list.iter().map(|node| node.0).collect::<Vec<_>>();
        assert_eq!(ids(state(&image).elr()), *eligible, "{fenced:?}");
        assert_eq!(ids(state(&image).emptied()), [1], "{fenced:?}");
        restarted(&mut image, 2, vec![directory(1002)]);
        assert_eq!(state(&image).leader.0, *leader, "{fenced:?}");
    }
}

#[test]
fn lowering_min_isr_removes_eligible_replicas() {
    use crate::command::{AlterConfigOp, Command, Reply};
    use crate::image::delta::ConfigResource;
    use crate::records::ConfigResourceType::{Broker, Topic};
    use crate::testing::{restarted, run};

    // Columns: the resource; whether the leader also fails before the minimum is lowered; the expected leader once 2 returns.
    for (kind, name, is_gone, leader) in [
        (Topic, "t", false, -1),
        (Broker, "", false, -1),
        (Topic, "t", true, 2),
    ] {
        let mut image = cluster_of(&[(1, None), (2, None), (3, None)]);
        partition_of(&mut image, &[1, 2, 3], &[1, 2, 3], 1);
        let set = |image: &mut MetadataImage, value: &str| {
            let op = AlterConfigOp::set(MIN_INSYNC_REPLICAS, value);
            let command = Command::alter_configs(ConfigResource::new(kind, name), vec![op]);
            let reply = run(image, command);
            assert_eq!(reply, Reply::AlterConfigs(vec![Ok(())]));
        };
        set(&mut image, "2");
        fence(&mut image, 3);
        fence(&mut image, 2);
        let state = |image: &MetadataImage| image.partition("t", PartitionId(0)).unwrap().clone();
        assert_eq!(**state(&image).elr(), [NodeId(2)]);
        if is_gone {
            fence(&mut image, 1);
        }
        // From here on the leader acknowledges alone.
        set(&mut image, "1");
        if !is_gone {
            assert!(state(&image).elr().is_empty());
            fence(&mut image, 1);
        }
        let directory = DirectoryId(uuid::Uuid::from_u128(1002));
        restarted(&mut image, 2, vec![directory]);
        let state = state(&image);
        assert_eq!(state.leader, NodeId(leader), "{kind:?} {is_gone}");
        let eligible: &[NodeId] = if is_gone { &[] } else { &[NodeId(1)] };
        assert_eq!(**state.elr(), *eligible, "{kind:?} {is_gone}");
    }
}

#[test]
fn an_unclean_leader_comes_as_soon_as_it_is_allowed() {
    use crate::command::{AlterConfigOp, Command};
    use crate::image::delta::ConfigResource;
    use crate::records::ConfigResourceType::{Broker, Topic};
    use crate::testing::run;

    for (kind, name) in [(Topic, "t"), (Broker, "")] {
        let mut image = cluster_of(&[(1, None), (2, None)]);
        partition_of(&mut image, &[1, 2], &[1], 1);
        fence(&mut image, 1);
        for (value, leader) in [("false", -1), ("true", 2)] {
            let op = AlterConfigOp::set(UNCLEAN, value);
            let command = Command::alter_configs(ConfigResource::new(kind, name), vec![op]);
            run(&mut image, command);
            let state = image.partition("t", PartitionId(0)).unwrap();
            assert_eq!(state.leader, NodeId(leader), "{kind:?} {value}");
        }
    }
}

#[test]
fn a_partition_waits_for_the_volume_of_its_last_complete_replica() {
    use crate::command::{Command, ElectLeaders, ElectionType};
    use crate::testing::{restarted, run};

    let volume = |id: u128| vec![DirectoryId(uuid::Uuid::from_u128(id))];
    let leader = |image: &MetadataImage| image.partition("t", PartitionId(0)).unwrap().leader.0;
    // Columns: replicas; ISR; the brokers that start with empty volumes, in order; the leader after an unclean election.
    let table: &[(Ids, Ids, Ids, i32)] = &[
        (&[1], &[1], &[1], 1),
        (&[1], &[1], &[1, 1], 1),
        (&[1, 2], &[1], &[1], 2),
        (&[2, 3, 1], &[2, 3, 1], &[2, 3, 1], 2),
    ];
    for ((replicas, isr, emptied, unclean), is_durable) in
        table.iter().flat_map(|row| [(row, true), (row, false)])
    {
        let case = format!("{replicas:?} {emptied:?} {is_durable}");
        let mut image = cluster_of(&[(1, None), (2, None), (3, None)]);
        partition_of(&mut image, replicas, isr, isr[0]);
        let durable = Record::topic_config("t", "durable.acks", is_durable.to_string());
        commit(&mut image, &[durable]);
        for (new, id) in (5000..).zip(*emptied) {
            restarted(&mut image, *id, volume(new));
        }
        assert_eq!(leader(&image), -1, "{case}");

        let mut returned = image.clone();
        restarted(&mut returned, 1, volume(1001));
        assert_eq!(leader(&returned), 1, "{case}");
        let state = returned.partition("t", PartitionId(0)).unwrap();
        assert_eq!(state.recovering, !is_durable, "{case}");

        let election = ElectLeaders {
            kind: ElectionType::Unclean,
            partitions: Some(vec![("t".to_owned(), PartitionId(0))]),
        };
        run(&mut image, Command::ElectLeaders(election));
        assert_eq!(leader(&image), *unclean, "{case}");
    }
}

#[test]
fn a_replica_on_a_replaced_disk_is_not_awaited_if_another_is_complete() {
    let mut image = cluster_of(&[(1, None), (2, None)]);
    partition_of(&mut image, &[1, 2], &[1, 2], 1);
    let new = DirectoryId(uuid::Uuid::from_u128(5000));
    crate::testing::restarted(&mut image, 1, vec![new]);
    let state = image.partition("t", PartitionId(0)).unwrap();
    assert_eq!(state.leader, NodeId(2));
    assert_eq!(**state.emptied(), [NodeId(1)]);
    assert!(state.directories().is_empty());
}
