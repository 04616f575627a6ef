//! The record batches of one read. They are verified and decompressed one at a time, on the thread that visits them.

use std::ops::{ControlFlow, Range};

use bytes::Bytes;
use parking_lot::Mutex;

use super::window::Window;
use dohle_base::memory::budget;
use dohle_base::types::LeaderEpoch;
use dohle_iceberg_logic::rows::Record;
use dohle_iceberg_logic::{Batches, Position, Result, TableError};
use dohle_log::AbortedTxn;
use dohle_protocol::record_batch::{self, BatchError, BatchHeader, ensure_crc};

/// A window, and therefore a decompressed record, may take an eighth of the memory budget within these limits.
const WINDOW_BYTES: (usize, usize) = (16 << 20, 256 << 20);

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
    window_bytes: usize,
    /// The window in which the last visit stopped. A job may stop at every record, to look up its schema.
    paused: Mutex<Option<Window>>,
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
            window_bytes: (budget().limit_bytes() / 8).clamp(WINDOW_BYTES.0, WINDOW_BYTES.1),
            paused: Mutex::new(None),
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
        let mut paused = self
            .paused
            .lock()
            .take()
            .filter(|window| window.start == from);
        for Batch {
            header,
            data,
            is_aborted,
        } in self.after(from)
        {
            let failed =
                |error: BatchError| unreadable(self.partition, header.base_offset.0, &error);
            if paused.is_none() {
                ensure_crc(data).map_err(failed)?;
            }
            if *is_aborted || header.is_control() || header.records_count == 0 {
                continue;
            }
            let mut start = from;
            while start < header.next_offset().0 {
                let mut window = match paused.take() {
                    Some(window) => window,
                    None => Window::read(header, data, start, self.window_bytes).map_err(failed)?,
                };
                if window
                    .visit(header, self.partition, see)
                    .map_err(failed)?
                    .is_break()
                {
                    start = window.start;
                    *self.paused.lock() = Some(window);
                    return Ok(start);
                }
                start = window.end;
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
    use super::super::window::MAX_HEADERS;
    use super::*;
    use dohle_base::types::{Offset, ProducerEpoch, ProducerId, TimestampMs};
    use dohle_protocol::compression::Compression;
    use dohle_protocol::record_batch::{BatchBuilder, Header};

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
    fn large_batches_are_read_in_parts_and_oversized_records_are_marked() {
        let sizes = [9, 0, 600, 600, 2000, 2000, 0, 1, 2000];
        for codec in Compression::ALL {
            let mut builder = BatchBuilder::new(Offset(0), codec);
            for size in sizes {
                let value = vec![7_u8; size];
                builder.append(TimestampMs(1), None, Some(value.as_slice()), &[]);
            }
            let data = Bytes::copy_from_slice(&builder.build());
            let mut batches = LogBatches::parse(0, START, data, &[]).unwrap();
            batches.window_bytes = 1000;
            let (mut from, mut seen) = (1, Vec::new());
            while from < 9 {
                let next = batches.visit(from, &mut |record| {
                    if record.offset > from {
                        return ControlFlow::Break(());
                    }
                    assert_eq!(record.omission.is_some(), record.value.is_none());
                    seen.push(record.value.map(<[u8]>::len));
                    ControlFlow::Continue(())
                });
                from = next.unwrap();
            }
            let expected =
                sizes.map(|size| (size < 1000 || codec == Compression::None).then_some(size));
            assert_eq!(seen, &expected[1..], "{codec:?}");
        }
    }

    #[test]
    fn excess_headers_are_omitted() {
        let headers = vec![
            Header {
                key: b"",
                value: None
            };
            MAX_HEADERS + 1
        ];
        let mut builder = BatchBuilder::new(Offset(1), Compression::None);
        builder.append(TimestampMs(1), None, None, &headers);
        let data = Bytes::copy_from_slice(&builder.build());
        let batches = LogBatches::parse(0, START, data, &[]).unwrap();
        let stopped = batches.visit(1, &mut |record| {
            assert!(record.omission.is_some() && record.headers.is_empty());
            ControlFlow::Break(())
        });
        assert_eq!(stopped, Ok(1));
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
