//! The `extent` file: a second record of the log's end and the epochs, used to distinguish a torn write from lost data.
//!
//! ```text
//! magic "dohleext" | version u32 | acceptedEpoch u32 | currentEpoch u32 | doubt u32 | doubt's epoch u32 | landmarks u32
//!   | doubt's zxid u64 | last zxid u64 | each landmark's zxid u64 | zeroes | crc32c u32 at byte 508
//! ```
//!
//! Numbers are little-endian. The file is one sector and is overwritten in place.
//!
//! Invariant: the file never claims more than is durable. It is written after the log is flushed and before the acknowledgement, and is
//! lowered durably before the history is truncated. Commits do not wait for it to be flushed. It is therefore exact after a shutdown or
//! `kill -9`, and may lag slightly after a power failure. `acceptedEpoch` never lags.

use std::collections::BTreeSet;
use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::{ZabLog, ZabLogError};
use crate::recovery::read_if_present;
use crate::segment::{crc_of, u32_at, u64_at};
use dohle_base::disk::identity::is_displaced;
use dohle_base::disk::storage::{File, OpenMode, Storage, write_privately};
use dohle_base::types::Zxid;
use dohle_zab::lost_proposals::{Cause, Position, SuspectedLoss};
use dohle_zab::{Recovered, Write};

pub(crate) const EXTENT: &str = "extent";
const MAGIC: &[u8; 8] = b"dohleext";
const VERSION: u32 = 1;
const FILE_BYTES: usize = 512;
const CRC_AT: usize = FILE_BYTES - 4;
const LANDMARKS_AT: usize = 48;
const MAX_LANDMARKS: usize = (CRC_AT - LANDMARKS_AT) / 8;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Extent {
    pub(crate) accepted_epoch: u32,
    pub(crate) current_epoch: u32,
    pub(crate) last: Zxid,
    /// The last zxids of the newest closed segments, and the zxids of the newest snapshots. Only these can reveal a gap before the first proposal of
    /// an epoch.
    pub(crate) landmarks: BTreeSet<Zxid>,
    /// A suspected loss of proposals. It is kept until the node has synchronized with a leader.
    pub(crate) suspected_loss: Option<SuspectedLoss>,
}

impl Extent {
    fn encode(&self) -> Vec<u8> {
        let (cause, limit) = match self.suspected_loss {
            None => (0, Position::default()),
            Some(SuspectedLoss {
                cause: Cause::TornTail,
                limit,
            }) => (1, limit),
            Some(SuspectedLoss {
                cause: Cause::Damage,
                limit,
            }) => (2, limit),
        };
        let landmarks = self.landmarks.iter().rev().take(MAX_LANDMARKS);
        let count = landmarks.len() as u32;
        let (accepted, current) = (self.accepted_epoch, self.current_epoch);
        let mut bytes = Vec::with_capacity(FILE_BYTES);
        bytes.extend(MAGIC);
        for number in [VERSION, accepted, current, cause, limit.epoch, count] {
            bytes.extend(number.to_le_bytes());
        }
        for zxid in [&limit.last, &self.last].into_iter().chain(landmarks) {
            bytes.extend(zxid.0.to_le_bytes());
        }
        bytes.resize(CRC_AT, 0);
        bytes.extend(crc_of(&[&bytes]).to_le_bytes());
        bytes
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let checked = bytes.get(..CRC_AT)?;
        let is_intact = u32_at(bytes, CRC_AT)? == crc_of(&[checked]);
        if !is_intact || !checked.starts_with(MAGIC) || u32_at(checked, 8)? != VERSION {
            return None;
        }
        let zxid_at = |position| u64_at(checked, position).map(Zxid);
        let limit = Position {
            epoch: u32_at(checked, 24)?,
            last: zxid_at(32)?,
        };
        let cause = match u32_at(checked, 20)? {
            0 => None,
            1 => Some(Cause::TornTail),
            _ => Some(Cause::Damage),
        };
        let landmarks = (0..u32_at(checked, 28)? as usize).map(|n| zxid_at(LANDMARKS_AT + 8 * n));
        Some(Self {
            accepted_epoch: u32_at(checked, 12)?,
            current_epoch: u32_at(checked, 16)?,
            last: zxid_at(40)?,
            landmarks: landmarks.collect::<Option<_>>()?,
            suspected_loss: cause.map(|cause| SuspectedLoss { cause, limit }),
        })
    }

    /// Replaces the file atomically and durably.
    pub(crate) fn store(&self, storage: &dyn Storage, dir: &Path) -> Result<(), ZabLogError> {
        let path = dir.join(EXTENT);
        write_privately(storage, &path, &self.encode()).map_err(|e| ZabLogError::io(&path, e))
    }
}

/// The open file and its content.
#[derive(Debug)]
pub(crate) struct ExtentFile {
    file: Arc<dyn File>,
    extent: Extent,
    is_flushed: bool,
}

