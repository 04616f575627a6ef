//! The progress of a reverse link: which of this cluster's records the source cluster already has, and where groups resume there.
//!
//! At promotion, both clusters have the same offsets. After that the source receives only committed records, without transaction markers
//! or gaps, so its offsets may fall behind this cluster's.
//!
//! Every leader writes with the same producer id and derives each sequence number from the record's intended offset in the source. The source
//! therefore accepts batches only in order, and does not store duplicates from a replaced leader or a delayed request.

use dohle_base::types::ProducerId;

/// The same place in a partition: the next offset here, and there.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Written {
    pub here: i64,
    pub there: i64,
}

impl Written {
    /// Nothing was written back yet.
    pub fn at_promotion(own_from: i64) -> Self {
        Self {
            here: own_from,
            there: own_from,
        }
    }
}

/// No cluster gives ids with this bit.
const OWN_IDS: i64 = 1 << 62;

/// Who writes a partition back. `mark` tells this move from others. Somebody else's records in between break the numbers: then the next generation goes on.
pub fn producer(mark: &str, generation: u32) -> ProducerId {
    // FNV-1a: all releases have to find the same.
    let bytes = mark.bytes().chain(generation.to_be_bytes());
    let hash = bytes.fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
    });
    ProducerId(OWN_IDS | (hash.cast_signed() & (OWN_IDS - 1)))
}

/// The number of the next record. Behind the largest one comes 0.
pub fn sequence(own_from: i64, written: Written) -> i32 {
    let count = (written.there - own_from).rem_euclid(1 << 31);
    i32::try_from(count).unwrap_or(0)
}

/// A record's offset, and a digest of what it holds.
pub type Digest = (i64, u64);

/// The other cluster has records behind what is noted. They may have been written back just before a crash, or be somebody else's: taking those for ours would skip records.
/// Given the next records of both, says how far they are the same; `None` where the first ones differ.
pub fn recognize(noted: Written, there: &[Digest], here: &[Digest]) -> Option<Written> {
    let mut written = noted;
    for (theirs, ours) in there.iter().zip(here) {
        if *theirs != (written.there, ours.1) {
            break;
        }
        written = Written {
            here: ours.0 + 1,
            there: theirs.0 + 1,
        };
    }
    (written != noted).then_some(written)
}

/// Where the comparison goes on in a compacted partition whose next records there are not these: at the next one that is, or behind all of them.
pub fn behind_others(there: &[Digest], here: &[Digest]) -> Option<i64> {
    let next = here.first().map(|ours| ours.1);
    let same = there.iter().find(|theirs| Some(theirs.1) == next);
    let behind = there.last().map(|last| last.0 + 1);
    same.map(|same| same.0).or(behind)
}

/// How it is found out where a group goes on there.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Translation {
    Known(i64),
    /// So far behind this place as there are records between it and the group.
    CountFrom(Written),
    /// So far before this place.
    CountTo(Written),
}

/// Of a group that is at `offset` here. `last` is what was found for it before. Compaction takes records out of a count: counting forward then gives an offset that is too low, and
/// the group misses nothing, while counting back would make it skip records.
pub fn translation(
    offset: i64,
    (own_from, written): (i64, Written),
    last: Option<Written>,
    is_compacted: bool,
) -> Translation {
    if offset <= own_from {
        Translation::Known(offset)
    } else if offset >= written.here {
        Translation::Known(written.there)
    } else if written.here == written.there && !is_compacted {
        Translation::Known(offset)
    } else if let Some(last) = last.filter(|last| (own_from..=offset).contains(&last.here)) {
        Translation::CountFrom(last)
    } else if is_compacted {
        Translation::CountFrom(Written::at_promotion(own_from))
    } else {
        Translation::CountTo(written)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(here: i64, there: i64) -> Written {
        Written { here, there }
    }

    #[test]
    fn only_what_was_written_back_is_not_written_again() {
        let ours = [(120, 7), (123, 8), (124, 9)];
        let table: [(&[Digest], _); 5] = [
            (&[(115, 7), (116, 8)], Some(at(124, 117))),
            // What is left is compared with what is read next.
            (
                &[(115, 7), (116, 8), (117, 9), (118, 1)],
                Some(at(125, 118)),
            ),
            // Somebody else has written there.
            (&[(115, 1)], None),
            (&[(115, 7), (117, 8)], Some(at(121, 116))),
            (&[], None),
        ];
        for (theirs, expected) in table {
            assert_eq!(recognize(at(120, 115), theirs, &ours), expected);
        }
        assert_eq!(recognize(at(120, 115), &[(115, 7)], &[]), None);
        assert_eq!(behind_others(&[(115, 1), (116, 7)], &ours), Some(116));
        assert_eq!(behind_others(&[(115, 1), (116, 8)], &ours), Some(117));
        assert_eq!(behind_others(&[], &ours), None);
    }

    #[test]
    fn every_leader_is_the_same_producer_with_the_same_numbers() {
        let ids = [("c 5 ", 0), ("c 5 ", 1), ("c 6 ", 0), ("d 5 ", 0)];
        let ids = ids.map(|(mark, generation)| producer(mark, generation).0);
        assert_eq!(ids[0], 6_526_525_481_826_791_723);
        assert!(ids.iter().all(|id| *id >= OWN_IDS));
        assert_eq!(std::collections::BTreeSet::from(ids).len(), ids.len());
        let last = i64::from(i32::MAX);
        for (there, expected) in [(5, 0), (12, 7), (5 + last, i32::MAX), (6 + last, 0)] {
            assert_eq!(sequence(5, at(99, there)), expected);
        }
    }

    #[test]
    fn a_group_goes_on_with_the_same_record() {
        use Translation::{CountFrom, CountTo, Known};
        let written = at(150, 140);
        let table = [
            (50, None, false, Known(50)),
            (100, None, false, Known(100)),
            (150, None, false, Known(140)),
            (170, None, false, Known(140)),
            (130, None, false, CountTo(written)),
            (130, None, true, CountFrom(at(100, 100))),
            (130, Some(at(120, 116)), false, CountFrom(at(120, 116))),
            // It was set back.
            (110, Some(at(120, 116)), false, CountTo(written)),
        ];
        for (offset, last, is_compacted, expected) in table {
            let found = translation(offset, (100, written), last, is_compacted);
            assert_eq!(found, expected, "{offset}");
        }
        let same = translation(130, (100, at(150, 150)), None, false);
        assert_eq!(same, Known(130));
    }
}
