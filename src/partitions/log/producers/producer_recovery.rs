//! Rebuilds producer state and transaction indexes when a log is opened or truncated, from the newest trustworthy snapshot and the batches
//! after it.
//!
//! Invariant: a snapshot matches the current log. Truncation deletes the snapshots beyond the new end, but a crash may bring them back,
//! so recovery ignores snapshots beyond the first segment that it scans.

use std::error::Error;
use std::io::{self, IoSlice};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::earlier_batches::EARLIER_BATCHES;
use super::expiry_marker::ExpiryMarker;
use super::producer_snapshot;
use super::producer_state_manager::{ProducerBatch, ProducerStateManager};
use crate::directory::checkpoint::{SmallFile, read_small_file};
use crate::directory::replica_store::unless_full;
use crate::integrity::lost_range::LostRange;
use crate::integrity::verify::now;
use crate::partition::leader_epoch_cache::LeaderEpochCache;
use crate::partition::partition_log::{PartitionLog, remove_files};
use crate::segment::log_segment::{LogSegment, WalkStep, file_name};
use crate::segment::transaction_index::AbortedTxn;
use dohle_base::disk::storage::{DirEntry, File, OpenMode, Storage};
use dohle_base::types::Offset;
use dohle_protocol::end_txn_marker::EndTxnMarker;
use dohle_protocol::record_batch::BatchHeader;

/// The largest segment that `inherited_producers` replays. The partition serves no clients meanwhile.
const MAX_INHERITANCE_REPLAY_BYTES: u32 = 8 << 20;

pub(crate) fn invalid(error: impl Into<Box<dyn Error + Send + Sync>>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}

/// The producer snapshots of a directory.
pub(crate) struct ProducerSnapshots<'a> {
    storage: &'a dyn Storage,
    dir: &'a Path,
    /// In order.
    offsets: Vec<Offset>,
}

impl<'a> ProducerSnapshots<'a> {
    pub fn find(storage: &'a dyn Storage, dir: &'a Path) -> io::Result<Self> {
        Ok(Self::among(&storage.list(dir)?, storage, dir))
    }

    /// Finds the snapshots among a directory's entries.
    pub fn among(entries: &[DirEntry], storage: &'a dyn Storage, dir: &'a Path) -> Self {
        let offset = |name: &str| name.strip_suffix(".snapshot")?.parse().ok().map(Offset);
        let offsets = entries.iter().filter_map(|entry| offset(&entry.name));
        let mut offsets: Vec<Offset> = offsets.collect();
        offsets.sort_unstable();
        Self {
            storage,
            dir,
            offsets,
        }
    }

    /// Whether the file with this name has the earlier batches of an existing snapshot.
    pub(crate) fn owns(&self, name: &str) -> bool {
        let stem = name.strip_suffix(EARLIER_BATCHES);
        let offset = stem.and_then(|stem| stem.parse().ok());
        offset.is_some_and(|offset| self.offsets.binary_search(&Offset(offset)).is_ok())
    }

    /// Keeps the newest snapshot, and those at segment boundaries, which truncation uses.
    pub(crate) fn remove_strays(&mut self, segments: &[LogSegment]) -> io::Result<()> {
        let newest = self.offsets.last().copied();
        self.keep(|offset| {
            Some(offset) == newest
                || segments
                    .binary_search_by_key(&offset, LogSegment::base_offset)
                    .is_ok()
        })
    }

    pub(crate) fn remove_beyond(&mut self, last: Offset) -> io::Result<()> {
        self.keep(|offset| offset <= last)
    }

    fn keep(&mut self, is_kept: impl Fn(Offset) -> bool) -> io::Result<()> {
        let (kept, gone) = std::mem::take(&mut self.offsets)
            .into_iter()
            .partition::<Vec<_>, _>(|offset| is_kept(*offset));
        self.offsets = kept;
        let gone = gone
            .into_iter()
            .flat_map(|offset| producer_snapshot_paths(self.dir, offset));
        remove_files(self.storage, &gone.collect::<Vec<_>>())
    }

