//! A ZAB peer's durable state: the segmented proposal log, snapshots, and the files `acceptedEpoch` and `currentEpoch`. All are in the `zab`
//! subdirectory of the first log directory. This module does not know which proposals are committed.
//!
//! Every `persist` is durable when it returns. A batch of proposals takes one write and one `fdatasync`. The write bypasses the page cache and goes
//! to space that was zeroed or used by an earlier segment, because a flush that does not grow the file is cheaper. After an error, all further writes
//! are rejected: a failed flush is never retried. A lack of descriptors or space becomes an error only if it lasts (`shortages`).
//!
//! A crash leaves the history as it was before or after a write, except that an interrupted truncation may be only partly applied.
//!
//! At startup, `inspection` and `repair` handle any damage. The node then opens the log and tracks its end in `extent`. While the node runs,
//! `presence` detects deleted files. `salvage` and `rescue` are used by `dohle standalone`.

mod epoch_files;
mod extent;
mod file_names;
pub mod inspection;
mod migrate;
mod presence;
mod previous_release;
mod read_only;
pub mod recovery;
pub mod repair;
pub mod rescue;
mod rewrite;
pub mod salvage;
pub mod segment;
mod shortages;
pub mod snapshot;
mod spares;

use std::collections::VecDeque;
use std::io::{self, ErrorKind, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use dohle_base::cluster_format::ClusterFormat;
use dohle_base::disk::block_writer::BlockWriter;
use dohle_base::disk::storage::{Lock, OpenMode, Storage, write_privately};
use dohle_base::types::Zxid;
use dohle_zab::checksums::Digest;
use dohle_zab::{Proposal, Write};
use extent::ExtentFile;
use file_names::HistoryPosition;
use segment::Stamp;
use shortages::RetryingStorage;
use spares::Spares;

pub use read_only::newest_voters;
pub use recovery::{Opened, ZabLogError};
pub use snapshot::SnapshotWriter;

const ACCEPTED_EPOCH: &str = "acceptedEpoch";
const CURRENT_EPOCH: &str = "currentEpoch";
/// Stores the node and epoch of a `Rival`. Most disks never have this file.
const RIVAL: &str = "rival";
const LOCK: &str = ".lock";
const LOG_PREFIX: &str = "log.";
/// A segment rolls once it exceeds this size.
const SEGMENT_BYTES: u64 = 16 << 20;
/// The minimum number of bytes by which a file grows at a time. A long file grows by its length divided by `PREALLOCATED_SHARE`. That step is limited
/// to `PREALLOCATED_MOST` times this size, because a commit waits for its flush.
const PREALLOCATED_BYTES: usize = 64 << 10;
const PREALLOCATED_SHARE: u64 = 4;
const PREALLOCATED_MOST: usize = 8;
/// An older snapshot and the log after it are kept, in case the newest snapshot is unreadable.
const KEPT_SNAPSHOTS: usize = 2;

#[derive(Debug)]
pub struct ZabLog {
    storage: Arc<RetryingStorage>,
    dir: PathBuf,
    salt: u32,
    /// The form in which files are written.
    format: ClusterFormat,
    /// The generation of all valid files.
    generation: u32,
    /// Oldest first. The last is the active segment.
    segments: VecDeque<SegmentInfo>,
    open: Option<OpenSegment>,
    /// Oldest first.
    snapshots: VecDeque<Zxid>,
    spares: Spares,
    /// The generation of the snapshot that is being taken.
    taking: Option<u32>,
    bytes_since_snapshot: u64,
    /// The number of bytes to fill with zeros in advance.
    preallocated: usize,
    failed: bool,
    /// `None` until `track_extent`.
    extent: Option<ExtentFile>,
    /// The digests of the proposals up to the snapshot that were still in the log when it was opened.
    earlier_digests: Vec<Digest>,
    /// Locks the directory against other processes.
    _lock: Lock,
}

#[derive(Debug, Clone)]
struct SegmentInfo {
    path: PathBuf,
    first: Zxid,
    last: Zxid,
    bytes: u64,
}

#[derive(Debug)]
struct OpenSegment {
    writer: BlockWriter,
    stamp: Stamp,
    /// How far the file has been written, with batches or zeros.
    written: u64,
    /// The position and the header of the last batch that this process wrote.
    last_batch: Option<(u64, [u8; segment::BATCH_HEADER_LEN])>,
}

impl ZabLog {
    /// Performs the writes in order. They are durable on return.
    pub fn persist(&mut self, writes: &[Write]) -> Result<(), ZabLogError> {
        if self.failed {
            return Err(ZabLogError::Failed);
        }
        let written = writes.iter().try_for_each(|write| {
            self.lower_extent(write)?;
            self.persist_one(write)?;
            self.raise_extent(write)
        });
        self.failed = written.is_err();
        written
    }

    fn persist_one(&mut self, write: &Write) -> Result<(), ZabLogError> {
        match write {
            Write::AcceptedEpoch(epoch) => self.write_line(ACCEPTED_EPOCH, &epoch.to_string()),
            Write::CurrentEpoch(epoch) => self.write_line(CURRENT_EPOCH, &epoch.to_string()),
            Write::Rival(rival) => self.write_line(RIVAL, &epoch_files::encode_rival(*rival)),
            Write::Append(proposals) => self.append(proposals),
            Write::Truncate(zxid) => self.truncate(*zxid),
            Write::Install(snapshot) => self.install(snapshot),
        }
    }

    fn write_line(&self, name: &str, value: &str) -> Result<(), ZabLogError> {
        let path = self.dir.join(name);
        let text = epoch_files::encode(value, self.format);
        write_privately(&*self.storage, &path, text.as_bytes())
            .map_err(|error| ZabLogError::io(&path, error))
    }

    fn append(&mut self, proposals: &[Proposal]) -> Result<(), ZabLogError> {
        let (Some(first), Some(last)) = (proposals.first(), proposals.last()) else {
            return Ok(());
        };
        let size: usize = proposals.iter().map(|p| p.payload.len() + 12).sum();
        if size > segment::MAX_BODY_LEN {
            return Err(ZabLogError::TooLarge(size));
        }
        if self.format == ClusterFormat::Previous
            && previous_release::is_converted(&*self.storage, &self.dir)
        {
            self.convert(first.zxid)?;
        } else if self.open.as_ref().is_none_or(OpenSegment::is_full) {
            self.roll(first.zxid)?;
        }
        let (Some(open), Some(info)) = (self.open.as_mut(), self.segments.back_mut()) else {
            return Err(ZabLogError::Failed);
        };
        let before = open.position();
        open.append(proposals, self.preallocated)
            .map_err(|error| ZabLogError::io(&info.path, error))?;
        self.bytes_since_snapshot += open.position() - before;
        info.bytes = open.position();
        info.last = last.zxid;
        Ok(())
    }

    /// Creates the segment that starts with `first`. Its header is durable before any batch is written to it.
    fn roll(&mut self, first: Zxid) -> Result<(), ZabLogError> {
        let place = HistoryPosition {
            generation: self.generation,
            zxid: first,
        };
        let path = self.dir.join(place.name(LOG_PREFIX));
        let of_its_own = [
            first.0.to_le_bytes(),
            u64::from(self.generation).to_le_bytes(),
        ];
        let salt = segment::crc_of(&[&self.salt.to_le_bytes(), &of_its_own.concat()]);
        let header = segment::Header {
            stamp: Stamp::new(salt),
            first,
            generation: self.generation,
        };
        self.finish_last()?;
        let open = self
            .create(&path, header)
            .map_err(|error| ZabLogError::io(&path, error))?;
        self.open = Some(open);
        self.segments.push_back(SegmentInfo {
            path,
            first,
            last: Zxid::ZERO,
            bytes: 0,
        });
        Ok(())
    }

    /// Truncates the last segment after its last batch, because startup treats trailing bytes in a closed segment as damage.
    fn finish_last(&self) -> Result<(), ZabLogError> {
        // Skip a segment whose file was deleted. The next snapshot covers its proposals, and until then a restart detects the gap.
        let Some(last) = self
            .segments
            .back()
            .filter(|last| self.storage.exists(&last.path))
        else {
            return Ok(());
        };
        let finish = || {
            let file = self.storage.open(&last.path, OpenMode::Write)?;
            if file.len()? > last.bytes {
                file.truncate(last.bytes)?;
                file.sync_data()?;
            }
            Ok(())
        };
        finish().map_err(|error| ZabLogError::io(&last.path, error))
    }

    fn create(&mut self, path: &Path, header: segment::Header) -> io::Result<OpenSegment> {
        let bytes = header.encode(self.format);
        let written = match self.spares.take(&*self.storage, path, &bytes)? {
            Some(written) => written,
            None => {
                let file = self.storage.create_private(path)?;
                let zeroes = vec![0; self.preallocated.saturating_sub(bytes.len())];
                file.truncate(0)?;
                file.write_at(&mut [IoSlice::new(&bytes), IoSlice::new(&zeroes)], 0)?;
                file.sync_data()?;
                (bytes.len() + zeroes.len()) as u64
            }
        };
        self.storage.sync_dir(&self.dir)?;
        OpenSegment::open(&*self.storage, path, header.stamp, &bytes, written)
    }

    /// For `Peer::enable_checks`.
    pub fn take_earlier_digests(&mut self) -> Vec<Digest> {
        std::mem::take(&mut self.earlier_digests)
    }

    /// The size of the log that a restart would replay.
    pub fn bytes_since_snapshot(&self) -> u64 {
        self.bytes_since_snapshot
    }

    /// Sets the number of bytes to fill with zeros in advance.
    #[cfg(any(test, feature = "test-hooks"))]
    pub fn preallocate(&mut self, bytes: usize) {
        self.preallocated = bytes;
    }

    pub fn snapshot_writer(&self) -> SnapshotWriter {
        SnapshotWriter::new(
            self.storage.inner.clone(),
            self.dir.clone(),
            self.generation,
        )
    }

    /// Call this before taking a snapshot. Later proposals go to a new segment, so that the earlier segments can be removed once the snapshot exists.
    pub fn before_snapshot(&mut self) {
        self.open = None;
        self.bytes_since_snapshot = 0;
        self.taking = Some(self.generation);
    }

    /// Call this once the snapshot is durable. Removes the files that a restart no longer needs.
    pub fn after_snapshot(&mut self, zxid: Zxid) -> Result<(), ZabLogError> {
        let generation = self.taking.take().unwrap_or(self.generation);
        if generation != self.generation {
            // A leader's snapshot was installed in the meantime, so this one belongs to a replaced history. Its file may already be gone.
            return self.remove_snapshot(HistoryPosition { generation, zxid });
        }
        if self.snapshots.back() != Some(&zxid) {
            // A snapshot at the same zxid has overwritten the previous file, and needs no new entry.
            self.snapshots.push_back(zxid);
        }
        while self.snapshots.len() > KEPT_SNAPSHOTS {
            if let Some(zxid) = self.snapshots.pop_front() {
                self.remove_snapshot(HistoryPosition { generation, zxid })?;
            }
        }
        let Some(oldest) = self.snapshots.front().copied() else {
            return Ok(());
        };
        if self.snapshots.len() < KEPT_SNAPSHOTS {
            // With only one snapshot, keep the whole log in case that snapshot becomes unreadable.
            return Ok(());
        }
        while self.segments.len() > 1
            && let Some(segment) = self.segments.pop_front_if(|segment| segment.last <= oldest)
        {
            self.retire(&segment)?;
        }
        // Make the renames durable before the files are overwritten, so that they cannot reappear under their old names.
        self.sync_dir()
    }

    /// Reuses or deletes a segment that a restart no longer needs.
    fn retire(&mut self, segment: &SegmentInfo) -> Result<(), ZabLogError> {
        if !self.spares.has_room() || !self.storage.exists(&segment.path) {
            return self.remove(&segment.path);
        }
        let place = HistoryPosition {
            generation: self.generation,
            zxid: segment.first,
        };
        let spare = self.dir.join(place.name(spares::PREFIX));
        self.spares
            .put(&*self.storage, &segment.path, spare)
            .map_err(|error| ZabLogError::io(&segment.path, error))
    }

    fn remove_snapshot(&self, place: HistoryPosition) -> Result<(), ZabLogError> {
        self.remove(&self.dir.join(place.name(snapshot::PREFIX)))
    }

    fn snapshot_path(&self, zxid: Zxid) -> PathBuf {
        let generation = self.generation;
        self.dir
            .join(HistoryPosition { generation, zxid }.name(snapshot::PREFIX))
    }

    /// A file that is already missing is not an error.
    fn remove(&self, path: &Path) -> Result<(), ZabLogError> {
        match self.storage.remove_file(path) {
            Err(error) if error.kind() != ErrorKind::NotFound => Err(ZabLogError::io(path, error)),
            _ => Ok(()),
        }
    }
}

impl OpenSegment {
    /// `prefix` is the valid part of the file, which is `written` bytes long.
    fn open(
        storage: &dyn Storage,
        path: &Path,
        stamp: Stamp,
        prefix: &[u8],
        written: u64,
    ) -> io::Result<Self> {
        let file = storage.open(path, OpenMode::Unbuffered)?;
        Ok(Self {
            writer: BlockWriter::behind(file, prefix),
            stamp,
            written,
            last_batch: None,
        })
    }

    /// The position of the next batch.
    fn position(&self) -> u64 {
        self.writer.position()
    }

    fn is_full(&self) -> bool {
        self.position() >= SEGMENT_BYTES
    }

    fn append(&mut self, proposals: &[Proposal], preallocated: usize) -> io::Result<()> {
        let mut batch = Vec::new();
        segment::encode_batch(self.stamp, proposals, &mut batch);
        self.last_batch = batch.first_chunk().map(|header| (self.position(), *header));
        self.writer.push(&batch);
        let end = self.position() + batch.len() as u64;
        let zeroes = if end > self.written {
            // Grow the file by more than this batch, so that later batches find the space already written, unless the segment is about to roll.
            let max = usize::try_from(SEGMENT_BYTES.saturating_sub(end)).unwrap_or(0);
            written_ahead(self.position(), preallocated).min(max)
        } else {
            0
        };
        let written_to = self.writer.write(zeroes)?;
        self.written = self.written.max(written_to);
        self.writer.file().sync_data()
    }
}

/// The step grows with the file, so that a long segment needs about as few steps as a short one.
fn written_ahead(position: u64, least: usize) -> usize {
    let share = usize::try_from(position / PREALLOCATED_SHARE).unwrap_or(least);
    share.clamp(least, least * PREALLOCATED_MOST)
}

#[cfg(test)]
mod tests;
