//! Reads everything that is still readable in a damaged directory, for `dohle standalone`. Nothing is changed.
//!
//! `inspection` stops at the first damage, because a peer may keep only a prefix of the history. This module continues after it. It also corrects a
//! single flipped bit in a batch or a snapshot, whose position follows from the CRC32C. Only data that matches its checksum is returned.

use std::path::{Path, PathBuf};

use bytes::Bytes;

use crate::extent::{EXTENT, Extent};
use crate::file_names::HistoryPosition;
use crate::segment::{
    self, ALIGNMENT, BATCH_HEADER_LEN, HEADER_LEN, Header, Stamp, crc_of, u32_at, u64_at,
};
use crate::{LOG_PREFIX, ZabLogError, snapshot};
use dohle_base::disk::storage::Storage;
use dohle_base::types::Zxid;
use dohle_zab::lost_proposals::Cause;
use dohle_zab::{Proposal, Recovered, Voters, follows};

/// CRC32C, reflected.
const POLYNOMIAL: u32 = 0x82f6_3b78;

#[derive(Debug, Clone)]
pub struct ReadableSnapshot {
    pub zxid: Zxid,
    pub body: Bytes,
    /// Whether a flipped bit was corrected. In rare cases, heavy damage is mistaken for one flipped bit. The body is then unlikely to decode.
    pub is_corrected: bool,
}

#[derive(Debug, Default)]
pub struct Salvage {
    /// Oldest first.
    pub snapshots: Vec<ReadableSnapshot>,
    /// In order, but possibly with gaps.
    pub proposals: Vec<Proposal>,
    pub voters: Option<Voters>,
    /// The files in which a flipped bit was corrected.
    pub corrected: Vec<PathBuf>,
    /// The zxids that are known to have been durable, which a complete history must contain.
    required: Vec<Zxid>,
    /// The proposals that follow unreadable bytes. Only this list can reveal a gap before the first proposal of an epoch.
    after_damage: Vec<Zxid>,
    /// Unreadable bytes follow the last proposal.
    is_in_damage: bool,
    /// The history begins with an installed snapshot.
    needs_snapshot: bool,
}

pub fn salvage(storage: &dyn Storage, dir: &Path) -> Result<Salvage, ZabLogError> {
    let mut salvage = Salvage::default();
    if !storage.exists(dir) {
        return Ok(salvage);
    }
    let entries = storage
        .list(dir)
        .map_err(|error| ZabLogError::io(dir, error))?;
    let places = |prefix| {
        let places = entries
            .iter()
            .filter_map(|entry| HistoryPosition::of_name(&entry.name, prefix));
        let mut places: Vec<HistoryPosition> = places.collect();
        places.sort();
        places
    };
    let (snapshots, segments) = (places(snapshot::PREFIX), places(LOG_PREFIX));
    let generation = snapshots
        .iter()
        .chain(&segments)
        .map(|place| place.generation)
        .max();
    let is_current = |place: &HistoryPosition| Some(place.generation) == generation;
    salvage.needs_snapshot = generation > Some(0);
    // Any read error means damage, because `inspect` has already ruled out other errors.
    let read = |path: &Path| snapshot::read_file(storage, path).ok();
    for place in snapshots.into_iter().filter(is_current) {
        let path = dir.join(place.name(snapshot::PREFIX));
        salvage.read_snapshot(place, &path, read(&path).unwrap_or_default());
    }
    for place in segments.into_iter().filter(is_current) {
        let path = dir.join(place.name(LOG_PREFIX));
        match read(&path) {
            Some(bytes) => salvage.read_segment(place, &path, bytes),
            None => salvage.is_in_damage = true,
        }
    }
    match read(&dir.join(EXTENT)).and_then(|bytes| Extent::decode(&bytes)) {
        Some(extent) => {
            salvage.required.extend(extent.landmarks);
            salvage.required.push(extent.last);
            // The changes that an earlier repair removed are required too.
            let removed = extent
                .suspected_loss
                .filter(|suspected_loss| suspected_loss.cause == Cause::Damage);
            salvage
                .required
                .extend(removed.map(|suspected_loss| suspected_loss.limit.last));
        }
        None if salvage.is_in_damage => salvage.required.push(Zxid(u64::MAX)),
        None => {}
    }
    let recovered = Recovered {
        voters: salvage.voters.take(),
        proposals: salvage.proposals.clone(),
        ..Recovered::default()
    };
    salvage.voters = recovered.newest_voters();
    Ok(salvage)
}

impl Salvage {
    /// Whether the proposals after `base`, the zxid of a snapshot or zero, are the whole remaining history.
    pub fn is_complete_after(&self, base: Zxid) -> bool {
        let mut last = base;
        for proposal in self
            .proposals
            .iter()
            .filter(|proposal| proposal.zxid > base)
        {
            if !follows(std::mem::replace(&mut last, proposal.zxid), proposal.zxid) {
                return false;
            }
        }
        let has = |zxid: &Zxid| {
            *zxid <= base
                || self
                    .proposals
                    .binary_search_by_key(zxid, |p| p.zxid)
                    .is_ok()
        };
        let may_hide_gap = |zxid: &Zxid| *zxid > base && zxid.counter() == 1;
        self.required.iter().all(has)
            && !self.after_damage.iter().any(may_hide_gap)
            && (base > Zxid::ZERO || !self.needs_snapshot)
    }