impl ExtentFile {
    fn write(&mut self) -> io::Result<()> {
        self.is_flushed = false;
        let bytes = self.extent.encode();
        self.file.write_at(&mut [IoSlice::new(&bytes)], 0)
    }
}

impl ZabLog {
    /// Keeps the file `extent` up to date from now on. Returns the suspected loss that `repair` has recorded in it.
    pub fn track_extent(
        &mut self,
        recovered: &Recovered,
    ) -> Result<Option<SuspectedLoss>, ZabLogError> {
        let path = self.dir.join(EXTENT);
        let redone = self.storage.redo_failed_writes(&path, 0);
        redone.map_err(|error| ZabLogError::io(&path, error))?;
        let bytes = read_if_present(&*self.storage, &path)?;
        let stored = bytes.and_then(|bytes| Extent::decode(&bytes));
        let mut extent = Extent {
            accepted_epoch: recovered.accepted_epoch,
            current_epoch: recovered.current_epoch,
            ..stored.clone().unwrap_or_default()
        };
        self.measure(&mut extent);
        if stored.as_ref() != Some(&extent) {
            extent.store(&*self.storage, &self.dir)?;
        }
        let file = self.storage.open(&path, OpenMode::Write);
        let suspected_loss = extent.suspected_loss;
        self.extent = Some(ExtentFile {
            file: file.map_err(|error| ZabLogError::io(&path, error))?,
            extent,
            // A killed process may have left the file in the page cache only.
            is_flushed: false,
        });
        Ok(suspected_loss)
    }

    fn measure(&self, extent: &mut Extent) {
        let mut ends = self.segments.iter().map(|segment| segment.last);
        let last = ends.next_back().max(self.snapshots.back().copied());
        extent.last = last.unwrap_or_default();
        let snapshots = self.snapshots.iter().copied();
        extent.landmarks.extend(ends.chain(snapshots));
        while extent.landmarks.len() > MAX_LANDMARKS {
            extent.landmarks.pop_first();
        }
    }

    /// Lowers the extent before a write that shortens the history or lowers the current epoch.
    pub(crate) fn lower_extent(&mut self, write: &Write) -> Result<(), ZabLogError> {
        let Some(ExtentFile { extent, .. }) = &mut self.extent else {
            return Ok(());
        };
        match write {
            Write::Truncate(last) if *last < extent.last => {
                extent.last = *last;
                extent.landmarks.retain(|zxid| zxid <= last);
            }
            Write::Install(snapshot) if snapshot.zxid < extent.last => {
                extent.last = Zxid::ZERO;
                extent.landmarks.clear();
            }
            Write::CurrentEpoch(epoch) if *epoch < extent.current_epoch => {
                extent.current_epoch = *epoch;
            }
            _ => return Ok(()),
        }
        self.write_extent(true)
    }

    /// Raises the extent after a write has become durable.
    pub(crate) fn raise_extent(&mut self, write: &Write) -> Result<(), ZabLogError> {
        let Some(mut open) = self.extent.take() else {
            return Ok(());
        };
        self.measure(&mut open.extent);
        let must_flush = match *write {
            Write::AcceptedEpoch(epoch) => {
                open.extent.accepted_epoch = epoch;
                true
            }
            Write::CurrentEpoch(epoch) => {
                open.extent.current_epoch = epoch;
                // The node now has a leader's whole history, which resolves any suspected loss. Epoch 0 is an exception: it only marks a history that
                // is about to be replaced.
                epoch > 0 && open.extent.suspected_loss.take().is_some()
            }
            _ => false,
        };
        self.extent = Some(open);
        self.write_extent(must_flush)
    }

    fn write_extent(&mut self, must_flush: bool) -> Result<(), ZabLogError> {
        let written = self.extent.as_mut().map_or(Ok(()), ExtentFile::write);
        written.map_err(|error| ZabLogError::io(&self.dir.join(EXTENT), error))?;
        if must_flush {
            self.flush_extent()?;
        }
        Ok(())
    }

    /// The path of the file, if it was deleted or replaced.
    pub(crate) fn displaced_extent(&self) -> Option<PathBuf> {
        let (open, path) = (self.extent.as_ref()?, self.dir.join(EXTENT));
        is_displaced(&*open.file, &path).then_some(path)
    }

    /// Whether a power failure could revert the extent file to an older state.
    pub fn has_unflushed_extent(&self) -> bool {
        self.extent.as_ref().is_some_and(|open| !open.is_flushed)
    }

    pub fn flush_extent(&mut self) -> Result<(), ZabLogError> {
        let Some(open) = self.extent.as_mut().filter(|open| !open.is_flushed) else {
            return Ok(());
        };
        open.is_flushed = true;
        let flushed = open.file.sync_data();
        flushed.map_err(|error| ZabLogError::io(&self.dir.join(EXTENT), error))
    }
}
