//! Truncates or replaces a follower's history at the leader's request.
//!
//! Truncation deletes segments newest first and then renames a shortened copy over the last remaining one, so the log never has a gap.
//! Installing a snapshot starts a new generation. The snapshot's rename is the commit point, because it makes all older files obsolete.

use crate::file_names::HistoryPosition;
use crate::segment::{self, Header};
use crate::{SegmentInfo, ZabLog, ZabLogError, snapshot};
use dohle_base::disk::storage::{Storage, write_privately};
use dohle_base::types::Zxid;
use dohle_zab::Snapshot;

impl ZabLog {
    /// Durably removes all proposals after `zxid`.
    pub fn truncate(&mut self, zxid: Zxid) -> Result<(), ZabLogError> {
        if let Some(snapshot) = self.snapshots.back().filter(|taken| **taken > zxid) {
            return Err(ZabLogError::IntoSnapshot {
                zxid,
                snapshot: *snapshot,
            });
        }
        while let Some(segment) = self.segments.pop_back_if(|segment| segment.first > zxid) {
            self.open = None;
            self.remove(&segment.path)?;
            // Sync after each removal, so that a crash cannot keep a newer segment without its predecessor.
            self.sync_dir()?;
            self.bytes_since_snapshot = self.bytes_since_snapshot.saturating_sub(segment.bytes);
        }
        let Some(segment) = self.segments.back().filter(|segment| segment.last > zxid) else {
            return Ok(());
        };
        let segment = segment.clone();
        self.open = None;
        let (bytes, header) = self.read_segment(&segment)?;
        let intact = segment::scan(&bytes, header.stamp);
        if intact.proposals.last().is_none_or(|last| last.zxid < zxid) {
            let reason = format!("the batch at byte {} is invalid", intact.end);
            return Err(ZabLogError::damaged(&segment.path, reason));
        }
        let cut = segment::cut(&bytes, header.stamp, zxid);
        write_privately(&*self.storage, &segment.path, &cut)
            .map_err(|error| ZabLogError::io(&segment.path, error))?;
        let last = segment::scan(&cut, header.stamp)
            .proposals
            .last()
            .map(|p| p.zxid);
        let gone = segment.bytes.saturating_sub(cut.len() as u64);
        self.bytes_since_snapshot = self.bytes_since_snapshot.saturating_sub(gone);
        if let Some(info) = self.segments.back_mut() {
            info.last = last.unwrap_or(zxid);
            info.bytes = cut.len() as u64;
        }
        Ok(())
    }

    /// Replaces the whole history with the snapshot.
    pub(crate) fn install(&mut self, snapshot: &Snapshot) -> Result<(), ZabLogError> {
        let generation = self.generation.checked_add(1).ok_or(ZabLogError::Failed)?;
        let zxid = snapshot.zxid;
        let path = self
            .dir
            .join(HistoryPosition { generation, zxid }.name(snapshot::PREFIX));
        write_privately(
            &*self.storage,
            &path,
            &snapshot::encode(generation, snapshot),
        )
        .map_err(|error| ZabLogError::io(&path, error))?;
        let before = std::mem::replace(&mut self.generation, generation);
        self.open = None;
        self.bytes_since_snapshot = 0;
        // The old files are invalid now. If a crash leaves them behind, the next startup removes them.
        for segment in std::mem::take(&mut self.segments) {
            self.remove(&segment.path)?;
        }
        for zxid in std::mem::replace(&mut self.snapshots, [zxid].into()) {
            self.remove_snapshot(HistoryPosition {
                generation: before,
                zxid,
            })?;
        }
        Ok(())
    }

    fn read_segment(&self, segment: &SegmentInfo) -> Result<(Vec<u8>, Header), ZabLogError> {
        let bytes = snapshot::read_file(&*self.storage, &segment.path)
            .map_err(|error| ZabLogError::io(&segment.path, error))?;
        let header = Header::decode(&bytes)
            .map_err(|_| ZabLogError::damaged(&segment.path, "the file header is invalid"))?;
        Ok((bytes, header))
    }

    pub fn sync_dir(&self) -> Result<(), ZabLogError> {
        self.storage
            .sync_dir(&self.dir)
            .map_err(|error| ZabLogError::io(&self.dir, error))
    }
}
