//! The progress of a reverse link: which of this cluster's records the source cluster already has, and where groups resume there.
//!
//! At promotion, both clusters have the same offsets. After that the source receives only committed records, without transaction markers
//! or gaps, so its offsets may fall behind this cluster's.
//!
//! Every leader writes with the same producer id and derives each sequence number from the record's intended offset in the source. The source
//! therefore accepts batches only in order, and does not store duplicates from a replaced leader or a delayed request.

use crate::mirrored_commits::Commit;
use dohle_base::types::{PartitionId, ProducerId};
use dohle_controller::image::MetadataImage;

/// The same position in a partition on both clusters: the next offset here, and on the source.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Written {
    pub here: i64,
    pub there: i64,
}

impl Written {
    /// The position before any record is copied back.
    pub fn at_promotion(own_from: i64) -> Self {
        Self {
            here: own_from,
            there: own_from,
        }
    }
}

/// Identifies one promotion of a partition. A repeated migration may use the same link name, cluster id and offset, and must not resume from the
/// checkpoints of the earlier one.
///
/// A checkpoint is an offset commit on the source. The committed offset is the position on this cluster, and the commit's metadata ends with the
/// position on the source. The commit's leader epoch field holds a fingerprint of the promotion.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Promotion {
    /// The offset at which this cluster's own records start.
    pub own_from: i64,
    prefix: String,
    fingerprint: i32,
    /// The fingerprint from before an upgraded cluster got its cluster mark.
    unmarked_fingerprint: i32,
    /// Whether this is the first time that the topic was mirrored. Only then does it have the same topic id as on the source.
    is_first: bool,
}

impl Promotion {
    /// `None` until the partition is promoted and `own_from` is known.
    pub fn of(image: &MetadataImage, topic: &str, partition: PartitionId) -> Option<Self> {
        let (linked, id) = image.links().topic(topic).zip(image.topic_id(topic))?;
        let own_from = linked.own_from(partition)?;
        let fingerprint = |mark: Option<u64>| {
            let bytes = id.0.into_bytes().into_iter();
            let hash = fnv1a(bytes.chain(mark.unwrap_or(0).to_be_bytes()));
            i32::try_from(hash >> 33).unwrap_or(0)
        };
        Some(Self {
            own_from,
            prefix: format!("{} {own_from} ", image.cluster_id()),
            fingerprint: fingerprint(image.founding()),
            unmarked_fingerprint: fingerprint(None),
            is_first: id == linked.source_id,
        })
    }

    pub fn producer(&self, generation: u32) -> ProducerId {
        producer(&self.prefix, generation)
    }

    pub fn checkpoint(&self, written: Written) -> Commit {
        Commit {
            offset: written.here,
            leader_epoch: self.fingerprint,
            metadata: format!("{}{}", self.prefix, written.there).into(),
        }
    }

    /// Reads a checkpoint. `None` if it may belong to another promotion.
    pub fn progress(&self, checkpoint: &Commit) -> Option<Written> {
        let there = checkpoint
            .metadata
            .strip_prefix(&self.prefix)?
            .parse()
            .ok()?;
        let here = checkpoint.offset;
        let is_ours = match checkpoint.leader_epoch {
            // This checkpoint has no fingerprint. It is still ours unless an earlier promotion could have written it, and such a
            // promotion cannot have added records to the source.
            ..0 => self.is_first || there > self.own_from || here == self.own_from,
            found => found == self.fingerprint || found == self.unmarked_fingerprint,
        };
        is_ours.then_some(Written { here, there })
    }
}

/// FNV-1a, because every release must compute the same hash.
fn fnv1a(bytes: impl Iterator<Item = u8>) -> u64 {
    bytes.fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
    })
}

/// No cluster issues ids with this bit.
const OWN_IDS: i64 = 1 << 62;

/// The reverse link's producer id for a partition. Another producer's records leave a gap in the sequence numbers, so the link continues after them
/// with the id of the next `generation`.
pub fn producer(mark: &str, generation: u32) -> ProducerId {
    let hash = fnv1a(mark.bytes().chain(generation.to_be_bytes()));
    ProducerId(OWN_IDS | (hash.cast_signed() & (OWN_IDS - 1)))
}

