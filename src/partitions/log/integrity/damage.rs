//! The known damage in a log, and the verifiers that look for more.

use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};

use super::blocks::Point;
use super::verify::SegmentVerifier;
use crate::partition::partition_log::PartitionLog;
use dohle_base::types::Offset;
use dohle_explain::damage::{DamagedFile, OffsetRange};

static FINDINGS: AtomicU64 = AtomicU64::new(0);

/// Increases whenever a verification in this process finds damage. While it is unchanged, no idle log has new damage to collect.
pub fn findings() -> u64 {
    FINDINGS.load(Ordering::Acquire)
}

pub(super) fn count_finding() {
    FINDINGS.fetch_add(1, Ordering::Release);
}

/// Offsets that cannot be read from this replica. A failed read returns this value inside an `io::Error`.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub struct DamagedRange {
    pub file: PathBuf,
    /// Where the damaged bytes begin in the file.
    pub position: u32,
    pub first: Offset,
    /// Exclusive. Equal to `first` if no record is affected, as with a damaged index.
    pub end: Offset,
    /// The range is only a gap that may be legitimate. Set in `PartitionLog::damage`, not in the errors of reads.
    pub is_suspected: bool,
}

impl DamagedRange {
    pub fn new(file: PathBuf, start: Point, end: Point) -> Self {
        Self {
            file,
            position: start.position,
            first: start.offset,
            end: end.offset,
            is_suspected: false,
        }
    }

    /// The damage that caused an error, if any.
    pub fn of(error: &io::Error) -> Option<&Self> {
        error.get_ref()?.downcast_ref()
    }

    pub fn has_records(&self) -> bool {
        self.first < self.end
    }
}

impl std::fmt::Display for DamagedRange {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} is damaged", self.file.display())?;
        match self.has_records() {
            true => write!(f, " at offsets {} to {}", self.first, self.end.plus(-1)),
            false => Ok(()),
        }
    }
}

impl From<&DamagedRange> for DamagedFile {
    fn from(range: &DamagedRange) -> Self {
        let last = if range.end.0 == i64::MAX {
            i64::MAX
        } else {
            range.end.0 - 1
        };
        Self {
            path: range.file.display().to_string(),
            offsets: range.has_records().then_some(OffsetRange {
                first: range.first.0,
                last,
            }),
        }
    }
}

impl From<DamagedRange> for io::Error {
    fn from(range: DamagedRange) -> Self {
        io::Error::new(io::ErrorKind::InvalidData, range)
    }
}

/// A segment that needs repair.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DamagedSegment {
    pub base_offset: Offset,
    /// Never empty.
    pub ranges: Vec<DamagedRange>,
}

impl PartitionLog {
    /// The damaged segments, oldest first. Segments that retention is about to delete do not count.
    pub fn damage(&self) -> Vec<DamagedSegment> {
        let segments = self.segments.iter().enumerate();
        let live = segments
            .filter(|(at, _)| self.end_of(*at) > self.log_start || at + 1 == self.segments.len());
        let damaged = live.filter_map(|(_, segment)| {
            let ranges = segment.damaged_ranges();
            (!ranges.is_empty()).then(|| DamagedSegment {
                base_offset: segment.base_offset(),
                ranges,
            })
        });
        damaged.collect()
    }

    /// A verifier for the first segment that begins at or after `offset` and has bytes.
    pub fn verifier_from(&self, offset: Offset) -> Option<SegmentVerifier> {
        let from = self
            .segments
            .partition_point(|segment| segment.base_offset() < offset);
        let segment = self
            .segments
            .iter()
            .skip(from)
            .find(|segment| segment.size() > 0)?;
        Some(segment.verifier(&self.storage, &self.epochs))
    }

    /// Verifies all files at once.
    #[cfg(any(test, feature = "test-hooks"))]
    pub fn scrub_now(&self) -> io::Result<()> {
        let mut next = Offset(i64::MIN);
        while let Some(verifier) = self.verifier_from(next) {
            let mut position = Some(0);
            while let Some(at) = position {
                position = verifier.scrub(at)?;
            }
            verifier.verify_indexes()?;
            next = verifier.base_offset.plus(1);
        }
        Ok(())
    }

    /// Disables verification for all reads.
    #[cfg(any(test, feature = "test-hooks"))]
    pub fn trust_files(&self) {
        self.segments
            .iter()
            .for_each(|segment| segment.state().trust_all());
    }

    /// Makes every read verify its bytes again.
    pub fn distrust_files(&self) {
        self.segments
            .iter()
            .for_each(|segment| segment.state().distrust());
    }
}
