//! The format of a log segment. Pure: it works on byte slices.
//!
//! ```text
//! header, 32 bytes        magic "dohlezab" | version u32 | salt u32 | first zxid u64 | generation u32 | crc32c u32
//! batch, 8-byte aligned   marker u32 | body length u32 | proposals u32 | crc32c u32 | body | zero padding
//! body                    for each proposal: zxid u64 | kind in 2 bits, length in 30 | payload
//! ```
//!
//! Numbers are little-endian. Version 1 had no generations or kinds; its zeros in those fields have the same meaning now. Up to version 2,
//! all segments used the same marker. Version 4 has the layout of version 3, and marks a converted directory.
//!
//! A batch is the data of one flush, and the next batch is written only after that flush. So only the last batch can be torn, and an invalid
//! batch followed by a valid one indicates a disk fault. The last batch is followed by zeros or by leftovers from the file's previous use,
//! or by nothing if a later segment exists. The salt is part of every marker and CRC, so neither a payload nor another segment's batch can
//! be mistaken for a batch.

use crate::previous_release::SEGMENT_VERSION;
use dohle_base::cluster_format::ClusterFormat;
use dohle_base::types::Zxid;
use dohle_zab::{Proposal, ProposalKind};

pub const HEADER_LEN: usize = 32;
const MAGIC: &[u8; 8] = b"dohlezab";
const VERSION: u32 = 4;
pub(crate) const BATCH_HEADER_LEN: usize = 16;
const MARKER: u32 = 0x4841_5442;
pub(crate) const ALIGNMENT: usize = 8;
/// The maximum size of a batch body, because a payload's length has 30 bits.
pub const MAX_BODY_LEN: usize = (1 << KIND_SHIFT) - 1;
const KIND_SHIFT: u32 = 30;

/// The values that distinguish a segment's own batches from stale data in a reused file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Stamp {
    pub(crate) salt: u32,
    pub(crate) marker: u32,
}

impl Stamp {
    pub fn new(salt: u32) -> Self {
        // Never zero, because zeros may follow the last batch.
        let marker = (MARKER ^ salt) | 1;
        Self { salt, marker }
    }

