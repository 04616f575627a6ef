//! Tests how partitions behave as a node's disk fills up.

use std::path::Path;
use std::sync::Arc;

use super::*;
use crate::partition::{Partition, ProduceError};
use crate::testing::{ME, TestNode};
use dohle_base::disk::fault::{ENOSPC, FaultStorage, Op};
use dohle_base::disk::memory::MemStorage;
use dohle_base::disk::storage::Storage;
use dohle_base::error::ErrorCode;
use dohle_base::types::{AppendOrigin, LeaderEpoch, Offset, PartitionId};
use dohle_controller::testing::cluster_of;
use dohle_log::test_log::batch;

const SECOND: Duration = Duration::from_secs(1);

type Node = TestNode<Parts>;

struct Parts {
    disk: FaultStorage,
}

/// A node with a free space minimum of 1000 bytes, and a topic `t` with one partition.
fn node() -> Node {
    let disk = FaultStorage::new(Arc::new(MemStorage::default()));
    let mut node = TestNode::empty(Arc::new(disk.clone()), cluster_of(&[(1, None)]));
    node.set_option("log.dirs.min.free.bytes", "1000");
    node.create_topic("t", 1);
    node.with(Parts { disk })
}

impl Node {
    fn look(&self, usable: u64) -> Looked {
        self.parts.disk.set_space(100_000, usable);
        look(&self.partitions, &self.config.load(), SECOND)
    }

    fn partition(&self) -> Arc<Partition> {
        self.partitions.by_name("t", PartitionId(0)).unwrap()
    }

    fn append(&self, origin: AppendOrigin) -> Result<Offset, ProduceError> {
        let appended = self
            .partition()
            .append(&batch(1, 1, 10), origin, false, TimestampMs(1));
        appended.map(|appended| appended.info.first_offset)
    }

    fn files(&self) -> Vec<String> {
        let entries = self.parts.disk.list(Path::new("/a/t-0")).unwrap();
        entries.into_iter().map(|entry| entry.name).collect()
    }
}

#[test]
fn below_the_floor_producers_are_refused_and_then_coordinators_and_above_it_all_are_served() {
    let node = node();
    let (client, coordinator) = (AppendOrigin::Client, AppendOrigin::Coordinator);
    assert!(!node.look(1000).became_full);
    node.append(client).unwrap();
    assert!(node.look(999).became_full);
    let refused = node.append(client).unwrap_err();
    assert_eq!(refused.code(), ErrorCode::KafkaStorageError);
    assert_eq!(
        refused.to_string(),
        "The log directory of this partition is too full: 999 bytes are free, and the required minimum is 1000."
    );
    assert_eq!(node.append(coordinator).unwrap(), Offset(1));
    assert!(node.partitions.log_dirs().refuse_creation().is_none());
    assert!(!node.look(998).became_full, "it is so already");
    assert!(node.look(100).became_full);
    assert_eq!(
        node.append(coordinator).unwrap_err().code(),
        ErrorCode::KafkaStorageError
    );
    let refused = node.partitions.log_dirs().refuse_creation().unwrap();
    assert_eq!(refused.error, ErrorCode::KafkaStorageError);
    assert!(node.partition().is_online());
    node.look(1125);
    assert_eq!(node.append(client).unwrap(), Offset(2));
    assert_eq!(node.partitions.logs().dirs()[0].space().refusals(), 2);
}

#[test]
fn the_floor_is_changed_while_running() {
    let node = node();
    node.look(500);
    node.append(AppendOrigin::Client).unwrap_err();
    for (name, value) in [("bytes", "0"), ("percent", "-1")] {
        let name = format!("log.dirs.min.free.{name}");
        node.set_option(&name, value);
    }
    node.look(500);
    node.append(AppendOrigin::Client).unwrap();
    node.set_option("log.dirs.min.free.percent", "1");
    assert!(node.look(900).became_full);
}

#[test]
fn a_full_directory_frees_reclaimable_space_immediately() {
    let node = node();
    node.append(AppendOrigin::Client).unwrap();
    let partition = node.partition();
    partition.flush();
    let end = partition.offsets().log_end;
    partition
        .with_leader_log(LeaderEpoch::UNKNOWN, |view| {
            view.log.delete_records_before(end)
        })
        .unwrap()
        .unwrap();
    node.look(100_000);
    relieve(&node.partitions, TimestampMs(0));
    assert!(
        node.files()
            .iter()
            .any(|name| name == "00000000000000000000.log"),
        "there is room"
    );
    node.look(10);
    relieve(&node.partitions, TimestampMs(0));
    let left = node.files();
    assert!(
        left.iter().any(|name| name == "00000000000000000001.log"),
        "{left:?}"
    );
    assert!(
        !left
            .iter()
            .any(|name| name.starts_with("00000000000000000000.")),
        "{left:?}"
    );
    node.look(2000);
    assert_eq!(node.append(AppendOrigin::Client).unwrap(), end);
}

/// Another process fills the disk before the space check notices.
#[test]
fn a_write_that_finds_the_disk_full_is_refused_and_the_next_one_goes_through() {
    let node = node();
    node.append(AppendOrigin::Client).unwrap();
    node.parts.disk.room(7);
    let refused = node.append(AppendOrigin::Client).unwrap_err();
    assert_eq!(refused.code(), ErrorCode::KafkaStorageError);
    let ProduceError::Append(error) = refused else {
        panic!("{refused}");
    };
    assert!(error.client_message().unwrap().contains("full"));
    assert!(node.partition().is_online());
    node.parts.disk.heal();
    assert_eq!(node.append(AppendOrigin::Client).unwrap(), Offset(1));
}

/// A log's leader epochs are written before its first flush.
#[test]
fn a_flush_without_room_to_begin_is_tried_again_and_is_no_failure() {
    let node = node();
    node.append(AppendOrigin::Client).unwrap();
    node.parts.disk.fail("/a/t-0", Op::Open, ENOSPC);
    let partition = node.partition();
    partition.flush();
    assert!(partition.is_online());
    assert_eq!(partition.offsets().high_watermark, Offset::ZERO);
    node.parts.disk.heal();
    partition.flush();
    assert_eq!(partition.offsets().high_watermark, Offset(1));
}

/// Data that is only in the journal would be lost if the journal file were reused before the segment files are flushed.
#[test]
fn a_log_that_cannot_be_settled_does_not_pass_for_settled() {
    let node = node();
    node.append(AppendOrigin::Client).unwrap();
    let partition = node.partition();
    partition.flush();
    node.append(AppendOrigin::Client).unwrap();
    let places = node.partitions.log_dirs().places();
    let journaled = partition.begin_round(places[0].flusher.journal(), u32::MAX);
    let Some(crate::partition::FlushStep::Journal(part)) = journaled else {
        panic!("{journaled:?}");
    };
    partition.finish_journal(part.up_to);
    assert_eq!(partition.offsets().high_watermark, Offset(2));
    partition.become_led(ME, LeaderEpoch(1), ME);
    node.parts.disk.fail_times("/a/t-0", Op::Open, ENOSPC, 1);
    assert!(partition.begin_release().is_err() && partition.is_online());
    let work = partition.begin_release().unwrap().unwrap();
    assert_eq!(work.up_to.offset, Offset(2));
}

#[test]
fn a_sync_without_room_is_a_failure_all_the_same() {
    let node = node();
    node.append(AppendOrigin::Client).unwrap();
    node.parts.disk.fail("/a/t-0", Op::Sync, ENOSPC);
    node.partition().flush();
    assert!(!node.partition().is_online());
}
