//! Allocates blocks of producer ids to brokers (KIP-730), which hand out the ids themselves. An id is never issued twice. The unused part of a block
//! is lost when its broker stops.
//!
//! A restore resets the epochs of transactional ids, but running clients and remote tiers remember later epochs. A restore therefore *retires* all
//! issued producer ids. The transaction coordinator replaces a retired id instead of raising its epoch.

use crate::brokers;
use crate::command::{AllocateProducerIds, ApiError, ProducerIdBlock};
use crate::image::MetadataImage;
use crate::records::{ProducerIdsRecord, Record};
use dohle_base::error::ErrorCode;
use dohle_base::types::ProducerId;

pub const BLOCK_SIZE: i32 = 1000;

/// Every cluster allocates producer ids from 0, and mirror topics contain the source cluster's ids. To avoid collisions, a cluster with a link moves
/// to one of a million ranges of 2^40 ids.
const BITS_OF_RANGE: u32 = 40;
const RANGES: u128 = (1 << 20) - 1;

/// Moves this cluster to a range of its own. `None` if it already has one.
pub(crate) fn move_to_own_range(image: &MetadataImage, random: uuid::Uuid) -> Option<Record> {
    let is_common = image.next_producer_id().0 >> BITS_OF_RANGE == 0;
    let range = i64::try_from(random.as_u128() % RANGES).unwrap_or(0) + 1;
    let next = ProducerId(range << BITS_OF_RANGE);
    is_common.then(|| advance_to(image, next)).flatten()
}

/// The minimum number of ids to skip. It exceeds the number that a cluster issues under one active controller.
const MIN_SKIPPED: i64 = 1 << 32;
const BITS_OF_SKIP: u32 = 36;

/// Skips a random number of producer ids. Every active controller except the one that bootstrapped the cluster does this before it allocates its
/// first block.
///
/// The metadata may have been restored from a backup, which cannot be detected, and producers may still use ids that were issued after the backup.
/// The distance is random, because the controllers that ran after the backup also skipped ahead from the same id.
pub fn skip_ahead(image: &MetadataImage, random: u64) -> Option<Record> {
    let blocks = (random % (1 << BITS_OF_SKIP)) as i64 / i64::from(BLOCK_SIZE);
    let skipped = (MIN_SKIPPED / i64::from(BLOCK_SIZE) + blocks) * i64::from(BLOCK_SIZE);
    let next = image.next_producer_id().0.checked_add(skipped)?;
    advance_to(image, ProducerId(next))
}

/// Marks all ids below `next` as issued. `None` if they already are.
pub fn advance_to(image: &MetadataImage, next: ProducerId) -> Option<Record> {
    (next > image.next_producer_id()).then_some(Record::ProducerIds(ProducerIdsRecord {
        broker: dohle_base::types::NodeId::NONE,
        broker_epoch: dohle_base::types::Zxid::ZERO,
        next_producer_id: next,
    }))
}

/// Retires the ids that have been issued, and skips ahead so that later ids supersede them.
pub fn retire_issued(image: &MetadataImage) -> Vec<Record> {
    let floor = image.next_producer_id().0;
    let skip = skip_ahead(image, 0).filter(|_| floor > 0);
    skip.map_or_else(Vec::new, |skip| vec![Record::ProducerIdFloor(floor), skip])
}

/// Whether `id` must no longer be used, because it is retired or lies in the range that other clusters use.
///
/// The obsolete ids always include 0, so testing id 0 shows whether there are any.
pub fn is_obsolete(image: &MetadataImage, id: i64) -> bool {
    id < image.producer_id_floor || is_left_to_others(image, id)
}

/// Whether `id` is in the common range of producer ids, which this cluster has left for a range of its own.
pub fn is_left_to_others(image: &MetadataImage, id: i64) -> bool {
    has_left_common_range(image.next_producer_id(), ProducerId(id))
}

fn has_left_common_range(fresh: ProducerId, old: ProducerId) -> bool {
    old.0 >> BITS_OF_RANGE == 0 && fresh.0 >> BITS_OF_RANGE > 0
}

/// Whether `fresh` could be the replacement of the obsolete id `old`. That is the case if the cluster skipped ahead or moved to its own range between issuing
/// the two.
pub fn supersedes(fresh: ProducerId, old: ProducerId) -> bool {
    has_left_common_range(fresh, old) || fresh.0.saturating_sub(old.0) >= MIN_SKIPPED / 2
}