    /// Loads the newest readable snapshot at or below `up_to`, and returns it with its offset.
    pub fn load(&self, up_to: Offset) -> io::Result<Option<(ProducerStateManager, Offset)>> {
        let usable = |offset: &&Offset| **offset <= up_to;
        for offset in self.offsets.iter().rev().filter(usable) {
            let [path, earlier] = producer_snapshot_paths(self.dir, *offset);
            if let SmallFile::Bytes(bytes) = read_small_file(self.storage, &path)? {
                let earlier = match producer_snapshot::has_producers(&bytes)
                    .then(|| read_small_file(self.storage, &earlier))
                    .transpose()?
                {
                    Some(SmallFile::Bytes(earlier)) => earlier,
                    _ => Vec::new(),
                };
                if let Some(mut state) = producer_snapshot::decode_parts(&bytes, &earlier) {
                    state.assume_written_below(*offset);
                    return Ok(Some((state, *offset)));
                }
            }
            dohle_base::warn!(file = %path.display(), "ignoring damaged producer snapshot");
        }
        Ok(None)
    }
}

pub(crate) fn snapshot_path(dir: &Path, offset: Offset) -> PathBuf {
    dir.join(file_name(offset, ".snapshot"))
}

/// The snapshot in Kafka's format, and the optional file with its earlier batches.
pub fn producer_snapshot_paths(dir: &Path, offset: Offset) -> [PathBuf; 2] {
    [
        snapshot_path(dir, offset),
        dir.join(file_name(offset, EARLIER_BATCHES)),
    ]
}

/// Returns the files that the caller must sync.
fn write_snapshot(
    storage: &dyn Storage,
    paths: &[PathBuf; 2],
    producers: &ProducerStateManager,
) -> io::Result<Vec<Arc<dyn File>>> {
    write_snapshot_parts(storage, paths, producer_snapshot::encode_parts(producers))
}

/// Like `write_snapshot`, for the result of `producer_snapshot::encode_parts`.
pub(crate) fn write_snapshot_parts(
    storage: &dyn Storage,
    paths: &[PathBuf; 2],
    parts: [Vec<u8>; 2],
) -> io::Result<Vec<Arc<dyn File>>> {
    let mut is_changed = false;
    let write = |(path, bytes): (&PathBuf, Vec<u8>)| {
        let file = storage.open(path, OpenMode::Create)?;
        file.truncate(0)?;
        is_changed = true;
        file.write_at(&mut [IoSlice::new(&bytes)], 0).map(|()| file)
    };
    let parts = paths.iter().zip(parts);
    let written: io::Result<_> = parts
        .filter(|(_, bytes)| !bytes.is_empty())
        .map(write)
        .collect();
    if written.is_err() && is_changed {
        // Without its second file, the snapshot would hide the earlier batches, which a replay can find.
        let _ = remove_files(storage, paths);
    }
    written
}

/// Does nothing if the snapshot is missing.
pub(crate) fn sync_snapshot(storage: &dyn Storage, dir: &Path, offset: Offset) -> io::Result<()> {
    for path in producer_snapshot_paths(dir, offset) {
        match storage.open(&path, OpenMode::Read) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            file => file?.sync_data()?,
        }
    }
    Ok(())
}

/// The temporary names of a `StagedSnapshot`. Startup deletes these files.
pub(crate) const STAGED_SNAPSHOT: [&str; 2] = ["producers.tmp", "earlier-batches.tmp"];

/// A snapshot that is durable under temporary names, so that it can replace another one atomically.
pub(crate) struct StagedSnapshot(Vec<PathBuf>);

impl StagedSnapshot {
    pub(crate) fn write(
        storage: &dyn Storage,
        dir: &Path,
        producers: &ProducerStateManager,
    ) -> io::Result<Self> {
        let paths = STAGED_SNAPSHOT.map(|name| dir.join(name));
        let files = write_snapshot(storage, &paths, producers)?;
        files.iter().try_for_each(|file| file.sync_data())?;
        Ok(Self(paths.into_iter().take(files.len()).collect()))
    }

