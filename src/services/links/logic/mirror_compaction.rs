//! Decides what a mirror partition may lack after the source has compacted records that were not copied yet.
//!
//! The source reports neither its cleaner's position nor the tombstones that it has removed. The high watermark bounds the former. `GapWatch`
//! decides whether a tombstone may be missing, and `KeyComparison` finds out. Neither trusts the records' timestamps.

use std::collections::{BTreeMap, VecDeque};
use std::hash::{DefaultHasher, Hasher as _};
use std::ops::Range;

use dohle_base::types::{Offset, ProducerId, TimestampMs};
use dohle_controller::links::compaction::{CompactedAhead, Tombstones};
use dohle_protocol::record_batch::BatchHeader;

/// A fetch response with missing offsets.
#[derive(Debug, Clone, Copy)]
pub struct Gap {
    /// All missing offsets are below this one.
    pub end: Offset,
    pub high_watermark: Offset,
    pub delete_retention_ms: i64,
    /// See `doubtful_transaction`.
    pub doubtful_transaction: Option<Offset>,
}

/// A transaction that is open at the end of the mirror.
#[derive(Debug, Clone, Copy)]
pub struct OpenTransaction {
    pub producer: ProducerId,
    pub first_offset: Offset,
    pub last_timestamp: TimestampMs,
}

/// By default, Kafka accepts timestamps that are this far in the future.
const MAX_TIMESTAMP_LEAD_MS: i64 = 3_600_000;

impl OpenTransaction {
    /// A timestamp that is too far ahead of `now` sets no lower bound for the time of the marker, so it counts as missing.
    pub fn new(
        producer: ProducerId,
        first_offset: Offset,
        timestamp: TimestampMs,
        now: TimestampMs,
    ) -> Self {
        let is_plausible = timestamp.0.saturating_sub(MAX_TIMESTAMP_LEAD_MS) <= now.0;
        Self {
            producer,
            first_offset,
            last_timestamp: if is_plausible {
                timestamp
            } else {
                TimestampMs::NONE
            },
        }
    }
}

/// The first offset of an open transaction whose marker may be missing from `batches`, which should start at `next`. The mirror would then apply the
/// producer's next marker to it. Only markers from before `expired_until` can be missing.
pub fn doubtful_transaction(
    mut open: Vec<OpenTransaction>,
    mut next: Offset,
    batches: impl Iterator<Item = BatchHeader>,
    expired_until: TimestampMs,
) -> Option<Offset> {
    open.retain(|open| {
        open.last_timestamp.0.saturating_sub(MAX_TIMESTAMP_LEAD_MS) <= expired_until.0
    });
    for header in batches {
        if header.base_offset > next {
            return open.first().map(|open| open.first_offset);
        }
        if header.is_control()
            && let Some(at) = open
                .iter()
                .position(|open| open.producer == header.producer_id)
        {
            let ended = open.remove(at);
            // The cleaner can keep the header of an expired marker.
            if header.records_count == 0 {
                return Some(ended.first_offset);
            }
        }
        next = header.next_offset();
    }
    None
}

/// Gaps are expected in the first copy of a log, and are harmless if that copy takes less than `delete.retention.ms`.
#[derive(Debug, Default)]
pub struct GapWatch {
    /// The source's high watermark when the mirror was last empty, and that time.
    first_copy: Option<(Offset, TimestampMs)>,
}

impl GapWatch {
    pub fn on_empty_mirror(&mut self, high_watermark: Offset, now: TimestampMs) {
        self.first_copy = Some((high_watermark, now));
    }

