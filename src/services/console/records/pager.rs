//! Selects one page of records from several partitions, in either direction. Performs no I/O.
//!
//! A page covers one contiguous range of offsets in each partition and contains every matching record in those ranges. Adjacent pages therefore have
//! no gaps and no duplicates, even if timestamps are out of order or reading stops early. Timestamps only decide how the partitions are interleaved.
//! When paging backward, a record ranks as high as the earlier records of its partition, because it was written after them. Otherwise one old
//! timestamp would hold back its whole partition.
//!
//! Logs can only be read forwards, so the pager requests ranges of offsets, called windows. The windows grow as long as they yield little data, so
//! that the pager quickly gets past compacted ranges, transaction markers and records that do not match.

use std::collections::{BTreeMap, BinaryHeap, VecDeque};
use std::ops::{ControlFlow, Range};

use crate::records::record::StoredRecord;
use dohle_base::cold::{ColdSort, CollectMap};

const MAX_WINDOWS: usize = 256;
/// A window that has fetched more than this stops growing, because an interrupted window may have to be discarded.
const LARGE_WINDOW_BYTES: usize = 2 << 20;
const GROWTH: i64 = 4;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Direction {
    Older,
    Newer,
}

impl Direction {
    /// Records of a higher rank come first.
    fn rank(self, timestamp: i64) -> i64 {
        match self {
            Self::Older => timestamp,
            Self::Newer => !timestamp,
        }
    }
}

/// A range of one partition that is being read, and its matching records.
#[derive(Debug)]
pub(crate) struct Window {
    /// Shrinks if there are more matches than the window can hold.
    pub(crate) range: Range<i64>,
    /// The next offset to read.
    pub(crate) next: i64,
    pub(crate) fetched_bytes: usize,
    direction: Direction,
    max_count: usize,
    max_bytes: usize,
    matches: VecDeque<StoredRecord>,
    bytes: usize,
    /// The timestamp of the window's last record in the direction of paging.
    edge: Option<i64>,
}

impl Window {
    pub(crate) fn is_finished(&self) -> bool {
        self.next >= self.range.end
    }

    /// Call for every record in the range, whether or not it matches.
    pub(crate) fn observe(&mut self, timestamp: i64) {
        if self.direction == Direction::Newer || self.edge.is_none() {
            self.edge = Some(timestamp);
        }
    }

    pub(crate) fn keep(&mut self, record: StoredRecord) -> ControlFlow<()> {
        let next = record.offset + 1;
        self.bytes += record.size();
        self.matches.push_back(record);
        if self.direction == Direction::Newer {
            if self.matches.len() < self.max_count && self.bytes < self.max_bytes {
                return ControlFlow::Continue(());
            }
            self.range.end = next;
            return ControlFlow::Break(());
        }
        while self.matches.len() > 1
            && (self.matches.len() > self.max_count || self.bytes > self.max_bytes)
            && let Some(dropped) = self.matches.pop_front()
        {
            self.bytes -= dropped.size();
            self.range.start = dropped.offset + 1;
            self.edge = Some(dropped.timestamp);
        }
        ControlFlow::Continue(())
    }
}

/// The pager's progress in one partition.
#[derive(Debug)]
struct Lane {
    /// The offsets that the page may cover.
    span: Range<i64>,
    /// The offsets that the page covers so far.
    covered: Range<i64>,
    /// The matching records, in the direction of reading, with their ranks.
    records: VecDeque<(i64, StoredRecord)>,
    /// The partition's next match does not fit on the page.
    is_closed: bool,
    edge: Option<i64>,
    width: i64,
    windows_read: usize,
}

#[derive(Debug)]
pub(crate) struct Pager {
    direction: Direction,
    count: usize,
    /// Limits the records of the page, and those of one round of windows. Each window can still hold one record of any size.
    max_bytes: usize,
    max_windows: usize,
    lanes: BTreeMap<i32, Lane>,
    /// The partition of each record on the page.
    order: Vec<i32>,
    /// The rank of the last record, once the page is full.
    cutoff: Option<i64>,
}

impl Pager {
    /// `first_width` is the number of offsets in each partition's first window.
    pub(crate) fn new(
        direction: Direction,
        count: usize,
        max_bytes: usize,
        first_width: i64,
        spans: &BTreeMap<i32, Range<i64>>,
    ) -> Self {
        let lanes = spans.iter().map(|(partition, span)| {
            let origin = match direction {
                Direction::Older => span.end,
                Direction::Newer => span.start,
            };
            let lane = Lane {
                span: span.clone(),
                covered: origin..origin,
                records: VecDeque::new(),
                is_closed: false,
                edge: None,
                width: first_width.max(1),
                windows_read: 0,
            };
            (*partition, lane)
        });
        Self {
            direction,
            count,
            max_bytes,
            max_windows: MAX_WINDOWS,
            lanes: lanes.collect_map(),
            order: Vec::new(),
            cutoff: None,
        }
    }