    /// The stamps that can have this marker.
    pub(crate) fn with_marker(marker: u32) -> [Self; 2] {
        [0, 1].map(|bit| Self::new(marker ^ MARKER ^ bit))
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Header {
    pub stamp: Stamp,
    pub first: Zxid,
    /// The history that the segment belongs to. Installing a snapshot starts a new one.
    pub generation: u32,
}

/// The contents of a segment, and where they end.
#[derive(Debug, PartialEq, Eq)]
pub struct Scanned {
    pub proposals: Vec<Proposal>,
    /// The end of the last valid batch.
    pub end: usize,
    pub tail: Tail,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Tail {
    /// No bytes, or preallocated zeros.
    Clean,
    /// A batch whose write was interrupted by a crash.
    Torn,
    /// An invalid batch, followed by a valid one at this position.
    Damaged { good_again: usize },
}

#[derive(Debug, PartialEq, Eq)]
pub enum HeaderError {
    /// The file was being created when the node stopped.
    Unfinished,
    Damaged,
    Version(u32),
}

impl Header {
    pub fn encode(self, format: ClusterFormat) -> [u8; HEADER_LEN] {
        let version = match format {
            ClusterFormat::Previous => SEGMENT_VERSION,
            ClusterFormat::Current => VERSION,
        };
        let mut bytes = [0; HEADER_LEN];
        let fields = [
            &MAGIC[..],
            &version.to_le_bytes(),
            &self.stamp.salt.to_le_bytes(),
            &self.first.0.to_le_bytes(),
            &self.generation.to_le_bytes(),
        ];
        let mut position = 0;
        for field in fields {
            put(&mut bytes, &mut position, field);
        }
        let crc = crc_of(&[bytes.get(..position).unwrap_or_default()]);
        put(&mut bytes, &mut position, &crc.to_le_bytes());
        bytes
    }

    pub fn decode(segment: &[u8]) -> Result<Self, HeaderError> {
        let checked = segment.get(..HEADER_LEN - 4);
        let crc = u32_at(segment, HEADER_LEN - 4);
        if let (Some(checked), Some(crc)) = (checked, crc)
            && checked.starts_with(MAGIC)
            && crc == crc_of(&[checked])
        {
            let salt = u32_at(segment, 12).unwrap_or(0);
            let stamp = match u32_at(segment, 8) {
                Some(3 | VERSION) => Stamp::new(salt),
                Some(1 | 2) => Stamp {
                    salt,
                    marker: MARKER,
                },
                other => return Err(HeaderError::Version(other.unwrap_or(0))),
            };
            return Ok(Self {
                stamp,
                first: Zxid(u64_at(segment, 16).unwrap_or(0)),
                generation: u32_at(segment, 24).unwrap_or(0),
            });
        }
        let behind = segment.get(HEADER_LEN..).unwrap_or_default();
        Err(if is_zero(behind) {
            HeaderError::Unfinished
        } else {
            HeaderError::Damaged
        })
    }
}

/// Appends a batch to `into`, whose end is at an aligned position of the segment.
pub fn encode_batch(stamp: Stamp, proposals: &[Proposal], into: &mut Vec<u8>) {
    let body_len: usize = proposals.iter().map(|p| 12 + p.payload.len()).sum();
    into.reserve(BATCH_HEADER_LEN + body_len + ALIGNMENT);
    let mut body = Vec::with_capacity(body_len);
    for proposal in proposals {
        body.extend(proposal.zxid.0.to_le_bytes());
        let kind = kind_bits(proposal.kind) << KIND_SHIFT;
        body.extend((kind | proposal.payload.len() as u32).to_le_bytes());
        body.extend_from_slice(&proposal.payload);
    }
    let len = (body.len() as u32).to_le_bytes();
    let count = (proposals.len() as u32).to_le_bytes();
    let crc = crc_of(&[&stamp.salt.to_le_bytes(), &len, &count, &body]);
    into.extend(stamp.marker.to_le_bytes());
    into.extend(len);
    into.extend(count);
    into.extend(crc.to_le_bytes());
    into.extend(body);
    into.resize(into.len().next_multiple_of(ALIGNMENT), 0);
}

/// Reads all batches after the header.
pub fn scan(segment: &[u8], stamp: Stamp) -> Scanned {
    let mut proposals = Vec::new();
    let mut end = HEADER_LEN;
    while let Some(next) = batch_at(segment, end, stamp, Some(&mut proposals)) {
        end = next;
    }
    let tail = segment.get(end..).unwrap_or_default();
    let tail = if is_zero(tail) {
        Tail::Clean
    } else {
        let behind = (end + ALIGNMENT..segment.len()).step_by(ALIGNMENT);
        let mut good = behind.filter(|at| batch_at(segment, *at, stamp, None).is_some());
        match good.next() {
            Some(good_again) => Tail::Damaged { good_again },
            None => Tail::Torn,
        }
    };
    Scanned {
        proposals,
        end,
        tail,
    }
}

/// If the batch at `position` is valid, appends its proposals to `into` and returns its end.
pub(crate) fn batch_at(
    segment: &[u8],
    position: usize,
    stamp: Stamp,
    into: Option<&mut Vec<Proposal>>,
) -> Option<usize> {
    if u32_at(segment, position)? != stamp.marker {
        return None;
    }
    let len = u32_at(segment, position + 4)?;
    let count = u32_at(segment, position + 8)?;
    let crc = u32_at(segment, position + 12)?;
    let start = position + BATCH_HEADER_LEN;
    let end = start.checked_add(len as usize)?;
    let body = segment.get(start..end)?;
    let parts = [
        &stamp.salt.to_le_bytes(),
        &len.to_le_bytes(),
        &count.to_le_bytes(),
    ];
    if crc != crc_of(&[parts[0], parts[1], parts[2], body]) {
        return None;
    }
    if let Some(into) = into {
        let already = into.len();
        decode_body(body, into)?;
        debug_assert_eq!(into.len() - already, count as usize);
    }
    Some(end.next_multiple_of(ALIGNMENT).min(segment.len()))
}

fn decode_body(body: &[u8], into: &mut Vec<Proposal>) -> Option<()> {
    let mut position = 0;
    while position < body.len() {
        let zxid = Zxid(u64_at(body, position)?);
        let word = u32_at(body, position + 8)?;
        let len = word as usize & MAX_BODY_LEN;
        let start = position + 12;
        let payload = body.get(start..start + len)?;
        into.push(Proposal {
            zxid,
            kind: kind_of_bits(word >> KIND_SHIFT)?,
            payload: bytes::Bytes::copy_from_slice(payload),
        });
        position = start + len;
    }
    Some(())
}

/// The highest zxid of any valid batch from `position` on.
pub(crate) fn highest_zxid(segment: &[u8], mut position: usize, stamp: Stamp) -> Zxid {
    let mut highest = Zxid::ZERO;
    while position < segment.len() {
        let mut batch = Vec::new();
        let next = batch_at(segment, position, stamp, Some(&mut batch));
        position = next.unwrap_or(position + ALIGNMENT);
        highest = highest.max(batch.last().map_or(Zxid::ZERO, |last| last.zxid));
    }
    highest
}

/// How many proposals the invalid batch at `position` may hold; `u32::MAX` if that is unknown. `None` if no batch starts
/// there: a reused file has bytes of its earlier content after the last batch.
pub(crate) fn torn_proposals(segment: &[u8], position: usize, stamp: Stamp) -> Option<u32> {
    const MAX_FLIPPED_BITS: u32 = 4;
    let marker = u32_at(segment, position).filter(|marker| *marker != 0)?;
    if (marker ^ stamp.marker).count_ones() > MAX_FLIPPED_BITS {
        return None;
    }
    let len = u32_at(segment, position + 4).unwrap_or(0) as usize;
    let stated = u32_at(segment, position + 8).unwrap_or(0);
    // The count in the batch header may itself be damaged, so count the proposals too.
    let (mut at, mut counted) = (position + BATCH_HEADER_LEN, 0);
    let end = at.saturating_add(len);
    while at < end
        && u64_at(segment, at).is_some_and(|zxid| zxid != 0)
        && let Some(word) = u32_at(segment, at + 8)
    {
        at += 12 + (word as usize & MAX_BODY_LEN);
        counted += 1;
    }
    Some(if stated == 0 {
        u32::MAX
    } else {
        stated.max(counted)
    })
}

/// The segment without the proposals after `zxid`. Batches that end earlier are unchanged.
pub fn cut(segment: &[u8], stamp: Stamp, zxid: Zxid) -> Vec<u8> {
    let mut end = HEADER_LEN;
    let mut batch = Vec::new();
    while let Some(next) = batch_at(segment, end, stamp, Some(&mut batch))
        && batch.last().is_some_and(|last| last.zxid <= zxid)
    {
        end = next;
        batch.clear();
    }
    let mut cut = segment.get(..end).unwrap_or_default().to_vec();
    batch.retain(|proposal| proposal.zxid <= zxid);
    if !batch.is_empty() {
        encode_batch(stamp, &batch, &mut cut);
    }
    cut
}

fn kind_bits(kind: ProposalKind) -> u32 {
    match kind {
        ProposalKind::Data => 0,
        ProposalKind::Reconfig => 1,
    }
}

fn kind_of_bits(bits: u32) -> Option<ProposalKind> {
    match bits {
        0 => Some(ProposalKind::Data),
        1 => Some(ProposalKind::Reconfig),
        _ => None,
    }
}

pub fn crc_of(parts: &[&[u8]]) -> u32 {
    let append = |crc, part: &&[u8]| crc32c::crc32c_append(crc, part);
    parts.iter().fold(0, append)
}

fn is_zero(bytes: &[u8]) -> bool {
    bytes.iter().all(|byte| *byte == 0)
}

pub fn u32_at(bytes: &[u8], position: usize) -> Option<u32> {
    let bytes = bytes.get(position..position.checked_add(4)?)?;
    Some(u32::from_le_bytes(bytes.try_into().ok()?))
}

pub fn u64_at(bytes: &[u8], position: usize) -> Option<u64> {
    let bytes = bytes.get(position..position.checked_add(8)?)?;
    Some(u64::from_le_bytes(bytes.try_into().ok()?))
}

fn put(bytes: &mut [u8], position: &mut usize, field: &[u8]) {
    let end = *position + field.len();
    if let Some(slot) = bytes.get_mut(*position..end) {
        slot.copy_from_slice(field);
    }
    *position = end;
}

#[cfg(test)]
mod tests {
    use super::*;

    const SALT: u32 = 0x5a17;

    fn stamp() -> Stamp {
        Stamp::new(SALT)
    }

    fn proposal(counter: u32, payload: &[u8]) -> Proposal {
        Proposal {
            zxid: Zxid::new(1, counter),
            kind: match counter {
                2 => ProposalKind::Reconfig,
                _ => ProposalKind::Data,
            },
            payload: bytes::Bytes::copy_from_slice(payload),
        }
    }

    /// A header and three batches, with the end position of each.
    fn segment() -> (Vec<u8>, Vec<Proposal>, [usize; 4]) {
        let header = Header {
            stamp: stamp(),
            first: Zxid::new(1, 1),
            generation: 9,
        };
        let proposals = vec![
            proposal(1, b"first"),
            proposal(2, b""),
            proposal(3, &[0; 100]),
            proposal(4, b"last"),
        ];
        let mut bytes = header.encode(ClusterFormat::Current).to_vec();
        let mut ends = [bytes.len(); 4];
        for (batch, range) in [0..2, 2..3, 3..4].into_iter().enumerate() {
            encode_batch(stamp(), &proposals[range], &mut bytes);
            ends[batch + 1] = bytes.len();
        }
        (bytes, proposals, ends)
    }

    #[test]
    fn what_was_written_is_read() {
        let (mut bytes, proposals, ends) = segment();
        let header = Header::decode(&bytes).unwrap();
        assert_eq!((header.stamp, header.first), (stamp(), Zxid::new(1, 1)));
        assert_eq!(header.generation, 9);
        for zeroes in [0, 1, 4096] {
            bytes.resize(ends[3] + zeroes, 0);
            let scanned = scan(&bytes, stamp());
            assert_eq!(scanned.proposals, proposals);
            assert_eq!((scanned.end, scanned.tail), (ends[3], Tail::Clean));
        }
    }

    #[test]
    fn a_cut_anywhere_in_the_last_batch_is_a_torn_tail() {
        let (bytes, proposals, ends) = segment();
        for cut in ends[2] + 1..ends[3] {
            // A file that ends early, and one that was preallocated.
            for full_len in [cut, ends[3] + 64] {
                let mut torn = bytes[..cut].to_vec();
                torn.resize(full_len, 0);
                let scanned = scan(&torn, stamp());
                if scanned.end == ends[2] {
                    assert_eq!(scanned.proposals, proposals[..3]);
                    assert_eq!(scanned.tail, Tail::Torn);
                } else {
                    // Only zeros are missing.
                    assert_eq!(scanned.proposals, proposals);
                }
            }
        }
    }

    #[test]
    fn any_flipped_bit_before_the_last_batch_is_damage() {
        let (bytes, _, ends) = segment();
        for position in ends[0]..ends[2] {
            let mut damaged = bytes.clone();
            damaged[position] ^= 0x10;
            let scanned = scan(&damaged, stamp());
            let padding = scanned.end == ends[3];
            assert!(
                padding || matches!(scanned.tail, Tail::Damaged { .. }),
                "byte {position}: {scanned:?}"
            );
        }
    }

    #[test]
    fn a_payload_cannot_pass_for_a_batch() {
        let mut disguised = Vec::new();
        encode_batch(
            Stamp::new(SALT + 1),
            &[proposal(9, b"not a batch")],
            &mut disguised,
        );
        let header = Header {
            stamp: stamp(),
            first: Zxid::new(1, 1),
            generation: 9,
        };
        let mut bytes = header.encode(ClusterFormat::Current).to_vec();
        // Pad it to an aligned position.
        let payload = [&[0; 4][..], &disguised].concat();
        encode_batch(stamp(), &[proposal(1, &payload)], &mut bytes);
        bytes[HEADER_LEN + BATCH_HEADER_LEN] ^= 1;
        assert_eq!(scan(&bytes, stamp()).tail, Tail::Torn);
        assert!(matches!(
            scan(&bytes, Stamp::new(SALT + 1)).tail,
            Tail::Damaged { .. }
        ));
    }

    #[test]
    fn a_header_is_good_unfinished_or_damaged() {
        let (bytes, ..) = segment();
        let damaged_at = |position: usize, len: usize| {
            let mut bytes = bytes[..len].to_vec();
            bytes[position] ^= 1;
            Header::decode(&bytes)
        };
        for position in 0..HEADER_LEN {
            assert_eq!(damaged_at(position, bytes.len()), Err(HeaderError::Damaged));
            assert_eq!(
                damaged_at(position, HEADER_LEN),
                Err(HeaderError::Unfinished)
            );
        }
        assert_eq!(Header::decode(&[]), Err(HeaderError::Unfinished));
        assert_eq!(Header::decode(&[0; 4096]), Err(HeaderError::Unfinished));
        let mut newer = bytes[..HEADER_LEN].to_vec();
        let mut of_version = |version| {
            newer[8] = version;
            let crc = crc_of(&[&newer[..HEADER_LEN - 4]]);
            newer[HEADER_LEN - 4..].copy_from_slice(&crc.to_le_bytes());
            Header::decode(&newer)
        };
        assert_eq!(of_version(5), Err(HeaderError::Version(5)));
        for older in [1, 2] {
            let stamp = of_version(older).unwrap().stamp;
            assert_eq!((stamp.salt, stamp.marker), (SALT, MARKER));
        }
    }

    #[test]
    fn what_is_kept_of_a_cut_segment_stays_as_it_was() {
        let (bytes, proposals, ends) = segment();
        for kept in 0..=proposals.len() {
            let cut = cut(&bytes, stamp(), Zxid::new(1, kept as u32));
            let scanned = scan(&cut, stamp());
            assert_eq!(scanned.proposals, proposals[..kept]);
            assert_eq!((scanned.end, scanned.tail), (cut.len(), Tail::Clean));
            if let Some(end) = [ends[0], 0, ends[1], ends[2], ends[3]].get(kept)
                && kept != 1
            {
                assert_eq!(cut, bytes[..*end], "{kept}");
            }
        }
    }
}
