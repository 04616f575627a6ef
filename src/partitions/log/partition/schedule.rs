//! Tells the background threads which logs need them, so that an idle log costs no CPU time. Also charges each log's state to the memory budget.
//!
//! Every change makes all of a log's periodic tasks due. A task stays due until its thread calls `reschedule`, which computes the next deadline from the log
//! alone. Work that has failed or is blocked is therefore retried in every pass.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

use super::append::AppendSource;
use super::partition_log::{PartitionLog, RecentBatch};
use crate::integrity::blocks::{BLOCK_BYTES, Block};
use crate::producers::memory_limit::PRODUCER_BYTES;
use crate::producers::rejected_batches::{FirstBatch, ProducerRejection, RejectedBatches};
use crate::segment::log_segment::LogSegment;
use dohle_base::fairness::{
    Change, Demand, Holder, Holding, IdleEntry, IdleVisitor, Pool, fingerprint,
};
use dohle_base::memory::{Budget, Lease, Purpose};
use dohle_base::types::{PartitionId, ProducerId, TimestampMs, TopicId};
use dohle_protocol::record_batch::BatchHeader;

pub(crate) const AT_ONCE: TimestampMs = TimestampMs(i64::MIN);
pub(crate) const NEVER: TimestampMs = TimestampMs(i64::MAX);
/// A log's paths, leader epochs, small allocations and entries in the schedule.
const LOG_HEAP_BYTES: usize = 1024;
/// A segment's file slots and verification state.
const SEGMENT_HEAP_BYTES: usize = 512;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LogTask {
    Checkpoint,
    DamageCheck,
    Retention,
    Compaction,
    /// The deadline is the oldest of the producers' last activities, so that it does not depend on `producer.id.expiration.ms`.
    ProducerExpiry,
    /// Due while the log needs recovery.
    Recovery,
}

impl LogTask {
    const ALL: [Self; 6] = [
        Self::Checkpoint,
        Self::DamageCheck,
        Self::Retention,
        Self::Compaction,
        Self::ProducerExpiry,
        Self::Recovery,
    ];
}

/// Partitions by their deadline and the number of their `Tracking`.
type Queue = BTreeMap<(TimestampMs, u64), (TopicId, PartitionId)>;

/// The deadlines of all logs of a node.
#[derive(Debug)]
pub struct LogSchedule {
    queues: [Mutex<Queue>; LogTask::ALL.len()],
    next_number: AtomicU64,
    budget: Budget,
    pool: Pool,
    rejected: Mutex<RejectedBatches>,
}

impl LogSchedule {
    pub fn new(budget: &Budget, pool: &Pool) -> Self {
        Self {
            queues: Default::default(),
            next_number: AtomicU64::new(0),
            budget: budget.clone(),
            pool: pool.clone(),
            rejected: Mutex::default(),
        }
    }

    pub fn budget(&self) -> &Budget {
        &self.budget
    }

    /// The partitions whose deadline for `task` is not after `now`.
    pub fn due(&self, task: LogTask, now: TimestampMs) -> Vec<(TopicId, PartitionId)> {
        self.queues.get(task as usize).map_or(Vec::new(), |queue| {
            queue
                .lock()
                .range(..=(now, u64::MAX))
                .map(|(_, partition)| *partition)
                .collect()
        })
    }
}

/// A log's entries in the schedule, and its memory leases.
#[derive(Debug)]
pub(crate) struct Tracking {
    schedule: Arc<LogSchedule>,
    number: u64,
    partition: (TopicId, PartitionId),
    deadlines: [TimestampMs; LogTask::ALL.len()],
    segments: Lease,
    indexes: Lease,
    producers: Lease,
    /// The new producer whose batch is being appended.
    admitted: Option<(ProducerId, Holder)>,
    /// The charge of the producers without a known client, which goes to the topic.
    without_client: Option<Holding>,
}

impl Tracking {
    fn set(&mut self, task: LogTask, deadline: TimestampMs) {
        if let Some(current) = self
            .deadlines
            .get_mut(task as usize)
            .filter(|current| **current != deadline)
            && let Some(queue) = self.schedule.queues.get(task as usize)
        {
            let mut queue = queue.lock();
            queue.remove(&(std::mem::replace(current, deadline), self.number));
            if deadline != NEVER {
                queue.insert((deadline, self.number), self.partition);
            }
        }
    }
}

impl Drop for Tracking {
    fn drop(&mut self) {
        for task in LogTask::ALL {
            self.set(task, NEVER);
        }
    }
}