pub fn allocate(
    image: &MetadataImage,
    command: &AllocateProducerIds,
) -> Result<(Record, ProducerIdBlock), ApiError> {
    brokers::check_epoch(image, command.broker, command.broker_epoch)?;
    let first = image.next_producer_id();
    let next = first.0.checked_add(i64::from(BLOCK_SIZE)).ok_or_else(|| {
        ApiError::new(
            ErrorCode::UnknownServerError,
            "Exhausted all producerIds as the next block's end producerId has exceeded the int64 type limit",
        )
    })?;
    let record = Record::ProducerIds(ProducerIdsRecord {
        broker: command.broker,
        broker_epoch: command.broker_epoch,
        next_producer_id: ProducerId(next),
    });
    let len = BLOCK_SIZE;
    Ok((record, ProducerIdBlock { first, len }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::image::delta::MetadataDelta;
    use crate::testing::cluster_of;
    use dohle_base::types::{NodeId, Zxid};

    #[test]
    fn blocks_follow_each_other() {
        let mut image = cluster_of(&[(1, None)]);
        let epoch = image.broker(NodeId(1)).unwrap().epoch;
        let command = AllocateProducerIds {
            broker: NodeId(1),
            broker_epoch: epoch,
        };
        for first in [0, 1000, 2000] {
            let (record, block) = allocate(&image, &command).unwrap();
            assert_eq!((block.first.0, block.len), (first, 1000));
            let next = Zxid(image.applied().0 + 1);
            image
                .replay_all(next, &[record], &mut MetadataDelta::default())
                .unwrap();
        }
        image.next_producer_id = ProducerId(i64::MAX - 999);
        let error = allocate(&image, &command).unwrap_err();
        assert_eq!(error.error, ErrorCode::UnknownServerError);
    }

    #[test]
    fn a_skip_is_long_and_differs_between_leaders() {
        let mut image = cluster_of(&[(1, None)]);
        let next = |image: &MetadataImage, chance| match skip_ahead(image, chance)? {
            Record::ProducerIds(record) => Some(record.next_producer_id.0),
            other => panic!("{other:?}"),
        };
        assert_eq!(next(&image, 0), Some(4_294_967_000));
        assert_eq!(next(&image, 5_500), Some(4_294_972_000));
        assert!(next(&image, u64::MAX).unwrap() < 1 << 37);
        image.next_producer_id = ProducerId(i64::MAX - 5_000);
        assert_eq!(next(&image, 0), None);
    }

    #[test]
    fn a_copy_and_a_new_owner_retire_their_ids() {
        use crate::testing::run;
        use crate::tiers::ownership::{Claim, Ownership, OwnershipCommand};
        let claim = |era| {
            Some(Claim {
                era,
                ..Claim::default()
            })
        };
        for (claim, has_run_read_only, retires) in [
            (claim(0), false, false),
            (None, true, true),
            (claim(1), false, true),
        ] {
            let mut image = cluster_of(&[(1, None)]);
            image.next_producer_id = ProducerId(1_000);
            let expected = Ownership::default();
            let new = Ownership {
                claim,
                has_run_read_only,
                ..expected.clone()
            };
            run(&mut image, OwnershipCommand { expected, new }.to_command());
            let image =
                MetadataImage::from_snapshot(&image.to_snapshot(), image.applied()).unwrap();
            let next = image.next_producer_id();
            assert_eq!(is_obsolete(&image, 999), retires);
            assert_eq!(supersedes(next, ProducerId(999)), retires);
            assert!(!is_obsolete(&image, next.0));
        }
    }

    #[test]
    fn only_for_the_incarnation_that_is_registered() {
        let image = cluster_of(&[(1, None)]);
        let epoch = image.broker(NodeId(1)).unwrap().epoch;
        let allocation = |broker: i32, broker_epoch: Zxid| {
            let command = AllocateProducerIds {
                broker: NodeId(broker),
                broker_epoch,
            };
            allocate(&image, &command).unwrap_err().to_string()
        };
        assert_eq!(
            allocation(2, epoch),
            "STALE_BROKER_EPOCH: No broker registration found for broker id 2"
        );
        assert_eq!(
            allocation(1, Zxid(epoch.0 + 1)),
            format!(
                "STALE_BROKER_EPOCH: Expected broker epoch {}, but got broker epoch {}",
                epoch.0,
                epoch.0 + 1
            )
        );
    }
}
