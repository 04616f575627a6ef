use std::path::Path;

use tokio::sync::Notify;

use super::*;
use crate::partition::following::FromLeader;
use crate::partition::{Isolation, ReadRequest};
use crate::testing::{ME, NOW, TestNode};
use dohle_base::disk::fault::{EMFILE, ENOSPC, FaultStorage, Op};
use dohle_base::disk::memory::MemStorage;
use dohle_base::disk::storage::Storage;
use dohle_base::types::{AppendOrigin, LeaderEpoch, NodeId, PartitionId};
use dohle_controller::PartitionState;
use dohle_controller::testing::cluster_of;
use dohle_log::test_log::{all_batches, batch};
use dohle_partition_logic::diverging::LeadersEpoch;

const OTHER: NodeId = NodeId(2);

/// A leader with three flushed segments of one record each, and an empty active segment.
fn leader() -> (FaultStorage, TestNode, Arc<Partition>) {
    let disk = FaultStorage::new(Arc::new(MemStorage::default()));
    let mut node = TestNode::empty(Arc::new(disk.clone()), cluster_of(&[(1, None)]));
    node.create_topic("t", 1);
    let partition = node.partitions.by_name("t", PartitionId(0)).unwrap();
    for _ in 0..3 {
        append(&partition).unwrap();
        partition.with_log(|log| log.roll()).unwrap();
    }
    partition.flush();
    (disk, node, partition)
}

fn append(partition: &Arc<Partition>) -> Result<Offset, ErrorCode> {
    let appended = partition.append(&batch(1, 1, 10), AppendOrigin::Client, false, NOW);
    appended
        .map(|appended| appended.info.first_offset)
        .map_err(|error| error.code())
}

fn set_leader(partition: &Arc<Partition>, leader: NodeId) {
    let replicas = || [ME.0, OTHER.0].into();
    let state = PartitionState::new(replicas(), replicas(), leader, LeaderEpoch(5));
    partition.on_metadata(&state, ME, &Arc::default());
}

#[test]
fn leader_serves_again_after_a_failed_deletion() {
    let (disk, node, partition) = leader();
    partition
        .with_log(|log| log.delete_records_before(Offset(2)))
        .unwrap();
    disk.fail("/a/t-0/00000000000000000001.log", Op::Rename, ENOSPC);
    partition.delete_old_segments(NOW).unwrap_err();
    let read = || {
        partition.read(ReadRequest::new(
            Offset(2),
            1000,
            Isolation::ReadUncommitted,
        ))
    };
    assert_eq!(read().unwrap_err(), ErrorCode::KafkaStorageError);
    assert_eq!(append(&partition), Err(ErrorCode::KafkaStorageError));

    disk.fail("/a", Op::List, EMFILE);
    node.partitions.recover_logs();
    assert!(partition.is_online() && read().is_err());
    disk.heal();
    node.partitions.recover_logs();
    assert_eq!(read().unwrap().slice.unwrap().first_offset, Offset(2));
    assert_eq!(append(&partition), Ok(Offset(3)));
    assert_eq!(partition.offsets().log_start, Offset(2));
    assert!(!partition.has_loss());
}

#[test]
fn follower_continues_after_a_failed_truncation() {
    let (disk, node, partition) = leader();
    let old_epoch = partition.leader_epoch().unwrap();
    set_leader(&partition, OTHER);
    let (epoch, mut records) = (LeaderEpoch(5), batch(1, 1, 10));
    records[..8].copy_from_slice(&3i64.to_be_bytes());
    records[12..16].copy_from_slice(&old_epoch.0.to_be_bytes());
    let sent = FromLeader {
        leader_epoch: epoch,
        records: &records,
        high_watermark: Offset(3),
        log_start: Offset::ZERO,
    };
    partition.append_fetched(sent, None, NOW).unwrap();
    disk.fail("/a", Op::List, EMFILE);
    let leaders = LeadersEpoch {
        epoch: old_epoch,
        end: Offset(3),
    };
    partition.truncate_to_leader(epoch, leaders).unwrap_err();
    disk.heal();
    partition.append_fetched(sent, None, NOW).unwrap_err();
    // Without a result, the fetcher would stop following.
    assert!(
        partition
            .flush_progress(epoch, &Arc::new(Notify::new()))
            .is_some()
    );

    node.partitions.recover_logs();
    let (position, _) = partition
        .append_fetched(sent, Some(Offset(3)), NOW)
        .unwrap();
    assert_eq!(position.offset, Offset(4));
    assert_eq!(partition.with_log(|log| all_batches(log, 0).len()), 4);
    assert!(!partition.has_loss());
}

#[test]
fn replica_that_recovers_fewer_records_reports_a_loss() {
    for leader_id in [ME, OTHER] {
        let (disk, node, partition) = leader();
        set_leader(&partition, leader_id);
        partition.with_log(|log| log.require_recovery());
        for file in disk.list(Path::new("/a/t-0")).unwrap() {
            disk.remove_file(&Path::new("/a/t-0").join(file.name))
                .unwrap();
        }
        node.partitions.recover_logs();
        assert!(partition.has_loss());
        assert_eq!(append(&partition), Err(ErrorCode::NotLeaderOrFollower));
    }
}

#[test]
fn leader_resigns_while_its_log_cannot_be_recovered() {
    let (disk, node, partition) = leader();
    set_leader(&partition, ME);
    partition.with_log(|log| log.require_recovery());
    disk.fail("/a", Op::List, EMFILE);
    node.partitions.recover_logs();
    assert!(partition.propose_isr(|_| true).unwrap().lacks.is_some());
}