impl PartitionLog {
    /// Adds the log to a schedule, until the log is deleted.
    pub fn track(&mut self, schedule: &Arc<LogSchedule>) {
        let lease = |purpose| schedule.budget.charge(purpose, 0);
        self.tracking = Some(Box::new(Tracking {
            schedule: Arc::clone(schedule),
            number: schedule.next_number.fetch_add(1, Ordering::Relaxed),
            partition: (self.topic_id(), self.topic_partition.partition),
            deadlines: LogTask::ALL.map(|_| NEVER),
            segments: lease(Purpose::Partitions),
            indexes: lease(Purpose::Indexes),
            producers: lease(Purpose::ProducerState),
            admitted: None,
            without_client: None,
        }));
        for task in LogTask::ALL {
            self.reschedule(task);
        }
        if self.are_producers_unknown() || !self.damage().is_empty() {
            self.on_changed();
        }
    }

    /// Adds a future replica to the schedule of the log that it replaces.
    pub(crate) fn track_like(&mut self, log: &Self) {
        if let Some(tracking) = &log.tracking {
            self.track(&tracking.schedule);
            self.on_changed();
        }
    }

    /// Records that `task` has seen the log's current state. For compaction, `review_compaction` finds a later deadline.
    pub fn reschedule(&mut self, task: LogTask) {
        let deadline = match task {
            LogTask::Compaction
                if self.config.cleanup_policy.compact && self.segments.len() > 1 =>
            {
                AT_ONCE
            }
            LogTask::Recovery if self.needs_recovery() => AT_ONCE,
            LogTask::ProducerExpiry if !self.is_expiry_stored() => AT_ONCE,
            LogTask::Checkpoint
            | LogTask::DamageCheck
            | LogTask::Compaction
            | LogTask::Recovery => NEVER,
            LogTask::Retention => self.retention_deadline(),
            LogTask::ProducerExpiry => self
                .producers
                .oldest_activity()
                .into_iter()
                .chain(self.verifications.oldest_timestamp())
                .min()
                .unwrap_or(NEVER),
        };
        self.set_deadline(task, deadline);
        self.charge_memory();
    }

    pub(crate) fn set_deadline(&mut self, task: LogTask, deadline: TimestampMs) {
        if let Some(tracking) = &mut self.tracking {
            tracking.set(task, deadline);
        }
    }

    /// Takes no lock if all tasks are already due and the log's memory use is unchanged.
    pub(crate) fn on_changed(&mut self) {
        for task in LogTask::ALL {
            if task != LogTask::Recovery {
                self.set_deadline(task, AT_ONCE);
            }
        }
        self.charge_memory();
    }

    /// Whether a small, young segment stays active although it is due. A tiny `segment.ms` could otherwise create more segments than the broker can load.
    pub(crate) fn postpones_roll(&self, segment_bytes: u64, active_ms: i64) -> bool {
        const MANY_SEGMENTS: usize = 32;
        const SMALL_BYTES: u64 = 16 << 20;
        const YOUNG_MS: i64 = 3_600_000;
        static WARNING: std::sync::Once = std::sync::Once::new();
        let is_short = |tracking: &Tracking| {
            let usage = tracking.schedule.budget.usage(Purpose::Partitions);
            usage.used_bytes > usage.share_bytes / 2
        };
        let postpones = self.segments.len() >= MANY_SEGMENTS
            && segment_bytes < SMALL_BYTES
            && active_ms < YOUNG_MS
            && self.tracking.as_deref().is_some_and(is_short);
        if postpones {
            WARNING.call_once(|| {
                dohle_base::warn!(partition = %self.topic_partition, "partitions and segments use half of the memory that other stored state leaves; small segments now roll only hourly. Raise segment.ms, or add memory");
            });
        }
        postpones
    }

