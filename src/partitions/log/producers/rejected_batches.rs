//! Keeps a new producer's batch from overtaking an earlier one that was rejected. Pure.
//!
//! A log accepts any sequence from an unknown producer. If it stored a pipelined batch after rejecting the first, librdkafka would report both as
//! delivered, whichever retriable error the first had. A producer that may have a rejected batch can therefore start only at sequence 0, or with a retry,
//! because clients retry their oldest batch first.
//!
//! Invariant: forgetting never admits a batch. The range of rejected producer ids only grows, and losing the record of an attempt costs one more retry.
//! None of this is stored: a restart closes the connections, and clients then resend in order.

use std::collections::HashMap;
use std::ops::RangeInclusive;

use dohle_base::types::{PartitionId, ProducerEpoch, ProducerId, TimestampMs, TopicId};
use dohle_protocol::record_batch::BatchHeader;

/// Further attempts are not recorded until others end, so that the recorded ones can succeed.
const MAX_ATTEMPTS: usize = 4096;
/// After this time, the producer may have sent its retry to another leader.
const STALE_MS: u64 = 30_000;
/// Sequence numbers wrap at 2^31.
const HALF_OF_SEQUENCES: i32 = 1 << 30;

/// Why a batch of an unknown producer must be retried.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProducerRejection {
    MemoryFull,
    /// An earlier batch of the producer may have been rejected.
    MayOvertake,
}

/// A batch whose producer the log does not know.
#[derive(Debug, Clone, Copy)]
pub(crate) struct FirstBatch<'a> {
    pub partition: (TopicId, PartitionId),
    pub header: &'a BatchHeader,
    /// See `AppendSource::may_follow_rejection`.
    pub may_follow_rejection: bool,
}

/// The earliest rejected batch of a producer, unless it has sequence 0.
#[derive(Debug, Clone, Copy)]
struct Attempt {
    sequence: i32,
    at: TimestampMs,
}

impl Attempt {
    fn precedes(self, sequence: i32) -> bool {
        (1..HALF_OF_SEQUENCES).contains(&(sequence.wrapping_sub(self.sequence) & i32::MAX))
    }

    fn is_stale(self, now: TimestampMs) -> bool {
        self.at.0.abs_diff(now.0) > STALE_MS
    }
}

#[derive(Debug, Default)]
pub(crate) struct RejectedBatches {
    /// Contains every producer that was rejected for lack of memory.
    producers: Option<RangeInclusive<ProducerId>>,
    attempts: HashMap<((TopicId, PartitionId), ProducerId, ProducerEpoch), Attempt>,
    swept_at: Option<TimestampMs>,
}

impl RejectedBatches {
    pub(crate) fn admit(
        &mut self,
        batch: FirstBatch<'_>,
        is_full: bool,
        now: TimestampMs,
    ) -> Result<(), ProducerRejection> {
        let (id, sequence) = (batch.header.producer_id, batch.header.base_sequence);
        let key = (batch.partition, id, batch.header.producer_epoch);
        let previous = self.attempts.remove(&key);
        let was_rejected = self.producers.as_ref().is_some_and(|ids| ids.contains(&id));
        let may_overtake = sequence > 0
            && previous.map_or(was_rejected || batch.may_follow_rejection, |previous| {
                previous.precedes(sequence)
            });
        if !is_full && !may_overtake {
            return Ok(());
        }
        if sequence > 0 && self.make_room(now) {
            let earlier = previous.filter(|previous| may_overtake && !previous.is_stale(now));
            let attempt = earlier.unwrap_or(Attempt { sequence, at: now });
            self.attempts.insert(key, attempt);
        }
        if !is_full {
            return Err(ProducerRejection::MayOvertake);
        }
        let (first, last) = self.producers.take().unwrap_or(id..=id).into_inner();
        self.producers = Some(first.min(id)..=last.max(id));
        Err(ProducerRejection::MemoryFull)
    }