/// Whether a reverse link has written the records with this producer id.
pub fn is_own_producer(id: ProducerId) -> bool {
    id.0 >= OWN_IDS
}

/// The sequence number of the next record. It wraps to 0.
pub fn sequence(own_from: i64, written: Written) -> i32 {
    let count = (written.there - own_from).rem_euclid(1 << 31);
    i32::try_from(count).unwrap_or(0)
}

/// Whether the source has records after `written`. If so, `reverse_resume` must count them before more are sent. The source counts sequence numbers
/// per producer, so it would not reject a batch that follows another producer's records.
pub fn has_unknown_records(written: Written, source_end: i64) -> bool {
    source_end > written.there
}

/// Whether committing `wanted` would rewind a group that has consumed records which only the source has. `current` is the group's offset
/// there. Such a group has already resumed on the source, so its local offset is stale.
pub fn would_rewind(written: Written, current: i64, wanted: i64) -> bool {
    current > written.there && current > wanted
}

/// How to compute a group's offset on the source.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Translation {
    Known(i64),
    /// Add the number of records between this position and the group.
    CountFrom(Written),
    /// Subtract the number of records between the group and this position.
    CountTo(Written),
}

/// Chooses how to translate a group's local `offset` to the source. `last` is the group's previous translation.
///
/// In a compacted partition, a count of records may be too low. Counting forward then only makes the group repeat records, whereas counting backward would make
/// it skip some.
pub fn translation(
    offset: i64,
    own_from: i64,
    written: Written,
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
    use dohle_controller::links::LinkCommand;
    use dohle_controller::records::{Record, RemoveTopicRecord};
    use dohle_controller::testing::{cluster_of, commit, promote_at, run_link};

    fn promoted_at(image: &mut MetadataImage, end: i64) -> Promotion {
        promote_at(image, end);
        Promotion::of(image, "t", PartitionId(0)).unwrap()
    }

    #[test]
    fn a_checkpoint_counts_only_for_its_own_promotion() {
        let mut image = cluster_of(&[(1, None)]);
        let first = promoted_at(&mut image, 100);
        run_link(&mut image, LinkCommand::Delete("old".to_owned()));
        let topic_id = image.topic_id("t").unwrap();
        commit(
            &mut image,
            &[Record::RemoveTopic(RemoveTopicRecord { topic_id })],
        );
        let second = promoted_at(&mut image, 100);

        let (aborted, copied) = (at(111, 100), at(111, 105));
        assert_eq!(first.progress(&first.checkpoint(aborted)), Some(aborted));
        assert_eq!(second.progress(&second.checkpoint(aborted)), Some(aborted));
        assert_eq!(second.progress(&first.checkpoint(aborted)), None);
        assert_eq!(second.progress(&first.checkpoint(copied)), None);

        let of_release_0_1 = |written| Commit {
            leader_epoch: -1,
            ..first.checkpoint(written)
        };
        assert_eq!(first.progress(&of_release_0_1(aborted)), Some(aborted));
        assert_eq!(second.progress(&of_release_0_1(aborted)), None);
        assert_eq!(second.progress(&of_release_0_1(copied)), Some(copied));
    }

    fn at(here: i64, there: i64) -> Written {
        Written { here, there }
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
    fn a_group_resumes_at_the_same_record() {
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
            // The offset was rewound.
            (110, Some(at(120, 116)), false, CountTo(written)),
        ];
        for (offset, last, is_compacted, expected) in table {
            let found = translation(offset, 100, written, last, is_compacted);
            assert_eq!(found, expected, "{offset}");
        }
        let same = translation(130, 100, at(150, 150), None, false);
        assert_eq!(same, Known(130));
    }

    #[test]
    fn records_after_the_position_are_unknown() {
        assert!(has_unknown_records(at(9, 6), 7));
        assert!(!has_unknown_records(at(9, 6), 6));
        // A new leader's high watermark may lag.
        assert!(!has_unknown_records(at(9, 6), 5));
    }

    #[test]
    fn a_group_beyond_the_copied_records_is_not_rewound() {
        assert!(would_rewind(at(9, 6), 20, 6));
        assert!(would_rewind(at(9, 6), 7, 2));
        // A local reset within the copied records still applies.
        assert!(!would_rewind(at(9, 6), 6, 2));
        assert!(!would_rewind(at(9, 6), 3, 6));
    }
}