    fn read_snapshot(&mut self, place: HistoryPosition, path: &Path, mut bytes: Vec<u8>) {
        self.required.push(place.zxid);
        let decode = |bytes: &[u8]| snapshot::decode(place, bytes).ok();
        let intact = decode(&bytes);
        let is_corrected = intact.is_none();
        let decoded = intact.or_else(|| {
            let rest = bytes.get(snapshot::HEADER_LEN..)?;
            let in_body = flipped_bit(u32_at(&bytes, 12)? ^ crc_of(&[rest]), rest.len());
            let in_body = in_body.map(|bit| snapshot::HEADER_LEN * 8 + bit);
            let bits = in_body.into_iter().chain(0..snapshot::HEADER_LEN * 8);
            correct(&mut bytes, bits, decode)
        });
        let Some((voters, body)) = decoded else {
            return;
        };
        if is_corrected {
            self.corrected.push(path.to_owned());
        }
        self.voters = voters;
        let zxid = place.zxid;
        self.snapshots.push(ReadableSnapshot {
            zxid,
            body,
            is_corrected,
        });
    }

    fn read_segment(&mut self, place: HistoryPosition, path: &Path, mut bytes: Vec<u8>) {
        let decode = |bytes: &[u8]| Header::decode(bytes).ok().map(|header| header.stamp);
        let intact = decode(&bytes);
        let stamp = intact.or_else(|| correct(&mut bytes, 0..HEADER_LEN * 8, decode));
        let mut is_corrected = stamp != intact;
        let Some(stamp) = stamp.or_else(|| find_stamp(&bytes, place.zxid)) else {
            self.is_in_damage |= bytes.iter().skip(HEADER_LEN).any(|byte| *byte != 0);
            return;
        };
        let (mut position, mut expected) = (HEADER_LEN, HEADER_LEN);
        while position < bytes.len() {
            let mut next = read_batch(&bytes, position, stamp);
            if next.is_none()
                && (position == expected || u32_at(&bytes, position) == Some(stamp.marker))
            {
                next = correct_batch(&mut bytes, position, stamp);
                is_corrected |= next.is_some();
            }
            let Some((end, proposals)) = next else {
                position += ALIGNMENT;
                continue;
            };
            let last = self.proposals.last().map_or(Zxid::ZERO, |last| last.zxid);
            if std::mem::take(&mut self.is_in_damage) || position != expected {
                self.after_damage
                    .extend(proposals.first().map(|first| first.zxid));
            }
            self.proposals.extend(
                proposals
                    .into_iter()
                    .filter(|proposal| proposal.zxid > last),
            );
            (position, expected) = (end, end);
        }
        self.is_in_damage |= segment::torn_proposals(&bytes, expected, stamp).is_some();
        if is_corrected {
            self.corrected.push(path.to_owned());
        }
    }
}

/// The position after a valid batch, and its proposals.
fn read_batch(bytes: &[u8], position: usize, stamp: Stamp) -> Option<(usize, Vec<Proposal>)> {
    let mut proposals = Vec::new();
    let end = segment::batch_at(bytes, position, stamp, Some(&mut proposals))?;
    Some((end, proposals))
}

fn correct_batch(
    bytes: &mut [u8],
    position: usize,
    stamp: Stamp,
) -> Option<(usize, Vec<Proposal>)> {
    let start = position + BATCH_HEADER_LEN;
    let in_body = || {
        let len = u32_at(bytes, position + 4)? as usize;
        let (counts, body) = (
            bytes.get(position + 4..position + 12)?,
            bytes.get(start..start.checked_add(len)?)?,
        );
        let crc = crc_of(&[&stamp.salt.to_le_bytes(), counts, body]);
        Some(start * 8 + flipped_bit(u32_at(bytes, position + 12)? ^ crc, len)?)
    };
    let bits = in_body().into_iter().chain(position * 8..start * 8);
    correct(bytes, bits, |bytes| read_batch(bytes, position, stamp))
}

/// Flips each of `bits` in turn until `decode` succeeds, and leaves that bit flipped.
fn correct<T>(
    bytes: &mut [u8],
    bits: impl Iterator<Item = usize>,
    decode: impl Fn(&[u8]) -> Option<T>,
) -> Option<T> {
    for bit in bits {
        *bytes.get_mut(bit / 8)? ^= 1 << (bit % 8);
        if let Some(decoded) = decode(bytes) {
            return Some(decoded);
        }
        *bytes.get_mut(bit / 8)? ^= 1 << (bit % 8);
    }
    None
}

/// The bit of the last `len` checksummed bytes whose flip changes the CRC by `difference`.
///
/// A CRC is linear, so the difference depends only on the distance of the bit from the end.
fn flipped_bit(difference: u32, len: usize) -> Option<usize> {
    let mut register = 1u32;
    (0..len * 8).rev().find(|_| {
        register = (register >> 1) ^ ((register & 1) * POLYNOMIAL);
        register == difference
    })
}

/// Derives the stamp of a segment without a header from the marker of its first valid batch.
fn find_stamp(bytes: &[u8], first: Zxid) -> Option<Stamp> {
    (HEADER_LEN..bytes.len())
        .step_by(ALIGNMENT)
        .find_map(|position| {
            // Most positions are rejected here, without computing a checksum.
            let zxid = Zxid(u64_at(bytes, position + BATCH_HEADER_LEN)?);
            let (len, count) = (u32_at(bytes, position + 4)?, u32_at(bytes, position + 8)?);
            if zxid < first || !(1..=len / 12).contains(&count) {
                return None;
            }
            let mut stamps = Stamp::with_marker(u32_at(bytes, position)?).into_iter();
            stamps.find(|stamp| segment::batch_at(bytes, position, *stamp, None).is_some())
        })
}

#[cfg(test)]
mod tests;
