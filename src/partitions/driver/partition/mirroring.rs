//! The leader of a mirror topic's partition (`metadata/controller/links.rs`): appends the source cluster's batches unchanged, like a follower, then
//! commits them like any other append on a leader.
//!
//! Owned by the partition and protected by its lock, which an append releases while it writes files. Every operation carries the local leader epoch under which the fetch was sent.

use std::sync::Arc;

use super::{FlushGuard, Partition, State};
use dohle_base::types::{AppendOrigin, LeaderEpoch, Offset, ProducerId, TimestampMs};
use dohle_log::{AppendError, Appender, Checked, LeaderBatches, ProducerEntry};
use dohle_partition_logic::copied_producers::{LogCheck, StoredProducer};
use dohle_partition_logic::fetcher::Position;
use dohle_partition_logic::mirror_rules::{self, DiskUsage};
use dohle_protocol::end_txn_marker::EndTxnMarker;
use dohle_protocol::record_batch::{BatchHeader, next_batch};

/// One partition of the source cluster's fetch response.
#[derive(Debug, Clone, Copy)]
pub struct FromSource<'a> {
    /// The leader epoch when the fetch was sent.
    pub leader_epoch: LeaderEpoch,
    /// The fetch offset.
    pub offset: Offset,
    pub records: &'a [u8],
    pub log_start: Offset,
}

/// Why nothing was appended.
#[derive(Debug, thiserror::Error)]
pub enum MirrorError {
    /// The partition has a new leader, or was promoted.
    #[error("this broker no longer mirrors the partition")]
    Stale,
    /// The partition's leader epoch must first be raised to this value. Batches keep their source epochs, and replicas reject any epoch that is ahead
    /// of the partition's.
    #[error("the source cluster's leader epoch {0} is not yet known to this cluster")]
    NewEpoch(LeaderEpoch),
    /// The source's log start offset is in the middle of a batch, which begins at this offset. The local log can accept the batch after it restarts
    /// at that offset.
    #[error("the source cluster's log starts in the middle of a batch")]
    BeginsWithin(Offset),
    #[error("the log directory is too full")]
    DiskFull,
    #[error(transparent)]
    Append(#[from] AppendError),
}

impl State {
    /// Whether the log may be a mirror. That is unknown until the partition has seen its metadata.
    fn may_be_mirrored(&self) -> bool {
        self.assignment.is_mirrored || self.assignment.leader_epoch == LeaderEpoch::UNKNOWN
    }

    pub(super) fn applies_retention(&self) -> bool {
        mirror_rules::may_delete_records(self.may_be_mirrored())
    }

    /// Whether this node appends mirrored batches, and those fetched in `epoch` are still valid.
    fn mirrors_under(&self, epoch: LeaderEpoch) -> bool {
        let is_in_term = self.assignment.is_in_term(epoch);
        self.assignment.is_mirrored
            && is_in_term
            && self.leading_epoch().is_ok()
            && self.check_settled().is_ok()
    }
}

impl FlushGuard<'_> {
    /// Advances a mirror's log start offset toward the source's, up to the high watermark. A fetched batch may contain records that are already
    /// deleted at the source. They are deleted here as soon as they commit, before any consumer can read them, and without waiting for another
    /// response from the source.
    pub(super) fn begin_with_source(&mut self) {
        if self.assignment.is_mirrored {
            let start = self.source_start.min(self.high_watermark);
            self.advance_log_start(start);
        }
    }
}

fn summarize(entry: &ProducerEntry) -> StoredProducer {
    StoredProducer {
        epoch: entry.epoch,
        last_offset: entry.batches.back().map(|last| last.last_offset),
        coordinator_epoch: entry.coordinator_epoch,
    }
}

impl Partition {
    pub fn stored_producer(&self, producer: ProducerId) -> Option<StoredProducer> {
        let state = self.state.lock();
        state.log().producers().entry(producer).map(summarize)
    }

    /// Checks a client's batch against the producer state, without appending it. On a replica that is not the leader, every batch passes.
    pub fn check_producer(&self, batch: &BatchHeader) -> LogCheck {
        let state = self.state.lock();
        let Ok(epoch) = state.leading_epoch() else {
            return LogCheck::Accepted;
        };
        let producers = state.log().producers();
        match state
            .log()
            .check_producer(batch, None, AppendOrigin::Client, epoch)
        {
            Ok(Checked::Fresh) => LogCheck::Accepted,
            Ok(Checked::Duplicate(known)) => LogCheck::Duplicate {
                last_offset: known.last_offset,
                timestamp: known.timestamp,
            },
            Err(_) => {
                let stored = producers.entry(batch.producer_id).map(summarize);
                stored.map_or(LogCheck::Accepted, LogCheck::Rejected)
            }
        }
    }

    /// Whether the log would accept `batch` without knowing the batch before it.
    pub fn lacks_predecessor(&self, batch: &BatchHeader) -> bool {
        let state = self.state.lock();
        state.log().producers().entry(batch.producer_id).is_none()
            || state.log().follows_only_marker(batch)
            || state
                .log()
                .follows_lost_batches(batch, state.assignment.leader_epoch)
    }

    /// Whether a DeleteRecords request may move the log start offset.
    pub fn may_delete_records(&self) -> bool {
        mirror_rules::may_delete_records(self.state.lock().assignment.is_mirrored)
    }

