//! Allocates blocks of producer ids to brokers (KIP-730), which hand out the ids themselves. An id is never issued twice.
//! The unused part of a block is lost when its broker stops.

use crate::brokers;
use crate::command::{AllocateProducerIds, ApiError, ProducerIdBlock};
use crate::image::MetadataImage;
use crate::records::{ProducerIdsRecord, Record};
use dohle_base::error::ErrorCode;
use dohle_base::types::ProducerId;

pub const BLOCK_SIZE: i32 = 1000;

/// Every cluster counts from 0, and mirror topics contain the source cluster's producer ids. A cluster with a link therefore moves to
/// one of a million ranges of 2^40 ids.
const BITS_OF_RANGE: u32 = 40;
const RANGES: u128 = (1 << 20) - 1;

/// Moves this cluster to a range of its own. `None` if it already has one.
pub(crate) fn leave_to_others(image: &MetadataImage, chance: uuid::Uuid) -> Option<Record> {
    let is_common = image.next_producer_id().0 >> BITS_OF_RANGE == 0;
    let range = i64::try_from(chance.as_u128() % RANGES).unwrap_or(0) + 1;
    let next = ProducerId(range << BITS_OF_RANGE);
    is_common.then(|| go_on_from(image, next)).flatten()
}

/// More ids than a cluster issues under one leader.
const MIN_SKIPPED: i64 = 1 << 32;
const BITS_OF_SKIP: u32 = 36;

/// Precedes the first block of every leader but the founder. The metadata may have been restored from a backup, which
/// nothing in it shows, and producers may still use ids that were issued after the backup. The skip is random, because the
/// leaders after the backup have skipped from the same id.
pub fn skip_ahead(image: &MetadataImage, chance: u64) -> Option<Record> {
    let blocks = (chance % (1 << BITS_OF_SKIP)) as i64 / i64::from(BLOCK_SIZE);
    let skipped = (MIN_SKIPPED / i64::from(BLOCK_SIZE) + blocks) * i64::from(BLOCK_SIZE);
    let next = image.next_producer_id().0.checked_add(skipped)?;
    go_on_from(image, ProducerId(next))
}

/// Marks all ids below `next` as issued. `None` if they already are.
pub(crate) fn go_on_from(image: &MetadataImage, next: ProducerId) -> Option<Record> {
    (next > image.next_producer_id()).then_some(Record::ProducerIds(ProducerIdsRecord {
        broker: dohle_base::types::NodeId::NONE,
        broker_epoch: dohle_base::types::Zxid::ZERO,
        next_producer_id: next,
    }))
}

/// Whether this cluster has moved to its own range, and `id` is from the range that other clusters use too.
pub fn is_left_to_others(image: &MetadataImage, id: i64) -> bool {
    supersedes(image.next_producer_id(), ProducerId(id))
}

/// Whether `fresh` is from this cluster's own range, and `old` from the range that other clusters use too.
pub fn supersedes(fresh: ProducerId, old: ProducerId) -> bool {
    old.0 >> BITS_OF_RANGE == 0 && fresh.0 >> BITS_OF_RANGE > 0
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
    use crate::delta::MetadataDelta;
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
    fn only_for_the_incarnation_that_is_registered() {
        let image = cluster_of(&[(1, None)]);
        let epoch = image.broker(NodeId(1)).unwrap().epoch;
        let ask = |broker: i32, broker_epoch: Zxid| {
            let command = AllocateProducerIds {
                broker: NodeId(broker),
                broker_epoch,
            };
            allocate(&image, &command).unwrap_err().to_string()
        };
        assert_eq!(
            ask(2, epoch),
            "STALE_BROKER_EPOCH: No broker registration found for broker id 2"
        );
        assert_eq!(
            ask(1, Zxid(epoch.0 + 1)),
            format!(
                "STALE_BROKER_EPOCH: Expected broker epoch {}, but got broker epoch {}",
                epoch.0,
                epoch.0 + 1
            )
        );
    }
}