    pub(crate) fn install(
        self,
        storage: &dyn Storage,
        dir: &Path,
        offset: Offset,
    ) -> io::Result<()> {
        // The snapshot itself comes last, so that an error cannot leave it without its second file.
        for (from, to) in self
            .0
            .iter()
            .zip(producer_snapshot_paths(dir, offset))
            .rev()
        {
            storage.rename(from, &to)?;
        }
        storage.sync_dir(dir)
    }
}

/// Producer state that is being rebuilt from batches.
#[derive(Debug, Default)]
pub(crate) struct Replayed {
    pub(crate) state: ProducerStateManager,
    /// Set once a damaged range was passed: see `PartitionLog::producers_unknown_from`.
    pub(crate) unknown_from: Option<Offset>,
}

impl From<ProducerStateManager> for Replayed {
    fn from(state: ProducerStateManager) -> Self {
        Self {
            state,
            unknown_from: None,
        }
    }
}

impl Replayed {
    /// Continues from a stored state, without the producers that have expired since it was stored.
    pub(crate) fn resume_from(&mut self, mut stored: ProducerStateManager) {
        stored.set_expiry_marker(self.state.expiry_marker());
        self.state = stored;
    }

    /// Writes the snapshot at a segment's base offset, unless the state is incomplete. Returns the files that the caller must sync. A full disk is no error,
    /// because the log must open so that retention can free space.
    pub(crate) fn write_snapshot(
        &mut self,
        (storage, dir): (&dyn Storage, &Path),
        base_offset: Offset,
        log_start: Offset,
    ) -> io::Result<Vec<Arc<dyn File>>> {
        let mut files = Vec::new();
        if self.unknown_from.is_none() {
            self.state
                .end_discarded_transactions(log_start.min(base_offset));
            let paths = producer_snapshot_paths(dir, base_offset);
            let written = write_snapshot(storage, &paths, &self.state);
            unless_full(
                written.map(|new| files = new),
                dir,
                "cannot write a producer snapshot; continuing without it",
            )?;
        }
        Ok(files)
    }

    /// Returns the range's entries for the transaction index. `index` has the segment's previous entries.
    pub(crate) fn on_damage(
        &mut self,
        lost: &LostRange,
        index: &[AbortedTxn],
        (epochs, log_start): (&LeaderEpochCache, Offset),
    ) -> Vec<AbortedTxn> {
        let Range { start: first, end } = lost.offsets;
        if end <= log_start {
            // No repair restores deleted batches: see `expire_before_loss`.
            let aborted = lost.replay(&mut self.state, index);
            self.state
                .raise_expiry_marker(ExpiryMarker::at(end, epochs, log_start));
            return aborted;
        }
        // The marker of any open transaction may be among the damaged batches.
        let open = self.state.first_undecided_offset();
        self.unknown_from
            .get_or_insert(open.map_or(first, |open| open.min(first)));
        lost.replay(&mut self.state, index)
    }

    /// Records the batches of one segment within a range of offsets, and returns the transactions that they abort.
    fn replay(
        &mut self,
        sources: &Sources<'_>,
        segment: &LogSegment,
        offsets: Range<Offset>,
    ) -> io::Result<Vec<AbortedTxn>> {
        let (mut remaining, mut aborted) = (offsets.clone(), Vec::new());
        while let Some(step) = segment.walk(sources.storage, sources.epochs, &mut remaining)? {
            match step {
                WalkStep::Damage(start, end) => {
                    let lost = LostRange::read(&*segment.file(sources.storage)?, start, end)?;
                    let index = segment.verified_aborted(sources.storage)?;
                    let log = (sources.epochs, sources.log_start);
                    aborted.extend(self.on_damage(&lost, &index.unwrap_or_default(), log));
                }
                WalkStep::Batches(batches) => {
                    let wanted = batches.iter().filter(|batch| {
                        batch.header.last_offset() >= offsets.start
                            && batch.header.base_offset < offsets.end
                    });
                    aborted.extend(wanted.filter_map(|transaction| {
                        record_producer(&mut self.state, &transaction.header, transaction.marker)
                    }));
                }
            }
        }
        Ok(aborted)
    }
}

