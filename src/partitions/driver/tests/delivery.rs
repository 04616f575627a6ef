//! Tests what readers and cleanup see of a partition with `delivery.delay.ms`. The test plays the delivery task.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;

use super::read_committed::{fetch, partition, target};
use crate::delivery_queue::DeliveryQueue;
use crate::fetch::FetchParams;
use crate::partition::{Isolation, Partition, ReadRequest};
use dohle_base::types::{AppendOrigin, LeaderEpoch, Offset, TimestampMs};
use dohle_log::test_log::batch;
use dohle_log::test_txn::txn_marker;
use dohle_protocol::compression::Compression;
use dohle_protocol::record_batch::BatchBuilder;

const DELAY_MS: i64 = 100;

struct Delayed {
    partition: Arc<Partition>,
    queue: Arc<DeliveryQueue>,
}

impl Delayed {
    fn new(options: &[(&str, &str)]) -> Self {
        let delayed = Self {
            partition: partition(&[&[("durable.acks", "false")], options].concat()),
            queue: Arc::default(),
        };
        delayed.set(Some(DELAY_MS), 0);
        delayed
    }

    fn set(&self, delay_ms: Option<i64>, now: i64) {
        (self.partition).set_delivery_delay(delay_ms, &self.queue, TimestampMs(now));
    }

    fn write(&self, timestamp: i64) {
        let (batch, now) = (batch(timestamp, 1, 200), TimestampMs(1000));
        let appended = self
            .partition
            .append(&batch, AppendOrigin::Client, false, now);
        appended.unwrap();
    }

    /// Returns the visible end.
    fn advance_to(&self, now: i64) -> i64 {
        for partition in self.queue.take_due(TimestampMs(now)) {
            partition.release_due_records(TimestampMs(now));
        }
        self.partition.offsets().visible_end.0
    }

    /// The end of the records that a read returns, and the high watermark that it reports.
    fn read(&self, isolation: Isolation) -> (Option<i64>, i64) {
        let request = ReadRequest::new(Offset::ZERO, 1 << 20, isolation);
        let outcome = self.partition.read(request).unwrap();
        let end = outcome.slice.and_then(|slice| slice.next_offset);
        (end.map(|end| end.0), outcome.high_watermark.0)
    }
}

#[test]
fn only_replicas_read_pending_records() {
    let delayed = Delayed::new(&[]);
    for timestamp in [-1, 1000, 2000, 1000] {
        delayed.write(timestamp);
    }
    assert_eq!(delayed.read(Isolation::ReadUncommitted), (None, 0));
    for (now, end) in [(1099, 1), (1100, 2), (2099, 2), (2100, 4)] {
        assert_eq!(delayed.advance_to(now), end);
        assert_eq!(delayed.read(Isolation::ReadUncommitted), (Some(end), end));
        assert_eq!(delayed.read(Isolation::ReadCommitted), (Some(end), end));
        assert_eq!(delayed.read(Isolation::LogEnd), (Some(4), 4));
    }
    assert_eq!(delayed.queue.first_deadline(), None);
}

#[test]
fn unordered_timestamps_are_found_through_the_indexes_of_several_segments() {
    let delayed = Delayed::new(&[("index.interval.bytes", "600")]);
    let timestamps = Vec::from_iter((0..120).map(|at| 1000 + at * 3 + at * 37 % 50));
    for (at, timestamp) in timestamps.iter().enumerate() {
        delayed.write(*timestamp);
        if at % 50 == 49 {
            delayed.partition.roll_for_upload().unwrap();
        }
    }
    for now in (1090..1520).step_by(7) {
        let due = timestamps.iter().take_while(|at| **at + DELAY_MS <= now);
        let end = due.count() as i64;
        assert_eq!(delayed.advance_to(now), end, "at {now}");
        // A restarted replica derives the same end.
        delayed.set(None, now);
        delayed.set(Some(DELAY_MS), now);
        assert_eq!(delayed.partition.offsets().visible_end.0, end, "at {now}");
    }
}

#[test]
fn a_transaction_marker_delays_nothing() {
    let delayed = Delayed::new(&[]);
    let (marker, now) = (txn_marker(7, true, 1000), TimestampMs(1000));
    let appended = (delayed.partition).append(&marker, AppendOrigin::Coordinator, false, now);
    appended.unwrap();
    delayed.write(500);
    delayed.write(1000);
    assert_eq!(delayed.advance_to(1000), 2);
}

