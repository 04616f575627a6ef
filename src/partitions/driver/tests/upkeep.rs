//! Checks that periodic work, shutdown and startup leave idle logs alone, and still reach every log that needs them.

use std::path::Path;
use std::sync::Arc;

use crate::partition::Partition;
use crate::partitions::Partitions;
use crate::partitions::retention::delete_old_segments;
use crate::storage::maintenance::expire_producers;
use crate::storage::upkeep::Upkeep;
use dohle_base::config::{BrokerConfig, topic};
use dohle_base::disk::crash::{CrashOutcome, CrashStorage};
use dohle_base::disk::memory::MemStorage;
use dohle_base::disk::storage::Storage;
use dohle_base::fairness::{Pool, expire_idle};
use dohle_base::memory::{Budget, Purpose};
use dohle_base::types::{
    AppendOrigin, NodeId, Offset, PartitionId, ProducerEpoch, ProducerId, TimestampMs,
};
use dohle_controller::testing::{cluster_of, make, topic};
use dohle_controller::{MetadataDelta, MetadataImage};
use dohle_log::{
    CheckpointKind, FoundLog, LogConfig, LogManager, LogTask, MANY_LOGS, RecoveryProgress,
};
use dohle_protocol::compression::Compression;
use dohle_protocol::record_batch::BatchBuilder;

const NOW: TimestampMs = TimestampMs(1000);
const DAY_MS: i64 = 86_400_000;
const LOGS: usize = MANY_LOGS + 10;

fn image_of(partitions: usize) -> MetadataImage {
    let mut image = cluster_of(&[(1, None)]);
    make(&mut image, vec![topic("t", partitions as i32, 1)]);
    image
}

fn load(disk: Arc<dyn Storage>) -> (LogManager, Vec<FoundLog>) {
    let logs = LogManager::open(disk, vec!["/data".into()]).unwrap();
    let defaults = LogConfig::from(&topic::resolve(
        &BrokerConfig::default(),
        &Default::default(),
    ));
    let found = logs
        .load(&|_| defaults.clone(), 1, &RecoveryProgress::default())
        .unwrap();
    (logs, found)
}

fn start(disk: Arc<dyn Storage>, image: &MetadataImage) -> Partitions {
    let budget = Budget::new(1 << 30);
    start_within(&budget, &Pool::new(&budget), disk, image)
}

fn start_within(
    budget: &Budget,
    pool: &Pool,
    disk: Arc<dyn Storage>,
    image: &MetadataImage,
) -> Partitions {
    let (logs, found) = load(disk);
    let mut partitions = Partitions::new(NodeId(1), Arc::new(logs), found, 0);
    partitions.upkeep = Upkeep::new(budget, pool);
    partitions.apply(
        image,
        &MetadataDelta::whole(image),
        &BrokerConfig::default(),
        NOW,
    );
    partitions
}

/// Returns the record's offset, or `None` after a retriable error.
fn produce(partition: &Arc<Partition>, producer: i64, sequence: i32) -> Option<i64> {
    produce_as("producer-1", partition, producer, sequence)
}

fn produce_as(
    client_id: &str,
    partition: &Arc<Partition>,
    producer: i64,
    sequence: i32,
) -> Option<i64> {
    let client = dohle_base::fairness::Client {
        user: "u",
        client_id,
        host: [127, 0, 0, 1].into(),
    };
    let source = dohle_log::AppendSource {
        client: Some(client),
        ..AppendOrigin::Client.into()
    };
    let mut batch = BatchBuilder::new(Offset::ZERO, Compression::None).producer(
        ProducerId(producer),
        ProducerEpoch(0),
        sequence,
    );
    batch.append(NOW, None, Some(b"v"), &[]);
    let appended = partition.append(&batch.build(), source, false, NOW);
    partition.flush();
    Some(
        appended
            .inspect_err(|error| assert!(error.code().is_retriable()))
            .ok()?
            .info
            .first_offset
            .0,
    )
}

fn produce_to_all(partitions: &Partitions, sequence: i32) {
    for partition in partitions.all() {
        assert_eq!(produce(&partition, 1, sequence), Some(sequence.into()));
    }
}

fn maintain(partitions: &Partitions, now: TimestampMs) {
    delete_old_segments(partitions, now, |_| true);
    expire_producers(partitions, DAY_MS, now);
    for partition in partitions.due(LogTask::Compaction, now) {
        partition.review_compaction(now).unwrap();
    }
    for kind in CheckpointKind::ALL {
        partitions.checkpoint_changed(kind);
    }
}

#[test]
fn maintenance_visits_only_logs_that_have_changed_or_expired() {
    let disk = Arc::new(MemStorage::default());
    let partitions = start(disk.clone(), &image_of(LOGS));
    produce_to_all(&partitions, 0);
    maintain(&partitions, NOW);
    let [busy, idle] = [0, 1].map(|index| partitions.by_name("t", PartitionId(index)).unwrap());
    produce(&busy, 1, 1);
    busy.with_log(|log| log.delete_records_before(Offset(1)))
        .unwrap();
    std::thread::scope(|scope| {
        idle.with_log(|_| {
            let (done, is_done) = std::sync::mpsc::channel();
            let partitions = &partitions;
            scope.spawn(move || {
                maintain(partitions, NOW);
                done.send(())
            });
            is_done
                .recv_timeout(std::time::Duration::from_secs(60))
                .expect("maintenance waits for an idle partition's lock");
        })
    });

    let offsets_after_kill = || {
        let found = load(disk.clone())
            .1
            .into_iter()
            .find(|found| found.log.topic_partition().partition.0 == 0)
            .unwrap();
        (found.log.log_start_offset().0, found.high_watermark.0)
    };
    assert_eq!(offsets_after_kill(), (1, 2));
    // An earlier release ignores these files.
    for name in ["replication", "log-start"] {
        disk.remove_file(Path::new(&format!(
            "/data/{name}-offset-checkpoint.changes"
        )))
        .unwrap();
    }
    assert_eq!(offsets_after_kill(), (1, 1));

    maintain(&partitions, TimestampMs(2 * DAY_MS));
    assert_eq!(
        (idle.producers().unwrap().len(), idle.offsets().log_start.0),
        (0, 0)
    );
    maintain(&partitions, TimestampMs(8 * DAY_MS));
    assert_eq!(idle.offsets().size_bytes, 0);
}