    fn can_contribute(&self, lane: &Lane) -> bool {
        let is_past_cutoff = match (lane.edge, self.cutoff) {
            (Some(edge), Some(cutoff)) => self.direction.rank(edge) <= cutoff,
            _ => false,
        };
        !lane.is_closed && lane.covered != lane.span && !is_past_cutoff
    }

    /// The windows to read next, by partition. Empty when the page is complete.
    pub(crate) fn windows(&self) -> BTreeMap<i32, Window> {
        let lanes = self.lanes.iter();
        let mut open: Vec<(&i32, &Lane)> =
            lanes.filter(|entry| self.can_contribute(entry.1)).collect();
        open.cold_sort_by_key(|entry| entry.1.windows_read);
        open.truncate(self.max_windows);
        let max_bytes = self.max_bytes / open.len().max(1);
        let windows = open.into_iter().map(|(partition, lane)| {
            let Range { start, end } = lane.covered;
            let range = match self.direction {
                Direction::Older => start.saturating_sub(lane.width).max(lane.span.start)..start,
                Direction::Newer => end..end.saturating_add(lane.width).min(lane.span.end),
            };
            let window = Window {
                next: range.start,
                range,
                fetched_bytes: 0,
                direction: self.direction,
                max_count: self.count,
                max_bytes,
                matches: VecDeque::new(),
                bytes: 0,
                edge: None,
            };
            (*partition, window)
        });
        windows.collect_map()
    }

    /// Whether large records have overfilled the windows. If so, the caller must end the round, and later rounds have fewer windows.
    pub(crate) fn narrow_if_overfilled(&mut self, windows: &BTreeMap<i32, Window>) -> bool {
        let sizes = windows
            .values()
            .map(|window| window.bytes)
            .filter(|bytes| *bytes > 0);
        let (filled, bytes) = (sizes.clone().count(), sizes.sum::<usize>());
        let is_overfilled = filled > 1 && bytes > 2 * self.max_bytes;
        if is_overfilled {
            self.max_windows = filled / 2;
        }
        is_overfilled
    }

    /// Adds the results of one round of windows, including unfinished windows.
    pub(crate) fn add(&mut self, windows: BTreeMap<i32, Window>) {
        for (partition, window) in windows {
            let Some(lane) = self.lanes.get_mut(&partition) else {
                continue;
            };
            let is_finished = window.is_finished();
            let ranked = window
                .matches
                .into_iter()
                .map(|record| (window.direction.rank(record.timestamp), record));
            match self.direction {
                // Discard an unfinished window when paging backward. It was read from its oldest offset, so a gap would remain between its records and the
                // covered range.
                Direction::Older if !is_finished => continue,
                Direction::Older => {
                    lane.covered.start = window.range.start;
                    lane.records.extend(ranked.rev());
                    let mut highest = i64::MIN;
                    for (rank, _) in lane.records.iter_mut().rev() {
                        highest = highest.max(*rank);
                        *rank = highest;
                    }
                }
                Direction::Newer => {
                    lane.covered.end = window.next.min(window.range.end);
                    lane.records.extend(ranked);
                }
            }
            let width = (window.range.end - window.range.start).max(1);
            lane.width = match window.fetched_bytes > LARGE_WINDOW_BYTES {
                true => width,
                false => width.saturating_mul(GROWTH),
            };
            lane.edge = window.edge.or(lane.edge);
            lane.windows_read += 1;
        }
        self.merge();
    }

    /// Interleaves the partitions, and drops the records that do not fit on the page.
    fn merge(&mut self) {
        let direction = self.direction;
        let entry = |partition: i32, index: usize| {
            let (rank, record) = self.lanes.get(&partition)?.records.get(index)?;
            let tie_breaker = direction.rank(i64::from(partition));
            Some((*rank, tie_breaker, partition, index, record.size()))
        };
        let partitions = self.lanes.keys();
        let mut heads: BinaryHeap<_> = partitions.filter_map(|key| entry(*key, 0)).collect();
        let (mut order, mut bytes, mut cutoff) = (Vec::new(), 0, None);
        while cutoff.is_none()
            && let Some((rank, _, partition, index, size)) = heads.pop()
        {
            order.push(partition);
            bytes += size;
            heads.extend(entry(partition, index + 1));
            if order.len() >= self.count || bytes >= self.max_bytes {
                cutoff = Some(rank);
            }
        }
        for (_, _, partition, index, _) in heads {
            if let Some(lane) = self.lanes.get_mut(&partition)
                && let Some((_, dropped)) = lane.records.split_off(index).pop_front()
            {
                lane.is_closed = true;
                match direction {
                    Direction::Older => lane.covered.start = dropped.offset + 1,
                    Direction::Newer => lane.covered.end = dropped.offset,
                }
            }
        }
        self.order = order;
        self.cutoff = cutoff;
    }