    fn charge_memory(&mut self) {
        let blocks = (self.size_bytes() / u64::from(BLOCK_BYTES)) as usize;
        let Some(tracking) = &mut self.tracking else {
            return;
        };
        tracking.segments.resize(
            LOG_HEAP_BYTES
                + self.segments.capacity() * size_of::<LogSegment>()
                + self.segments.len() * SEGMENT_HEAP_BYTES
                + blocks * size_of::<Block>(),
        );
        let indexes = self.segments.last().and_then(LogSegment::indexes);
        tracking.indexes.resize(
            indexes.map_or(0, |indexes| {
                indexes.offsets.heap_bytes() + indexes.times.heap_bytes()
            }) + self.recent.capacity() * size_of::<RecentBatch>(),
        );
        let charge = |holder: &Holder, bytes, change| {
            tracking
                .schedule
                .pool
                .charge(holder, Purpose::ProducerState, bytes, change)
        };
        if let Some((id, holder)) = tracking
            .admitted
            .take_if(|(id, _)| self.producers.entry(*id).is_some())
        {
            self.producers
                .charge(id, || charge(&holder, PRODUCER_BYTES, Change::Requested));
        }
        match (
            &mut tracking.without_client,
            self.producers.len_without_client() * PRODUCER_BYTES,
        ) {
            (holding, 0) => *holding = None,
            (Some(holding), bytes) => holding.resize(bytes, Change::Loaded),
            (holding, bytes) => {
                *holding = Some(charge(
                    &Holder::new(None, &self.topic_partition.topic),
                    bytes,
                    Change::Loaded,
                ))
            }
        }
        tracking
            .producers
            .resize(self.producers.len() * PRODUCER_BYTES + self.verifications.heap_bytes());
    }

    /// Offers the producers that have been idle since `silent_since` for early expiry.
    pub fn visit_idle_producers(&mut self, silent_since: TimestampMs, expires: IdleVisitor<'_>) {
        let (name, before) = (
            fingerprint(&self.topic_partition.topic),
            self.producers.len(),
        );
        self.expire_producers_if(|last_used| {
            last_used <= silent_since
                && expires(IdleEntry {
                    name,
                    last_used,
                    bytes: PRODUCER_BYTES,
                })
        });
        self.verifications.expire(silent_since);
        if let Some(tracking) = &self.tracking {
            tracking
                .schedule
                .budget
                .on_expired_early(Purpose::ProducerState, before - self.producers.len());
        }
        self.reschedule(LogTask::ProducerExpiry);
    }

    /// Checks that the log may add the batch's producer. A new producer is charged to its client once its batch is appended.
    pub fn admit_producer(
        &mut self,
        batch: &[u8],
        source: AppendSource<'_>,
        now: TimestampMs,
    ) -> Result<(), ProducerRejection> {
        let Some(header) = BatchHeader::parse(batch)
            .ok()
            .filter(BatchHeader::has_producer_id)
        else {
            return Ok(());
        };
        let is_new = self.producers.entry(header.producer_id).is_none();
        let accepts_any_sequence = is_new || self.follows_only_marker(&header);
        let Some(tracking) = self.tracking.as_mut().filter(|_| accepts_any_sequence) else {
            return Ok(());
        };
        let holder = Holder::new(source.client, &self.topic_partition.topic);
        let demand = Demand {
            bytes: PRODUCER_BYTES,
            is_new: true,
        };
        let is_full = is_new && !tracking.schedule.pool.admits(&holder, demand);
        let batch = FirstBatch {
            partition: tracking.partition,
            header: &header,
            may_follow_rejection: source.may_follow_rejection,
        };
        let admitted = tracking.schedule.rejected.lock().admit(batch, is_full, now);
        tracking.admitted = (is_new && admitted.is_ok()).then_some((header.producer_id, holder));
        admitted
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{LogConfig, test_log};
    use dohle_base::disk::memory::MemStorage;
    use dohle_base::disk::storage::Storage;
    use dohle_base::types::{AppendOrigin, LeaderEpoch, Offset};
    use dohle_protocol::compression::Compression;
    use dohle_protocol::record_batch::BatchBuilder;

    #[test]
    fn small_segments_stop_multiplying_while_memory_is_short() {
        for (budget_bytes, expected) in [(1 << 30, 50), (1, 32)] {
            let storage: Arc<dyn Storage> = Arc::new(MemStorage::default());
            let config = LogConfig {
                segment_ms: 1,
                segment_bytes: 1 << 20,
                ..test_log::config()
            };
            let mut log = test_log::log(&storage, config);
            let budget = Budget::new(budget_bytes);
            log.track(&Arc::new(LogSchedule::new(&budget, &Pool::new(&budget))));
            for time in 1..=50 {
                let mut batch = BatchBuilder::new(Offset::ZERO, Compression::None);
                // A backfill: the timestamps are days apart, but the appends are not.
                batch.append(TimestampMs(time * 86_400_000), None, Some(b"v"), &[]);
                let now = TimestampMs((1 << 40) + time);
                log.append_as_leader(&batch.build(), LeaderEpoch(0), AppendOrigin::Client, now)
                    .unwrap();
            }
            assert_eq!(log.segment_count(), expected);
        }
    }
}
