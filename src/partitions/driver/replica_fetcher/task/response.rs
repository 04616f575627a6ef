//! The part of a fetcher task that applies a fetch response.
//!
//! The records of a large response are appended only after the next fetch has been sent, so that the leader and the network work meanwhile. That fetch
//! starts after these records, and lists their partitions as unflushed, so it acknowledges none of them.

use std::sync::Arc;

use super::Task;
use crate::partition::Partition;
use crate::partition::following::{FollowError, FromLeader};
use dohle_base::error::ErrorCode;
use dohle_base::types::{LeaderEpoch, Offset, PartitionId, TopicId};
use dohle_host::{long_work, monotonic_clock, wall_clock};
use dohle_partition_logic::diverging::LeadersEpoch;
use dohle_partition_logic::fetcher::{FollowedPartition, Position};
use dohle_partition_logic::quota::Side;
use dohle_protocol::messages::FetchResponse;
use dohle_protocol::messages::fetch_response::PartitionData;

/// The follow-up work from one response.
#[derive(Default)]
struct Work {
    /// Records may wait for the next fetch.
    may_postpone: bool,
    diverging: Vec<(Arc<Partition>, LeaderEpoch, LeadersEpoch)>,
    out_of_range: Vec<Arc<Partition>>,
    begins_within: Vec<BeginsWithin>,
}

/// A log that restarts at `offset`, and its first data. Either the leader's log starts inside a batch, or an observer's copy is stale.
pub(super) struct BeginsWithin {
    pub partition: Arc<Partition>,
    pub offset: Offset,
    pub leader_epoch: LeaderEpoch,
    pub data: PartitionData,
}

/// Records that continue a log, and are not appended yet.
pub(super) struct Received {
    partition: Arc<Partition>,
    requested: Position,
    /// The position that the append will reach.
    expected: Position,
    data: PartitionData,
}

impl Task {
    pub(super) async fn take_answer(&mut self, answer: FetchResponse) {
        if answer.error_code != 0 {
            // The leader no longer has the fetch session.
            self.fetcher.begin_again();
            return;
        }
        self.fetcher.answered(answer.session_id);
        // A task serves one log directory.
        if let Some(partition) = self.partitions.values().next() {
            self.pipeline.set_flush_time(partition.flush_time());
        }
        let topics = answer.responses;
        let all = topics.iter().flat_map(|topic| &topic.partitions);
        let bytes = all
            .flat_map(|data| &data.records)
            .map(|records| records.len());
        let mut work = Work {
            // A leader takes an observer's fetch offset for its log end.
            may_postpone: self.pipeline.may_fetch_ahead(bytes.sum())
                && !self.parts.partitions.is_observer(),
            ..Work::default()
        };
        let partitions = topics.iter().map(|topic| topic.partitions.len()).sum();
        long_work::for_partitions(partitions, || {
            for topic in topics {
                let id = TopicId(topic.topic_id);
                for data in topic.partitions {
                    let key = (id, PartitionId(data.partition_index));
                    if let Some(partition) = self.partitions.get(&key).cloned() {
                        self.take_partition(key, partition, data, &mut work);
                    }
                }
            }
        });
        if work.begins_within.len() + work.diverging.len() + work.out_of_range.len() > 0 {
            self.append_received();
        }
        if !work.begins_within.is_empty() {
            self.begin_within(work.begins_within).await;
        }
        if !work.diverging.is_empty() {
            self.truncate(work.diverging).await;
        }
        if !work.out_of_range.is_empty() {
            self.start_again(work.out_of_range).await;
        }
    }