    /// Returns the records in the direction of reading, and the offsets that they cover.
    pub(crate) fn finish(self) -> (Vec<StoredRecord>, BTreeMap<i32, Range<i64>>) {
        let mut lanes = self.lanes;
        let order = self.order.iter();
        let records = order
            .filter_map(|partition| lanes.get_mut(partition)?.records.pop_front())
            .map(|(_, record)| record)
            .collect();
        let lanes = lanes.into_iter();
        let covered = lanes.map(|(partition, lane)| (partition, lane.covered));
        (records, covered.collect_map())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Pages through `log` and returns the records. Each page stops reading after `rounds` rounds.
    fn walk(log: &[StoredRecord], direction: Direction, rounds: usize) -> Vec<StoredRecord> {
        let mut spans: BTreeMap<i32, Range<i64>> = (0..3).map(|index| (index, 0..400)).collect();
        let mut all = Vec::new();
        while spans.values().any(|span| !span.is_empty()) {
            let mut pager = Pager::new(direction, 7, 1 << 20, 2, &spans);
            for _ in 0..rounds {
                let mut windows = pager.windows();
                for (partition, window) in &mut windows {
                    let range = window.range.clone();
                    let records = log.iter().filter(|entry| entry.partition == *partition);
                    for record in records.filter(|log_record| range.contains(&log_record.offset)) {
                        window.observe(record.timestamp);
                        if window.keep(record.clone()).is_break() {
                            break;
                        }
                    }
                    window.next = window.range.end;
                }
                pager.add(windows);
            }
            assert!(rounds < 20 || pager.windows().is_empty());
            let (records, covered) = pager.finish();
            assert!(records.len() <= 7);
            all.extend(records);
            for (partition, span) in &mut spans {
                match direction {
                    Direction::Older => span.end = covered[partition].start,
                    Direction::Newer => span.start = covered[partition].end,
                }
            }
        }
        all
    }

    /// Three partitions with a compacted range and scattered gaps.
    fn log(timestamp: fn(i64) -> i64) -> Vec<StoredRecord> {
        let offsets = (0..400_i64).filter(|offset| offset % 5 != 0 && !(30..350).contains(offset));
        let record = |offset: i64| {
            let partition = i32::try_from(offset * offset % 7 % 3).unwrap();
            StoredRecord::example(partition, offset, timestamp(offset))
        };
        offsets.map(record).collect()
    }

    #[test]
    fn large_records_in_many_partitions_are_read_in_narrow_rounds() {
        let spans = (0..100).map(|index| (index, 0..1)).collect();
        let mut pager = Pager::new(Direction::Older, 50, 3_000, 4, &spans);
        while !pager.windows().is_empty() {
            let mut windows = pager.windows();
            for partition in Vec::from_iter(windows.keys().copied()) {
                let record = StoredRecord {
                    key: None,
                    value: Some(vec![0; 1_000]),
                    ..StoredRecord::example(partition, 0, partition.into())
                };
                let window = windows.get_mut(&partition).unwrap();
                window.observe(record.timestamp);
                let _ = window.keep(record);
                window.next = 1;
                if pager.narrow_if_overfilled(&windows) {
                    break;
                }
            }
            assert!(windows.values().map(|window| window.bytes).sum::<usize>() <= 7_000);
            pager.add(windows);
        }
        assert!(
            pager
                .finish()
                .0
                .iter()
                .map(|record| record.partition)
                .eq([99, 98, 97])
        );
    }

    #[test]
    fn pages_are_ordered_by_time() {
        let mut log = log(|offset| offset);
        assert_eq!(walk(&log, Direction::Newer, 20), log);
        let newest_first = walk(&log, Direction::Older, 20);
        log.reverse();
        assert_eq!(newest_first, log);
    }

    #[test]
    fn pages_have_no_gaps_or_repeats() {
        for log in [log(|_| 5), log(|offset| offset * 37 % 101)] {
            for direction in [Direction::Older, Direction::Newer] {
                for rounds in [1, 2, 20] {
                    let mut all = walk(&log, direction, rounds);
                    all.sort_by_key(|record| record.offset);
                    assert_eq!(all, log, "{direction:?}, {rounds} rounds");
                }
            }
        }
    }
}