/// The sources from which a log's producer state is rebuilt.
pub(crate) struct Sources<'a> {
    pub(crate) storage: &'a dyn Storage,
    pub(crate) snapshots: &'a ProducerSnapshots<'a>,
    pub(crate) epochs: &'a LeaderEpochCache,
    pub(crate) log_start: Offset,
    /// The start of a replay that finds no snapshot.
    pub(crate) replay_start: Offset,
    pub(crate) expiry: ExpiryMarker,
    /// The offset that a cleaning is known to have reached. `None` if the log was never compacted.
    pub(crate) cleaned_below: Option<Offset>,
}

impl Sources<'_> {
    /// The producer state at an offset, and the offset of the snapshot that it was built from.
    pub(crate) fn producers_at(
        &self,
        segments: &[LogSegment],
        offset: Offset,
    ) -> io::Result<(Replayed, Offset)> {
        let (mut state, from) = self.load_snapshot(segments, offset)?;
        state.set_expiry_marker(self.expiry.within(self.epochs));
        let mut producers = Replayed::from(state);
        let first = segments
            .partition_point(|segment| segment.base_offset() <= from)
            .saturating_sub(1);
        for segment in segments
            .iter()
            .skip(first)
            .take_while(|segment| from < offset && segment.base_offset() < offset)
        {
            producers.replay(self, segment, from..offset)?;
        }
        Ok((producers, from))
    }

    /// Rebuilds a segment's transaction index. `producers` is the state at the segment's start, and at its end afterwards.
    pub(crate) fn rebuild_aborted(
        &self,
        segment: &mut LogSegment,
        producers: &mut Replayed,
    ) -> io::Result<()> {
        let damaged_indexes = segment.state().damaged_indexes;
        let aborted = producers.replay(self, segment, segment.all_offsets())?;
        // Discard any index damage that the replay has reported, because it compared the batches with the index that is replaced here.
        segment.state().damaged_indexes = damaged_indexes;
        segment.reset_aborted(self.storage)?;
        for aborted in aborted {
            segment.record_aborted(self.storage, aborted)?;
        }
        segment.state().on_files_changed();
        segment.state().is_changed = true;
        segment.sync_aborted(self.storage)
    }
}

impl PartitionLog {
    pub(crate) fn replayed_producers(
        &self,
        snapshots: &ProducerSnapshots<'_>,
        offset: Offset,
    ) -> io::Result<(Replayed, Offset)> {
        let sources = Sources {
            storage: &*self.storage,
            snapshots,
            epochs: &self.epochs,
            log_start: self.log_start,
            replay_start: self.replay_start(),
            expiry: self.expiry_marker(),
            cleaned_below: self.cleaned_below(),
        };
        sources.producers_at(&self.segments, offset)
    }

    pub(crate) fn producers_before(&self, offset: Offset) -> io::Result<ProducerStateManager> {
        let snapshots = ProducerSnapshots::find(&*self.storage, &self.dir)?;
        Ok(self.replayed_producers(&snapshots, offset)?.0.state)
    }

    /// The producer state that a log starting at `offset` cannot rebuild from its own batches. Blocks on disk I/O.
    pub(crate) fn inherited_producers(&self, offset: Offset) -> io::Result<ProducerStateManager> {
        let mut inherited = self.producers.before(offset);
        // Later batches have displaced a producer's earlier state in memory. A truncation of those batches makes that state current again.
        if inherited.len() < self.producers.len()
            && let Some(stored_at) = self.stored_producers_for(offset)
        {
            let snapshots = ProducerSnapshots::find(&*self.storage, &self.dir)?;
            let (stored, _) = self.replayed_producers(&snapshots, stored_at)?;
            if stored.unknown_from.is_none() {
                inherited.add_missing(stored.state.before(offset));
            }
        }
        Ok(inherited)
    }

    /// An offset at which the stored state still has every producer whose batches after `offset` are all uncommitted. `None` if that would need a long
    /// replay, during which the partition could not serve clients.
    fn stored_producers_for(&self, offset: Offset) -> Option<Offset> {
        let offset = offset.max(self.first_base_offset());
        let next = self
            .segments
            .partition_point(|segment| segment.base_offset() < offset);
        let base_offset = self.segments.get(next).map(LogSegment::base_offset);
        base_offset
            .filter(|base| *base <= self.high_watermark.max(offset))
            .or_else(|| {
                let holder = self.segments.get(next.checked_sub(1)?)?;
                (holder.size() <= MAX_INHERITANCE_REPLAY_BYTES).then_some(offset)
            })
    }

