//! The record batches of one read. They are verified and decompressed one at a time, on the thread that visits them.

use std::ops::{ControlFlow, Range};

use bytes::Bytes;

use dohle_base::memory::{Purpose, budget};
use dohle_base::types::LeaderEpoch;
use dohle_lake::{Batches, Position, Result, TableError};
use dohle_log::AbortedTxn;
use dohle_protocol::record_batch::{self, BatchError, BatchHeader, Records, ensure_crc};
use dohle_rows::Record;

/// A decompressed batch may have this size, or a quarter of the memory budget if that is more.
const DECOMPRESSED_BYTES: usize = 64 << 20;

struct Batch {
    header: BatchHeader,
    data: Bytes,
    is_aborted: bool,
}

pub(super) struct LogBatches {
    partition: i32,
    start: Position,
    end: i64,
    batches: Vec<Batch>,
}

fn unreadable(partition: i32, offset: i64, error: &BatchError) -> TableError {
    TableError::invalid(format!(
        "cannot read the batch at offset {offset} of partition {partition}: {error}"
    ))
}

impl LogBatches {
    /// Offsets of which compaction has left no batch.
    pub(super) fn hole(partition: i32, start: Position, end: i64) -> Self {
        Self {
            partition,
            start,
            end,
            batches: Vec::new(),
        }
    }

    /// `data` may end with a part of a batch.
    pub(super) fn parse(
        partition: i32,
        start: Position,
        data: Bytes,
        aborted: &[AbortedTxn],
    ) -> Result<Self> {
        let mut parsed = Self::hole(partition, start, start.offset);
        for batch in record_batch::Batches::new(&data) {
            let (header, bytes) = match batch {
                Ok(batch) => batch,
                Err(_) if parsed.end > start.offset => break,
                Err(error) => return Err(unreadable(partition, parsed.end, &error)),
            };
            let includes = |transaction: &AbortedTxn| {
                transaction.producer_id == header.producer_id
                    && (transaction.first_offset..=transaction.last_offset)
                        .contains(&header.last_offset())
            };
            parsed.end = header.next_offset().0;
            parsed.batches.push(Batch {
                header,
                data: data.slice_ref(bytes),
                is_aborted: header.is_transactional() && aborted.iter().any(includes),
            });
        }
        Ok(parsed)
    }

    /// The batches that end after `offset`.
    fn after(&self, offset: i64) -> &[Batch] {
        let first = self
            .batches
            .partition_point(|batch| batch.header.last_offset().0 < offset);
        self.batches.get(first..).unwrap_or_default()
    }
}

impl Batches for LogBatches {
    fn visit(&self, from: i64, see: &mut dyn FnMut(&Record<'_>) -> ControlFlow<()>) -> Result<i64> {
        let limit = DECOMPRESSED_BYTES.max(budget().limit_bytes() / 4);
        for Batch {
            header,
            data,
            is_aborted,
        } in self.after(from)
        {
            let failed =
                |error: BatchError| unreadable(self.partition, header.base_offset.0, &error);
            ensure_crc(data).map_err(failed)?;
            if *is_aborted || header.is_control() || header.records_count == 0 {
                continue;
            }
            let records = Records::new(data, limit).map_err(failed)?;
            // The job's own lease covers ordinary batches.
            let bytes = records.decompressed_bytes();
            let _lease =
                (bytes > super::READ_BYTES).then(|| budget().charge(Purpose::Tables, bytes));
            let mut headers = Vec::new();
            for record in &records {
                let record = record.map_err(failed)?;
                if record.offset.0 < from {
                    continue;
                }
                headers.clear();
                headers.extend(record.headers.map(|header| (header.key, header.value)));
                let flow = see(&Record {
                    partition: self.partition,
                    offset: record.offset.0,
                    timestamp_ms: record.timestamp.0,
                    key: record.key,
                    value: record.value,
                    headers: &headers,
                });
                if flow.is_break() {
                    return Ok(record.offset.0);
                }
            }
        }
        Ok(self.end.max(from))
    }

    /// Returns -1 after a hole. A later epoch may have begun within the hole, and the last batch's epoch would then indicate a truncation.
    fn epoch_before(&self, offset: i64) -> Option<i32> {
        match self.after(offset - 1).first() {
            Some(batch) if batch.header.base_offset.0 < offset => Some(batch.header.leader_epoch.0),
            _ if offset == self.start.offset => self.start.epoch,
            _ => Some(LeaderEpoch::UNKNOWN.0),
        }
    }

    /// A compacted batch counts if it overlaps the offsets.
    fn has_holes(&self, offsets: Range<i64>) -> bool {
        let mut next = offsets.start;
        for Batch { header, .. } in self.after(offsets.start) {
            if next >= offsets.end
                || header.base_offset.0 > next
                || header.records_count <= header.last_offset_delta
            {
                break;
            }
            next = header.next_offset().0;
        }
        next < offsets.end.min(self.end)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dohle_base::types::{Offset, ProducerEpoch, ProducerId, TimestampMs};
    use dohle_protocol::compression::Compression;
    use dohle_protocol::record_batch::BatchBuilder;

    const START: Position = Position {
        offset: 1,
        epoch: Some(3),
        end: 0,
    };

    /// One producer's batches of two records at the offsets 0, 2 (aborted), 8 and 10 (incomplete).
    fn batches() -> LogBatches {
        let mut data = Vec::new();
        for base in [0, 2, 8, 10] {
            let mut builder = BatchBuilder::new(Offset(base), Compression::None)
                .leader_epoch(LeaderEpoch(3))
                .producer(ProducerId(7), ProducerEpoch(0), 0)
                .transactional(true);
            for _ in 0..2 {
                builder.append(TimestampMs(1), None, None, &[]);
            }
            data.extend_from_slice(&builder.build());
        }
        data.pop();
        let aborted = AbortedTxn {
            producer_id: ProducerId(7),
            first_offset: Offset(2),
            last_offset: Offset(4),
            last_stable_offset: Offset(5),
        };
        LogBatches::parse(0, START, data.into(), &[aborted]).unwrap()
    }

    #[test]
    fn only_committed_records_are_visited() {
        let mut seen = Vec::new();
        let end = batches().visit(1, &mut |record| {
            seen.push(record.offset);
            ControlFlow::Continue(())
        });
        assert_eq!((seen, end), (vec![1, 8, 9], Ok(10)));
        assert_eq!(batches().visit(2, &mut |_| ControlFlow::Break(())), Ok(8));
    }

    #[test]
    fn a_hole_is_passed_and_has_no_epoch() {
        let (batches, hole) = (batches(), LogBatches::hole(0, START, 5));
        assert_eq!(
            [4, 8, 9].map(|offset| batches.epoch_before(offset)),
            [3, -1, 3].map(Some)
        );
        assert_eq!(
            [1..4, 1..5, 8..10].map(|offsets| batches.has_holes(offsets)),
            [false, true, false]
        );
        assert_eq!(hole.visit(1, &mut |_| ControlFlow::Break(())), Ok(5));
        assert!(hole.has_holes(1..5));
    }
}