    /// The record to store before the response is appended, unless `stored` suffices.
    pub fn on_gap(
        &self,
        gap: Gap,
        stored: Option<CompactedAhead>,
        now: TimestampMs,
    ) -> Option<CompactedAhead> {
        let is_harmless = self.first_copy.is_some_and(|(end, started)| {
            gap.end <= end && now.0.saturating_sub(started.0) <= gap.delete_retention_ms
        });
        let tombstones = match stored.map_or(Tombstones::Copied, |stored| stored.tombstones) {
            known if is_harmless || known == Tombstones::Missed => known,
            _ => Tombstones::Unchecked,
        };
        let record = CompactedAhead {
            complete_at: gap.high_watermark,
            tombstones,
            doubtful_transaction: stored
                .and_then(|stored| stored.doubtful_transaction)
                .or(gap.doubtful_transaction.filter(|_| !is_harmless)),
        };
        (stored != Some(record)).then_some(record)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RecordKind {
    Value,
    Tombstone,
    TransactionalTombstone,
}

/// The end of a log, for `lacks_marker`.
#[derive(Debug, Clone, Copy)]
pub struct Ends {
    pub last_stable: i64,
    pub high_watermark: i64,
}

/// Whether a transaction stays open in the mirror because its marker has expired. The offsets must be read in this order: the source's last
/// stable offset, its high watermark, the mirror's high watermark, and its last stable offset.
pub fn lacks_marker(source: Ends, mirror: Ends) -> bool {
    mirror.high_watermark >= source.high_watermark && mirror.last_stable < source.last_stable
}

fn hash(key: &[u8]) -> u64 {
    let mut hasher = DefaultHasher::new();
    hasher.write(key);
    hasher.finish()
}

/// Finds a key whose last record in the mirror is a value that the source has removed. Only an expired tombstone or abort marker explains such a key.
///
/// The driver reads both logs up to `end`, always the source first. It then reads the mirror up to the source's current end, where the newer
/// records of the other removed values are. The verdict is valid if `end` is at least `complete_at`, and that record has not changed since.
///
/// Without its abort marker, an aborted tombstone also takes effect. If the source has removed a transactional tombstone, the driver therefore
/// reads the source again, to find an older value of that key.
#[derive(Debug, Default)]
pub struct KeyComparison {
    end: Offset,
    max_suspects: usize,
    /// The source's offsets that the scan of the mirror has not passed yet.
    source: VecDeque<Range<i64>>,
    /// The offsets of the removed values that have no newer record so far, by the hash of their key.
    suspects: BTreeMap<u64, Offset>,
    /// The same for transactional tombstones.
    tombstones: BTreeMap<u64, Offset>,
    has_overflowed: bool,
}

impl KeyComparison {
    /// Includes the free space in the collections.
    pub const ENTRY_BYTES: usize = 40;

    pub fn new(end: Offset, max_suspects: usize) -> Self {
        Self {
            end,
            max_suspects,
            ..Self::default()
        }
    }

    pub fn size_bytes(&self) -> usize {
        (self.source.len() + self.suspects.len() + self.tombstones.len()) * Self::ENTRY_BYTES
    }

    pub fn on_source_record(&mut self, Offset(offset): Offset) {
        match self.source.back_mut() {
            Some(last) if last.end == offset => last.end += 1,
            _ => self.source.push_back(offset..offset + 1),
        }
    }

    /// Takes only committed records.
    pub fn on_mirror_record(&mut self, offset: Offset, key: Option<&[u8]>, kind: RecordKind) {
        let passed = self.source.partition_point(|range| range.end <= offset.0);
        self.source.drain(..passed);
        let Some(key) = key.map(hash) else {
            return;
        };
        self.suspects.remove(&key);
        self.tombstones.remove(&key);
        let is_on_source = self
            .source
            .front()
            .is_some_and(|range| range.start <= offset.0);
        if is_on_source || kind == RecordKind::Tombstone || offset >= self.end {
            return;
        }
        if self.suspects.len() + self.tombstones.len() >= self.max_suspects {
            self.has_overflowed = true;
        } else if kind == RecordKind::Value {
            self.suspects.insert(key, offset);
        } else {
            self.tombstones.insert(key, offset);
        }
    }

    /// The offset up to which the source must be read again.
    pub fn second_scan_end(&self) -> Offset {
        self.tombstones.values().max().copied().unwrap_or_default()
    }

    /// Takes the source's committed values in the second scan.
    pub fn on_source_value(&mut self, offset: Offset, key: &[u8]) {
        let key = hash(key);
        if self
            .tombstones
            .get(&key)
            .is_some_and(|tombstone| offset < *tombstone)
        {
            self.tombstones.remove(&key);
            self.suspects.insert(key, offset);
        }
    }

    /// Records below the source's log start offset do not count, because the mirror deletes them too.
    pub fn verdict(&self, source_start: Offset) -> Tombstones {
        if self.suspects.values().any(|offset| *offset >= source_start) {
            Tombstones::Missed
        } else if self.has_overflowed {
            Tombstones::Unknown
        } else {
            Tombstones::Copied
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_timestamp_far_in_the_future_does_not_vouch_for_a_marker() {
        let now = TimestampMs(1 << 40);
        let doubtful = |ahead_ms| {
            let open =
                OpenTransaction::new(ProducerId(1), Offset(3), TimestampMs(now.0 + ahead_ms), now);
            open.last_timestamp == TimestampMs::NONE
        };
        assert_eq!([0, 2 * MAX_TIMESTAMP_LEAD_MS].map(doubtful), [false, true]);
    }

    #[test]
    fn a_removed_tombstone_was_aborted_if_the_source_has_an_older_value() {
        for (key, verdict) in [(b"a", Tombstones::Missed), (b"b", Tombstones::Copied)] {
            let mut comparison = KeyComparison::new(Offset(2), 10);
            comparison.on_source_record(Offset(0));
            comparison.on_mirror_record(Offset(0), Some(key), RecordKind::Value);
            comparison.on_mirror_record(Offset(1), Some(b"a"), RecordKind::TransactionalTombstone);
            assert_eq!(comparison.second_scan_end(), Offset(1));
            comparison.on_source_value(Offset(0), key);
            assert_eq!(comparison.verdict(Offset(0)), verdict);
        }
    }

    #[test]
    fn a_gap_before_the_marker_of_an_old_transaction_leaves_the_verdict_unknown() {
        let open = OpenTransaction {
            producer: ProducerId(0),
            first_offset: Offset(1),
            last_timestamp: TimestampMs(MAX_TIMESTAMP_LEAD_MS),
        };
        let marker = |(offset, records_count)| {
            let mut bytes = [0; 61];
            // The length, the magic byte, and the attributes of a control batch.
            (bytes[11], bytes[16], bytes[22]) = (49, 2, 0x30);
            BatchHeader {
                base_offset: Offset(offset),
                records_count,
                ..BatchHeader::parse(&bytes).unwrap()
            }
        };
        for (markers, expired_until, expected) in [
            ([(2, 1), (9, 1)], 0, Tombstones::Copied),
            ([(3, 1), (9, 1)], 0, Tombstones::Unknown),
            ([(2, 0), (3, 1)], 0, Tombstones::Unknown),
            ([(3, 1), (9, 1)], -1, Tombstones::Copied),
        ] {
            let gap = Gap {
                end: Offset(9),
                high_watermark: Offset(10),
                delete_retention_ms: 1,
                doubtful_transaction: doubtful_transaction(
                    vec![open],
                    Offset(2),
                    markers.into_iter().map(marker),
                    TimestampMs(expired_until),
                ),
            };
            let record = GapWatch::default()
                .on_gap(gap, None, TimestampMs(1))
                .unwrap();
            assert_eq!(
                record.with_verdict(Tombstones::Copied).tombstones,
                expected,
                "{markers:?}"
            );
        }
    }

    #[test]
    fn a_marker_is_missing_only_if_the_mirror_has_caught_up() {
        let ends = |last_stable, high_watermark| Ends {
            last_stable,
            high_watermark,
        };
        assert!(lacks_marker(ends(9, 9), ends(2, 9)));
        assert!(!lacks_marker(ends(5, 9), ends(2, 8)));
        assert!(!lacks_marker(ends(2, 9), ends(2, 9)));
    }
}
