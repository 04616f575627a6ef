//! Finds the local batches that the source of a repair cannot prune, because it is damaged there or has deleted them.
//!
//! A gap in the source's batches may have been a tombstone or a transaction marker. If a batch that it referred to stays, a deleted key returns, or a
//! transaction takes the outcome of its producer's next one. A repair therefore prefers a source that can prune everything, and waits rather than leave
//! a transaction without its marker.

use std::collections::{HashMap, HashSet};
use std::io;
use std::ops::Range;

use dohle_base::types::{Offset, ProducerId};
use dohle_protocol::record_batch::BatchHeader;

use super::compacted::CompactedLog;
use super::replica_reader::{ReadOutcome, ReplicaReader};
use super::scan::{Depth, FoundBatch};
use super::stored::{Part, walk_log};
use crate::segment::transaction_index::AbortedTxn;

const UNLIMITED: Offset = Offset(i64::MAX);

/// A local transaction that the source may have compacted away with its marker.
#[derive(Debug)]
struct Unprunable {
    producer: ProducerId,
    /// From the first batch that the source lacks to the producer's next known marker, or to its next batch that the source has.
    offsets: Range<Offset>,
    /// `offsets` ends at a commit marker.
    ends_with_commit: bool,
    has_last_batch: bool,
}

#[derive(Debug)]
pub(super) struct Coverage {
    /// The start of the source's first damage at which the local log has batches, or may get some.
    pub intact_until: Offset,
    transactions: Vec<Unprunable>,
}

/// The state of the walk through the local log that finds a `Coverage`.
struct Comparison<'a> {
    source: ReplicaReader<'a>,
    /// The higher of the two log start offsets.
    from: Offset,
    coverage: Coverage,
    open: HashMap<ProducerId, Unprunable>,
    /// The source has a batch of these producers' current transactions, and therefore keeps their markers.
    held: HashSet<ProducerId>,
    is_unreachable: bool,
}

impl Comparison<'_> {
    /// The source's first batch that ends after `offset`, or else the offset at which its log continues.
    fn seek(&mut self, offset: Offset) -> Result<BatchHeader, Offset> {
        if offset < self.from {
            return Err(self.from);
        }
        let resumes = match self.source.seek(offset) {
            ReadOutcome::Batch(header, _) => return Ok(header),
            ReadOutcome::Unknown(until) => until,
            ReadOutcome::End => UNLIMITED,
            ReadOutcome::Unreachable => {
                self.is_unreachable = true;
                UNLIMITED
            }
        };
        self.coverage.intact_until = self.coverage.intact_until.min(offset);
        Err(resumes)
    }

    fn on_damage(&mut self, offsets: Range<Offset>) {
        self.held.clear();
        let mut next = offsets.start;
        while next < offsets.end {
            next = (self.seek(next)).map_or_else(|resumes| resumes, |header| header.next_offset());
        }
    }

    fn on_data(&mut self, header: &BatchHeader, log: &CompactedLog) {
        let (producer, theirs) = (header.producer_id, self.seek(header.last_offset()));
        if !header.is_transactional() || self.held.contains(&producer) {
            return;
        }
        match theirs {
            Ok(theirs) if theirs.base_offset == header.base_offset => {
                self.close(header, false);
                self.held.insert(producer);
            }
            // The pruner removes this batch.
            Ok(_) => {}
            Err(_) => {
                let transaction = self.open.entry(producer).or_insert(Unprunable {
                    producer,
                    offsets: header.base_offset..UNLIMITED,
                    ends_with_commit: false,
                    has_last_batch: false,
                });
                transaction.has_last_batch |= log.last_batches.contains(&header.last_offset());
            }
        }
    }

    fn close(&mut self, at: &BatchHeader, is_commit: bool) {
        self.held.remove(&at.producer_id);
        if let Some(mut transaction) = self.open.remove(&at.producer_id) {
            (transaction.offsets.end, transaction.ends_with_commit) = (at.base_offset, is_commit);
            self.coverage.transactions.push(transaction);
        }
    }
}

impl Coverage {
    /// Compares the two logs below `end`. Returns `None` if the source is unreachable.
    pub fn of(
        source: ReplicaReader<'_>,
        log: &CompactedLog,
        end: Offset,
    ) -> io::Result<Option<Self>> {
        let Some(from) = source.log_start(log.log_start) else {
            return Ok(None);
        };
        let mut walk = Comparison {
            source,
            from,
            coverage: Self {
                intact_until: UNLIMITED,
                transactions: Vec::new(),
            },
            open: HashMap::new(),
            held: HashSet::new(),
            is_unreachable: false,
        };
        // The walk continues beyond `end` until it has found the markers of the open transactions.
        walk_log(&log.segments, log.log_start, Depth::HEADERS, &mut |part| {
            match part {
                Part::Damage(start, _) if start.offset >= end => return Ok(false),
                Part::Damage(start, block) => walk.on_damage(start.offset..block.end.offset),
                Part::Batch(FoundBatch { header, marker, .. }, _) => match marker {
                    _ if header.base_offset >= end && walk.open.is_empty() => return Ok(false),
                    Some(marker) => walk.close(header, marker.committed),
                    None if header.is_control() || header.base_offset >= end => {}
                    None => walk.on_data(header, log),
                },
            }
            Ok(!walk.is_unreachable)
        })?;
        walk.coverage.transactions.extend(walk.open.into_values());
        Ok((!walk.is_unreachable).then_some(walk.coverage))
    }

    /// Takes note of a marker that the source has in a damaged range.
    pub fn on_marker(&mut self, header: &BatchHeader, is_commit: bool) {
        let (producer, offset) = (header.producer_id, header.base_offset);
        for transaction in &mut self.transactions {
            if transaction.producer == producer && transaction.offsets.contains(&offset) {
                (transaction.offsets.end, transaction.ends_with_commit) = (offset, is_commit);
            }
        }
    }

    /// Whether a local transaction could change its outcome if the source has removed a marker from `gap`. `all_aborted` is set if the local
    /// transaction indexes are intact.
    pub fn endangers_outcome(
        &self,
        gap: &Range<Offset>,
        log: &CompactedLog,
        all_aborted: Option<&[AbortedTxn]>,
    ) -> bool {
        self.transactions.iter().any(|transaction| {
            let offsets = &transaction.offsets;
            if gap.end <= offsets.start || offsets.end <= gap.start {
                return false;
            }
            let is_own = |txn: &&AbortedTxn| txn.producer_id == transaction.producer;
            let mut listed = log.listed_aborts().filter(is_own);
            match listed.find(|txn| (txn.first_offset..txn.last_offset).contains(&offsets.start)) {
                // The pruner removes an aborted batch, unless its producer's state depends on it.
                Some(txn) => transaction.has_last_batch && gap.contains(&txn.last_offset),
                // A committed transaction may take the outcome of another committed one.
                None => !all_aborted.is_some_and(|all| {
                    let mut own = all.iter().filter(is_own);
                    transaction.ends_with_commit
                        && own.all(|txn| !offsets.contains(&txn.last_offset))
                }),
            }
        })
    }
}
