//! A segment as a repair reads it: without the partition's lock, and with every block verified again.

use std::collections::VecDeque;
use std::io;
use std::ops::Range;

use super::blocks::{Block, Blocks, Point};
use super::scan::{Depth, FoundBatch};
use super::verify::SegmentVerifier;
use super::window::{CHUNK_BYTES, Window};
use crate::partition::partition_log::PartitionLog;
use crate::segment::log_segment::LogSegment;
use crate::segment::transaction_index::AbortedTxn;
use dohle_base::disk::storage::File;
use dohle_base::types::Offset;

#[derive(Debug, Clone)]
pub(super) struct StoredSegment {
    pub verifier: SegmentVerifier,
    pub blocks: Blocks,
    /// `None` if the transaction index is damaged. Partial in a result of `stored_beside`.
    pub aborted: Option<Vec<AbortedTxn>>,
}

pub(super) enum Part<'a> {
    /// The bytes are empty unless the walk has `Depth::Full`.
    Batch(&'a FoundBatch, &'a [u8]),
    Damage(Point, Block),
}

/// Returns whether the walk continues.
pub(super) type Visit<'a> = &'a mut dyn FnMut(Part<'_>) -> io::Result<bool>;

/// A walk that starts at this offset also visits damaged bytes that have no offsets.
pub(super) const BEGINNING: Offset = Offset(i64::MIN);

impl PartitionLog {
    pub(super) fn stored(&self, segment: &LogSegment) -> io::Result<StoredSegment> {
        let aborted = segment.verified_aborted(&*self.storage)?;
        let blocks = segment.state().blocks.clone();
        // A gap may be a whole lost segment, in which case that segment's transaction index is lost too.
        let has_gap = blocks
            .iter_from(0)
            .any(|(start, block)| block.is_suspected_gap(start));
        Ok(StoredSegment {
            verifier: segment.verifier(&self.storage, &self.epochs),
            blocks,
            aborted: aborted.filter(|_| !has_gap),
        })
    }

    /// Keeps only the aborted transactions that overlap `repaired`, because those of a whole log may not fit into memory.
    pub(super) fn stored_beside(
        &self,
        segment: &LogSegment,
        repaired: &Range<Offset>,
    ) -> io::Result<StoredSegment> {
        let mut stored = self.stored(segment)?;
        if let Some(aborted) = &mut stored.aborted {
            aborted.retain(|txn| txn.is_placeholder() || txn.overlaps(repaired));
            aborted.shrink_to_fit();
        }
        Ok(stored)
    }
}

impl StoredSegment {
    /// Visits the parts that end after `from`. Returns false if `visit` has ended the walk.
    pub fn walk(
        &self,
        file: Option<&dyn File>,
        from: Offset,
        depth: Depth,
        visit: Visit<'_>,
    ) -> io::Result<bool> {
        let mut queue: VecDeque<(Point, Block)> =
            self.blocks.iter_from(self.blocks.index_of(from)).collect();
        while let Some(old) = queue.pop_front() {
            let files = self.verifier.files();
            let (_, scanned) = files.check(file, old.0, old.1, old.0.offset, depth)?;
            let wanted = |batch: &&FoundBatch| batch.header.next_offset() > from;
            let (mut start, mut batches) =
                (old.0, scanned.batches.iter().filter(wanted).peekable());
            let mut window = Window::new(file, old.1.end.position, CHUNK_BYTES)?;
            for part in scanned.blocks {
                if part.is_damaged() && part.end.offset > from && !visit(Part::Damage(start, part))?
                {
                    return Ok(false);
                }
                while let Some(batch) = batches.next_if(|batch| batch.end() <= part.end.position) {
                    let bytes = match depth {
                        Depth::Full => window.bytes(batch.position, batch.size)?,
                        Depth::HeadersBelow(_) => Some(&[][..]),
                    };
                    let bytes = bytes.ok_or(io::ErrorKind::UnexpectedEof)?;
                    if !visit(Part::Batch(batch, bytes))? {
                        return Ok(false);
                    }
                }
                start = part.end;
            }
            if start.position < old.1.end.position {
                queue.push_front((start, old.1));
            }
        }
        Ok(true)
    }
}

/// Walks through all segments that end after `from`.
pub(super) fn walk_log(
    segments: &[StoredSegment],
    from: Offset,
    depth: Depth,
    visit: Visit<'_>,
) -> io::Result<()> {
    for segment in segments {
        if segment.blocks.end().offset > from {
            let file = segment.verifier.open_log()?;
            if !segment.walk(file.as_deref(), from, depth, visit)? {
                break;
            }
        }
    }
    Ok(())
}

/// The aborted transactions whose markers are in these segments; `None` if an index is damaged.
pub(super) fn aborted_in(segments: &[StoredSegment]) -> Option<Vec<AbortedTxn>> {
    let indexes = segments.iter().map(|segment| segment.aborted.as_deref());
    Some(indexes.collect::<Option<Vec<_>>>()?.concat())
}