#[test]
fn retention_and_uploads_stop_at_the_first_pending_batch() {
    let delayed = Delayed::new(&[("retention.bytes", "0"), ("remote.storage.enable", "true")]);
    for timestamp in [1000, 2000, 1000] {
        delayed.write(timestamp);
        delayed.partition.roll_for_upload().unwrap();
    }
    let (partition, now) = (&delayed.partition, TimestampMs(1500));
    delayed.advance_to(now.0);
    let view = partition.tier_view(now).unwrap().unwrap();
    assert_eq!(view.last_stable_offset, Offset(1));
    partition.delete_old_segments(now).unwrap();
    assert_eq!(partition.offsets().log_start, Offset(1));
}

#[test]
fn a_table_stops_at_the_first_pending_batch() {
    let delayed = Delayed::new(&[]);
    for timestamp in [1000, 1000, 2000] {
        delayed.write(timestamp);
    }
    for (now, end) in [(2050, Offset(2)), (2100, Offset(3))] {
        delayed.advance_to(now);
        let table = (delayed.partition).table_view(Offset::ZERO, LeaderEpoch::UNKNOWN);
        assert_eq!(table.unwrap().readable.end, end);
    }
}

#[test]
fn a_pending_record_does_not_replace_a_visible_one() {
    for (now, end) in [(2050, Offset(2)), (2100, Offset(3))] {
        let delayed = Delayed::new(&[("cleanup.policy", "compact")]);
        let partition = &delayed.partition;
        for timestamp in [1000, 1000, 2000].map(TimestampMs) {
            let mut batch = BatchBuilder::new(Offset::ZERO, Compression::None);
            batch.append(timestamp, Some(b"key"), Some(b"value"), &[]);
            let appended = partition.append(&batch.build(), AppendOrigin::Client, false, timestamp);
            appended.unwrap();
            partition.roll_for_upload().unwrap();
        }
        // The cleaner reads only flushed segments.
        partition.flush();
        delayed.advance_to(now);
        let plan = partition.begin_cleaning(TimestampMs(now)).unwrap();
        assert_eq!(plan.unwrap().first_uncleanable(), end);
    }
}

#[test]
fn deleting_a_pending_batch_releases_the_next_ones() {
    let delayed = Delayed::new(&[]);
    delayed.write(900_000);
    delayed.write(1000);
    assert_eq!(delayed.advance_to(2000), 0);
    let deleted = (delayed.partition).with_log(|log| log.delete_records_before(Offset(1)));
    deleted.unwrap();
    assert_eq!(delayed.advance_to(2000), 2);
    delayed.write(900_000);
    assert!(delayed.queue.first_deadline().is_some());
    (delayed.partition).close(dohle_base::error::ErrorCode::UnknownTopicOrPartition);
    assert_eq!(delayed.queue.first_deadline(), None);
}

#[tokio::test(start_paused = true)]
async fn a_fetch_waits_until_its_record_is_due_even_beyond_the_visible_end() {
    for isolation in [Isolation::ReadUncommitted, Isolation::ReadCommitted] {
        let delayed = Delayed::new(&[]);
        delayed.write(1000);
        assert_eq!(delayed.advance_to(1100), 1);
        delayed.set(Some(500), 1100);
        assert_eq!(delayed.advance_to(1100), 0);
        let params = FetchParams {
            max_wait: Duration::from_secs(60),
            min_bytes: 1,
            max_bytes: 1 << 20,
            isolation,
            follower: None,
            any_replica: false,
        };
        let targets = [target(&delayed.partition, 1)];
        let mut waiting = pin!(fetch(&targets, params));
        assert!(waiting.as_mut().now_or_never().is_none());
        delayed.write(1000);
        assert_eq!(delayed.advance_to(1499), 0);
        assert!(waiting.as_mut().now_or_never().is_none());
        delayed.advance_to(1500);
        let outcome = waiting.now_or_never().unwrap().remove(0).unwrap();
        assert_eq!(outcome.slice.unwrap().first_offset, Offset(1));
    }
}