    pub(crate) fn may_compact(&self) -> bool {
        let state = self.state.lock();
        let space = state.place.dir.space();
        let disk = DiskUsage {
            log: state.log.size_bytes(),
            free: space.usable(),
            min_free: space.floor(),
        };
        mirror_rules::may_compact(state.may_be_mirrored(), disk)
    }

    pub(crate) fn set_closed_to_clients(&self, is_closed: bool) {
        let mut state = self.state.lock();
        if std::mem::replace(&mut state.is_closed_to_clients, is_closed) != is_closed {
            state.subscribers.invalidate();
        }
    }

    /// Whether a restore has closed the topic. No append is in progress once this is true.
    pub fn is_closed_to_clients(&self) -> bool {
        self.state.lock_while_detached().is_closed_to_clients
    }

    /// The position to fetch from the source, or `None` if this node is not mirroring the partition.
    pub fn mirrored_position(&self) -> Option<Position> {
        let state = self.state.lock();
        let epoch = state.assignment.leader_epoch;
        state.mirrors_under(epoch).then(|| state.position())
    }

    /// Appends records from the source, and returns the new fetch position.
    pub fn append_from_source(
        self: &Arc<Self>,
        sent: FromSource<'_>,
        now: TimestampMs,
    ) -> Result<Position, MirrorError> {
        let epoch = self.state.lock_during_write().assignment.leader_epoch;
        let batches = LeaderBatches::verify(sent.records, epoch);
        let mut state = self.state.lock();
        // A response to a fetch from before a truncation would leave a gap.
        if !state.mirrors_under(sent.leader_epoch) || sent.offset > state.log.log_end_offset() {
            return Err(MirrorError::Stale);
        }
        if !sent.records.is_empty() {
            let space = state.place.dir.space();
            if !space.admits(AppendOrigin::Client)
                || !space.claim_for_copy(sent.records.len() as u64)
            {
                space.on_copy_paused();
                return Err(MirrorError::DiskFull);
            }
            let batches = batches.map_err(AppendError::from)?;
            match Appender::new(&mut state).append_replicated(batches, now) {
                Ok(Some(info)) => {
                    // A flush may have failed during the write.
                    state.usable().map_err(|_| MirrorError::Stale)?;
                    self.appended(&mut state, &info);
                }
                Ok(None) => {
                    let next = epoch_of(sent.records).filter(|next| *next > epoch);
                    return match next {
                        Some(next) => Err(MirrorError::NewEpoch(next)),
                        // An incomplete batch arrives in full when it is fetched alone.
                        None => Ok(state.position()),
                    };
                }
                Err(AppendError::UnexpectedOffset { found, .. })
                    if state.begins_within(found, sent.log_start) =>
                {
                    return Err(MirrorError::BeginsWithin(found));
                }
                Err(error) => {
                    if let AppendError::Disk(cause) = &error {
                        state.on_failed_write(self, cause);
                    }
                    return Err(error.into());
                }
            }
        }
        Appender::new(&mut state).write_tail_below(sent.log_start);
        state.source_start = sent.log_start;
        state.begin_with_source();
        Appender::new(&mut state).write_full_indexes();
        Ok(state.position())
    }

    /// Aborts the transactions that the source left open in a promoted partition, and returns the offset at which this cluster's own
    /// records start. `last_epoch` and `recorded` come from the metadata. Returns `None` if the call must be repeated later.
    pub fn seal_at(
        self: &Arc<Self>,
        last_epoch: LeaderEpoch,
        recorded: Option<i64>,
        now: TimestampMs,
    ) -> Option<Offset> {
        let (own_from, markers) = {
            let state = self.state.lock();
            if state.assignment.is_mirrored
                || state.leading_epoch().is_err()
                || state.log.are_producers_unknown()
            {
                return None;
            }
            let log = state.log();
            let mut epochs = log.leader_epochs().entries().iter();
            let own = epochs.find(|(epoch, _)| *epoch > last_epoch);
            let is_copied = |first: Offset| {
                mirror_rules::is_copied(first.0, log.epoch_of(first), last_epoch, recorded)
            };
            let mut markers = Vec::new();
            if log.producers().first_undecided_offset().is_some() {
                for (id, producer) in log.producers().entries() {
                    if producer.current_txn_first_offset.is_some_and(is_copied) {
                        let marker = EndTxnMarker {
                            committed: false,
                            coordinator_epoch: producer.coordinator_epoch.max(0),
                        };
                        markers.push(marker.to_batch(id, producer.epoch, now));
                    }
                }
            }
            (own.map_or(log.log_end_offset(), |own| own.1), markers)
        };
        for marker in markers {
            let origin = AppendOrigin::Marker {
                transaction_version: 0,
            };
            self.append(&marker, origin, false, now).ok()?;
            dohle_base::warn!(partition = %self, "aborted a transaction that the source cluster left open");
        }
        mirror_rules::is_final(own_from.0, self.offsets().high_watermark.0).then_some(own_from)
    }
}

/// The leader epoch of the first batch.
fn epoch_of(records: &[u8]) -> Option<LeaderEpoch> {
    let batch = next_batch(records).ok()??;
    let header = BatchHeader::parse(batch).ok()?;
    Some(header.leader_epoch)
}

#[cfg(test)]
mod tests;