    /// Whether the producer state lacks batches because of damage. Appends could then miss a duplicate.
    pub fn are_producers_unknown(&self) -> bool {
        self.producers_unknown_from.is_some()
    }

    /// Makes `restore_producers` replay the log from the segment at `base_offset` on. Transactions from `unknown_from` on may be affected.
    pub(crate) fn forget_producers(
        &mut self,
        base_offset: Offset,
        unknown_from: Offset,
    ) -> io::Result<()> {
        let earlier = self.producers_unknown_from.unwrap_or(unknown_from);
        self.producers_unknown_from = Some(earlier.min(unknown_from));
        self.snapshot_offset = None;
        ProducerSnapshots::find(&*self.storage, &self.dir)?.remove_beyond(base_offset)
    }

    /// Rebuilds the producer state and transaction indexes that damage has left incomplete, once that damage is repaired. With `despite_damage`,
    /// rebuilds them from the remaining batches even if it is not.
    pub fn restore_producers(&mut self, despite_damage: bool) -> io::Result<()> {
        let Some(from) = self.producers_unknown_from else {
            return Ok(());
        };
        let mut ranges = self.damage().into_iter().flat_map(|segment| segment.ranges);
        if !despite_damage && ranges.any(|range| range.has_records() && range.end > from) {
            return Ok(());
        }
        self.irreversibly(self.log_end, |log| {
            let producers = log.reindex_transactions()?;
            log.set_replayed_producers(producers);
            Ok(())
        })?;
        self.manifest.is_stale = true;
        self.producers_unknown_from.take_if(|_| despite_damage);
        Ok(())
    }

    /// Rewrites the transaction indexes and the segments' snapshots after the newest snapshot, and returns the state at the log end.
    fn reindex_transactions(&mut self) -> io::Result<Replayed> {
        let snapshots = ProducerSnapshots::find(&*self.storage, &self.dir)?;
        let sources = Sources {
            storage: &*self.storage,
            snapshots: &snapshots,
            epochs: &self.epochs,
            log_start: self.log_start,
            replay_start: self.replay_start(),
            expiry: self.expiry_marker(),
            cleaned_below: self.cleaned_below(),
        };
        // Replay from the newest snapshot, because a transaction may have begun long before the damage. The earlier segments were indexed correctly.
        let newest = snapshots
            .load(self.log_end)?
            .map_or(sources.replay_start, |(_, offset)| offset);
        let first = self
            .segments
            .partition_point(|segment| segment.base_offset() <= newest)
            .saturating_sub(1);
        let base_offset = self
            .segments
            .get(first)
            .map_or(newest, LogSegment::base_offset);
        let (mut producers, _) = sources.producers_at(&self.segments, base_offset)?;
        for segment in self.segments.iter_mut().skip(first) {
            // Once retention has deleted the earlier segments, this snapshot is the only record of their producers.
            if segment.base_offset() > newest {
                let files = producers.write_snapshot(
                    (&*self.storage, &self.dir),
                    segment.base_offset(),
                    self.log_start,
                )?;
                files.iter().try_for_each(|file| file.sync_data())?;
            }
            sources.rebuild_aborted(segment, &mut producers)?;
        }
        self.storage.sync_dir(&self.dir)?;
        Ok(producers)
    }
}

/// Applies a stored batch to the producer state. The time of its append is unknown, so its producer counts as active unless it has expired. Returns the transaction that it aborts, if any.
pub(crate) fn record_producer(
    producers: &mut ProducerStateManager,
    header: &BatchHeader,
    marker: Option<EndTxnMarker>,
) -> Option<AbortedTxn> {
    let batch = ProducerBatch::stored(header, marker);
    let aborted = producers.aborted_by(&batch);
    producers.update(&batch, now());
    aborted
}