    /// Whether another attempt fits. Scans a full table at most once per second.
    fn make_room(&mut self, now: TimestampMs) -> bool {
        let is_due = self.swept_at.is_none_or(|at| at.0.abs_diff(now.0) >= 1000);
        if self.attempts.len() >= MAX_ATTEMPTS && is_due {
            self.attempts.retain(|_, attempt| !attempt.is_stale(now));
            self.swept_at = Some(now);
        }
        self.attempts.len() < MAX_ATTEMPTS
    }
}

#[cfg(test)]
mod tests {
    use super::ProducerRejection::{MayOvertake, MemoryFull};
    use super::*;
    use dohle_base::types::Offset;
    use dohle_protocol::compression::Compression;
    use dohle_protocol::record_batch::BatchBuilder;

    #[derive(Default)]
    struct Leader {
        rejected: RejectedBatches,
        is_full: bool,
        may_follow_rejection: bool,
        now: i64,
    }

    impl Leader {
        fn send(&mut self, id: i64, sequence: i32) -> Result<(), ProducerRejection> {
            let mut builder = BatchBuilder::new(Offset::ZERO, Compression::None).producer(
                ProducerId(id),
                ProducerEpoch(0),
                sequence,
            );
            builder.append(TimestampMs(0), None, None, &[]);
            let batch = FirstBatch {
                partition: (TopicId::ZERO, PartitionId(0)),
                header: &BatchHeader::parse(&builder.build()).unwrap(),
                may_follow_rejection: self.may_follow_rejection,
            };
            self.rejected
                .admit(batch, self.is_full, TimestampMs(self.now))
        }

        fn send_while_full(&mut self, ids: std::ops::Range<i64>, sequence: i32) {
            self.is_full = true;
            ids.for_each(|id| assert_eq!(self.send(id, sequence), Err(MemoryFull)));
            self.is_full = false;
        }
    }

    #[test]
    fn a_pipelined_batch_waits_for_the_rejected_one_however_much_happens_in_between() {
        for (first, second) in [(0, 1), (7, 8), (i32::MAX - 1, 3)] {
            for (others, delay_ms) in [(0, 0), (5000, 0), (0, 86_400_000), (5000, 86_400_000)] {
                let mut leader = Leader::default();
                leader.send_while_full(1..2, first);
                leader.now += delay_ms;
                leader.send_while_full(2..2 + others, first);
                assert_eq!(leader.send(1, second), Err(MayOvertake));
                assert_eq!(leader.send(1, second + 1), Err(MayOvertake));
                // The attempts of the others end.
                leader.now += 2 * STALE_MS as i64;
                assert_eq!(
                    leader.send(1, first).or_else(|_| leader.send(1, first)),
                    Ok(())
                );
            }
        }
    }

    #[test]
    fn a_producer_that_the_log_has_forgotten_retries_at_most_once() {
        let mut leader = Leader::default();
        leader.send_while_full(10..11, 0);
        leader.send_while_full(20..21, 0);
        assert_eq!([leader.send(9, 50), leader.send(15, 0)], [Ok(()); 2]);
        assert_eq!(leader.send(16, 50), Err(MayOvertake));
        leader.send_while_full(100..10_000, 0);
        assert_eq!(leader.send(16, 50), Ok(()));
    }

    #[test]
    fn a_producer_continues_after_another_leader_has_stored_its_retry() {
        let mut leader = Leader::default();
        leader.send_while_full(1..2, 5);
        leader.now += 2 * STALE_MS as i64;
        assert_eq!(
            [leader.send(1, 9), leader.send(1, 9)],
            [Err(MayOvertake), Ok(())]
        );
    }

    #[test]
    fn more_producers_than_attempts_all_get_in() {
        let mut leader = Leader {
            may_follow_rejection: true,
            ..Leader::default()
        };
        let mut waiting: Vec<i64> = (0..2 * MAX_ATTEMPTS as i64).collect();
        for remaining in [2 * MAX_ATTEMPTS, MAX_ATTEMPTS, 0] {
            waiting.retain(|id| leader.send(*id, 3).is_err());
            assert_eq!(waiting.len(), remaining);
        }
    }
}