#[test]
fn an_idle_log_is_reviewed_when_a_compaction_lag_elapses() {
    for (min_lag_ms, max_lag_ms, min_dirty_ratio) in [(500, i64::MAX, 0.5), (0, 500, 1.0)] {
        let partitions = start(Arc::new(MemStorage::default()), &image_of(1));
        produce_to_all(&partitions, 0);
        maintain(&partitions, NOW);
        partitions.all()[0].with_log(|log| {
            let mut config = log.config().clone();
            config.cleanup_policy.compact = true;
            config.compaction = dohle_log::CompactionConfig {
                min_dirty_ratio,
                min_lag_ms,
                max_lag_ms,
                delete_retention_ms: 0,
            };
            log.set_config(config);
            log.roll().unwrap();
        });
        let review = |now| {
            let partition = partitions
                .due(LogTask::Compaction, TimestampMs(now))
                .next()?;
            Some(
                partition
                    .review_compaction(TimestampMs(now))
                    .unwrap()?
                    .is_due(),
            )
        };
        assert_eq!(
            [1000, 1499, 1501, 1502].map(review),
            [Some(false), None, Some(true), Some(true)]
        );
    }
}

#[test]
fn a_clean_start_opens_no_log() {
    let (disk, image) = (CrashStorage::default(), image_of(LOGS));
    let partitions = start(Arc::new(disk.clone()), &image);
    for partition in partitions.all() {
        produce(&partition, 1, 0);
    }
    assert!(partitions.close_all().is_empty());
    CheckpointKind::ALL
        .into_iter()
        .for_each(|kind| partitions.checkpoint(kind));
    let store = &partitions.logs().stores()[0];
    partitions.write_summary(store);
    partitions.logs().mark_clean(store.dir(), None).unwrap();
    let without_summary = disk.after_crash(disk.steps(), CrashOutcome::Nothing);
    without_summary
        .remove_file(Path::new("/data/shutdown.summary"))
        .unwrap();

    let calls = disk.calls();
    let restored = start(Arc::new(disk.clone()), &image);
    maintain(&restored, NOW);
    assert!(disk.calls() - calls < 60, "{}", disk.calls() - calls);
    // A retry of the first batch is recognized.
    for partitions in [restored, start(Arc::new(without_summary), &image)] {
        produce_to_all(&partitions, 0);
        assert!(
            partitions
                .all()
                .iter()
                .all(|partition| partition.offsets().high_watermark.0 == 1)
        );
    }
}

#[test]
fn producer_state_stays_within_the_pool() {
    let budget = Budget::new(30_000);
    let pool = Pool::new(&budget);
    let partitions = start_within(
        &budget,
        &pool,
        Arc::new(MemStorage::default()),
        &image_of(1),
    );
    let partition = &partitions.all()[0];
    let admitted = (0..1000).map_while(|id| produce(partition, id, 0)).count();
    assert!((50..200).contains(&admitted), "{admitted}");
    assert!(produce(partition, 0, 1).is_some());
    assert_eq!(produce_as("producer-2", partition, 2000, 0), None);
    assert!(produce_as("shop", partition, 2001, 0).is_some());
    assert_eq!(
        pool.largest(Purpose::ProducerState)[0].client_id,
        "producer-*"
    );
    let expire = |now| {
        expire_idle(pool.level().excess_bytes(), 0, &mut |expires| {
            partitions.visit_idle_producers(now, expires)
        })
    };
    expire(NOW);
    assert_eq!(produce(partition, 1000, 0), None);
    expire(TimestampMs(DAY_MS / 24));
    let usage = budget.usage(Purpose::ProducerState);
    assert_eq!(
        (usage.used_bytes, usage.early_expiries),
        (0, admitted as u64 + 1)
    );
    assert_eq!(pool.level().used_bytes, 0);
    // A pipelined batch must not overtake the rejected one.
    assert_eq!(produce(partition, 1000, 1), None);
    assert!(produce(partition, 1000, 0).is_some());
    assert!(produce(partition, 1000, 1).is_some());
}

#[test]
fn a_log_that_has_grown_is_recovered_without_a_scan() {
    let (disk, image) = (CrashStorage::default(), image_of(1));
    let partitions = start(Arc::new(disk.clone()), &image);
    let batch = dohle_log::test_log::batch(1, 1, 20_000);
    for _ in 0..500 {
        partitions.all()[0]
            .append(&batch, AppendOrigin::Client, false, NOW)
            .unwrap();
    }
    partitions.checkpoint_changed(CheckpointKind::HighWatermark);
    let before = disk.calls();
    let (_logs, found) = load(Arc::new(disk.clone()));
    assert_eq!(found[0].log.log_end_offset(), Offset(500));
    assert!(disk.calls() - before < 250);
}