    fn take_partition(
        &mut self,
        key: FollowedPartition,
        partition: Arc<Partition>,
        mut data: PartitionData,
        work: &mut Work,
    ) {
        let Some(requested) = self.fetcher.requested_position(key) else {
            return;
        };
        if self.realign(key, &partition) {
            return;
        }
        match ErrorCode::from_code(data.error_code) {
            Some(ErrorCode::None) => {}
            Some(ErrorCode::OffsetOutOfRange | ErrorCode::OffsetMovedToTieredStorage) => {
                work.out_of_range.push(partition);
                return;
            }
            code => {
                dohle_base::debug!(%partition, leader = self.id.0.0, ?code, "leader returned a fetch error");
                self.fetcher.refused(key, monotonic_clock());
                return;
            }
        }
        if data.diverging_epoch.end_offset >= 0 {
            let leaders = LeadersEpoch {
                epoch: LeaderEpoch(data.diverging_epoch.epoch),
                end: Offset(data.diverging_epoch.end_offset),
            };
            work.diverging
                .push((partition, requested.leader_epoch, leaders));
            return;
        }
        if let Some(resolver) = self.parts.partitions.stub_resolver().get() {
            data.records = data
                .records
                .map(|records| resolver.restore_batches(records));
        }
        let sent = from_leader(&data, requested.leader_epoch);
        if !sent.records.is_empty() {
            let (throttled, bytes) = (partition.throttled(), sent.records.len());
            self.parts.quotas.record(Side::Follower, throttled, bytes);
        }
        if self.parts.partitions.is_observer() && partition.is_stale_copy(sent) {
            dohle_base::info!(%partition, "the leader compacted records while this observer broker was not fetching; copying the partition again");
            work.begins_within.push(BeginsWithin {
                partition,
                offset: sent.log_start,
                leader_epoch: requested.leader_epoch,
                data: data.with_records(None),
            });
            return;
        }
        if work.may_postpone
            && !self.fetcher.is_retrying(key)
            && let Some(expected) = requested.after(sent.records)
        {
            return self.received.push(Received {
                partition,
                requested,
                expected,
                data,
            });
        }
        match self.append(&partition, requested, &data) {
            Ok(()) => {}
            Err(FollowError::BeginsWithin(offset)) => work.begins_within.push(BeginsWithin {
                partition,
                offset,
                leader_epoch: requested.leader_epoch,
                data,
            }),
            Err(error) => self.on_append_failed(&partition, &error),
        }
    }

    fn append(
        &mut self,
        partition: &Arc<Partition>,
        requested: Position,
        data: &PartitionData,
    ) -> Result<(), FollowError> {
        let key = (partition.topic_id, partition.index);
        let sent = from_leader(data, requested.leader_epoch);
        let (position, _) = partition.append_fetched(sent, Some(requested.offset), wall_clock())?;
        self.fetcher.heard(key, sent.high_watermark);
        self.advance(key, position, sent.records.len());
        Ok(())
    }

    fn on_append_failed(&mut self, partition: &Arc<Partition>, error: &FollowError) {
        match error {
            // The disk is too full for the records, or this task will receive the partition's new state shortly.
            FollowError::Stale => self.unstored_starts.check(partition),
            error => {
                dohle_base::warn!(%partition, leader = self.id.0.0, %error, "failed to append records from the leader; fetching them again");
            }
        }
        let key = (partition.topic_id, partition.index);
        self.fetcher.refused(key, monotonic_clock());
    }

    /// Makes the next fetch start after the received records. `append_received` must follow before the pipeline is refreshed again.
    pub(super) fn announce_received(&mut self) {
        for received in &self.received {
            let key = (received.partition.topic_id, received.partition.index);
            let (start, end) = (received.requested.offset, received.expected);
            if self.fetcher.move_ahead(key, start, end) {
                let bytes = received
                    .data
                    .records
                    .as_ref()
                    .map_or(0, |records| records.len());
                self.pipeline.track_ahead(key, start, end, bytes);
            }
        }
    }

    /// Returns whether there were any records.
    pub(super) fn append_received(&mut self) -> bool {
        if self.received.is_empty() {
            return false;
        }
        let all = std::mem::take(&mut self.received);
        long_work::for_partitions(all.len(), || {
            for Received {
                partition,
                requested,
                data,
                ..
            } in all
            {
                if let Err(error) = self.append(&partition, requested, &data) {
                    let key = (partition.topic_id, partition.index);
                    match partition.position() {
                        Some(position) => self.advance(key, position, 0),
                        None => _ = self.realign(key, &partition),
                    }
                    self.on_append_failed(&partition, &error);
                }
            }
        });
        true
    }
}

pub(super) fn from_leader(data: &PartitionData, leader_epoch: LeaderEpoch) -> FromLeader<'_> {
    FromLeader {
        leader_epoch,
        records: data.records.as_deref().unwrap_or_default(),
        high_watermark: Offset(data.high_watermark),
        log_start: Offset(data.log_start_offset),
    }
}
